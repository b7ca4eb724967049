//! NodeName: a pod that names its node fits only that node.

use crate::cluster::Cluster;
use crate::framework::{Action, ClusterEvent, CycleState, Plugin, Point, Reach, Rejection, Resource};
use crate::node::NodeInfo;
use crate::pod::PodInfo;

pub struct NodeName;

impl Plugin for NodeName {
    fn name(&self) -> &'static str {
        "NodeName"
    }

    fn points(&self) -> &'static [Point] {
        &[Point::PreFilter, Point::Filter]
    }

    fn reach(&self) -> Reach {
        Reach::Node
    }

    fn events(&self) -> Vec<ClusterEvent> {
        vec![ClusterEvent::new(Resource::Node, Action::ADD)]
    }

    /// Queued pods have no node name, but one from a test or an extender may.
    fn filter(
        &self,
        _state: &CycleState,
        pod: &PodInfo,
        node: &NodeInfo,
        _cluster: &Cluster,
    ) -> Result<(), Rejection> {
        if pod.node_name.is_empty() || *pod.node_name == *node.name {
            return Ok(());
        }
        Err(Rejection::unresolvable(self.name(), "node(s) didn't match the requested node name"))
    }
}
