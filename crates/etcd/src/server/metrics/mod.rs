//! What is counted, under the names and labels of etcd's `/metrics`. What has no meaning here (its database, its
//! garbage collector) is not there.

mod disk;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use tonic::Code;

pub use disk::{Syncs, TimedDisk};

use super::call::CALLS;
use super::health::Check;
use super::{CLUSTER_VERSION, Server, VERSION};
use crate::sync::Mutex;
use exposition::Samples;

/// Clients may call their version anything; so many names are told apart.
const VERSIONS: usize = 32;

#[derive(Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    pub fn take(&self, n: u64) {
        self.0.fetch_sub(n, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

pub struct Metrics {
    /// In the order of [`CALLS`].
    calls: Vec<PerCall>,
    versions: Mutex<BTreeMap<String, [u64; 2]>>,
    pub received: Counter,
    pub sent: Counter,
    pub put: Counter,
    pub delete: Counter,
    pub txn: Counter,
    pub range: Counter,
    pub lease_granted: Counter,
    pub lease_renewed: Counter,
    pub lease_revoked: Counter,
    pub events: Counter,
    pub watchers: Counter,
    pub watch_streams: Counter,
    pub healthy: Counter,
    pub unhealthy: Counter,
    pub leader_changes: Counter,
    /// By the endpoint and the name of the check.
    checks: Mutex<BTreeMap<(&'static str, &'static str), Checked>>,
}

/// How the last one went, and how many went well and badly.
type Checked = (bool, [u64; 2]);

#[derive(Default)]
struct PerCall {
    started: Counter,
    received: Counter,
    sent: Counter,
    /// By their codes.
    handled: [Counter; 17],
}

impl Default for Metrics {
    fn default() -> Self {
        Metrics {
            calls: CALLS.iter().map(|_| PerCall::default()).collect(),
            versions: Mutex::default(),
            received: Counter::default(),
            sent: Counter::default(),
            put: Counter::default(),
            delete: Counter::default(),
            txn: Counter::default(),
            range: Counter::default(),
            lease_granted: Counter::default(),
            lease_renewed: Counter::default(),
            lease_revoked: Counter::default(),
            events: Counter::default(),
            watchers: Counter::default(),
            watch_streams: Counter::default(),
            healthy: Counter::default(),
            unhealthy: Counter::default(),
            leader_changes: Counter::default(),
            checks: Mutex::default(),
        }
    }
}

impl Metrics {
    pub fn started(&self, call: usize) {
        self.call(call, |call| call.started.add(1));
    }

    /// A message has come.
    pub fn received(&self, call: usize, bytes: usize) {
        self.received.add(bytes as u64);
        self.call(call, |call| call.received.add(1));
    }

    pub fn sent(&self, call: usize, messages: usize, bytes: usize) {
        self.sent.add(bytes as u64);
        self.call(call, |call| call.sent.add(messages as u64));
    }

    pub fn handled(&self, call: usize, code: Code) {
        self.call(call, |call| {
            call.handled.get(code as usize).into_iter().for_each(|handled| handled.add(1))
        });
    }

    fn call(&self, at: usize, count: impl FnOnce(&PerCall)) {
        if let Some(call) = self.calls.get(at) {
            count(call);
        }
    }

    /// The version that a client says it speaks.
    pub fn client(&self, version: &str, stream: bool) {
        let mut versions = self.versions.lock();
        let known = versions.len() < VERSIONS || versions.contains_key(version);
        let name = if known { version } else { "other" };
        if !versions.contains_key(name) {
            versions.insert(name.to_owned(), [0; 2]);
        }
        if let Some(counts) = versions.get_mut(name) {
            counts[usize::from(stream)] += 1;
        }
    }

    pub fn checked(&self, endpoint: &'static str, check: &Check, well: bool) {
        let mut checks = self.checks.lock();
        let (last, counts) = checks.entry((endpoint, check.name)).or_default();
        *last = well;
        counts[usize::from(well)] += 1;
    }
}

impl Server {
    /// The page for Prometheus.
    pub(super) fn metrics_page(&self) -> String {
        let mut page = String::new();
        self.cluster_metrics(&mut page);
        self.store_metrics(&mut page);
        self.call_metrics(&mut page);
        if let Some(syncs) = &self.config().syncs {
            syncs.show(&mut page);
        }
        exposition::process::write(&mut page);
        page
    }

    fn cluster_metrics(&self, page: &mut String) {
        let (metrics, status) = (self.metrics(), self.store().status());
        let id = format!("{:x}", status.member_id);
        Samples::gauge(page, "etcd_cluster_version", "The version that all members have in common.")
            .sample(&[("cluster_version", "3.6")], 1);
        Samples::gauge(page, "etcd_server_version", "The version of this member's interface.")
            .sample(&[("server_version", VERSION)], 1);
        Samples::gauge(page, "etcd_server_id", "The member's id in hexadecimal.")
            .sample(&[("server_id", &id)], 1);
        let leads = status.leader == status.member_id;
        for (name, help, value) in [
            ("etcd_server_has_leader", "Whether the member knows a leader.", u64::from(status.leader != 0)),
            ("etcd_server_is_leader", "Whether the member leads.", leads.into()),
            ("etcd_server_is_learner", "Whether the member has no vote.", status.is_learner.into()),
            ("etcd_server_proposals_committed_total", "The last entry of the log.", status.raft_index),
            (
                "etcd_server_proposals_applied_total",
                "The last entry that can be read.",
                status.raft_applied_index,
            ),
            (
                "etcd_server_proposals_pending",
                "Changes that wait for their turn.",
                self.store().waiting() as u64,
            ),
            (
                "etcd_server_quota_backend_bytes",
                "What the store may hold.",
                self.config().quota_bytes.unwrap_or_default(),
            ),
        ] {
            Samples::gauge(page, name, help).sample(&[], value);
        }
        for (name, help, counter) in [
            (
                "etcd_server_leader_changes_seen_total",
                "How often another member led.",
                &metrics.leader_changes,
            ),
            (
                "etcd_server_health_success",
                "Questions for /health that were answered well.",
                &metrics.healthy,
            ),
            ("etcd_server_health_failures", "Questions for /health that were not.", &metrics.unhealthy),
        ] {
            Samples::counter(page, name, help).sample(&[], counter.get());
        }
        let checks = metrics.checks.lock().clone();
        let mut family =
            Samples::gauge(page, "etcd_server_healthcheck", "How each check went the last time.");
        for ((endpoint, name), (last, _)) in &checks {
            family.sample(&[("name", name), ("type", endpoint)], u64::from(*last));
        }
        let mut family =
            Samples::counter(page, "etcd_server_healthchecks_total", "How often each check went so.");
        for ((endpoint, name), (_, counts)) in &checks {
            for (status, count) in
                ["error", "success"].into_iter().zip(counts).filter(|(_, count)| **count > 0)
            {
                let labels = [("name", *name), ("status", status), ("type", endpoint)];
                family.sample(&labels, *count);
            }
        }
    }

    fn store_metrics(&self, page: &mut String) {
        let (metrics, view) = (self.metrics(), self.store().view());
        let compacted = if view.compact_revision == 0 { -1 } else { view.compact_revision };
        for (name, help, value) in [
            ("etcd_mvcc_db_total_size_in_bytes", "What the store holds.", view.bytes as i64),
            (
                "etcd_mvcc_db_total_size_in_use_in_bytes",
                "The same: nothing else is counted.",
                view.bytes as i64,
            ),
            ("etcd_debugging_mvcc_keys_total", "Keys.", view.keys.len() as i64),
            ("etcd_debugging_mvcc_current_revision", "The newest revision.", view.revision),
            ("etcd_debugging_mvcc_compact_revision", "The oldest revision that can be read.", compacted),
            ("etcd_debugging_auth_revision", "Of users and roles.", self.rules().revision as i64),
            ("etcd_debugging_mvcc_watcher_total", "Watches.", metrics.watchers.get() as i64),
            (
                "etcd_debugging_mvcc_watch_stream_total",
                "Streams of watches.",
                metrics.watch_streams.get() as i64,
            ),
        ] {
            Samples::gauge(page, name, help).sample(&[], value);
        }
        for (name, help, counter) in [
            ("etcd_mvcc_put_total", "Puts that clients have asked for by themselves.", &metrics.put),
            (
                "etcd_mvcc_delete_total",
                "Deletions that clients have asked for by themselves.",
                &metrics.delete,
            ),
            ("etcd_mvcc_txn_total", "Transactions.", &metrics.txn),
            ("etcd_mvcc_range_total", "Ranges read.", &metrics.range),
            ("etcd_debugging_mvcc_events_total", "Events sent to watches.", &metrics.events),
            ("etcd_debugging_lease_granted_total", "Leases granted.", &metrics.lease_granted),
            ("etcd_debugging_lease_renewed_total", "Leases kept alive.", &metrics.lease_renewed),
            ("etcd_debugging_lease_revoked_total", "Leases revoked.", &metrics.lease_revoked),
        ] {
            Samples::counter(page, name, help).sample(&[], counter.get());
        }
    }

    fn call_metrics(&self, page: &mut String) {
        let metrics = self.metrics();
        for (name, help, counter) in [
            ("etcd_network_client_grpc_received_bytes_total", "Received from clients.", &metrics.received),
            ("etcd_network_client_grpc_sent_bytes_total", "Sent to clients.", &metrics.sent),
        ] {
            Samples::counter(page, name, help).sample(&[], counter.get());
        }
        let name = "etcd_server_client_requests_total";
        let mut family = Samples::counter(page, name, "Calls by the version that the client speaks.");
        for (version, counts) in &*metrics.versions.lock() {
            for (kind, count) in ["unary", "stream"].into_iter().zip(counts).filter(|(_, count)| **count > 0)
            {
                family.sample(&[("client_api_version", version), ("type", kind)], *count);
            }
        }
        for (name, help, count) in [
            ("grpc_server_started_total", "Calls begun.", (|call| &call.started) as fn(&PerCall) -> &Counter),
            ("grpc_server_msg_received_total", "Messages received.", |call| &call.received),
            ("grpc_server_msg_sent_total", "Messages sent.", |call| &call.sent),
        ] {
            let mut family = Samples::counter(page, name, help);
            for (about, call) in CALLS.iter().zip(&metrics.calls) {
                family.sample(&about.labels(), count(call).get());
            }
        }
        let name = "grpc_server_handled_total";
        let mut family = Samples::counter(page, name, "Calls ended, by how.");
        for (about, call) in CALLS.iter().zip(&metrics.calls) {
            for (code, handled) in call.handled.iter().enumerate() {
                // Go has two of them otherwise.
                let code = format!("{:?}", Code::from(code as i32));
                let code = code.replace("Ok", "OK").replace("Cancelled", "Canceled");
                let [method, service, kind] = about.labels();
                family.sample(&[("grpc_code", &code), method, service, kind], handled.get());
            }
        }
    }
}

/// `CLUSTER_VERSION` is this and a patch level, which labels leave out.
const _: () = assert!(CLUSTER_VERSION.len() == "3.6.0".len());
