//! One node: its registration, its heartbeats, and the watch of its Node.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use api::core::v1::{Node, NodeSpec};
use api::meta::v1::Time;
use hollow::node::{LEASE_NAMESPACE, SIMULATED_LABEL, STATUS_REPORT_INTERVAL};
use http::Method;
use jiff::Timestamp;
use serde::Deserialize;
use tokio::time::{Instant, sleep_until, timeout};
use tree::json;

use super::calls::{BACKOFF, Client, Failure, Header, Metadata, Reply, Request, decode};
use super::credentials::node_name;
use super::statistics::{Latency, start_after};
use super::watch::{Event, Watch};
use super::{pods, workload};

/// Nodes get the addresses of this /12.
const FIRST_NODE_IP: Ipv4Addr = Ipv4Addr::new(172, 16, 0, 1);
const ZONES: usize = 3;
/// The kubelet's, for each request.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Kubelet {
    pub client: Client,
    pub name: String,
    index: usize,
    ready_since: Timestamp,
    /// Set while the Node is not Ready.
    needs_status_report: AtomicBool,
}

#[derive(Deserialize)]
struct NodeState {
    spec: NodeSpec,
    status: Conditions,
}

#[derive(Deserialize)]
pub struct Conditions {
    conditions: Option<Vec<Condition>>,
}

#[derive(Deserialize)]
struct Condition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
}

impl Conditions {
    pub fn is_true(&self, kind: &str) -> bool {
        self.conditions.iter().flatten().any(|condition| condition.kind == kind && condition.status == "True")
    }
}

/// Registers the node and its Lease, and starts its tasks.
pub async fn join(client: Client, index: usize) -> Result<()> {
    let (name, ready_since) = (node_name(index), now_in_seconds());
    let kubelet = Arc::new(Kubelet { client, name, index, ready_since, needs_status_report: false.into() });
    let node = Request::protobuf(Method::POST, "/api/v1/nodes".into(), &kubelet.node())?;
    let uid = kubelet.create("POST nodes", node, "/api/v1/nodes").await?.uid;
    let lease = Request::protobuf(Method::POST, leases(), &kubelet.lease(&uid, None))?;
    let lease_version = kubelet.create("POST leases", lease, &leases()).await?.resource_version;

    let watch = |resource: &str, field: &str| {
        let path = format!("/api/v1/{resource}?fieldSelector={field}%3D{}&", kubelet.name);
        Watch::new(kubelet.client.clone(), path, kubelet.offset())
    };
    let context = kubelet.client.context();
    context.work.spawn(kubelet.clone().follow_node(watch("nodes", "metadata.name")));
    context.work.spawn(pods::run(kubelet.clone(), watch("pods", "spec.nodeName")));
    context.network.spawn(kubelet.clone().send_heartbeats(uid, lease_version));
    Ok(())
}

fn leases() -> String {
    format!("/apis/coordination.k8s.io/v1/namespaces/{LEASE_NAMESPACE}/leases")
}

/// As the API stores times.
pub fn now_in_seconds() -> Timestamp {
    let now = Timestamp::now();
    Timestamp::from_second(now.as_second()).unwrap_or(now)
}

impl Kubelet {
    pub fn ip(&self) -> IpAddr {
        Ipv4Addr::from_bits(FIRST_NODE_IP.to_bits() + self.index as u32).into()
    }

    /// The node's place in each interval, from 0 to 1. The golden ratio spreads any number of nodes evenly.
    fn offset(&self) -> f64 {
        (self.index as f64 * std::f64::consts::GOLDEN_RATIO).fract()
    }

    /// Counts an error of the generator itself, such as a response that it cannot decode.
    pub fn report(&self, result: Result<()>) {
        if let Err(error) = result {
            self.client.context().statistics.record_failure(|| format!("node {}: {error:#}", self.name));
        }
    }

    fn node(&self) -> Node {
        let zone = (workload::ZONE_LABEL.to_owned(), format!("zone-{}", self.index % ZONES));
        let labels = [zone, (workload::FLEET_LABEL.to_owned(), "true".to_owned())].into();
        let mut node = hollow::node::new(&self.name, labels, Vec::new());
        // With it, a simulated cluster would keep the node too.
        node.metadata.labels.get_or_insert_default().remove(SIMULATED_LABEL);
        hollow::node::with_status(node, &[self.ip()], self.ready_since)
    }

    fn lease(&self, node_uid: &str, version: Option<&str>) -> api::coordination::v1::Lease {
        let interval = self.client.context().config.lease_interval;
        let mut lease = hollow::node::lease(&self.name, node_uid, interval, Timestamp::now());
        lease.metadata.resource_version = version.map(str::to_owned);
        lease
    }

