//! Says how pods reach other nodes, and which port that needs. A running node reports the failures itself.

use settings::options::PodNetworkMode;

use super::{Finding, Target};
use crate::configs::network::routes_config;

const SUBJECT: &str = "pod network";

pub async fn examine(target: Target<'_>) -> Vec<Finding> {
    let Some(settings) = target.settings.filter(|_| !target.is_quick) else { return Vec::new() };
    let mode = settings.pod_network();
    let Some(config) = routes_config(target.directory, settings) else {
        return vec![Finding::skipped(SUBJECT, "none: it is left to a CNI plugin, and so is NetworkPolicy")];
    };
    let needs = match (mode, config.mode.port()) {
        (PodNetworkMode::Auto, Some(port)) => format!("nodes on other networks must reach {port}/udp"),
        (_, Some(port)) => format!("other nodes must reach {port}/udp"),
        (_, None) => "all nodes must be on one link".to_owned(),
    };
    vec![match network::routes::pod_mtu(&config).await {
        Ok(mtu) => Finding::ok(SUBJECT, format!("{mode}, with the MTU {mtu}; {needs}")),
        Err(error) => Finding::skipped(SUBJECT, error.chain()),
    }]
}
