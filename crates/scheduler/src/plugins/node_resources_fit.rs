//! NodeResourcesFit: checks that a node has enough free resources for the pod's requests. The scoring
//! strategy is configurable, and prefers emptier nodes by default.

use std::borrow::Cow;
use std::collections::BTreeSet;

use api::dynamic_resources::v1::DeviceClass;
use serde::Deserialize;
use tree::Value;

use super::allocation::{ResourceSpec, Share, default_resources, defaulted, shares};
use super::dynamic_resources::Stock;
use super::shape::{Shape, percent};
use crate::cluster::Cluster;
use crate::device_classes::DeviceClasses;
use crate::framework::{
    Action, Change, ClusterEvent, Code, CycleState, Handle, Plugin, Point, Reach, Rejection, Resource,
};
use crate::node::{Node, NodeInfo};
use crate::pod::PodInfo;

/// With its `NodeResourcesFitArgs`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeResourcesFit {
    /// Extended resources that this plugin does not check.
    ignored_resources: BTreeSet<String>,
    /// Prefixes (before the slash) of extended resources that this plugin does not check.
    ignored_resource_groups: BTreeSet<String>,
    scoring_strategy: Strategy,
    /// DynamicResources handles the resources that a node lacks and a DeviceClass provides.
    #[serde(skip)]
    device_classes: DeviceClasses,
    #[serde(skip)]
    stock: Option<Stock>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Strategy {
    #[serde(rename = "type")]
    kind: StrategyType,
    #[serde(deserialize_with = "defaulted")]
    resources: Vec<ResourceSpec>,
    requested_to_capacity_ratio: Shape,
}

