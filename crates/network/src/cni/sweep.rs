//! What a power cut leaves of the plugins' books: empty files. Such a lease holds its address for ever, and with such a result
//! containerd 1.6 cannot remove the sandbox.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use super::{Config, leases};

/// Where CNI's library keeps what plugins have answered, as `NETWORK-SANDBOX-INTERFACE`, for all runtimes of the machine.
const RESULTS: &str = "/var/lib/cni/results";

/// Removes them. To be called while the cluster makes no sandbox.
pub fn sweep(config: &Config) {
    remove_empty(&leases::directory(config), |name| name.parse::<IpAddr>().is_ok());
    // Those of the loopback do not say whose they are, and nobody misses one.
    let starts = [config.network.as_str(), "cni-loopback"].map(|network| format!("{network}-"));
    remove_empty(Path::new(RESULTS), |name| starts.iter().any(|start| name.starts_with(start)));
}

/// Removes the results of a network that has no pods any more. The runtime leaves those of sandboxes that a reboot has ended.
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
