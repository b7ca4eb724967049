//! TaintToleration: untolerated NoSchedule and NoExecute taints exclude a node, and PreferNoSchedule taints
//! lower its score.

use kinds::pod::scheduling::{tolerates, untolerated};

use crate::cluster::Cluster;
use crate::framework::{
    Action, Change, ClusterEvent, CycleState, Normalization, Plugin, Point, Reach, Rejection, Resource,
};
use crate::node::{Node, NodeInfo};
use crate::pod::PodInfo;

pub struct TaintToleration;

fn is_kept_away(pod: &PodInfo, node: &Node) -> bool {
    untolerated(&node.taints, &pod.template.tolerations, &["NoSchedule", "NoExecute"]).is_some()
}

impl Plugin for TaintToleration {
    fn name(&self) -> &'static str {
        "TaintToleration"
    }

    fn points(&self) -> &'static [Point] {
        &[Point::PreFilter, Point::Filter, Point::PreScore, Point::Score]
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
                !is_kept_away(pod, node) && change.before().is_none_or(|before| is_kept_away(pod, before))
            }
            None => change.is_of(pod),
        }
    }

    fn filter(
        &self,
        _state: &CycleState,
        pod: &PodInfo,
        node: &NodeInfo,
        _cluster: &Cluster,
    ) -> Result<(), Rejection> {
        if is_kept_away(pod, &node.node) {
            return Err(Rejection::unresolvable(self.name(), "node(s) had untolerated taint(s)"));
        }
        Ok(())
    }

    /// Counts the PreferNoSchedule taints that are not tolerated.
    fn score(&self, _state: &CycleState, pod: &PodInfo, node: &NodeInfo, _cluster: &Cluster) -> i64 {
        let intolerable = node.node.taints.iter().filter(|taint| {
            taint.effect == "PreferNoSchedule"
                && !pod.template.tolerations.iter().any(|toleration| tolerates(toleration, taint))
        });
        intolerable.count() as i64
    }

    fn normalization(&self) -> Normalization {
        Normalization::Highest { reverse: true }
    }
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;
    use crate::plugins::test::{check_filter, check_hint, check_scores};

    fn node(taints: &[(&str, &str, &str)]) -> Value {
        let taint =
            |(key, value, effect): &(&str, &str, &str)| json!({"key": key, "value": value, "effect": effect});
        json!({"metadata": {}, "spec": {"taints": taints.iter().map(taint).collect::<Vec<_>>()}})
    }

    fn tolerates(each: &[(&str, &str, &str, &str)]) -> Value {
        let toleration = |(key, operator, value, effect): &(&str, &str, &str, &str)| json!({"key": key, "operator": operator, "value": value, "effect": effect});
        json!({"containers": [], "tolerations": each.iter().map(toleration).collect::<Vec<_>>()})
    }

    #[test]
    fn scores() {
        let check = |pod: Value, nodes: &[Value], expect: &[i64]| {
            check_scores(TaintToleration, nodes, &[], pod, Some(expect));
        };
        let prefer = "PreferNoSchedule";
        let (a, b, c) = (("a", "x", prefer), ("b", "x", prefer), ("c", "x", prefer));
        check(
            tolerates(&[("a", "Equal", "x", prefer)]),
            &[node(&[a]), node(&[("a", "y", prefer)])],
            &[100, 0],
        );
        let both = tolerates(&[("a", "Equal", "x", prefer), ("b", "Equal", "x", prefer)]);
        check(both.clone(), &[node(&[]), node(&[a]), node(&[a, b])], &[100, 100, 100]);
        check(
            tolerates(&[("z", "Equal", "x", prefer)]),
            &[node(&[]), node(&[a]), node(&[a, b])],
            &[100, 50, 0],
        );
        // Only taints of this effect count, and only tolerations for it help.
        let hard = ("a", "x", "NoSchedule");
        check(tolerates(&[("a", "Equal", "x", "NoSchedule")]), &[node(&[hard]), node(&[a])], &[100, 0]);
        check(tolerates(&[("a", "Equal", "x", "")]), &[node(&[a]), node(&[c])], &[100, 0]);
        check(json!([]), &[node(&[]), node(&[a])], &[100, 0]);
    }

    #[test]
    fn refusals() {
        let check = |pod: Value, taint: (&str, &str, &str), fits: bool| {
            let expect = if fits { "" } else { "1 node(s) had untolerated taint(s)" };
            check_filter(TaintToleration, node(&[taint]), json!([]), pod, expect);
        };
        let taint = ("dedicated", "user1", "NoSchedule");
        check(json!([]), taint, false);
        check(json!([]), ("a", "b", "PreferNoSchedule"), true);
        check(json!([]), ("a", "b", "NoExecute"), false);
        check(tolerates(&[("dedicated", "Equal", "user1", "NoSchedule")]), taint, true);
        check(tolerates(&[("dedicated", "Equal", "user2", "NoSchedule")]), taint, false);
        check(tolerates(&[("dedicated", "Exists", "", "NoSchedule")]), taint, true);
        check(tolerates(&[("dedicated", "Exists", "", "PreferNoSchedule")]), taint, false);
        check(tolerates(&[("", "Exists", "", "")]), taint, true);
    }

    #[test]
    fn hints() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": []}});
        let check = |before: Option<Value>, after: Value, expect| {
            check_hint::<Node>(&TaintToleration, &pod, before, Some(after), expect);
        };
        let tainted = || node(&[("a", "b", "NoSchedule")]);
        check(None, node(&[]), true);
        check(None, tainted(), false);
        check(Some(tainted()), node(&[]), true);
        check(Some(node(&[])), node(&[]), false);
        check_hint::<PodInfo>(&TaintToleration, &pod, None, Some(json!({"metadata": {"uid": "p"}})), true);
        check_hint::<PodInfo>(&TaintToleration, &pod, None, Some(json!({"metadata": {"uid": "q"}})), false);
    }
}
