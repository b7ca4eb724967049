//! Chooses the pods that a critical pod preempts when the node has no room for it, as upstream's kubelet does.
//!
//! Guaranteed pods are taken only as far as all others together are not enough, and Burstable pods only as
//! far as BestEffort pods are not. Within a class, the pod that comes closest to the shortage goes first.

use api::core::v1::Pod;
use ordered::StableSort;

use super::admission::{Allocation, Counts};
use super::{resources, spec};

/// The reason and message of a victim's event and status, and the message of its `DisruptionTarget`.
pub const REASON: &str = "Preempting";
pub const MESSAGE: &str = "Preempted in order to admit critical pod";
pub const DISRUPTION: &str = "Pod was preempted by Kubelet to accommodate a critical pod.";

/// The QoS classes in the order in which their victims are chosen.
const CLASSES: [&str; 3] = ["Guaranteed", "Burstable", "BestEffort"];

/// What decides whether a pod can be preempted, and how readily.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Importance {
    /// An index into [`CLASSES`].
    class: usize,
    is_critical: bool,
    priority: Option<i32>,
}

impl Importance {
    pub fn of(pod: &Pod) -> Importance {
        let class = CLASSES.iter().position(|class| *class == resources::qos_class(pod)).unwrap_or_default();
        Importance { class, is_critical: spec::is_critical(pod), priority: spec::spec(pod).priority }
    }

    fn yields_to(self, critical: Importance) -> bool {
        !self.is_critical || self.priority.zip(critical.priority).is_some_and(|(own, other)| own < other)
    }
}

fn request(pod: &Allocation, name: &str) -> i64 {
    pod.requests.get(name).copied().unwrap_or_default()
}

/// What is still missing once `pods` are gone.
fn without<'a>(shortage: &Counts, pods: impl IntoIterator<Item = &'a &'a Allocation>) -> Counts {
    let mut left = shortage.clone();
    for pod in pods {
        left.iter_mut().for_each(|(name, amount)| *amount = amount.saturating_sub(request(pod, name)));
    }
    left.retain(|_, amount| *amount > 0);
    left
}

/// The sum of the squares of the fractions of the shortage that a pod leaves.
fn distance(shortage: &Counts, pod: &Allocation) -> f64 {
    let left = |(name, amount): (&String, &i64)| (amount - request(pod, name)).max(0) as f64 / *amount as f64;
    shortage.iter().map(left).map(|fraction| fraction * fraction).sum()
}

/// The UIDs of the victims among `others`, or else what would be missing even without all possible victims.
pub fn victims(
    critical: Importance,
    shortage: &Counts,
    others: &[&Allocation],
) -> Result<Vec<String>, Counts> {
    let mut candidates = others.to_vec();
    candidates.retain(|other| other.importance.yields_to(critical));
    let unmet = without(shortage, &candidates);
    if !unmet.is_empty() {
        return Err(unmet);
    }
    let mut chosen: Vec<&Allocation> = Vec::new();
    for class in 0..CLASSES.len() {
        let mut of_class;
        (of_class, candidates) =
            candidates.into_iter().partition::<Vec<_>, _>(|pod| pod.importance.class == class);
        let mut left = without(shortage, chosen.iter().chain(&candidates));
        while !left.is_empty() {
            let size = |pod: &Allocation| (request(pod, "memory"), request(pod, "cpu"));
            of_class.stable_sort_by(|a, b| {
                distance(&left, b).total_cmp(&distance(&left, a)).then(size(b).cmp(&size(a)))
            });
            let Some(closest) = of_class.pop() else { break };
            left = without(&left, [&closest]);
            chosen.push(closest);
        }
    }
    Ok(chosen.iter().rev().map(|pod| pod.uid.clone()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts([cpu, memory, pods]: [i64; 3]) -> Counts {
        let all = [("cpu", cpu), ("memory", memory), ("pods", pods)];
        all.into_iter()
            .filter(|(_, amount)| *amount > 0)
            .map(|(name, amount)| (name.into(), amount))
            .collect()
    }

    fn pod(uid: &str, class: usize, cpu: i64, memory: i64) -> Allocation {
        let importance = Importance { class, is_critical: false, priority: Some(0) };
        Allocation { uid: uid.into(), importance, requests: counts([cpu, memory, 1]), ports: Vec::new() }
    }

    #[test]
    fn the_least_harm_is_done() {
        let all = [
            pod("effort", 2, 0, 0),
            pod("small", 1, 100, 100),
            pod("medium", 1, 300, 300),
            pod("sure", 0, 100, 100),
            pod("large", 0, 1000, 1000),
        ];
        let others: Vec<&Allocation> = all.iter().collect();
        for (shortage, expect) in [
            ([0, 0, 1], Ok("effort")),
            ([50, 0, 0], Ok("small")),
            ([50, 0, 1], Ok("small")),
            ([50, 200, 0], Ok("medium")),
            ([400, 0, 0], Ok("small medium")),
            ([450, 0, 0], Ok("small medium sure")),
            ([600, 0, 0], Ok("large")),
            ([600, 0, 2], Ok("effort large")),
            ([1100, 0, 0], Ok("small large")),
            ([1501, 1, 0], Err([1, 0, 0])),
        ] {
            let got = victims(Importance::default(), &counts(shortage), &others).map(|uids| uids.join(" "));
            assert_eq!(got, expect.map(str::to_owned).map_err(counts), "{shortage:?}");
        }
    }

    #[test]
    fn a_critical_pod_yields_only_to_a_higher_priority() {
        let critical = |priority| Importance { class: 1, is_critical: true, priority };
        for (own, other, expect) in [
            (Some(1), Some(2), true),
            (Some(2), Some(2), false),
            (None, Some(2), false),
            (Some(1), None, false),
        ] {
            assert_eq!(critical(own).yields_to(critical(other)), expect, "{own:?} {other:?}");
        }
        assert!(Importance { priority: Some(9), ..Importance::default() }.yields_to(critical(None)));
    }
}
