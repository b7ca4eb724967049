//! Kinds without rules of their own, including custom ones: what their conditions say.

use tree::Value;

use crate::fields::Fields;
use crate::report::{Cause, Problem};
use crate::text::duration;
use crate::view::View;

/// The types of condition that are good when true, and those that are bad when true.
const GOOD: [&str; 11] = [
    "Ready",
    "Available",
    "Healthy",
    "Synced",
    "Established",
    "Accepted",
    "Programmed",
    "ResolvedRefs",
    "Reconciled",
    "AbleToScale",
    "ScalingActive",
];
const BAD: [&str; 3] = ["Failed", "Degraded", "Stalled"];

pub fn examine(view: &View, object: &Value) -> Vec<Problem> {
    let conditions = object.items("status.conditions");
    if conditions.is_empty() && !view.is_overview {
        view.note_unknown(format!(
            "this {} has no conditions, so only its deletion was checked",
            object.kind()
        ));
    }
    failing(view, object, conditions.iter()).into_iter().collect()
}

/// One problem for the conditions that are bad.
pub fn failing<'a>(
    view: &View,
    object: &Value,
    conditions: impl Iterator<Item = &'a Value>,
) -> Option<Problem> {
    let mut bad = conditions.filter(|condition| match condition.text("status") {
        // An autoscaler is disabled when its target is scaled to zero.
        "False" => GOOD.contains(&condition.text("type")) && condition.text("reason") != "ScalingDisabled",
        "True" => BAD.contains(&condition.text("type")),
        _ => false,
    });
    let state = |condition: &Value| format!("{} is {}", condition.text("type"), condition.text("status"));
    let first = bad.next()?;
    let age = view.age(first, "lastTransitionTime");
    let summary = format!("its condition {}: {}", state(first), first.text("reason"));
    let finding = format!("{} for {}", state(first), duration(age));
    let mut problem = Problem::new(Cause::Condition, object, finding, summary.trim_end_matches(": "));
    problem = problem.detail(first.text("message"));
    for other in bad.take(4) {
        problem = problem.detail(format!("{}: {}", state(other), other.text("message")));
    }
    let problem = problem.fix("see its events, and the log of its controller").command_on("describe", object);
    Some(problem.settling(age))
}