    async fn create(&self, name: &'static str, request: Request, collection: &str) -> Result<Metadata> {
        let path = format!("{collection}/{}", self.name);
        let reply = match self.client.call(name, request).await? {
            // The response to an earlier attempt was lost.
            Reply::Conflict => self.client.call(name, Request::get(path.clone())).await?,
            reply => reply,
        };
        let Reply::Object(object) = reply else { bail!("creating {path}: not found") };
        Ok(decode::<Header>(&object)?.metadata)
    }

    async fn follow_node(self: Arc<Self>, mut watch: Watch) {
        let (statistics, mut has_joined, mut was_ready) = (&self.client.context().statistics, false, true);
        loop {
            let Event::Put(_, object) = watch.next().await else { continue };
            self.report(decode(&object).map(|NodeState { spec, status }| {
                let is_ready = status.is_true("Ready");
                self.needs_status_report.store(!is_ready, Ordering::Relaxed);
                if std::mem::replace(&mut was_ready, is_ready) && !is_ready {
                    statistics.record_unready_node();
                }
                let has_cidr = spec.pod_cidr.is_some_and(|cidr| !cidr.is_empty());
                if !has_joined && has_cidr && spec.taints.is_none_or(|taints| taints.is_empty()) {
                    has_joined = true;
                    statistics.progress().schedulable_nodes += 1;
                }
            }));
        }
    }

    async fn send_heartbeats(self: Arc<Self>, node_uid: String, mut lease_version: String) {
        let context = self.client.context();
        let (interval, statistics) = (context.config.lease_interval, &context.statistics);
        let mut next_renewal = Instant::now() + interval.mul_f64(self.offset());
        let mut next_report = Instant::now() + STATUS_REPORT_INTERVAL.mul_f64(self.offset());
        let mut restarts = 0;
        loop {
            sleep_until(next_renewal).await;
            statistics.record(Latency::Lag, next_renewal.elapsed());
            statistics.begin_renewal(self.index);
            // Boxed, since every node would pay for its size all the time.
            let mut attempts = Vec::new();
            let renewed = Box::pin(self.renew_lease(&node_uid, &mut lease_version, &mut attempts)).await;
            let times = self.client.connection_times();
            statistics.end_renewal(self.index, start_after(times.outage_end, &attempts));
            if let Some(start) = start_after(times.established, &attempts) {
                statistics.record(Latency::ConnectedRenewal, start.elapsed());
            }
            self.report(renewed.map(|()| {
                let mut progress = statistics.progress();
                if std::mem::replace(&mut restarts, progress.restarts) != progress.restarts {
                    progress.renewed_leases += 1;
                }
            }));
            let now = Instant::now();
            while next_renewal <= now {
                next_renewal += interval;
            }
            if next_report <= now || self.needs_status_report.load(Ordering::Relaxed) {
                next_report = now + STATUS_REPORT_INTERVAL;
                let kubelet = self.clone();
                context.work.spawn(async move { kubelet.report(kubelet.report_status().await) });
            }
        }
    }

    /// Adds the time of each attempt to `attempts`.
    async fn renew_lease(
        &self,
        node_uid: &str,
        version: &mut String,
        attempts: &mut Vec<Range<std::time::Instant>>,
    ) -> Result<()> {
        let (path, mut backoff) = (format!("{}/{}", leases(), self.name), BACKOFF);
        loop {
            let request = Request::protobuf(Method::PUT, path.clone(), &self.lease(node_uid, Some(version)))?;
            let start = std::time::Instant::now();
            let attempt = timeout(HEARTBEAT_TIMEOUT, self.client.attempt(&request)).await;
            attempts.push(start..std::time::Instant::now());
            let (reply, is_renewed) = match attempt.map_err(Failure::from).flatten() {
                // An attempt that timed out has been stored after all.
                Ok(Reply::Conflict) => {
                    (self.client.call("GET leases", Request::get(path.clone())).await?, false)
                }
                Ok(reply) => (reply, true),
                Err(failure) => {
                    self.client.back_off(&request, failure, &mut backoff).await;
                    continue;
                }
            };
            let Reply::Object(object) = reply else { bail!("its Lease is gone") };
            *version = decode::<Header>(&object)?.metadata.resource_version;
            if is_renewed {
                return Ok(());
            }
        }
    }

    async fn report_status(&self) -> Result<()> {
        let mut conditions = self.node().status.and_then(|status| status.conditions).unwrap_or_default();
        for condition in &mut conditions {
            condition.last_heartbeat_time = Some(Time(now_in_seconds()));
        }
        let (path, patch) =
            (format!("/api/v1/nodes/{}/status", self.name), json!({"status": {"conditions": conditions}}));
        self.client.call("PATCH nodes/status", Request::json(Method::PATCH, path, &patch)?).await.map(drop)
    }
}
