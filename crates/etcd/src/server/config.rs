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

/// A duration as Go reads it: `300ms`, `1.5h`, `2h45m`. Negative ones are none for us.
pub fn duration(text: &str) -> Option<Duration> {
    const UNITS: [(&str, f64); 7] =
        [("ns", 1.0), ("us", 1e3), ("µs", 1e3), ("ms", 1e6), ("s", 1e9), ("m", 6e10), ("h", 3.6e12)];
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let mut nanoseconds = 0.0;
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest.is_empty() {
        return None;
    }
    while !rest.is_empty() {
        let number = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, after) = rest.split_at(number);
        let unit = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let (unit, after) = after.split_at(unit);
        let (_, factor) = UNITS.iter().find(|(name, _)| *name == unit)?;
        nanoseconds += number.parse::<f64>().ok()? * factor;
        rest = after;
    }
    // Go's bound. Far beyond it, a deadline could not be worked out.
    Duration::try_from_secs_f64(nanoseconds / 1e9).ok().filter(|time| i64::try_from(time.as_nanos()).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        for (text, milliseconds) in [
            ("300ms", 300),
            ("1.5h", 5_400_000),
            ("2h45m", 9_900_000),
            ("0", 0),
            ("5s", 5000),
            ("1m0.5s", 60_500),
        ] {
            assert_eq!(duration(text), Some(Duration::from_millis(milliseconds)), "{text}");
        }
        for text in ["", "5", "s", "-1s", "1x", "1s5", "1..2s", "soon", "2562048h"] {
            assert_eq!(duration(text), None, "{text}");
        }
    }
}
