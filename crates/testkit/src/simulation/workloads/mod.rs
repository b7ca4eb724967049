//! The workloads: random user requests and the invariants that must hold, one file per workload.
//!
//! To add one, add a file with a [`Workload`] and a line in [`all`].

mod cron_job;
mod daemon_set;
mod deployment;
mod disruption_budget;
mod job;
mod leadership;
mod namespace;
mod ownership;
mod placement;
pub mod rejected_pods;
mod replica_set;
mod stateful_set;

use api::core::v1::Pod;
use client::Kind;
use http::Method;
use jiff::Timestamp;
use tree::{Value, json};

use super::network::RequestLog;
use super::random::Random;
use super::state::{Change, State};

/// The permanent namespace.
pub const MAIN_NAMESPACE: &str = "load";
/// A namespace that is repeatedly created and deleted.
pub const TRANSIENT_NAMESPACE: &str = "room";

/// A request of a user.
pub struct UserRequest {
    pub method: Method,
    pub path: String,
    pub body: Value,
    /// A request that is sent right after this one.
    pub then: Option<Box<UserRequest>>,
}

impl UserRequest {
    /// Chains another request after this one.
    fn then(self, next: UserRequest) -> UserRequest {
        UserRequest { then: Some(Box::new(next)), ..self }
    }
}

/// The context in which a change is checked.
pub struct CheckContext<'a> {
    /// The state after the change.
    pub state: &'a State,
    pub request_log: &'a RequestLog,
    pub now: Timestamp,
}

/// A source of user requests, with its invariants. Every workload sees all changes.
pub trait Workload {
    /// The controller that this workload needs; empty if there is none.
    fn controller(&self) -> &'static str {
        ""
    }

    /// A random user request.
    fn user_request(&mut self, _random: &Random, _state: &State) -> Option<UserRequest> {
        None
    }

    /// A user request that allows the workload to converge.
    fn convergence_request(&self, _state: &State) -> Option<UserRequest> {
        None
    }

    /// Called when the cluster has converged. From then on only later requests count.
    fn settled(&mut self, _state: &State) {}

    /// Checks the invariants on a change.
    fn check(&mut self, _change: &Change, _seen: &CheckContext<'_>) -> Result<(), String> {
        Ok(())
    }

    /// A difference from the desired state, if there is one.
    fn divergence(&self, _state: &State, _now: Timestamp) -> Option<String> {
        None
    }
}

/// The workloads whose controllers are implemented.
pub fn all() -> Vec<Box<dyn Workload + Send>> {
    let all: Vec<Box<dyn Workload + Send>> = vec![
        Box::new(leadership::Leadership::default()),
        Box::new(placement::Placement::default()),
        Box::new(namespace::Namespaces),
        Box::new(ownership::Ownership::default()),
        Box::new(replica_set::ReplicaSets::default()),
        Box::new(deployment::Deployments::default()),
        Box::new(stateful_set::StatefulSets::default()),
        Box::new(daemon_set::DaemonSets),
        Box::new(job::Jobs::default()),
        Box::new(cron_job::CronJobs::default()),
        Box::new(disruption_budget::Budgets::default()),
    ];
    let built: Vec<&str> = controllers::names().collect();
    all.into_iter().filter(|w| w.controller().is_empty() || built.contains(&w.controller())).collect()
}

fn collection<K: Kind>(namespace: &str) -> String {
    let root = if K::GROUP.is_empty() { "/api".to_owned() } else { format!("/apis/{}", K::GROUP) };
    let within = if namespace.is_empty() { String::new() } else { format!("/namespaces/{namespace}") };
    format!("{root}/{}{within}/{}", K::VERSION, K::URL_PATH_SEGMENT)
}

pub fn create<K: Kind>(namespace: &str, object: Value) -> UserRequest {
    UserRequest { method: Method::POST, path: collection::<K>(namespace), body: object, then: None }
}

/// A merge patch.
pub fn patch<K: Kind>(namespace: &str, name: &str, change: Value) -> UserRequest {
    let path = format!("{}/{name}", collection::<K>(namespace));
    UserRequest { method: Method::PATCH, path, body: change, then: None }
}

/// A delete with one of the three propagation policies.
pub fn delete<K: Kind>(namespace: &str, name: &str, random: &Random) -> UserRequest {
    let policy = random.pick(&["Background", "Background", "Foreground", "Orphan"]);
    let path = format!("{}/{name}", collection::<K>(namespace));
    UserRequest { method: Method::DELETE, path, body: json!({"propagationPolicy": policy}), then: None }
}

/// A random namespace, usually the permanent one.
fn somewhere(random: &Random) -> &'static str {
    if random.chance(250) { TRANSIENT_NAMESPACE } else { MAIN_NAMESPACE }
}

/// A pod template; eight such pods fill a node. Its pods take up to a few extra seconds to start, and are
/// evicted soon from a lost node.
fn template(app: &str, random: &Random) -> Value {
    let seconds = if random.chance(200) { random.of(1..=20) } else { 0 };
    let leave = |condition: &str| {
        json!({"key": format!("node.kubernetes.io/{condition}"), "operator": "Exists", "effect": "NoExecute",
            "tolerationSeconds": 5})
    };
    json!({
        "metadata": {"labels": {"app": app}, "annotations": {"version": random.of(1..=1_000_000).to_string()}},
        "spec": {
            "terminationGracePeriodSeconds": 2,
            "tolerations": [leave("not-ready"), leave("unreachable")],
            "containers": [{"name": "c", "image": "i", "command": ["sleep", seconds.to_string()],
                "resources": {"requests": {"cpu": "4"}}}],
        },
    })
}

/// The version of the template that a pod was created from.
fn version(pod: &Pod) -> &str {
    pod.metadata.annotations.as_ref().and_then(|a| a.get("version")).map_or("", String::as_str)
}
