//! NodeDeclaredFeatures: a pod that needs a new kubelet feature fits only nodes that declare it.

use crate::cluster::Cluster;
use crate::framework::{
    Action, Change, ClusterEvent, CycleState, Plugin, Point, PreFilter, Rejection, Resource,
};
use crate::node::{Node, NodeInfo};
use crate::pod::PodInfo;

/// This plugin reads only the node, but does not declare [`crate::framework::Reach::Node`], because those
/// plugins run first. Upstream runs it last, and a pod's message shows the first rejection for each node.
pub struct NodeDeclaredFeatures;

impl Plugin for NodeDeclaredFeatures {
    fn name(&self) -> &'static str {
        "NodeDeclaredFeatures"
    }

    fn points(&self) -> &'static [Point] {
        &[Point::PreFilter, Point::Filter]
    }

    fn events(&self) -> Vec<ClusterEvent> {
        vec![ClusterEvent::new(Resource::Node, Action::ADD | Action::UPDATE_NODE_DECLARED_FEATURE)]
    }

    fn hint(&self, _pod: &PodInfo, change: &Change) -> bool {
        let features = |node: &Node| node.declared_features.clone();
        change.before::<Node>().is_none_or(|before| change.after().map(features) != Some(features(before)))
    }

    fn pre_filter(
        &self,
        _state: &mut CycleState,
        pod: &PodInfo,
        _cluster: &mut Cluster,
    ) -> Result<PreFilter, Rejection> {
        Ok(if pod.template.features.is_empty() { PreFilter::Skip } else { PreFilter::All })
    }

    fn filter(
        &self,
        _state: &CycleState,
        pod: &PodInfo,
        node: &NodeInfo,
        _cluster: &Cluster,
    ) -> Result<(), Rejection> {
        let declares =
            |feature: &&str| node.node.declared_features.iter().any(|declared| declared == feature);
        if pod.template.features.iter().all(declares) {
            return Ok(());
        }
        Err(Rejection::unresolvable(self.name(), "node(s) didn't match Pod's required features"))
    }
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;
    use crate::plugins::test::{check_filter, check_hint};

    fn node(features: &[&str]) -> Value {
        json!({"metadata": {}, "status": {"declaredFeatures": features}})
    }

    #[test]
    fn features() {
        let restart = "RestartAllContainersOnContainerExits";
        let users = "UserNamespacesHostNetworkSupport";
        let check = |declared: &[&str], spec: Value, fits: bool| {
            let expect = if fits { "" } else { "1 node(s) didn't match Pod's required features" };
            check_filter(NodeDeclaredFeatures, node(declared), json!([]), spec, expect);
        };
        let rule = |action: &str| json!([{"name": "c", "restartPolicyRules": [{"action": action, "exitCodes": {"operator": "In", "values": [1]}}]}]);
        check(&[], json!([]), true);
        check(&[], rule("Restart"), true);
        check(&[], rule("RestartAllContainers"), false);
        check(&[restart], rule("RestartAllContainers"), true);
        check(&[users], rule("RestartAllContainers"), false);
        check(&[], json!({"containers": [], "initContainers": rule("RestartAllContainers")}), false);
        let host = |users: bool| json!({"containers": [], "hostNetwork": true, "hostUsers": users});
        check(&[], host(true), true);
        check(&[], host(false), false);
        check(&[users], host(false), true);
        check(&[], json!({"containers": [], "hostUsers": false}), true);
    }

    #[test]
    fn hints() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": []}});
        let check = |before: Option<&[&str]>, after: &[&str], expect| {
            check_hint::<Node>(&NodeDeclaredFeatures, &pod, before.map(node), Some(node(after)), expect);
        };
        check(None, &[], true);
        check(Some(&[]), &["a"], true);
        check(Some(&["a"]), &["a"], false);
    }
}
