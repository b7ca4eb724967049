//! DeviceTaintRules, with which an administrator taints devices, and the condition in their status. Pure.

use api::dynamic_resources::v1::{DeviceTaintRule, DeviceTaintRuleSpec, DeviceTaintRuleStatus};
use api::meta::v1::{Condition, ObjectMeta, Time};
use serde::Deserialize;

use super::plan::{NO_EXECUTE, pool};
use crate::conditions::status_text;

pub(super) const IN_PROGRESS: &str = "EvictionInProgress";
/// The effect that only reports what NoExecute would do.
pub(super) const DRY_RUN: &str = "None";
/// In an index key, any driver or pool. Neither can have this name.
const ANY: &str = "*";

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Rule {
    pub(super) metadata: ObjectMeta,
    pub(super) spec: DeviceTaintRuleSpec,
    pub(super) status: DeviceTaintRuleStatus,
}

api::stands_for!(Rule, DeviceTaintRule);

/// The index keys of the rules that may select a device of this pool.
pub(super) fn keys_for(driver: &str, name: &str) -> [String; 4] {
    [pool(driver, name), pool(driver, ANY), pool(ANY, name), pool(ANY, ANY)]
}

impl Rule {
    /// Its index key. A rule without a selector selects nothing, and has none.
    pub(super) fn key(&self) -> Option<String> {
        let selector = self.spec.device_selector.as_ref()?;
        Some(pool(selector.driver.as_deref().unwrap_or(ANY), selector.pool.as_deref().unwrap_or(ANY)))
    }

    /// The index keys of the pools in which it may select devices. `all` is called only if it names no single pool.
    pub(super) fn pools(&self, all: impl FnOnce() -> Vec<String>) -> Vec<String> {
        let (Some(selector), Some(key)) = (&self.spec.device_selector, self.key()) else { return Vec::new() };
        if selector.driver.is_some() && selector.pool.is_some() {
            return vec![key];
        }
        let is_selected = |pool: &String| {
            pool.split_once('/').is_some_and(|(driver, name)| keys_for(driver, name).contains(&key))
        };
        all().into_iter().filter(is_selected).collect()
    }

    pub(super) fn selects(&self, driver: &str, pool: &str, device: &str) -> bool {
        self.spec.device_selector.as_ref().is_some_and(|selector| {
            [(&selector.driver, driver), (&selector.pool, pool), (&selector.device, device)]
                .iter()
                .all(|(desired, name)| desired.as_deref().is_none_or(|desired| desired == *name))
        })
    }
}

/// What a rule affects, or would affect with the effect NoExecute.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RuleCounts {
    pub(super) published_devices: usize,
    pub(super) allocated_devices: usize,
    pub(super) pending_pods: usize,
    /// Those of the pending pods.
    pub(super) namespaces: usize,
    pub(super) evicted_pods: usize,
}

fn counted(number: usize, one: &str, several: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { several })
}

/// The rule's condition, with upstream's reasons and messages.
pub(super) fn condition(rule: &Rule, counts: RuleCounts, now: Time) -> Condition {
    let namespaces = counted(counts.namespaces, "namespace", "different namespaces");
    let (reason, mut sentences) = match &*rule.spec.taint.effect {
        NO_EXECUTE if counts.pending_pods > 0 => {
            let pods = counted(counts.pending_pods, "pod needs", "pods need");
            ("PodsPendingEviction", vec![format!("{pods} to be evicted in {namespaces}.")])
        }
        NO_EXECUTE if counts.evicted_pods > 0 => ("Completed", Vec::new()),
        NO_EXECUTE => ("NotStarted", Vec::new()),
        DRY_RUN => {
            let published = counted(counts.published_devices, "published device", "published devices");
            let allocated = counted(counts.allocated_devices, "allocated device", "allocated devices");
            let pods = counted(counts.pending_pods, "pod", "pods");
            let message = format!(
                "{published} selected. {allocated} selected. {pods} would be evicted in {namespaces} if the effect \
                 was NoExecute. This information will not be updated again. Recreate the DeviceTaintRule to trigger \
                 an update."
            );
            ("NoEffect", vec![message])
        }
        _ => ("OtherEffect", vec!["Eviction only happens for the NoExecute effect.".into()]),
    };
    if counts.evicted_pods > 0 {
        let pods = counted(counts.evicted_pods, "pod", "pods");
        sentences.push(format!("{pods} evicted since starting the controller."));
    }
    Condition {
        type_: IN_PROGRESS.into(),
        status: status_text(reason == "PodsPendingEviction"),
        reason: reason.into(),
        message: sentences.join(" "),
        observed_generation: rule.metadata.generation,
        last_transition_time: now,
    }
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;

    fn rule(selector: Value, effect: &str) -> Rule {
        let spec = json!({"deviceSelector": selector, "taint": {"key": "k", "effect": effect}});
        tree::from_value(json!({"spec": spec})).unwrap()
    }

    #[test]
    fn selectors_and_their_index_agree() {
        for (selector, expect) in [
            (Value::Null, false),
            (json!({}), true),
            (json!({"driver": "d"}), true),
            (json!({"pool": "p/q"}), true),
            (json!({"driver": "d", "pool": "p/q", "device": "one"}), true),
            (json!({"driver": "e"}), false),
            (json!({"driver": "d", "pool": "p"}), false),
        ] {
            let rule = rule(selector.clone(), NO_EXECUTE);
            assert_eq!(rule.selects("d", "p/q", "one"), expect, "{selector}");
            assert_eq!(
                rule.key().is_some_and(|key| keys_for("d", "p/q").contains(&key)),
                expect,
                "{selector}"
            );
            assert_eq!(
                rule.pools(|| vec![pool("d", "p/q")]).contains(&pool("d", "p/q")),
                expect,
                "{selector}"
            );
        }
        assert!(!rule(json!({"device": "two"}), NO_EXECUTE).selects("d", "p", "one"));
    }

    #[test]
    fn conditions() {
        let check = |effect, pending_pods, evicted_pods, expect: &str| {
            let counts =
                RuleCounts { pending_pods, namespaces: pending_pods, evicted_pods, ..RuleCounts::default() };
            let got = condition(&rule(json!({}), effect), counts, Time(jiff::Timestamp::UNIX_EPOCH));
            assert_eq!(format!("{} {}: {}", got.status, got.reason, got.message), expect);
        };
        check(NO_EXECUTE, 0, 0, "False NotStarted: ");
        check(NO_EXECUTE, 1, 0, "True PodsPendingEviction: 1 pod needs to be evicted in 1 namespace.");
        let both = "2 pods need to be evicted in 2 different namespaces. 1 pod evicted since starting the controller.";
        check(NO_EXECUTE, 2, 1, &format!("True PodsPendingEviction: {both}"));
        check(NO_EXECUTE, 0, 3, "False Completed: 3 pods evicted since starting the controller.");
        check("NoSchedule", 0, 0, "False OtherEffect: Eviction only happens for the NoExecute effect.");
    }
}
