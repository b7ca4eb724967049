//! The server's metrics, with the names and labels of etcd's `/metrics`. Those that do not apply here, such
//! as bbolt's and the Go runtime's, are omitted.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use tonic::Code;

use super::call::CALLS;
use super::health::Check;
use super::{CLUSTER_VERSION, Server, VERSION};
use crate::sync::Mutex;
use exposition::Samples;

/// The maximum number of distinct client versions tracked. Clients can send any string.
const MAX_CLIENT_VERSIONS: usize = 32;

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
    /// Keyed by endpoint and check name.
    checks: Mutex<BTreeMap<(&'static str, &'static str), CheckResults>>,
}

/// A check's last result, and its counts of successes and failures.
type CheckResults = (bool, [u64; 2]);

#[derive(Default)]
struct PerCall {
    started: Counter,
    received: Counter,
    sent: Counter,
    /// Completed calls, by gRPC code.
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
            checks: Mutex::default(),
        }
    }
}

impl Metrics {
    pub fn started(&self, call: usize) {
        self.call(call, |call| call.started.add(1));
    }

    /// Records a received message.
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

    /// Records the API version that a client declares.
    pub fn client(&self, version: &str, stream: bool) {
        let mut versions = self.versions.lock();
        let known = versions.len() < MAX_CLIENT_VERSIONS || versions.contains_key(version);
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
    /// Renders `/metrics` in the Prometheus text format.
    pub(super) fn metrics_page(&self) -> String {
        let mut page = self.embedded_metrics_page(self.config().quota_bytes);
        self.request_metrics(&mut page);
        page
    }

    /// The metrics of a store whose own process uses it without this server. The counts of keys' requests and
    /// watches would miss that use, and are left out. `quota_bytes` is the size that the store can reach.
    pub fn embedded_metrics_page(&self, quota_bytes: Option<u64>) -> String {
        let (mut page, shared) = (String::new(), self.store().shared());
        self.cluster_metrics(&mut page);
        self.store_metrics(&mut page);
        self.call_metrics(&mut page);
        // Alerts divide by it, so it is absent rather than 0.
        if let Some(bytes) = quota_bytes {
            Samples::gauge(&mut page, "etcd_server_quota_backend_bytes", "The storage quota in bytes.")
                .sample(&[], bytes);
        }
        shared.metrics.syncs.iter().for_each(|syncs| syncs.show(&mut page));
        shared.metrics.peers.write(&mut page, &self.store().members());
        exposition::process::write(&mut page);
        page
    }

    fn cluster_metrics(&self, page: &mut String) {
        let (metrics, status) = (self.metrics(), self.store().status());
        let id = format!("{:x}", status.member_id);
        Samples::gauge(page, "etcd_cluster_version", "The cluster version.")
            .sample(&[("cluster_version", "3.6")], 1);
        Samples::gauge(page, "etcd_server_version", "The etcd version whose API this member serves.")
            .sample(&[("server_version", VERSION)], 1);
        Samples::gauge(page, "etcd_server_id", "The member ID in hexadecimal.")
            .sample(&[("server_id", &id)], 1);
        let leads = status.leader == status.member_id;
        for (name, help, value) in [
            ("etcd_server_has_leader", "Whether this member has a leader.", u64::from(status.leader != 0)),
            ("etcd_server_is_leader", "Whether this member is the leader.", leads.into()),
            ("etcd_server_is_learner", "Whether this member is a learner.", status.is_learner.into()),
            ("etcd_server_proposals_committed_total", "The index of the last log entry.", status.raft_index),
            (
                "etcd_server_proposals_applied_total",
                "The index of the last applied log entry.",
                status.raft_applied_index,
            ),
            (
                "etcd_server_proposals_pending",
                "The number of queued proposals.",
                self.store().waiting() as u64,
            ),
        ] {
            Samples::gauge(page, name, help).sample(&[], value);
        }
        let shared = self.store().shared();
        for (name, help, count) in [
            (
                "etcd_server_leader_changes_seen_total",
                "The number of leader changes seen.",
                shared.metrics.leader_changes.load(Ordering::Relaxed),
            ),
            (
                "etcd_server_proposals_failed_total",
                "The number of failed proposals.",
                shared.queue.failures(),
            ),
            ("etcd_server_health_success", "The number of successful /health checks.", metrics.healthy.get()),
            ("etcd_server_health_failures", "The number of failed /health checks.", metrics.unhealthy.get()),
        ] {
            Samples::counter(page, name, help).sample(&[], count);
        }
        let checks = metrics.checks.lock().clone();
        let mut family =
            Samples::gauge(page, "etcd_server_healthcheck", "The last result of each health check.");
        for ((endpoint, name), (last, _)) in &checks {
            family.sample(&[("name", name), ("type", endpoint)], u64::from(*last));
        }
        let mut family = Samples::counter(
            page,
            "etcd_server_healthchecks_total",
            "The number of health checks, by result.",
        );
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
        let view = self.store().view();
        let compacted = if view.compact_revision == 0 { -1 } else { view.compact_revision };
        for (name, help, value) in [
            ("etcd_mvcc_db_total_size_in_bytes", "The size of the store in bytes.", view.bytes as i64),
            (
                "etcd_mvcc_db_total_size_in_use_in_bytes",
                "The size of the store in use, in bytes. It equals the total size.",
                view.bytes as i64,
            ),
            ("etcd_debugging_mvcc_keys_total", "Keys.", view.keys.len() as i64),
            ("etcd_debugging_mvcc_current_revision", "The current revision.", view.revision),
            ("etcd_debugging_mvcc_compact_revision", "The oldest revision that can be read.", compacted),
            (
                "etcd_debugging_auth_revision",
                "The revision of users and roles.",
                self.rules().revision as i64,
            ),
        ] {
            Samples::gauge(page, name, help).sample(&[], value);
        }
    }

    fn request_metrics(&self, page: &mut String) {
        let metrics = self.metrics();
        for (name, help, gauge) in [
            ("etcd_debugging_mvcc_watcher_total", "Watches.", &metrics.watchers),
            (
                "etcd_debugging_mvcc_watch_stream_total",
                "The number of watch streams.",
                &metrics.watch_streams,
            ),
        ] {
            Samples::gauge(page, name, help).sample(&[], gauge.get());
        }
        for (name, help, counter) in [
            ("etcd_mvcc_put_total", "Put requests, not counting those in transactions.", &metrics.put),
            (
                "etcd_mvcc_delete_total",
                "Delete requests, not counting those in transactions.",
                &metrics.delete,
            ),
            ("etcd_mvcc_txn_total", "Transactions.", &metrics.txn),
            ("etcd_mvcc_range_total", "Ranges read.", &metrics.range),
            ("etcd_debugging_mvcc_events_total", "Events sent to watches.", &metrics.events),
            ("etcd_debugging_lease_granted_total", "Leases granted.", &metrics.lease_granted),
            ("etcd_debugging_lease_renewed_total", "Lease renewals.", &metrics.lease_renewed),
            ("etcd_debugging_lease_revoked_total", "Leases revoked.", &metrics.lease_revoked),
        ] {
            Samples::counter(page, name, help).sample(&[], counter.get());
        }
    }

    fn call_metrics(&self, page: &mut String) {
        let metrics = self.metrics();
        for (name, help, counter) in [
            (
                "etcd_network_client_grpc_received_bytes_total",
                "Total bytes received from gRPC clients.",
                &metrics.received,
            ),
            ("etcd_network_client_grpc_sent_bytes_total", "Total bytes sent to gRPC clients.", &metrics.sent),
        ] {
            Samples::counter(page, name, help).sample(&[], counter.get());
        }
        let name = "etcd_server_client_requests_total";
        let mut family = Samples::counter(page, name, "Client requests, by the client's API version.");
        for (version, counts) in &*metrics.versions.lock() {
            for (kind, count) in ["unary", "stream"].into_iter().zip(counts).filter(|(_, count)| **count > 0)
            {
                family.sample(&[("client_api_version", version), ("type", kind)], *count);
            }
        }
        for (name, help, count) in [
            (
                "grpc_server_started_total",
                "Started RPCs.",
                (|call| &call.started) as fn(&PerCall) -> &Counter,
            ),
            ("grpc_server_msg_received_total", "Messages received.", |call| &call.received),
            ("grpc_server_msg_sent_total", "Messages sent.", |call| &call.sent),
        ] {
            let mut family = Samples::counter(page, name, help);
            for (about, call) in CALLS.iter().zip(&metrics.calls) {
                family.sample(&about.labels(), count(call).get());
            }
        }
        let name = "grpc_server_handled_total";
        let mut family = Samples::counter(page, name, "Completed RPCs, by status code.");
        for (about, call) in CALLS.iter().zip(&metrics.calls) {
            for (code, handled) in call.handled.iter().enumerate() {
                // Go spells two of the codes differently.
                let code = format!("{:?}", Code::from(code as i32));
                let code = code.replace("Ok", "OK").replace("Cancelled", "Canceled");
                let [method, service, kind] = about.labels();
                family.sample(&[("grpc_code", &code), method, service, kind], handled.get());
            }
        }
    }
}

/// `CLUSTER_VERSION` includes a patch level, which labels omit.
const _: () = assert!(CLUSTER_VERSION.len() == "3.6.0".len());
