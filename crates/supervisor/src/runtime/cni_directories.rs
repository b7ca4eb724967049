//! Notices a runtime that looks for CNI configuration or plugins elsewhere. CRI-O and cri-dockerd do not report
//! their directories, so only their `NetworkReady` condition tells.

use std::path::Path;
use std::time::Duration;

use cri::RuntimeKind;
use machine::preflight;
use settings::Directory;
use settings::problems::{Problem, Problems};
use tasks::Tasks;

use super::{cni_file, remedies};

pub const SUBJECT: &str = "CNI directories of the runtime";
const INTERVAL: Duration = Duration::from_secs(1);
/// cri-dockerd reads its directory every five seconds.
const CHECKS_BEFORE_REPORT: u32 = 12;

/// Reports a problem while the runtime ignores the cluster's CNI configuration. Ends once its network is ready.
pub fn check(directory: &Directory, client: &cri::Client, runtime: RuntimeKind, tasks: &Tasks) {
    let (source, problems, client) = (directory.cni(), Problems::of(directory), client.clone());
    tasks.job("cni-directories", async move {
        let mut checks = 0;
        loop {
            match client.condition("NetworkReady").await {
                Ok(Ok(())) => return problems.clear(SUBJECT),
                Ok(Err(why)) if !cni_file::configurations(&source).is_empty() => {
                    checks = CHECKS_BEFORE_REPORT.min(checks + 1);
                    if checks == CHECKS_BEFORE_REPORT {
                        problems.report(&problem(runtime, &why, preflight::cni_directory().as_deref()));
                    }
                }
                _ => checks = 0,
            }
            tokio::time::sleep(INTERVAL).await;
        }
    });
}

fn problem(runtime: RuntimeKind, why: &str, plugins: Option<&Path>) -> Problem {
    let [conf_dir, bin_dir] = remedies::cni_settings(runtime);
    let plugins = match plugins {
        Some(found) => found.display().to_string(),
        None => format!("a directory with the plugins {}", preflight::CNI_PLUGINS.join(", ")),
    };
    Problem::blocking(
        SUBJECT,
        format!("the runtime has not loaded the cluster's CNI configuration: {why}"),
        format!("set {conf_dir} to {}, and {bin_dir} to {plugins}", cni_file::DEFAULT_CONF_DIR),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_names_the_runtimes_settings() {
        let remedy = |runtime, plugins: Option<&str>| problem(runtime, "", plugins.map(Path::new)).remedy;
        assert_eq!(
            remedy(RuntimeKind::Docker, Some("/usr/lib/cni")),
            "set cri-dockerd's --cni-conf-dir to /etc/cni/net.d, and its --cni-bin-dir to /usr/lib/cni"
        );
        assert!(
            remedy(RuntimeKind::CriO, None).contains("plugin_dirs to a directory with the plugins bridge")
        );
    }
}
