//! Reports a worker's steps and volumes to the kubelet's metrics.

use std::time::Duration;

use api::core::v1::{Pod, Volume};

use super::{Stage, Worker};
use crate::metrics::pods::VolumeState;
use crate::metrics::volumes::plugin_name;
use crate::pod::spec;
use crate::volumes::usage::VolumeUsage;

impl Worker {
    /// `stage` is the one in which the step began.
    pub(super) fn observe_step(&self, pod: &Pod, stage: Stage, duration: Duration) {
        let operation = match stage {
            Stage::Running => "sync",
            Stage::Terminating => "kill",
            Stage::Terminated => "terminated",
        };
        let used = if self.cleaned { VolumeUsage::default() } else { VolumeUsage::by(pod) };
        let state = |volume: &Volume| {
            let plugin = plugin_name(volume, self.claims.get(&volume.name))?;
            Some(VolumeState { plugin, is_mounted: self.volumes.contains_key(&volume.name) })
        };
        let volumes = spec::spec(pod).volumes.iter().flatten().filter(|volume| used.has(&volume.name));
        self.context.metrics.pods.observe_step(
            spec::uid(pod),
            operation,
            duration,
            volumes.filter_map(state).collect(),
        );
    }
}
