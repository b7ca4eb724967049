//! Hollow nodes, as in upstream's kubemark: they act like kubelets towards the API server, but run nothing.
//!
//! Every Node with the label [`node::SIMULATED_LABEL`] is one. [`register`] creates them, and [`start`] keeps them
//! and their pods, with one watch for each kind however many there are. The plans are [`lifecycle`] for pods and
//! [`node`] for nodes. A [`Script`] says what a pod pretends to do.
//!
//! **Invariant.** All state is in the objects' statuses, and every status is written at the resourceVersion that it
//! was planned for. So a restart, a restored snapshot or a stale cache repeats no step, and gives no address twice.

mod addresses;
mod conditions;
mod containers;
mod context;
pub mod lifecycle;
mod load_balancers;
pub mod node;
mod node_sync;
mod pod_sync;
pub mod script;
mod volumes;

use std::sync::Arc;
use std::time::Duration;

use api::core::v1::{Node, Pod};
use apimachinery::clock::{Clock, Entropy};
use client::{Client, ListParams, Recorder, SharedInformers};
use tasks::Tasks;

pub use addresses::Network;
use context::Context;
pub use lifecycle::Step;
pub use node_sync::register;
pub use script::{Behaviour, Script};
pub use volumes::default_storage_class;

/// Which hollow nodes a process keeps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All, with an administrator's client. Claims get volumes too, and LoadBalancer Services addresses.
    Cluster,
    /// The one with this name, with a client that may have only that node's permissions.
    Node(String),
}

impl Scope {
    fn nodes(&self) -> ListParams {
        match self {
            Scope::Cluster => ListParams::default(),
            Scope::Node(name) => ListParams::fields(format!("metadata.name={name}")),
        }
    }

    fn pods(&self) -> ListParams {
        match self {
            Scope::Cluster => ListParams::fields("spec.nodeName!="),
            Scope::Node(name) => ListParams::fields(format!("spec.nodeName={name}")),
        }
    }
}

pub struct Config {
    pub scope: Scope,
    pub network: Network,
    pub script: fn(&Pod) -> Script,
    /// How long a node takes for a step.
    pub delay: fn(Step, &Pod) -> Duration,
}

impl Config {
    /// All nodes of a cluster, whose pods follow their annotations without delay.
    pub fn of_cluster(network: Network) -> Config {
        Config {
            scope: Scope::Cluster,
            network,
            script: Script::of_annotations,
            delay: |_, _| Duration::ZERO,
        }
    }
}

/// Keeps the hollow nodes and their pods until shutdown.
pub fn start(
    config: Config,
    client: Client,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    tasks: &Tasks,
) {
    let tasks = tasks.named("hollow");
    let context = Context {
        config: Arc::new(config),
        informers: SharedInformers::new(client.clone(), entropy),
        recorder: Recorder::start(client.clone(), "kubelet", "", clock.clone(), &tasks),
        warned: Arc::default(),
        client,
        clock,
        tasks,
    };
    let nodes = context.informers.select::<Node>(context.config.scope.nodes());
    node_sync::start(&context, &nodes);
    pod_sync::start(&context, &nodes);
    if context.config.scope == Scope::Cluster {
        volumes::start(&context);
        load_balancers::start(&context);
    }
    context.informers.start(&context.tasks);
}
