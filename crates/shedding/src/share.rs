//! Divides the limit on open files among the listeners of a process.

use std::sync::LazyLock;

use nix::sys::resource::{Resource, getrlimit};

/// Shares are counted in this many parts of the limit.
const PARTS: u64 = 64;
/// The kernel's default limit.
const DEFAULT_OPEN_FILES: u64 = 1024;

/// The process's limit on open files. It is read once, so a process can call this before it enters a sandbox.
pub fn open_files() -> u64 {
    static LIMIT: LazyLock<u64> =
        LazyLock::new(|| getrlimit(Resource::RLIMIT_NOFILE).map_or(DEFAULT_OPEN_FILES, |(soft, _)| soft));
    *LIMIT
}

/// What one kind of listener may take. All shares together leave an eighth of the limit to the rest of the process.
#[derive(Clone, Copy)]
pub struct Share {
    parts: u64,
    /// With those that it needs to reach a backend.
    files_per_connection: u64,
    /// It bounds the memory, where open files are plenty.
    max_connections: u64,
}

impl Share {
    /// It includes the workers' tunnels.
    pub const API_SERVER: Share = Share::new(20, 2, 32_768);
    pub const STORE_CLIENTS: Share = Share::new(4, 1, 16_384);
    pub const STORE_PEERS: Share = Share::new(2, 1, 512);
    pub const KUBELET: Share = Share::new(4, 2, 4096);
    pub const RUNTIME_STREAMS: Share = Share::new(4, 4, 4096);
    /// For all health and metrics ports together.
    pub const HEALTH: Share = Share::new(2, 1, 1024);
    pub const DASHBOARD: Share = Share::new(2, 2, 1024);
    /// For all ports of the proxy's userspace mode together.
    pub const SERVICE_RELAYS: Share = Share::new(8, 2, 8192);
    pub const DNS_CONNECTIONS: Share = Share::new(4, 2, 512);
    /// UDP queries that wait for upstream servers.
    pub const DNS_QUERIES: Share = Share::new(6, 3, 512);

    const fn new(parts: u64, files_per_connection: u64, max_connections: u64) -> Share {
        Share { parts, files_per_connection, max_connections }
    }

    /// The number of connections, under this process's limit.
    pub fn capacity(self) -> usize {
        self.capacity_for(open_files())
    }

    fn capacity_for(self, open_files: u64) -> usize {
        (open_files / PARTS * self.parts / self.files_per_connection).clamp(1, self.max_connections) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_listeners_together_leave_files_to_the_process() {
        let all = [
            Share::API_SERVER,
            Share::STORE_CLIENTS,
            Share::STORE_PEERS,
            Share::KUBELET,
            Share::RUNTIME_STREAMS,
            Share::HEALTH,
            Share::DASHBOARD,
            Share::SERVICE_RELAYS,
            Share::DNS_CONNECTIONS,
            Share::DNS_QUERIES,
        ];
        for limit in [1024, 4096, 20_000, 1 << 20, u64::MAX] {
            let files = all.map(|share| share.capacity_for(limit) as u64 * share.files_per_connection);
            assert!(files.iter().sum::<u64>() <= limit - limit / 8, "{limit}: {files:?}");
        }
    }
}