impl Default for Strategy {
    fn default() -> Strategy {
        Strategy {
            kind: StrategyType::LeastAllocated,
            resources: default_resources(),
            requested_to_capacity_ratio: Shape::default(),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
enum StrategyType {
    LeastAllocated,
    MostAllocated,
    RequestedToCapacityRatio,
}

impl Strategy {
    fn score(&self, shares: impl Iterator<Item = Share>) -> i64 {
        let (mut sum, mut weights) = (0, 0);
        for Share { weight, allocatable, with_pod, .. } in shares {
            let score = match self.kind {
                StrategyType::LeastAllocated => percent((allocatable - with_pod).max(0), allocatable),
                StrategyType::MostAllocated => percent(with_pod.min(allocatable), allocatable),
                StrategyType::RequestedToCapacityRatio => {
                    let utilization = percent(with_pod.min(allocatable), allocatable);
                    self.requested_to_capacity_ratio.score(utilization)
                }
            };
            if score > 0 || self.kind != StrategyType::RequestedToCapacityRatio {
                (sum, weights) = (sum + score * weight, weights + weight);
            }
        }
        match (weights, self.kind) {
            (0, _) => 0,
            (_, StrategyType::RequestedToCapacityRatio) => (sum as f64 / weights as f64).round() as i64,
            _ => sum / weights,
        }
    }
}

impl NodeResourcesFit {
    /// # Errors
    /// When `args` are not `NodeResourcesFitArgs`.
    pub fn new(handle: &Handle, args: &Value) -> Result<NodeResourcesFit, serde_json::Error> {
        let plugin =
            if args.is_null() { NodeResourcesFit::default() } else { NodeResourcesFit::deserialize(args)? };
        let stock = Stock::new(handle, plugin.scoring_strategy.resources.iter().map(|it| &*it.name));
        Ok(NodeResourcesFit { device_classes: handle.device_classes.clone(), stock, ..plugin })
    }

    /// Whether the node has none of a resource but may have devices instead.
    fn is_given_as_devices(&self, resource: &str, node: &Node) -> bool {
        node.allocatable.get(resource) == 0 && self.device_classes.of(resource).is_some()
    }

    fn ignores(&self, resource: &str) -> bool {
        let group = resource.split('/').next().unwrap_or_default();
        resource.contains('/')
            && !resource.contains("kubernetes.io/")
            && (self.ignored_resources.contains(resource) || self.ignored_resource_groups.contains(group))
    }

    /// Reports all insufficient resources at once. A resource that the pod does not request is never
    /// insufficient.
    fn short(&self, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
        let (requested, used, all) = (&pod.template.requests, &node.requested, &node.node.allocatable);
        let (mut reasons, mut code) = (Vec::<Cow<'static, str>>::new(), Code::Unschedulable);
        if node.pods.len() as i64 + 1 > node.node.allowed_pods {
            reasons.push("Too many pods".into());
        }
        let mut check = |requested: i64, used: i64, all: i64, reason: &dyn Fn() -> Cow<'static, str>| {
            if requested > 0 && requested > all.saturating_sub(used) {
                reasons.push(reason());
                if requested > all {
                    code = Code::Unresolvable;
                }
            }
        };
        check(requested.milli_cpu, used.milli_cpu, all.milli_cpu, &|| "Insufficient cpu".into());
        check(requested.memory, used.memory, all.memory, &|| "Insufficient memory".into());
        let storage = (requested.ephemeral_storage, used.ephemeral_storage, all.ephemeral_storage);
        check(storage.0, storage.1, storage.2, &|| "Insufficient ephemeral-storage".into());
        for (name, amount) in requested.scalar.iter().filter(|(name, _)| !self.ignores(name)) {
            if self.is_given_as_devices(name, &node.node) {
                continue;
            }
            check(*amount, used.get(name), all.get(name), &|| format!("Insufficient {name}").into());
        }
        match reasons.len() {
            0 => Ok(()),
            1 => Err(Rejection::new(self.name(), code, reasons.remove(0))),
            _ => Err(Rejection::several(self.name(), code, reasons)),
        }
    }

    fn fits_empty(&self, pod: &PodInfo, node: &Node) -> bool {
        let mut info = NodeInfo::new(Default::default(), "".into());
        info.node = std::sync::Arc::new(node.clone());
        self.short(pod, &info).is_ok()
    }
}

/// Whether some resource that the pod asks for is more in `after` than in `before`.
fn has_more(
    pod: &PodInfo,
    before: &crate::resources::Resources,
    after: &crate::resources::Resources,
) -> bool {
    let requested = pod.requests();
    let basic = ["cpu", "memory", "ephemeral-storage"].into_iter();
    basic
        .chain(requested.scalar.iter().map(|(name, _)| &**name))
        .any(|name| requested.get(name) > 0 && after.get(name) > before.get(name))
}

impl Plugin for NodeResourcesFit {
    fn name(&self) -> &'static str {
        "NodeResourcesFit"
    }

    fn points(&self) -> &'static [Point] {
        &[Point::PreFilter, Point::Filter, Point::PreScore, Point::Score]
    }

    fn reach(&self) -> Reach {
        Reach::Node
    }

    fn events(&self) -> Vec<ClusterEvent> {
        vec![
            ClusterEvent::new(Resource::Pod, Action::DELETE | Action::UPDATE_POD_SCALE_DOWN),
            ClusterEvent::new(Resource::Node, Action::ADD | Action::UPDATE_NODE_ALLOCATABLE),
            ClusterEvent::new(Resource::DeviceClass, Action::ADD | Action::UPDATE),
        ]
    }

    fn hint(&self, pod: &PodInfo, change: &Change) -> bool {
        match (change.before::<PodInfo>(), change.after::<PodInfo>()) {
            (Some(gone), None) => return gone.occupied_node(),
            (Some(before), Some(after)) => {
                return after.uid == pod.uid
                    || !after.node_name.is_empty() && has_more(pod, after.requests(), before.requests());
            }
            _ => {}
        }
        if let Some(class) = change.after::<DeviceClass>() {
            let resource = |class: &DeviceClass| {
                class.spec.as_ref().and_then(|spec| spec.extended_resource_name.clone())
            };
            let is_old = change.before::<DeviceClass>().is_some_and(|old| resource(old) == resource(class));
            return !is_old
                && pod.requests().scalar.iter().any(|(name, _)| DeviceClasses::gives(class, name));
        }
        let Some(node) = change.after::<Node>() else { return true };
        let more = |before: &Node| {
            node.allowed_pods > before.allowed_pods
                || has_more(pod, &before.allocatable, &node.allocatable)
                || pod.requests().scalar.iter().any(|(name, _)| self.is_given_as_devices(name, node))
        };
        self.fits_empty(pod, node) && change.before::<Node>().is_none_or(more)
    }

    fn filter(
        &self,
        _state: &CycleState,
        pod: &PodInfo,
        node: &NodeInfo,
        _cluster: &Cluster,
    ) -> Result<(), Rejection> {
        self.short(pod, node)
    }

    /// Devices are added, removed and deallocated without a change to any node.
    fn is_outdated(&self, _state: &CycleState, pod: &PodInfo, _cluster: &Cluster) -> bool {
        self.stock.as_ref().is_some_and(|stock| stock.concerns(pod.requests()))
    }

    fn score(&self, _state: &CycleState, pod: &PodInfo, node: &NodeInfo, _cluster: &Cluster) -> i64 {
        let resources = &self.scoring_strategy.resources;
        self.scoring_strategy.score(shares(
            resources,
            &pod.template.ranked_new,
            node,
            &node.ranked,
            self.stock.as_ref(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use crate::plugins::shape::ShapePoint;
    use tree::{Value, json};

    use super::*;
    use crate::plugins::test::{check_hint, check_scores, node, requests};
    use crate::trial::{Trial, handle};

    fn plugin(args: Value) -> NodeResourcesFit {
        tree::from_value(args).unwrap()
    }

    fn check(strategy: &Value, nodes: [Value; 2], placed: [Value; 2], pod: Value, expect: [i64; 2]) {
        check_scores(plugin(json!({ "scoringStrategy": strategy })), &nodes, &placed, pod, Some(&expect));
    }

    fn size(cpu: &str, memory: &str) -> Value {
        node(json!({"cpu": cpu, "memory": memory}))
    }

    fn asks(cpu: &str, memory: &str) -> Value {
        requests(json!([{"cpu": cpu, "memory": memory}]))
    }

    #[test]
    fn least_allocated() {
        let default = json!({"type": "LeastAllocated"});
        let none = || [json!([]), json!([])];
        let large = || requests(json!([{"cpu": "1", "memory": "2000"}, {"cpu": "2", "memory": "3000"}]));
        let (a, b) = (asks("3", "0"), asks("3", "5000"));
        check(&default, [size("4", "10000"), size("4", "10000")], none(), json!([]), [100, 100]);
        check(&default, [size("4", "10000"), size("6", "10000")], none(), large(), [37, 50]);
        check(
            &default,
            [size("10", "20000"), size("10", "20000")],
            [a.clone(), b.clone()],
            large(),
            [57, 45],
        );
        check(
            &default,
            [size("10", "20000"), size("10", "50000")],
            [a.clone(), b.clone()],
            large(),
            [57, 60],
        );
        check(
            &default,
            [size("4", "10000"), size("4", "10000")],
            [a.clone(), b.clone()],
            a.clone(),
            [50, 25],
        );
        check(&default, [node(json!({})), node(json!({}))], [a, b], json!([]), [0, 0]);
        let weighted = json!({"type": "LeastAllocated",
            "resources": [{"name": "memory", "weight": 2}, {"name": "cpu", "weight": 1}]});
        check(&weighted, [size("4", "10000"), size("6", "10000")], none(), large(), [41, 50]);
        // Extended resources count only for pods that ask for them.
        let extended = json!({"type": "LeastAllocated",
            "resources": [{"name": "cpu"}, {"name": "memory"}, {"name": "x.io/y", "weight": 1}]});
        let with = |amount: &str| node(json!({"cpu": "6", "memory": "10000", "x.io/y": amount}));
        check(&extended, [size("6", "10000"), with("4")], none(), large(), [50, 50]);
        let wanting = requests(json!([{"cpu": "3", "memory": "5000", "x.io/y": "2"}]));
        check(&extended, [with("4"), with("10")], none(), wanting, [50, 60]);
    }

    #[test]
    fn amounts_whose_hundredfold_does_not_fit_in_64_bits() {
        for (kind, expect) in [("LeastAllocated", [62, 50]), ("MostAllocated", [37, 50])] {
            let (nodes, none) = ([size("4", "4Ei"), size("4", "2Ei")], [json!([]), json!([])]);
            check(&json!({"type": kind}), nodes, none, asks("2", "1Ei"), expect);
        }
    }

    #[test]
    fn most_allocated() {
        let most = json!({"type": "MostAllocated"});
        let none = || [json!([]), json!([])];
        let large = || requests(json!([{"cpu": "1", "memory": "2000"}, {"cpu": "2", "memory": "3000"}]));
        check(&most, [size("4", "10000"), size("4", "10000")], none(), json!([]), [0, 0]);
        check(&most, [size("4", "10000"), size("6", "10000")], none(), large(), [62, 50]);
        let placed = [asks("3", "0"), asks("3", "5000")];
        check(&most, [size("10", "20000"), size("10", "20000")], placed, large(), [42, 55]);
        // Requests above the allocatable amount count as 100 %.
        check(&most, [size("4", "10000"), size("10", "9000")], none(), asks("5", "9000"), [95, 75]);
    }

    #[test]
    fn requested_to_capacity_ratio() {
        let shape = |points: Value| json!({"type": "RequestedToCapacityRatio", "requestedToCapacityRatio": {"shape": points}});
        let up = shape(json!([{"utilization": 0, "score": 10}, {"utilization": 100, "score": 0}]));
        let none = || [json!([]), json!([])];
        let large = || requests(json!([{"cpu": "1", "memory": "2000"}, {"cpu": "2", "memory": "3000"}]));
        check(&up, [size("4", "10000"), size("4", "10000")], none(), json!([]), [100, 100]);
        check(&up, [size("4", "10000"), size("6", "10000")], none(), large(), [38, 50]);
        let placed = [asks("3", "5000"), json!([])];
        check(&up, [size("4", "10000"), size("6", "10000")], placed, json!([]), [38, 100]);
        // A point's missing fields default to 0.
        let terse = shape(json!([{"score": 10}, {"utilization": 100}]));
        check(&terse, [size("4", "10000"), size("6", "10000")], none(), large(), [38, 50]);
    }

    #[test]
    fn lines_between_points() {
        let shape = |points: &[(i64, i64)]| {
            let points = points
                .iter()
                .map(|(utilization, score)| ShapePoint { utilization: *utilization, score: *score });
            Shape { shape: points.collect() }
        };
        let peak = shape(&[(10, 1), (50, 10), (90, 0)]);
        for (utilization, expect) in [(0, 10), (10, 10), (30, 55), (50, 100), (70, 50), (90, 0), (100, 0)] {
            assert_eq!(peak.score(utilization), expect, "{utilization}");
        }
    }

    #[test]
    fn shortages() {
        let check = |args: Value, placed: Value, pod: Value, expect: &str, code: Option<Code>| {
            let mut trial = Trial::new(Vec::new());
            let mut node = node(json!({"cpu": "10m", "memory": "20", "ephemeral-storage": "20", "pods": "2",
                "example.com/a": "5", "hugepages-2Mi": "5"}));
            node["metadata"]["name"] = "n".into();
            trial.set_node(&node);
            trial.place(json!({"metadata": {"name": "placed"}, "spec": {"containers": placed}}), "n");
            let pod = trial.pod(json!({"metadata": {"name": "p"}, "spec": pod}));
            let node = trial.cluster.find("n").unwrap();
            let refused = plugin(args).filter(&CycleState::default(), &pod, node, &trial.cluster).err();
            assert_eq!(refused.as_ref().map(Rejection::message).unwrap_or_default(), expect);
            assert_eq!(refused.map(|refused| refused.code), code, "{expect}");
        };
        let (never, later) = (Some(Code::Unresolvable), Some(Code::Unschedulable));
        let spec = |containers: Value| json!({ "containers": containers });
        let with_init =
            |containers: Value, init: Value| json!({"containers": containers, "initContainers": init});
        let (small, full) = (asks("5m", "5"), asks("10m", "20"));
        check(json!({}), full.clone(), spec(json!([])), "", None);
        check(json!({}), full.clone(), spec(asks("1m", "1")), "Insufficient cpu, Insufficient memory", later);
        check(json!({}), small.clone(), spec(asks("6m", "1")), "Insufficient cpu", later);
        check(json!({}), small.clone(), spec(asks("1m", "21")), "Insufficient memory", never);
        check(
            json!({}),
            small.clone(),
            with_init(asks("1m", "1"), asks("8m", "1")),
            "Insufficient cpu",
            later,
        );
        let mut sidecar = asks("3m", "1");
        sidecar[0]["restartPolicy"] = "Always".into();
        check(json!({}), small.clone(), with_init(asks("3m", "1"), sidecar), "Insufficient cpu", later);
        let overhead = json!({"containers": asks("3m", "1"), "overhead": {"cpu": "3m"}});
        check(json!({}), small.clone(), overhead, "Insufficient cpu", later);
        let storage = spec(requests(json!([{"ephemeral-storage": "25"}])));
        check(json!({}), small.clone(), storage, "Insufficient ephemeral-storage", never);
        let other = |name: &str, amount: &str| spec(requests(json!([{ name: amount }])));
        check(
            json!({}),
            requests(json!([{"example.com/a": "3"}])),
            other("example.com/a", "3"),
            "Insufficient example.com/a",
            later,
        );
        check(json!({}), small.clone(), other("hugepages-2Mi", "6"), "Insufficient hugepages-2Mi", never);
        check(json!({}), small.clone(), other("example.com/b", "1"), "Insufficient example.com/b", never);
        check(json!({}), small.clone(), other("example.com/b", "0"), "", None);
        check(
            json!({"ignoredResources": ["example.com/b"]}),
            small.clone(),
            other("example.com/b", "1"),
            "",
            None,
        );
        check(
            json!({"ignoredResourceGroups": ["example.com"]}),
            small.clone(),
            other("example.com/b", "1"),
            "",
            None,
        );
        // Only extended resources can be ignored.
        let groups = json!({"ignoredResources": ["hugepages-2Mi"]});
        check(groups, small, other("hugepages-2Mi", "6"), "Insufficient hugepages-2Mi", never);
    }

    #[test]
    fn hints() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": asks("1", "1")}});
        let other = |cpu: &str, node: &str| {
            json!({"metadata": {"name": "other"},
            "spec": {"containers": asks(cpu, "1"), "nodeName": node}})
        };
        let fit = |before: Option<Value>, after: Option<Value>, expect| {
            check_hint::<PodInfo>(&NodeResourcesFit::default(), &pod, before, after, expect);
        };
        fit(Some(other("1", "")), None, false);
        fit(Some(other("1", "n")), None, true);
        fit(Some(other("2", "n")), Some(other("1", "n")), true);
        fit(Some(other("2", "")), Some(other("1", "")), false);
        fit(Some(other("1", "n")), Some(other("1", "n")), false);
        let by_node = |before: Option<Value>, after: Value, expect| {
            check_hint::<Node>(&NodeResourcesFit::default(), &pod, before, Some(after), expect);
        };
        by_node(None, size("2", "10"), true);
        by_node(None, size("500m", "10"), false);
        by_node(Some(size("2", "10")), size("3", "10"), true);
        by_node(Some(size("2", "10")), size("2", "10"), false);
        by_node(Some(size("3", "10")), size("2", "10"), false);
        assert!(crate::plugins::default_plugins(&handle()).is_ok());
    }

    #[test]
    fn what_says_nothing_has_its_default() {
        for resources in [json!([]), json!([{"name": "cpu", "weight": 0}, {"name": "memory"}])] {
            let fit = plugin(json!({"scoringStrategy": {"type": "MostAllocated", "resources": resources}}));
            assert_eq!(fit.scoring_strategy.resources, default_resources());
        }
    }

    /// Pods that name their node count on it, whatever they request.
    #[test]
    fn absurd_requests_fill_a_node_until_they_go() {
        let mut trial = Trial::new(crate::plugins::default_plugins(&handle()).unwrap());
        let mut one = size("4", "10");
        one["metadata"]["name"] = "n".into();
        trial.set_node(&one);
        let pod = |name: &str, memory: &str| json!({"metadata": {"name": name}, "spec": {"containers": asks("0", memory)}});
        trial.place(pod("small", "4"), "n");
        let (fitting, large) = (trial.pod(pod("fitting", "6")), trial.pod(pod("large", "7")));
        let absurd = ["a", "b"].map(|name| trial.pod(pod(name, "1e30")));
        assert!(trial.schedule(&absurd[0], 0).is_err());
        for it in &absurd {
            trial.cluster.place(it.clone(), "n", false);
        }
        for it in &absurd {
            assert!(trial.schedule(&fitting, 0).is_err());
            trial.cluster.remove_pod(it.uid);
        }
        assert!(trial.schedule(&fitting, 0).is_ok() && trial.schedule(&large, 0).is_err());
    }
}
