//! The runtime handlers that a node offers without configuration, and for which the cluster has RuntimeClasses.

/// The handlers that are looked for on `PATH`, with k3s's names, and their programs.
pub const WELL_KNOWN: [(&str, &str); 3] =
    [("crun", "crun"), ("nvidia", "nvidia-container-runtime"), ("runsc", GVISOR)];
pub const GVISOR: &str = "runsc";
