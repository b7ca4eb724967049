//! The units that preemption removes, and the order in which it tries to spare them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::budgets::Budgets;
use crate::cluster::Cluster;
use crate::pod::{PodInfo, Uid};

/// A pod, or all pods of a group whose disruption mode is `all`.
pub(crate) struct Victim {
    pod: Arc<PodInfo>,
    /// The rest of its group, on any node.
    others: Vec<Arc<PodInfo>>,
    is_group: bool,
    priority: i32,
    /// The number of its pods whose eviction violates a disruption budget.
    pub violations: usize,
}

impl Victim {
    pub fn pods(&self) -> impl Iterator<Item = &Arc<PodInfo>> {
        std::iter::once(&self.pod).chain(&self.others)
    }

    /// More important victims first (upstream's `MoreImportantVictim`).
    fn importance(&self) -> (Reverse<(i32, bool, usize)>, Option<i64>) {
        let started = self.pods().map(|pod| pod.started.unwrap_or(i64::MAX)).min();
        (Reverse((self.priority, self.is_group, self.others.len())), started)
    }
}

/// The victims that include one of these placed pods and are below `priority`. A member of a group has the
/// higher of its own priority and the group's, which differ only if it was created with a node name.
pub(crate) fn below<'a>(
    priority: i32,
    pods: impl Iterator<Item = &'a Arc<PodInfo>>,
    cluster: &Cluster,
) -> Vec<Victim> {
    let placed = |uid: &Uid| cluster.node_of(*uid)?.pods.iter().find(|pod| pod.uid == *uid).cloned();
    let (mut victims, mut seen_groups) = (Vec::new(), BTreeSet::new());
    for pod in pods.filter(|pod| pod.template.priority < priority) {
        let own = pod.template.priority;
        let mut victim =
            Victim { pod: pod.clone(), others: Vec::new(), is_group: false, priority: own, violations: 0 };
        if let Some(key) = cluster.pod_groups.key_of(pod).filter(|_| !pod.is_terminating())
            && let Some(group) = cluster.pod_groups.get(&key)
            && let Some(spec) = &group.spec
        {
            if spec.disrupted_together {
                if !seen_groups.insert(key) {
                    continue;
                }
                victim.is_group = true;
                victim.others.extend(group.placed.iter().filter(|uid| **uid != pod.uid).filter_map(placed));
            }
            victim.priority =
                victim.pods().map(|pod| pod.template.priority).fold(spec.priority.unwrap_or(own), i32::max);
        }
        if victim.priority < priority {
            victims.push(victim);
        }
    }
    victims
}

/// Counts each victim's violations, and sorts those with any first. Otherwise the more important come first.
pub(crate) fn sort_for_reprieve(victims: &mut [Victim], budgets: &Budgets) {
    victims.sort_by_cached_key(Victim::importance);
    let pods: Vec<Arc<PodInfo>> = victims.iter().flat_map(Victim::pods).cloned().collect();
    let mut violations = budgets.violations(&pods).into_iter();
    for victim in &mut *victims {
        victim.violations = violations.by_ref().take(victim.others.len() + 1).filter(|is| *is).count();
    }
    victims.sort_by_key(|victim| victim.violations == 0);
}
