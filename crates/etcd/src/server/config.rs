//! What can be set, with etcd's defaults.

use std::sync::Arc;
use std::time::Duration;

use super::compaction::Compaction;
use super::metrics::Syncs;

#[derive(Clone)]
pub struct Config {
    /// Longer requests are refused; etcd's `--max-request-bytes`.
    pub max_request_bytes: usize,
    /// In one branch of a transaction, inner ones included; `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// What the store may hold, in bytes, old revisions included; `None` is no limit. `--quota-backend-bytes`.
    pub quota_bytes: Option<u64>,
    pub compaction: Option<Compaction>,
    /// Calls at one time on one connection; `--max-concurrent-streams`.
    pub max_concurrent_streams: u32,
    /// Clients that say nothing are asked whether they are there so often; `None` is never.
    pub keep_alive_interval: Option<Duration>,
    /// After this without an answer the connection is closed.
    pub keep_alive_timeout: Duration,
    /// In seconds. Shorter leases are made longer: they would not outlive a change of the leader.
    pub min_lease_ttl: i64,
    /// Watches that ask for it and had no events hear where they stand so often.
    pub progress_interval: Duration,
    /// The common name of a client's certificate says who it is.
    pub common_name_is_user: bool,
    /// What is known of the disk, for the metrics.
    pub syncs: Option<Arc<Syncs>>,
    /// Answer calls with JSON over HTTP; `--enable-grpc-gateway`.
    pub gateway: bool,
    /// Web pages of these origins may make such calls, `*` is all; `--cors`.
    pub cors: Vec<String>,
    /// Also answer the v2 API, whose keys are others and open to everybody; `--enable-v2`.
    pub v2: bool,
    /// How much work a guess at a password is: one more is twice as much. `--bcrypt-cost`.
    pub bcrypt_cost: u32,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            max_request_bytes: 3 << 19,
            max_txn_ops: 128,
            quota_bytes: Some(2 << 30),
            compaction: None,
            max_concurrent_streams: u32::MAX,
            keep_alive_interval: Some(Duration::from_secs(7200)),
            keep_alive_timeout: Duration::from_secs(20),
            min_lease_ttl: 2,
            progress_interval: Duration::from_secs(600),
            common_name_is_user: false,
            syncs: None,
            gateway: true,
            cors: Vec::new(),
            v2: false,
            bcrypt_cost: 10,
        }
    }
}
