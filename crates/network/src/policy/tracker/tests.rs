use std::sync::Arc;

use client::{Object, Store};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use crate::policy::objects::NetworkPolicy;
use crate::policy::plan::tests::config;
use crate::policy::table::Table;

/// The objects of a cluster, and their changes as the node `node0` notes them.
#[derive(Default)]
pub struct Objects {
    policies: Store<NetworkPolicy>,
    pods: Store<Pod>,
    namespaces: Store<Namespace>,
    nodes: Store<Node>,
    pub claims: BTreeMap<IpAddr, Claim>,
    changes: Changes,
}

fn put<K: Object + DeserializeOwned>(store: &Store<K>, object: &Value, mut note: impl FnMut(&K)) {
    let new = Arc::new(K::deserialize(object).unwrap());
    let old = if object["deleted"] == true { store.remove(&key_of(&*new)) } else { store.put(new.clone()) };
    old.into_iter().chain([new]).for_each(|object| note(&object));
}

impl Objects {
    /// Each setter deletes an object that has `deleted: true`.
    pub fn set_policy(&mut self, policy: &Value) {
        put(&self.policies, policy, |_| self.changes.needs_plan = true);
    }

    pub fn set_pod(&mut self, pod: &Value) {
        put(&self.pods, pod, |pod| self.changes.note_pod("node0", pod));
    }

    pub fn set_namespace(&mut self, namespace: &Value) {
        put(&self.namespaces, namespace, |namespace| self.changes.note_namespace("node0", namespace));
    }

    pub fn set_node(&mut self, node: &Value) {
        put(&self.nodes, node, |node| self.changes.note_node("node0", node));
    }

    /// The stores serve only the node that is asked for first.
    pub fn tracker(&self, config: &Config) -> Tracker {
        Tracker::new(Cluster::new(
            &config.node_name,
            &self.policies,
            &self.pods,
            &self.namespaces,
            &self.nodes,
        ))
    }

    pub fn update<'a>(&mut self, config: &Config, tracker: &'a mut Tracker) -> Update<'a> {
        tracker.update(config, self.claims.clone(), std::mem::take(&mut self.changes))
    }

    /// The whole table, from scratch.
    pub fn table(&self, config: &Config) -> Table {
        let mut tracker = self.tracker(config);
        let update = tracker.update(config, self.claims.clone(), Changes::default());
        update.members.fill(&update.plan.table)
    }
}

/// The objects that each change reads, and the elements that it writes.
fn costs(size: u16) -> Vec<(u64, usize)> {
    let (mut objects, config) = (Objects::default(), config("node0"));
    let pod = |number: u16, namespace: &str, node: &str, app: &str| {
        json!({"metadata": {"namespace": namespace, "name": format!("p{number}"), "labels": {"app": app}},
            "spec": {"nodeName": node, "containers": [{"ports": [{"name": "web", "containerPort": 80}]}]},
            "status": {"podIP": format!("10.244.{}.{}", number / 200, number % 200 + 2)}})
    };
    let node = |number: u16, labels: Value| {
        json!({"metadata": {"name": format!("node{number}"), "labels": labels},
            "spec": {"podCIDR": format!("10.244.{number}.0/24")}})
    };
    let namespace = |name: &str, team: &str| json!({"metadata": {"name": name, "labels": {"team": team}}});
    let policy = |namespace: &str, name: &str, peer: Value| {
        json!({"metadata": {"namespace": namespace, "name": name}, "spec": {"podSelector": {},
            "ingress": [{"from": [peer]}], "egress": [{"ports": [{"port": "web"}]}]}})
    };
    for number in 1..=size {
        let name = format!("n{number}");
        objects.set_node(&node(number, json!({})));
        objects.set_namespace(&namespace(&name, &name));
        objects.set_policy(&policy(&name, "p", json!({"podSelector": {}})));
        objects.set_pod(&pod(1000 + number, &name, "node1", "other"));
        objects.set_pod(&pod(2000 + number, "x", "node1", "other"));
    }
    objects.set_node(&node(0, json!({})));
    ["x", "kube-system"].iter().for_each(|name| objects.set_namespace(&namespace(name, name)));
    objects.set_pod(&pod(0, "x", "node0", "server"));
    objects.set_policy(&policy("x", "all", json!({"namespaceSelector": {}})));
    objects.set_policy(&policy("kube-system", "dns", json!({"podSelector": {}})));
    let mut tracker = objects.tracker(&config);
    objects.update(&config, &mut tracker);

    let of_team = json!({"namespaceSelector": {"matchLabels": {"team": "n2"}}});
    let clients = json!({"podSelector": {"matchLabels": {"app": "client"}}});
    type Setter = fn(&mut Objects, &Value);
    let steps: [(Setter, Value); 7] = [
        (Objects::set_pod, pod(500, "x", "node2", "client")),
        (Objects::set_pod, pod(1, "x", "node0", "server")),
        (Objects::set_policy, policy("x", "clients", clients)),
        (Objects::set_policy, policy("x", "team", of_team)),
        (Objects::set_policy, policy("n1", "elsewhere", json!({"namespaceSelector": {}}))),
        (Objects::set_namespace, namespace("n3", "n2")),
        (Objects::set_node, node(1, json!({"node-role.kubernetes.io/control-plane": ""}))),
    ];
    let cost = |(set, object): (Setter, Value)| {
        set(&mut objects, &object);
        let before = client::objects_read();
        let update = objects.update(&config, &mut tracker);
        let elements =
            update.member_changes.of(&update.plan.table).map(|it| it.added.len() + it.deleted.len());
        (client::objects_read() - before, elements.sum())
    };
    steps.into_iter().map(cost).collect()
}

#[test]
fn a_change_costs_the_same_in_a_cluster_of_ten_times_the_size() {
    let small = costs(20);
    assert_eq!(Vec::from_iter(small.iter().map(|cost| cost.1)), [4, 2, 1, 1, 0, 1, 1]);
    assert_eq!(small, costs(200));
}
