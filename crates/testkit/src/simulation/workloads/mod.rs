//! What users ask for, and what must hold of it: one file for each kind of load.
//!
//! A new one is a file with a [`Workload`] and a line in [`all`].

mod cron_job;
mod daemon_set;
mod deployment;
mod disruption_budget;
mod job;
mod leadership;
mod namespace;
mod ownership;
mod placement;
mod replica_set;
mod stateful_set;

use api::core::v1::Pod;
use client::Kind;
use http::Method;
use jiff::Timestamp;
use tree::{Value, json};

use super::network::Acts;
use super::random::Random;
use super::state::{Change, State};

/// The namespace that is always there.
pub const HOME: &str = "load";
/// One that comes and goes.
pub const ROOM: &str = "room";

/// A request of a user.
pub struct Wish {
    pub method: Method,
    pub path: String,
    pub body: Value,
    /// What the user asks for right after it.
    pub then: Option<Box<Wish>>,
}

impl Wish {
    /// This and at once another.
    fn then(self, next: Wish) -> Wish {
        Wish { then: Some(Box::new(next)), ..self }
    }
}

/// What is known when a change is looked at.
pub struct Seen<'a> {
    /// After the change.
    pub state: &'a State,
    pub acts: &'a Acts,
    pub now: Timestamp,
}

/// Some load and its rules. All of them see all changes.
pub trait Workload {
    /// The controller without which nothing of this happens; empty if there is none.
    fn controller(&self) -> &'static str {
        ""
    }

    /// Something that a user wants now.
    fn wish(&mut self, _random: &Random, _state: &State) -> Option<Wish> {
        None
    }

    /// What a user does so that it can come to rest.
    fn calm(&self, _state: &State) -> Option<Wish> {
        None
    }

    /// Everything is as it was asked for: from here on only what is asked for later counts.
    fn settled(&mut self, _state: &State) {}

    /// What is wrong with a change.
    fn check(&mut self, _change: &Change, _seen: &Seen<'_>) -> Result<(), String> {
        Ok(())
    }

    /// What is not yet as it was asked for.
    fn missing(&self, _state: &State, _now: Timestamp) -> Option<String> {
        None
    }
}

/// Those whose controllers are built.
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

pub fn create<K: Kind>(namespace: &str, object: Value) -> Wish {
    Wish { method: Method::POST, path: collection::<K>(namespace), body: object, then: None }
}

/// A merge patch.
pub fn patch<K: Kind>(namespace: &str, name: &str, change: Value) -> Wish {
    let path = format!("{}/{name}", collection::<K>(namespace));
    Wish { method: Method::PATCH, path, body: change, then: None }
}

/// With one of the three ways to deal with what it owns.
pub fn delete<K: Kind>(namespace: &str, name: &str, random: &Random) -> Wish {
    let policy = random.pick(&["Background", "Background", "Foreground", "Orphan"]);
    let path = format!("{}/{name}", collection::<K>(namespace));
    Wish { method: Method::DELETE, path, body: json!({"propagationPolicy": policy}), then: None }
}

/// Mostly the one that stays.
fn somewhere(random: &Random) -> &'static str {
    if random.chance(250) { ROOM } else { HOME }
}

/// A pod template: eight such pods fill a node. Its pods take up to some seconds more to start, and leave a lost node
/// soon.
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

/// What a pod was made from.
fn version(pod: &Pod) -> &str {
    pod.metadata.annotations.as_ref().and_then(|a| a.get("version")).map_or("", String::as_str)
}
