//! Decides which pods of a node `drain` removes, which it leaves, and which stop it.

use std::collections::BTreeMap;

use tree::Value;

use super::{items, name, namespace, text};

/// The flags that decide what happens to a pod.
#[derive(Clone, Copy, Default)]
pub struct PodFilter {
    pub force: bool,
    pub ignore_daemon_sets: bool,
    pub delete_empty_dir_data: bool,
    /// Pods that have been terminating for longer are not waited for. Zero or less turns this off.
    pub skip_after_seconds: i64,
}

/// Why the DaemonSet of a pod could not be read.
pub struct LookupFailure {
    pub not_found: bool,
    pub message: String,
}

#[derive(Debug, PartialEq)]
enum Verdict {
    Remove,
    RemoveUnmanaged,
    Leave,
    LeaveToDaemonSet,
    Refuse(String),
}

/// What to do on one node. Nothing may be removed if there are refusals.
#[derive(Default)]
pub struct DrainPlan {
    pub pods: Vec<Value>,
    pub warnings: Vec<String>,
    pub refusals: Vec<String>,
}

type DaemonSetLookup<'a> = &'a mut dyn FnMut(&str, &str) -> Result<(), LookupFailure>;

fn is_finished(pod: &Value) -> bool {
    matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")
}

fn controller(pod: &Value) -> Option<&Value> {
    items(&pod["metadata"]["ownerReferences"]).find(|owner| owner["controller"] == true)
}

/// Whether the pod still runs, and nothing would create it again.
pub fn is_unmanaged(pod: &Value) -> bool {
    !is_finished(pod) && controller(pod).is_none()
}

/// Whether the pod still runs, and has an emptyDir volume.
pub fn has_local_data(pod: &Value) -> bool {
    !is_finished(pod) && items(&pod["spec"]["volumes"]).any(|volume| !volume["emptyDir"].is_null())
}

impl PodFilter {
    /// `now` is in seconds since 1970. `find_daemon_set` takes a namespace and a name.
    pub fn plan(&self, pods: Vec<Value>, now: i64, find_daemon_set: DaemonSetLookup) -> DrainPlan {
        let mut warnings = BTreeMap::<String, Vec<String>>::new();
        let mut refusals = warnings.clone();
        let mut plan = DrainPlan::default();
        for pod in pods {
            let name = format!("{}/{}", namespace(&pod), name(&pod));
            match self.verdict(&pod, now, find_daemon_set) {
                Verdict::Remove => plan.pods.push(pod),
                Verdict::RemoveUnmanaged => {
                    warnings.entry("deleting Pods that declare no controller".into()).or_default().push(name);
                    plan.pods.push(pod);
                }
                Verdict::Leave => {}
                Verdict::LeaveToDaemonSet => {
                    warnings.entry("ignoring DaemonSet-managed Pods".into()).or_default().push(name)
                }
                Verdict::Refuse(why) => {
                    refusals.entry(format!("cannot delete {why}")).or_default().push(name)
                }
            }
        }
        let sentence = |(why, names): (String, Vec<String>)| format!("{why}: {}", names.join(", "));
        plan.warnings = warnings.into_iter().map(sentence).collect();
        plan.refusals = refusals.into_iter().map(sentence).collect();
        plan
    }

    pub fn has_been_terminating_too_long(&self, pod: &Value, now: i64) -> bool {
        let deleted_at =
            pod["metadata"]["deletionTimestamp"].as_str().and_then(apimachinery::time::timestamp);
        self.skip_after_seconds > 0
            && deleted_at.is_some_and(|at| now - at.as_second() > self.skip_after_seconds)
    }

    fn verdict(&self, pod: &Value, now: i64, find_daemon_set: DaemonSetLookup) -> Verdict {
        if self.has_been_terminating_too_long(pod, now) {
            return Verdict::Leave;
        }
        let daemon_set =
            controller(pod).filter(|owner| owner["kind"] == "DaemonSet" && owner["apiVersion"] == "apps/v1");
        if let Some(owner) = daemon_set.filter(|_| !is_finished(pod)) {
            match find_daemon_set(namespace(pod), text(&owner["name"])) {
                Err(failure) if failure.not_found && self.force => {}
                Err(failure) => return Verdict::Refuse(failure.message),
                Ok(()) if self.ignore_daemon_sets => return Verdict::LeaveToDaemonSet,
                Ok(()) => {
                    return Verdict::Refuse(
                        "DaemonSet-managed Pods (use --ignore-daemonsets to ignore)".into(),
                    );
                }
            }
        }
        if !pod["metadata"]["annotations"]["kubernetes.io/config.mirror"].is_null() {
            Verdict::Leave
        } else if has_local_data(pod) && !self.delete_empty_dir_data {
            Verdict::Refuse("Pods with local storage (use --delete-emptydir-data to override)".into())
        } else if !is_unmanaged(pod) {
            Verdict::Remove
        } else if self.force {
            Verdict::RemoveUnmanaged
        } else {
            Verdict::Refuse("Pods that declare no controller (use --force to override)".into())
        }
    }
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;

    fn find_daemon_set(_: &str, name: &str) -> Result<(), LookupFailure> {
        if name == "present" {
            return Ok(());
        }
        Err(LookupFailure { not_found: name == "gone", message: name.into() })
    }

    fn owned_by(kind: &str, name: &str) -> Value {
        let owner = json!({"apiVersion": "apps/v1", "kind": kind, "name": name, "controller": true});
        json!({"metadata": {"ownerReferences": [owner]}})
    }

    #[test]
    fn flags_decide_what_happens_to_a_pod() {
        let strict = PodFilter::default();
        let lenient = PodFilter {
            force: true,
            ignore_daemon_sets: true,
            delete_empty_dir_data: true,
            skip_after_seconds: 5,
        };
        let deleted_at = |time: &str| json!({"metadata": {"deletionTimestamp": time}});
        let mirror = json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": ""}}});
        for (pod, when_strict, when_lenient) in [
            (owned_by("ReplicaSet", "web"), "Remove", "Remove"),
            (json!({}), "no controller", "RemoveUnmanaged"),
            (json!({"status": {"phase": "Failed"}}), "Remove", "Remove"),
            (json!({"spec": {"volumes": [{"emptyDir": {}}]}}), "local storage", "RemoveUnmanaged"),
            (mirror, "Leave", "Leave"),
            (owned_by("DaemonSet", "present"), "--ignore-daemonsets", "LeaveToDaemonSet"),
            (owned_by("DaemonSet", "gone"), "gone", "Remove"),
            (owned_by("DaemonSet", "forbidden"), "forbidden", "forbidden"),
            (deleted_at("1970-01-01T00:00:04Z"), "no controller", "Leave"),
            (deleted_at("1970-01-01T00:00:05Z"), "no controller", "RemoveUnmanaged"),
        ] {
            for (filter, expected) in [(strict, when_strict), (lenient, when_lenient)] {
                match filter.verdict(&pod, 10, &mut find_daemon_set) {
                    Verdict::Refuse(why) => assert!(why.contains(expected), "{pod}: {why}"),
                    verdict => assert_eq!(format!("{verdict:?}"), expected, "{pod}"),
                }
            }
        }
    }

    #[test]
    fn pods_with_one_reason_share_a_message() {
        let pods = ["a", "b"].map(|name| json!({"metadata": {"namespace": "n", "name": name}}));
        let plan = PodFilter::default().plan(pods.into(), 0, &mut find_daemon_set);
        assert_eq!(
            plan.refusals,
            ["cannot delete Pods that declare no controller (use --force to override): n/a, n/b"]
        );
        assert!(plan.pods.is_empty());
    }
}
