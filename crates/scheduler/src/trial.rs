//! Scheduling without an API server, for plugin tests, benchmarks, and checking where a pod would go.

use std::collections::BTreeMap;
use std::sync::Arc;

use apimachinery::clock::{Clock, Entropy};
use bytes::Bytes;
use client::{Body, Client, Recorder, SharedInformers, Transport, TransportError};
use futures::future::BoxFuture;
use tree::Value;

use crate::cluster::Cluster;
use crate::config::{Config, ProfileError, arrange};
use crate::cycle::{self, Decider, Decision, Failure};
use crate::framework::{EnabledPlugin, Handle, Point, Profile, WaitingPods};
use crate::node::NodeId;
use crate::pod::{Interner, PodInfo};

/// A cluster that the caller populates, and a profile.
pub struct Trial {
    pub cluster: Cluster,
    pub profile: Profile,
    pub decider: Decider,
    interner: Interner,
}

impl Trial {
    /// An empty cluster that is scheduled with these plugins.
    pub fn new(plugins: Vec<EnabledPlugin>) -> Trial {
        Trial {
            cluster: Cluster::default(),
            profile: Profile::new("default-scheduler", plugins),
            decider: Decider::default(),
            interner: Interner::default(),
        }
    }

    /// An empty cluster that is scheduled with the first profile of a configuration.
    ///
    /// # Errors
    /// The profile names an unknown plugin, or gives a plugin invalid arguments.
    pub fn configured(config: &Config, handle: &Handle) -> Result<Trial, ProfileError> {
        let mut trial = Trial::new(Vec::new());
        if let Some(profile) = config.completed().first() {
            trial.profile = arrange(profile, &Handle { gates: config.gates.clone(), ..handle.clone() })?;
        }
        Ok(trial)
    }

    /// Parses and interns a pod. Its UID defaults to its name.
    pub fn pod(&self, mut object: Value) -> Arc<PodInfo> {
        let meta = &mut object["metadata"];
        if meta["uid"].is_null() {
            meta["uid"] = meta["name"].clone();
        }
        let mut pod: PodInfo = tree::from_value(object).unwrap_or_else(|error| panic!("a pod: {error}"));
        self.interner.share(&mut pod);
        Arc::new(pod)
    }

    /// Adds or changes a node.
    pub fn set_node(&mut self, object: &Value) -> NodeId {
        let node = tree::from_value(object.clone()).unwrap_or_else(|error| panic!("a node: {error}"));
        self.cluster.set_node(Arc::new(node))
    }

    /// Puts a pod on a node, whether it fits or not.
    pub fn place(&mut self, object: Value, node: &str) {
        let pod = self.pod(object);
        self.cluster.place(pod, node, false);
    }

    /// The name of the node that the pod would go to, or why it goes nowhere.
    pub fn schedule(&mut self, pod: &Arc<PodInfo>, tie: u64) -> Result<Arc<str>, String> {
        match self.decider.schedule(pod, &mut self.cluster, &self.profile, tie) {
            Ok(Decision { node, .. }) => Ok(self.cluster.node(node).name.clone()),
            Err(Failure::Unfit(diagnosis, _)) => Err(diagnosis.to_string()),
            Err(Failure::Error(rejection)) => Err(rejection.message()),
        }
    }

    /// A plugin's score weight.
    pub fn weight(&self, plugin: &str) -> i64 {
        let mut ranking = self.profile.slots(Point::Score);
        ranking.find(|(_, enabled)| enabled.plugin.name() == plugin).map_or(0, |(_, enabled)| enabled.weight)
    }

    /// Each scoring plugin's scores for these nodes, normalized but not weighted.
    pub fn scores(&mut self, pod: &PodInfo, nodes: &[&str]) -> BTreeMap<&'static str, Vec<i64>> {
        let ids: Vec<NodeId> = nodes.iter().filter_map(|name| Some(self.cluster.find(name)?.id)).collect();
        let mut state = Default::default();
        let mut all = BTreeMap::new();
        for plugin in self.profile.at(Point::Score) {
            if let Some(scores) =
                cycle::scores(plugin, &self.profile.timer, &mut state, &ids, pod, &mut self.cluster)
            {
                all.insert(plugin.name(), scores);
            }
        }
        all
    }
}

/// A handle without a server. Plugins see the objects that are put into its informers' stores.
pub fn handle() -> Handle {
    let client = Client::new(Arc::new(NullTransport), "trial");
    let clock: Arc<dyn Clock> = Arc::new(EpochEnvironment);
    Handle {
        informers: SharedInformers::new(client.clone(), Arc::new(EpochEnvironment)),
        client,
        recorder: Recorder::idle(clock.clone()),
        clock,
        entropy: Arc::new(EpochEnvironment),
        gates: Default::default(),
        waiting: WaitingPods::default(),
        extenders: Default::default(),
        device_classes: Default::default(),
        claims: Default::default(),
        offered: Default::default(),
    }
}

struct NullTransport;

impl Transport for NullTransport {
    fn send(
        &self,
        _request: http::Request<Bytes>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, TransportError>> {
        Box::pin(async {
            Err(TransportError::Connect {
                address: "nowhere".to_owned(),
                source: "there is no server".into(),
            })
        })
    }
}

/// A stub clock and entropy source: the time is always 1970, and nothing is random.
struct EpochEnvironment;

impl Clock for EpochEnvironment {
    fn now(&self) -> jiff::Timestamp {
        jiff::Timestamp::UNIX_EPOCH
    }
}

impl Entropy for EpochEnvironment {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(0);
    }
}
