//! The Kubernetes version that Corten reports, in its various formats. Clients infer the server's
//! capabilities from the minor version.

macro_rules! minor {
    () => {
        "36"
    };
}

macro_rules! minor_before {
    () => {
        "35"
    };
}

macro_rules! upstream {
    () => {
        concat!("v1.", minor!(), ".2")
    };
}

pub const MINOR: &str = minor!();
/// The oldest release that a peer control plane may run (KEP-4330).
pub const MIN_COMPATIBILITY: &str = concat!("1.", minor_before!());
pub const MIN_COMPATIBILITY_MINOR: &str = minor_before!();
/// Major and minor: upstream's emulated version.
pub const RELEASE: &str = concat!("1.", minor!());
/// The upstream release whose behaviour Corten follows.
pub const UPSTREAM: &str = upstream!();
/// The version reported by `/version` and `--version`.
pub const GIT_VERSION: &str = concat!(upstream!(), "+corten", env!("CARGO_PKG_VERSION"));
/// The `User-Agent` of the API server's own requests.
pub const API_SERVER_AGENT: &str = concat!("kube-apiserver/v1.", minor!());
/// The `User-Agent` of probes.
pub const PROBE_AGENT: &str = concat!("kube-probe/1.", minor!());
