//! Removes the empty CNI state files that a power cut leaves. An empty lease holds its address for ever, and
//! with an empty result containerd 1.6 cannot remove the sandbox.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use super::{Config, leases};

/// Where libcni caches plugin results, as `NETWORK-SANDBOX-INTERFACE`, for all runtimes on the machine.
pub(super) const RESULTS: &str = "/var/lib/cni/results";

/// Removes the empty files. Call it only while the cluster is not creating sandboxes.
pub fn sweep(config: &Config) {
    remove_empty(&leases::directory(config), |name| name.parse::<IpAddr>().is_ok());
    // Loopback results do not name their network, and removing another network's is harmless.
    let starts = [config.network.as_str(), "cni-loopback"].map(|network| format!("{network}-"));
    remove_empty(Path::new(RESULTS), |name| starts.iter().any(|start| name.starts_with(start)));
}

/// Removes the results of a network that has no pods left. The runtime leaves those of sandboxes that a
/// reboot stopped.
pub(super) fn remove_results(network: &str) {
    for file in fs::read_dir(RESULTS).into_iter().flatten().flatten() {
        let name = file.file_name();
        let rest = name.to_str().and_then(|name| name.strip_prefix(network)?.strip_prefix('-'));
        let Some((sandbox, _interface)) = rest.and_then(|rest| rest.split_once('-')) else { continue };
        for path in [file.path(), Path::new(RESULTS).join(format!("cni-loopback-{sandbox}-lo"))] {
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != std::io::ErrorKind::NotFound
            {
                tracing::warn!("removing {}: {error}", path.display());
            }
        }
    }
}

fn remove_empty(directory: &Path, is_meant: impl Fn(&str) -> bool) {
    for file in fs::read_dir(directory).into_iter().flatten().flatten() {
        if file.file_name().to_str().is_some_and(&is_meant)
            && file.metadata().is_ok_and(|it| it.len() == 0)
            && let Err(error) = fs::remove_file(file.path())
        {
            tracing::warn!("removing the empty {}: {error}", file.path().display());
        }
    }
}
