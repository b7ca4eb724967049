//! Metrics of Pod Security admission, under upstream's names (KEP-2579, "Monitoring").

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use exposition::Samples;
use kinds::pod_security::{Level, Standard, Version};
use ordered::CollectOrdered;

use crate::admission_attributes::{AdmissionAttributes, Operation};

/// A namespace label may name any later version, so those share one series.
const OWN: Version = Version::Minor(36);

/// Operation, resource and subresource, as labels.
type Request = [&'static str; 3];

/// Mode, decision, level, and version (`None` for a future one).
type Evaluation = (&'static str, bool, Level, Option<Version>);

/// Counts by request, and by evaluation unless the request was exempt.
pub struct PodSecurity(Mutex<BTreeMap<(Option<Evaluation>, Request), u64>>);

impl Default for PodSecurity {
    /// The usual exemption series start at zero, so that the first exemption shows as an increase.
    fn default() -> Self {
        let requests =
            ["create", "update"].into_iter().flat_map(|to| [[to, "pod", ""], [to, "controller", ""]]);
        Self(Mutex::new(requests.map(|request| ((None, request), 0)).collect_map()))
    }
}

impl PodSecurity {
    /// `mode` is `enforce`, `audit` or `warn`. For the last two, upstream counts only denials.
    pub fn evaluated(&self, a: &AdmissionAttributes<'_>, mode: &'static str, by: Standard, allowed: bool) {
        let version = if by.level == Level::Privileged { Version::Latest } else { by.version };
        let version = Some(version).filter(|version| *version <= OWN || *version == Version::Latest);
        self.count(a, Some((mode, allowed, by.level, version)));
    }

    pub fn exempted(&self, a: &AdmissionAttributes<'_>) {
        self.count(a, None);
    }

    fn count(&self, a: &AdmissionAttributes<'_>, evaluation: Option<Evaluation>) {
        let request = [
            if a.operation == Operation::Create { "create" } else { "update" },
            if a.resource == "pods" { "pod" } else { "controller" },
            ["ephemeralcontainers", "resize"].into_iter().find(|known| *known == a.subresource).unwrap_or(""),
        ];
        *self.0.lock().unwrap_or_else(PoisonError::into_inner).entry((evaluation, request)).or_default() += 1;
    }

    pub(crate) fn write(&self, out: &mut String) {
        let counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let labels = |[operation, resource, subresource]: Request| {
            [("request_operation", operation), ("resource", resource), ("subresource", subresource)]
        };
        let mut family = Samples::counter(
            out,
            "pod_security_evaluations_total",
            "Number of Pod Security evaluations of pods and pod templates.",
        );
        for ((evaluation, request), count) in &*counts {
            let Some((mode, allowed, level, version)) = *evaluation else { continue };
            let (level, version) =
                (level.to_string(), version.map_or("future".into(), |version| version.to_string()));
            let decision = if allowed { "allow" } else { "deny" };
            let policy = [
                ("decision", decision),
                ("mode", mode),
                ("policy_level", &level),
                ("policy_version", &version),
            ];
            family.sample(&[&policy[..], &labels(*request)].concat(), count);
        }
        let mut family = Samples::counter(
            out,
            "pod_security_exemptions_total",
            "Number of requests that were exempt from Pod Security.",
        );
        for ((_, request), count) in counts.iter().filter(|((evaluation, _), _)| evaluation.is_none()) {
            family.sample(&labels(*request), count);
        }
    }
}
