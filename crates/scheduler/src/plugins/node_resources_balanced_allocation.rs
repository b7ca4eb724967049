//! NodeResourcesBalancedAllocation: prefers nodes whose resource utilization the pod would make more even.

use serde::Deserialize;
use tree::Value;

use super::allocation::{ResourceSpec, Share, default_resources, defaulted, shares};
use super::dynamic_resources::Stock;
use crate::cluster::Cluster;
use crate::framework::{CycleState, Handle, MAX_NODE_SCORE, Plugin, Point, Reach};
use crate::node::{NodeId, NodeInfo};
use crate::pod::PodInfo;

/// With its `NodeResourcesBalancedAllocationArgs`.
#[derive(Deserialize)]
#[serde(default)]
pub struct NodeResourcesBalancedAllocation {
    #[serde(deserialize_with = "defaulted")]
    resources: Vec<ResourceSpec>,
    #[serde(skip)]
    stock: Option<Stock>,
}

impl Default for NodeResourcesBalancedAllocation {
    fn default() -> Self {
        NodeResourcesBalancedAllocation { resources: default_resources(), stock: None }
    }
}

impl NodeResourcesBalancedAllocation {
    /// # Errors
    /// When `args` are not `NodeResourcesBalancedAllocationArgs`.
    pub fn new(handle: &Handle, args: &Value) -> Result<Self, serde_json::Error> {
        let plugin = if args.is_null() { Self::default() } else { Self::deserialize(args)? };
        let stock = Stock::new(handle, plugin.resources.iter().map(|it| &*it.name));
        Ok(NodeResourcesBalancedAllocation { stock, ..plugin })
    }
}

/// The allocated fraction of a resource, with the pod and without it.
type Fractions = (f64, f64);

/// 100 when all fractions are the same, less the more they differ (one minus the standard deviation).
fn balance(fractions: impl Iterator<Item = Fractions> + Clone) -> [i64; 2] {
    let mut first = fractions.clone();
    let deviations = match (first.next(), first.next(), first.next()) {
        (_, None, _) => [0.0; 2],
        // The same formula without the square root, which could round differently.
        (Some(one), Some(other), None) => [one.0 - other.0, one.1 - other.1].map(|by| (by / 2.0).abs()),
        _ => [
            deviation(fractions.clone().map(|(with, _)| with)),
            deviation(fractions.map(|(_, without)| without)),
        ],
    };
    deviations.map(|deviation| ((1.0 - deviation) * MAX_NODE_SCORE as f64) as i64)
}

fn deviation(fractions: impl Iterator<Item = f64> + Clone) -> f64 {
    let (mut count, mut sum) = (0.0, 0.0);
    fractions.clone().for_each(|fraction| (count, sum) = (count + 1.0, sum + fraction));
    let mean = sum / count;
    let squares: f64 = fractions.map(|fraction| (fraction - mean) * (fraction - mean)).sum();
    (squares / count).sqrt()
}

impl Plugin for NodeResourcesBalancedAllocation {
    fn name(&self) -> &'static str {
        "NodeResourcesBalancedAllocation"
    }

    fn points(&self) -> &'static [Point] {
        &[Point::PreScore, Point::Score]
    }

    fn reach(&self) -> Reach {
        Reach::Node
    }

    /// Pods without any request would all go to the same node.
    fn pre_score(
        &self,
        _state: &mut CycleState,
        pod: &PodInfo,
        _nodes: &[NodeId],
        _cluster: &mut Cluster,
    ) -> bool {
        self.resources.iter().any(|resource| pod.template.requests.get(&resource.name) != 0)
    }

    /// Devices are added, removed and deallocated without a change to any node.
    fn is_outdated(&self, _state: &CycleState, pod: &PodInfo, _cluster: &Cluster) -> bool {
        self.stock.as_ref().is_some_and(|stock| stock.concerns(pod.requests()))
    }

    /// How much better (up to 100) or worse (down to 50) balanced the node is with the pod.
    fn score(&self, _state: &CycleState, pod: &PodInfo, node: &NodeInfo, _cluster: &Cluster) -> i64 {
        let fraction = |part: i64, share: Share| (part as f64 / share.allocatable as f64).min(1.0);
        let shares =
            shares(&self.resources, &pod.template.requests, node, &node.requested, self.stock.as_ref());
        let fractions =
            shares.map(|share| (fraction(share.with_pod, share), fraction(share.allocated, share)));
        let [with, without] = balance(fractions);
        MAX_NODE_SCORE / 2 + (MAX_NODE_SCORE / 2 + with - without) / 2
    }
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;
    use crate::plugins::test::{check_scores, node, requests};

    #[test]
    fn scores() {
        let (two, three) = (json!(["cpu", "memory"]), json!(["cpu", "memory", "nvidia.com/gpu"]));
        let check = |resources: &Value,
                     nodes: [Value; 2],
                     placed: [Value; 2],
                     pod: Value,
                     expect: Option<[i64; 2]>| {
            let resources: tree::List =
                resources.as_array().unwrap().iter().map(|name| json!({ "name": name })).collect();
            let plugin: NodeResourcesBalancedAllocation =
                tree::from_value(json!({ "resources": resources })).unwrap();
            check_scores(plugin, &nodes, &placed, pod, expect.as_ref().map(|scores| scores.as_slice()));
        };
        let none = || [json!([]), json!([])];
        let large = || requests(json!([{"cpu": "1", "memory": "2000"}, {"cpu": "2", "memory": "3000"}]));
        let cpus = || requests(json!([{"cpu": "1"}, {"cpu": "2"}]));
        let size = |cpu: &str, memory: &str| node(json!({"cpu": cpu, "memory": memory}));
        let gpus = || node(json!({"cpu": "3500m", "memory": "40000", "nvidia.com/gpu": "8"}));

        check(&two, [size("4", "10000"), size("4", "10000")], none(), requests(json!([{}])), None);
        check(&two, [size("4", "10000"), size("6", "10000")], none(), large(), Some([68, 75]));
        check(&two, [size("10", "20000"), size("10", "20000")], [cpus(), large()], large(), Some([73, 74]));
        check(&two, [size("10", "20000"), size("10", "50000")], [cpus(), large()], large(), Some([73, 70]));
        let memory = requests(json!([{"memory": "2000"}, {"memory": "3000"}]));
        check(&two, [size("3", "5000"), size("3", "5000")], [cpus(), json!([])], memory, Some([100, 50]));
        check(&two, [size("6", "10000"), size("6", "10000")], [cpus(), large()], cpus(), Some([62, 62]));
        // Extended resources count only for pods that ask for them.
        let three_gpus = requests(json!([{"cpu": "3", "memory": "5000", "nvidia.com/gpu": "3"}]));
        let one_gpu = requests(json!([{"nvidia.com/gpu": "1"}]));
        check(&three, [gpus(), gpus()], [three_gpus, large()], one_gpu, Some([75, 76]));
        check(&three, [gpus(), size("3500m", "40000")], none(), large(), Some([56, 56]));
    }

    #[test]
    fn no_resources_are_the_default_ones() {
        let plugin: NodeResourcesBalancedAllocation = tree::from_value(json!({"resources": []})).unwrap();
        assert_eq!(plugin.resources, default_resources());
    }
}
