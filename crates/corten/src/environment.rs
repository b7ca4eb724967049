//! What a background process learns from its environment about how it was started.

/// Set in the environment of the process that `--detach` starts.
pub const DETACHED: &str = "CORTEN_DETACHED";

/// Whether this is the process that `--detach` has started.
pub fn is_detached() -> bool {
    std::env::var_os(DETACHED).is_some()
}
