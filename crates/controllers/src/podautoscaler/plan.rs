//! Pure planning for an autoscaler: the target's size, and the conditions that explain it.

use api::autoscaling::v2::{
    HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerSpec, HorizontalPodAutoscalerStatus,
    MetricStatus,
};
use api::meta::v1::Time;

use super::limits::{History, Limits};
use crate::context::unless_zero;

pub(super) const ABLE_TO_SCALE: &str = "AbleToScale";
pub(super) const SCALING_ACTIVE: &str = "ScalingActive";
const SCALING_LIMITED: &str = "ScalingLimited";
/// The autoscaler itself scaled the target to zero, so it may scale it up again (KEP-2021).
const TO_ZERO: &str = "ScaledToZero";

/// A status under construction.
pub(super) struct Status {
    pub(super) status: HorizontalPodAutoscalerStatus,
    /// The scaling action, for metrics.
    pub(super) action: &'static str,
    /// The autoscaler's generation, if the feature gate HPAGeneration is on.
    generation: Option<i64>,
    now: Time,
}

impl Status {
    pub(super) fn new(
        before: Option<&HorizontalPodAutoscalerStatus>,
        generation: Option<i64>,
        now: Time,
    ) -> Status {
        Status { status: before.cloned().unwrap_or_default(), action: "none", generation, now }
    }

    /// Sets a condition. Its transition time changes only with its status.
    pub(super) fn set(&mut self, kind: &str, holds: bool, reason: &str, message: impl Into<String>) {
        let status = if holds { "True" } else { "False" };
        let all = self.status.conditions.get_or_insert_default();
        let since = all.iter().find(|c| c.type_ == kind && c.status == status);
        let since = since.map_or_else(|| Some(self.now.clone()), |c| c.last_transition_time.clone());
        let condition = HorizontalPodAutoscalerCondition {
            type_: kind.into(),
            status: status.into(),
            reason: Some(reason.into()),
            message: Some(message.into()),
            last_transition_time: since,
            // Upstream's controller leaves it to other autoscalers.
            observed_generation: None,
        };
        match all.iter_mut().find(|c| c.type_ == kind) {
            Some(place) => *place = condition,
            None => all.push(condition),
        }
    }

    /// Removes the ScaledToZero condition if the feature gate is off, because it is not maintained then.
    pub(super) fn forget_zero(&mut self, goal: &Goal) {
        if let Some(all) = self.status.conditions.as_mut().filter(|_| !goal.zero_allowed) {
            all.retain(|condition| condition.type_ != TO_ZERO);
        }
    }

    /// Sets the replica counts. Without `desired`, the previous value is kept.
    pub(super) fn sizes(
        &mut self,
        current: i32,
        desired: Option<i32>,
        metrics: Vec<MetricStatus>,
        scaled: bool,
    ) {
        self.status.current_replicas = unless_zero(current);
        self.status.desired_replicas = desired.unwrap_or(self.status.desired_replicas);
        self.status.current_metrics = (!metrics.is_empty()).then_some(metrics);
        self.status.observed_generation = self.generation;
        if scaled {
            self.status.last_scale_time = Some(self.now.clone());
        }
    }

    /// After scaling, records whether the autoscaler scaled the target to zero.
    pub(super) fn note_zero(&mut self, goal: &Goal, from: i32, to: i32) {
        if !goal.zero_allowed {
            self.forget_zero(goal);
        } else if from > 0 && to == 0 && goal.min == 0 && goal.has_outside {
            self.set(TO_ZERO, true, "ScaledToZero", "the HPA controller scaled the workload to zero");
        } else {
            let message = "the HPA controller did not scale the workload to zero";
            self.set(TO_ZERO, false, "NotScaledToZero", message);
        }
    }
}

/// An autoscaler's replica bounds, and whether it may scale to zero.
#[derive(Clone, Copy, Debug)]
pub(super) struct Goal {
    pub(super) min: i32,
    max: i32,
    /// The feature gate HPAScaleToZero is on.
    zero_allowed: bool,
    /// At least one metric is not a pod metric, so it is available without pods.
    has_outside: bool,
    /// The autoscaler has previously scaled the target to zero.
    was_to_zero: bool,
}

/// How the desired size is determined.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum SizingMode {
    /// By the metrics.
    Measure,
    /// The current size is out of bounds, and is set to this one.
    Set(i32, &'static str),
    /// The user has scaled the target to zero, which disables autoscaling.
    Off,
}

/// A size, and why it is not the current one.
#[derive(Debug, PartialEq)]
pub(super) struct Decision {
    pub(super) replicas: i32,
    pub(super) reason: String,
}

const BELOW_MIN_REPLICAS: &str = "Current number of replicas below Spec.MinReplicas";

impl Goal {
    pub(super) fn new(
        spec: &HorizontalPodAutoscalerSpec,
        status: &HorizontalPodAutoscalerStatus,
        zero_allowed: bool,
    ) -> Goal {
        let mut metrics = spec.metrics.iter().flatten();
        let mut conditions = status.conditions.iter().flatten();
        Goal {
            min: spec.min_replicas.unwrap_or(1),
            max: spec.max_replicas,
            zero_allowed,
            has_outside: metrics.any(|metric| matches!(metric.type_.as_str(), "Object" | "External")),
            was_to_zero: zero_allowed && conditions.any(|c| c.type_ == TO_ZERO && c.status == "True"),
        }
    }

    pub(super) fn sizing_mode(&self, current: i32) -> SizingMode {
        match current {
            0 if self.was_to_zero && (self.min != 0 || self.has_outside) => SizingMode::Measure,
            0 => SizingMode::Off,
            _ if current > self.max => {
                SizingMode::Set(self.max, "Current number of replicas above Spec.MaxReplicas")
            }
            _ if current < self.min => SizingMode::Set(self.min, BELOW_MIN_REPLICAS),
            _ => SizingMode::Measure,
        }
    }

    /// Applies the limits to the size that the metrics propose.
    pub(super) fn decide(
        &self,
        limits: &Limits<'_>,
        history: &mut History,
        current: i32,
        (desired, metric): (i32, &str),
        status: &mut Status,
    ) -> Decision {
        let mut reason = match desired.cmp(&current) {
            std::cmp::Ordering::Greater => format!("{metric} above target"),
            std::cmp::Ordering::Less => "All metrics below target".into(),
            std::cmp::Ordering::Equal => String::new(),
        };
        let limited = history.limit(limits, current, desired);
        status.set(ABLE_TO_SCALE, true, limited.able.0, limited.able.1);
        status.set(SCALING_LIMITED, limited.cut, limited.limit.0, limited.limit.1);
        let mut replicas = limited.replicas;
        if current == 0 && self.was_to_zero && replicas < self.min {
            replicas = self.min;
            if reason.is_empty() {
                reason = BELOW_MIN_REPLICAS.into();
            }
        }
        Decision { replicas, reason }
    }
}

#[cfg(test)]
mod tests;
