//! NodeUnschedulable: cordoned nodes take only pods that tolerate it.

use api::core::v1::{Taint, Toleration};
use kinds::pod::scheduling::tolerates;

use crate::cluster::Cluster;
use crate::framework::{Action, Change, ClusterEvent, CycleState, Plugin, Point, Reach, Rejection, Resource};
use crate::node::{Node, NodeInfo};
use crate::pod::PodInfo;

pub struct NodeUnschedulable;

fn tolerated(tolerations: &[Toleration]) -> bool {
    let taint = Taint {
        key: "node.kubernetes.io/unschedulable".to_owned(),
        effect: "NoSchedule".to_owned(),
        ..Taint::default()
    };
    tolerations.iter().any(|toleration| tolerates(toleration, &taint))
}

impl Plugin for NodeUnschedulable {
    fn name(&self) -> &'static str {
        "NodeUnschedulable"
    }

    fn points(&self) -> &'static [Point] {
        &[Point::PreFilter, Point::Filter]
    }

    fn reach(&self) -> Reach {
        Reach::Node
    }

    fn events(&self) -> Vec<ClusterEvent> {
        vec![
            ClusterEvent::new(Resource::Node, Action::ADD | Action::UPDATE_NODE_TAINT),
            ClusterEvent::new(Resource::Pod, Action::UPDATE_POD_TOLERATION),
        ]
    }

    fn hint(&self, pod: &PodInfo, change: &Change) -> bool {
        match change.after::<Node>() {
            Some(node) => {
                !node.unschedulable && change.before::<Node>().is_none_or(|before| before.unschedulable)
            }
            None => change.is_of(pod) && tolerated(&pod.template.tolerations),
        }
    }

    fn filter(
        &self,
        _state: &CycleState,
        pod: &PodInfo,
        node: &NodeInfo,
        _cluster: &Cluster,
    ) -> Result<(), Rejection> {
        if !node.node.unschedulable || tolerated(&pod.template.tolerations) {
            return Ok(());
        }
        Err(Rejection::unresolvable(self.name(), "node(s) were unschedulable"))
    }
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;
    use crate::plugins::test::{check_filter, check_hint};

    fn node(unschedulable: bool) -> Value {
        json!({"metadata": {}, "spec": {"unschedulable": unschedulable}})
    }

    #[test]
    fn refusals() {
        let check = |unschedulable: bool, tolerations: Value, expect: &str| {
            let spec = json!({"containers": [], "tolerations": tolerations});
            check_filter(NodeUnschedulable, node(unschedulable), json!([]), spec, expect);
        };
        let tolerates = json!([{"key": "node.kubernetes.io/unschedulable", "operator": "Exists", "effect": "NoSchedule"}]);
        check(true, json!([]), "1 node(s) were unschedulable");
        check(false, json!([]), "");
        check(true, tolerates, "");
        check(true, json!([{"key": "other", "operator": "Exists"}]), "1 node(s) were unschedulable");
    }

    #[test]
    fn hints() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": []}});
        for (before, after, expect) in [
            (None, false, true),
            (None, true, false),
            (Some(true), false, true),
            (Some(false), true, false),
            (Some(false), false, false),
        ] {
            check_hint::<Node>(&NodeUnschedulable, &pod, before.map(node), Some(node(after)), expect);
        }
    }
}
