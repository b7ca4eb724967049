//! The server's configuration, with etcd's defaults.

use std::time::Duration;

use super::compaction::Compaction;

#[derive(Clone)]
pub struct Config {
    /// Longer requests are refused; etcd's `--max-request-bytes`.
    pub max_request_bytes: usize,
    /// The maximum operations in one branch of a transaction, including nested ones; `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// The storage quota in bytes, including old revisions, or `None` for no limit; `--quota-backend-bytes`.
    pub quota_bytes: Option<u64>,
    pub compaction: Option<Compaction>,
    /// The maximum concurrent calls per connection; `--max-concurrent-streams`.
    pub max_concurrent_streams: u32,
    /// The interval at which idle clients are pinged, or `None` for never.
    pub keep_alive_interval: Option<Duration>,
    /// The connection is closed if a ping gets no response within this time.
    pub keep_alive_timeout: Duration,
    /// In seconds. Shorter TTLs are raised to this, because they would not survive a leader change.
    pub min_lease_ttl: i64,
    /// The interval of progress notifications, for idle watches that request them.
    pub progress_interval: Duration,
    /// Use the common name of a client certificate as the user name.
    pub common_name_is_user: bool,
    /// Serve the JSON gateway; `--enable-grpc-gateway`.
    pub gateway: bool,
    /// The origins that may call the gateway from a browser, or `*` for all; `--cors`.
    pub cors: Vec<String>,
    /// Also serve the v2 API, which has a separate keyspace and no authentication; `--enable-v2`.
    pub v2: bool,
    /// The bcrypt cost of password hashes. Each step doubles the work; `--bcrypt-cost`.
    pub bcrypt_cost: u32,
    /// As a learner, pass writes and linearizable reads to the leader. etcd refuses them.
    pub learner_forwards: bool,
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
            gateway: true,
            cors: Vec::new(),
            v2: false,
            bcrypt_cost: 10,
            learner_forwards: false,
        }
    }
}
