//! DeferredPodScheduling: upstream's plugin for deferred resizes. It skips every pod unless the gate
//! InPlacePodVerticalScalingSchedulerPreemption is on, which is not supported. A profile may still name it.

use crate::cluster::Cluster;
use crate::framework::{ClusterEvent, CycleState, Plugin, Point, PreFilter, Rejection};
use crate::pod::PodInfo;

pub const NAME: &str = "DeferredPodScheduling";

pub struct DeferredPodScheduling;

impl Plugin for DeferredPodScheduling {
    fn name(&self) -> &'static str {
        NAME
    }

    fn points(&self) -> &'static [Point] {
        &[Point::PreFilter, Point::Filter, Point::Permit]
    }

    fn events(&self) -> Vec<ClusterEvent> {
        Vec::new()
    }

    fn pre_filter(
        &self,
        _state: &mut CycleState,
        _pod: &PodInfo,
        _cluster: &mut Cluster,
    ) -> Result<PreFilter, Rejection> {
        Ok(PreFilter::Skip)
    }
}
