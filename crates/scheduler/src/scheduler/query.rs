//! The entry point for explaining to a user why a pod is not scheduled.

use client::Key;

use super::{SchedulerState, View};
use crate::advice;

impl View {
    /// Explains why a pod is not scheduled. `None` if the pod does not exist.
    pub fn explain(&self, pod: &Key) -> Option<String> {
        self.shared.explain_pod(pod)
    }
}

impl SchedulerState {
    fn explain_pod(&self, key: &Key) -> Option<String> {
        let pod = self.pods.store().get_key(key)?;
        if !pod.node_name.is_empty() {
            return Some(format!("{key} is on {}\n", pod.node_name));
        }
        if let Err(rejection) = self.profiles.pre_enqueue(&pod) {
            return Some(format!("{key} is held back by {}: {}\n", rejection.plugin, rejection.message()));
        }
        let Some((_, profile)) = self.profiles.find(&pod) else {
            let scheduler = &pod.template.scheduler_name;
            return Some(format!("{key} waits for another scheduler: {scheduler}\n"));
        };
        let mut core = self.core();
        let groups = &core.cluster.pod_groups;
        if let Some(name) = groups.key_of(&pod) {
            match groups.get(&name).filter(|group| group.spec.is_some()).map(|group| group.missing()) {
                None => return Some(format!("{key} waits for the PodGroup {name}, which does not exist\n")),
                Some(0 | 1) => {}
                Some(count) => {
                    return Some(format!("{key} waits until {count} pods of {name} fit at once\n"));
                }
            }
        }
        Some(advice::explain(&pod, &mut core.cluster, profile).to_string())
    }
}
