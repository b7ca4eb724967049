//! Which container runtime a node has, and its configuration.

pub mod builtin;
pub mod choice;
pub mod config;
pub mod external;
pub mod handlers;
pub mod registries;

use anyhow::Result;
use settings::options::{ContainerRuntime, NodeOptions};
use settings::problems::Problem;
use settings::{Directory, Settings};

pub use choice::{default_for_new_node, expected};
pub use config::{pause_image, teardown_configs};

/// The pause image, which holds a pod's namespaces open. Corten builds it at the first start.
pub const PAUSE: &str = "corten.local/pause:1";

/// Rejects settings, and files that they name, which the runtime could not honour.
pub(crate) fn validate(directory: &Directory, settings: &Settings) -> Result<()> {
    match &settings.container_runtime_endpoint {
        Some(_) => external::refuse_containerd_flags(&settings.node),
        None => check(directory, Some(settings)).map(drop),
    }
}

/// Checks the settings of a runtime that Corten runs, and returns its problems.
fn check(directory: &Directory, settings: Option<&Settings>) -> Result<Vec<Problem>> {
    let defaults = NodeOptions::default();
    let (node, mirrors) = settings.map_or((&defaults, &[][..]), |it| (&it.node, &it.registry_mirrors[..]));
    match expected(directory, settings, node, None) {
        Some(ContainerRuntime::Builtin) => builtin::check(directory, node, mirrors),
        Some(ContainerRuntime::Containerd) => Ok(config::plan(directory, node, mirrors)?.problems),
        None => Ok(Vec::new()),
    }
}

/// The problems with the runtime's configuration and snapshotter that show without starting it. `settings` is
/// `None` before the first start.
pub fn problems(directory: &Directory, settings: Option<&Settings>) -> Vec<Problem> {
    if let Some(settings) = settings.filter(|settings| settings.container_runtime_endpoint.is_some()) {
        return external::unused_settings(directory, settings).into_iter().collect();
    }
    check(directory, settings).unwrap_or_else(|error| {
        let remedy = "correct it; the node does not start until then";
        vec![Problem::error("runtime configuration", format!("{error:#}"), remedy)]
    })
}
