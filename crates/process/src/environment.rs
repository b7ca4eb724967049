//! What a background process learns from its environment about how it was started.

/// Set in the environment of the process that `--detach` starts.
pub const DETACHED: &str = "CORTEN_DETACHED";

/// Whether this is the process that `--detach` has started.
pub fn is_detached() -> bool {
    std::env::var_os(DETACHED).is_some()
}

/// The path by which this program starts itself. The process name comes from that path, so `/proc/self/exe` is
/// only for a binary that has been replaced.
pub fn own_program() -> std::path::PathBuf {
    std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or("/proc/self/exe".into())
}
