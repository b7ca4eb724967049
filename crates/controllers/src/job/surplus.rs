//! Chooses which active pods of a Job to delete when there are too many.

use std::cmp::Ordering;
use std::sync::Arc;

use ordered::StableSort;

use super::facts;
use crate::cached_pod::Pod;
use crate::pods;
use crate::workloads::JobSpec;

/// At least `number` pods, least advanced first. For an Indexed Job, also every pod with a duplicate or
/// out-of-range index.
pub(crate) fn surplus(spec: &JobSpec, active: &[Arc<Pod>], number: usize) -> Vec<Arc<Pod>> {
    let mut left = active.to_vec();
    left.stable_sort_by(|a, b| by_progress(a, b));
    let mut chosen = Vec::new();
    if let Some(completions) = facts::indexed(spec) {
        let mut kept = std::collections::BTreeSet::new();
        // Start with the most advanced pod, so that it keeps its index.
        let (keep, extra): (Vec<_>, Vec<_>) = left
            .into_iter()
            .rev()
            .partition(|pod| facts::index_below(pod, completions).is_some_and(|index| kept.insert(index)));
        left = keep.into_iter().rev().collect();
        chosen = extra;
    }
    let missing = number.saturating_sub(chosen.len());
    chosen.extend(left.into_iter().take(missing));
    chosen
}

/// Upstream's `ActivePods`: not bound, pending, not ready, ready for a short time, with many restarts, young.
fn by_progress(a: &Pod, b: &Pod) -> Ordering {
    let bound = |pod| !pods::node_name(pod).is_empty();
    let created = |pod: &Pod| pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
    // Later times first. A missing time counts as the latest.
    let by_time = |a: Option<_>, b: Option<_>| match (a, b) {
        (Some(a), Some(b)) => Ord::cmp(&b, &a),
        (a, b) => a.is_some().cmp(&b.is_some()),
    };
    bound(a)
        .cmp(&bound(b))
        .then_with(|| pods::progress(a).cmp(&pods::progress(b)))
        .then_with(|| pods::is_ready(a).cmp(&pods::is_ready(b)))
        .then_with(|| by_time(pods::ready_since(a), pods::ready_since(b)))
        .then_with(|| pods::restarts(b).cmp(&pods::restarts(a)))
        .then_with(|| by_time(created(a), created(b)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::name;
    use tree::json;

    /// `name index node phase ready-since`
    fn pod(text: &str) -> Arc<Pod> {
        let parts: Vec<&str> = text.split(' ').collect();
        let since: i64 = parts[4].parse().unwrap();
        let ready = json!({"type": "Ready", "status": if since > 0 { "True" } else { "False" },
            "lastTransitionTime": jiff::Timestamp::from_second(since).unwrap().to_string()});
        let value = json!({
            "metadata": {"name": parts[0], "annotations": {(facts::INDEX): parts[1]}},
            "spec": {"nodeName": parts[2].trim_start_matches('_'), "containers": []},
            "status": {"phase": parts[3], "conditions": [ready]}});
        Arc::new(tree::from_value(value).unwrap())
    }

    fn check(indexed: Option<i32>, number: usize, pods: &[&str], expect: &[&str]) {
        let mode = if indexed.is_some() { "Indexed" } else { "NonIndexed" };
        let spec = json!({"completionMode": mode, "completions": indexed, "template": {}});
        let pods: Vec<_> = pods.iter().map(|text| pod(text)).collect();
        let chosen = surplus(&tree::from_value(spec).unwrap(), &pods, number);
        let mut names: Vec<_> = chosen.iter().map(|pod| name(&**pod)).collect();
        names.sort_unstable();
        assert_eq!(names, expect, "{indexed:?} {number} {pods:?}");
    }

    /// Cases from upstream's `TestSortingActivePods`.
    #[test]
    fn order() {
        let pods =
            ["a - n Running 50", "b - n Running 90", "c - n Running 0", "d - n Pending 0", "e - _ Pending 0"];
        check(None, 0, &pods, &[]);
        check(None, 1, &pods, &["e"]);
        check(None, 2, &pods, &["d", "e"]);
        check(None, 3, &pods, &["c", "d", "e"]);
        check(None, 4, &pods, &["b", "c", "d", "e"]);
        check(None, 9, &pods, &["a", "b", "c", "d", "e"]);
    }

    /// Cases from upstream's `TestAppendDuplicatedIndexPodsForRemoval`.
    #[test]
    fn indexes() {
        let twice = ["a 0 n Running 50", "b 0 n Pending 0", "c 1 n Running 50", "d 1 n Running 40"];
        check(Some(2), 0, &twice, &["b", "c"]);
        check(Some(2), 1, &twice, &["b", "c"]);
        check(Some(2), 3, &twice, &["a", "b", "c"]);
        check(Some(1), 0, &twice, &["b", "c", "d"]);
        check(Some(3), 0, &["a - n Running 50", "b x n Running 50", "c 2 n Running 50"], &["a", "b"]);
        check(Some(3), 0, &["a 0 n Running 50", "b 2 n Running 50"], &[]);
    }
}
