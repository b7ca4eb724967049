use jiff::{SignedDuration, Timestamp};
use tree::{Value, json};

use super::*;

fn now() -> Timestamp {
    Timestamp::from_second(1_000_000).unwrap()
}

fn spec(min: i32, metric: &str) -> HorizontalPodAutoscalerSpec {
    let target = json!({"kind": "Deployment", "name": "d"});
    tree::from_value(
        json!({"minReplicas": min, "maxReplicas": 10, "scaleTargetRef": target, "metrics": [{"type": metric}]}),
    )
    .unwrap()
}

fn at_zero(holds: bool) -> HorizontalPodAutoscalerStatus {
    let status = if holds { "True" } else { "False" };
    tree::from_value(json!({"desiredReplicas": 0, "conditions": [{"type": TO_ZERO, "status": status}]}))
        .unwrap()
}

/// Cases from upstream's `TestZeroReplicas`, `TestTooFewReplicas` and `TestTooManyReplicas`.
#[test]
fn ways() {
    let check = |min: i32, metric: &str, allowed: bool, was: bool, current: i32, expect: SizingMode| {
        let goal = Goal::new(&spec(min, metric), &at_zero(was), allowed);
        assert_eq!(goal.sizing_mode(current), expect, "{min} {metric} {allowed} {was} {current}");
    };
    check(2, "Resource", false, false, 5, SizingMode::Measure);
    check(2, "Resource", false, false, 1, SizingMode::Set(2, BELOW_MIN_REPLICAS));
    check(
        2,
        "Resource",
        false,
        false,
        11,
        SizingMode::Set(10, "Current number of replicas above Spec.MaxReplicas"),
    );
    check(2, "Resource", false, true, 0, SizingMode::Off);
    // It scales up from zero only if it scaled to zero itself, and a metric is available without pods.
    check(0, "External", true, true, 0, SizingMode::Measure);
    check(0, "External", true, false, 0, SizingMode::Off);
    check(0, "External", false, true, 0, SizingMode::Off);
    check(0, "Resource", true, true, 0, SizingMode::Off);
    check(1, "Resource", true, true, 0, SizingMode::Measure);
}

#[test]
fn decisions() {
    let check = |min: i32, current: i32, desired: i32, expect: (i32, &str)| {
        let spec = spec(min, "External");
        let goal = Goal::new(&spec, &at_zero(true), true);
        let mut status = Status::new(None, None, Time(now()));
        let limits = Limits { spec: &spec, min, down_window: SignedDuration::ZERO, now: now() };
        let got = goal.decide(&limits, &mut History::default(), current, (desired, "qps"), &mut status);
        assert_eq!((got.replicas, got.reason.as_str()), expect);
        assert_eq!(status.status.conditions.unwrap().len(), 2);
    };
    check(1, 3, 5, (5, "qps above target"));
    check(1, 3, 2, (2, "All metrics below target"));
    check(1, 3, 3, (3, ""));
    check(0, 0, 3, (3, "qps above target"));
    check(0, 0, 0, (0, ""));
}

#[test]
fn conditions() {
    let text = |status: &Status| -> Value {
        let all = status.status.conditions.iter().flatten();
        all.map(|c| {
            json!([c.type_, c.status, c.reason, c.last_transition_time.as_ref().map(|t| t.0.as_second())])
        })
        .collect()
    };
    let mut status = Status::new(None, None, Time(now()));
    status.set(ABLE_TO_SCALE, true, "A", "");
    let later = Time(now() + SignedDuration::from_secs(5));
    let mut status = Status::new(Some(&status.status), None, later);
    status.set(ABLE_TO_SCALE, true, "B", "");
    status.set(SCALING_ACTIVE, false, "C", "");
    assert_eq!(
        text(&status),
        json!([["AbleToScale", "True", "B", 1_000_000], ["ScalingActive", "False", "C", 1_000_005]])
    );
    status.set(ABLE_TO_SCALE, false, "D", "");
    assert_eq!(text(&status)[0], json!(["AbleToScale", "False", "D", 1_000_005]));
    let goal = |allowed| Goal::new(&spec(0, "External"), &at_zero(false), allowed);
    status.note_zero(&goal(true), 3, 0);
    assert_eq!(text(&status)[2], json!(["ScaledToZero", "True", "ScaledToZero", 1_000_005]));
    status.note_zero(&goal(true), 0, 2);
    assert_eq!(text(&status)[2], json!(["ScaledToZero", "False", "NotScaledToZero", 1_000_005]));
    status.note_zero(&goal(false), 3, 2);
    assert_eq!(text(&status).as_array().unwrap().len(), 2);
}
