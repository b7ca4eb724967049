//! The warnings that come from the recorded usage.

use tree::{Value, json};

use super::server::Recorded;
use super::{check, overview};
use crate::Cause::*;

const MIB: i64 = 1 << 20;

/// A day of figures in MiB, by the hours before now.
fn line(mebibytes: impl Fn(f64) -> f64) -> Vec<i64> {
    (0..288).rev().map(|step| (mebibytes(f64::from(step) / 12.0) * MIB as f64) as i64).collect()
}

fn with_container(age_hours: i64, limit: &str, used: Vec<i64>) -> Recorded {
    let mut state = Recorded::broken();
    let started = state.now - jiff::SignedDuration::from_hours(age_hours);
    let pod = state.object("shop pod/keep-0");
    pod["spec"]["containers"][0]["resources"] = json!({"limits": {"memory": limit}});
    pod["status"]["containerStatuses"][0]["state"]["running"]["startedAt"] = started.to_string().into();
    state.trends =
        Some(vec![json!({"resource": "pods", "namespace": "shop", "name": "keep-0", "container": "app",
        "limitBytes": 256 * MIB, "usedBytes": used})]);
    state
}

#[test]
fn a_memory_limit_that_is_about_to_be_reached() {
    let leak = line(|ago| 216.0 - 8.0 * ago);
    let parts = [
        "warning:",
        "limit of 256Mi",
        "uses 216Mi",
        "8Mi an hour",
        "in about 5 hours",
        "--limits=memory=512Mi",
    ];
    check(
        &with_container(30, "256Mi", leak.clone()).why("shop statefulset/keep"),
        &[MemoryNearLimit],
        &parts,
    );
    check(
        &with_container(1, "256Mi", line(|_| 250.0)).why("shop pod/keep-0"),
        &[MemoryNearLimit],
        &["above 95 %"],
    );
    for (age_hours, limit, used) in [
        (1, "256Mi", leak.clone()),
        (30, "1Gi", leak),
        (0, "256Mi", line(|_| 250.0)),
        (30, "256Mi", line(|_| 235.0)),
        (30, "256Mi", line(|ago| if ago < 0.2 { 250.0 } else { 100.0 })),
    ] {
        check(&with_container(age_hours, limit, used).why("shop pod/keep-0"), &[], &[]);
    }
}

fn filling(name: &str, disk: i64, own_per_hour: f64) -> Value {
    json!({"resource": "persistentvolumeclaims", "namespace": "shop", "name": name, "limitBytes": 1024 * MIB,
        "usedBytes": line(|ago| 824.0 - 10.0 * ago), "disk": disk, "ownBytes": line(|ago| 300.0 - own_per_hour * ago)})
}

#[test]
fn a_volume_that_will_be_full_tomorrow() {
    let mut state = Recorded { trends: Some(vec![filling("data-keep-0", 0, 10.0)]), ..Recorded::broken() };
    let parts =
        ["the volume of the claim data-keep-0 will be full in about 20 hours", "200Mi of 1Gi are free"];
    for object in ["shop pvc/data-keep-0", "shop statefulset/keep"] {
        let report = state.why(object);
        check(&report, &[VolumeFillingUp], &[parts[0], parts[1], "delete files in it"]);
        assert!(!report.problems[0].is_error());
    }
}

#[test]
fn a_shared_disk_is_one_problem_and_expansion_is_no_fix() {
    let mut state = Recorded::broken();
    let mut other = state.object("shop pvc/data-keep-0").clone();
    (other["metadata"]["name"], other["metadata"]["uid"]) = ("logs".into(), "logs".into());
    state.trends = Some(vec![filling("data-keep-0", 5, 0.0), filling("logs", 5, 10.0)]);
    let mut state = state.with(other);
    let mut report = overview(&state, &["shop"]);
    report.problems.retain(|problem| problem.cause == VolumeFillingUp);
    let parts =
        ["the disk under the volume of the claim logs", "itself grew by 180Mi", "1 more volume", "du -xh"];
    check(&report, &[VolumeFillingUp], &parts);
    let requests = state.requests.lock().unwrap().clone();
    assert_eq!(requests.iter().filter(|uri| uri.starts_with("/corten/")).count(), 1);
    check(&state.why("shop pvc/data-keep-0"), &[VolumeFillingUp], &["itself did not grow"]);
}

#[test]
fn another_cluster_gets_no_remark() {
    let mut state = Recorded { trends: None, ..with_container(30, "256Mi", line(|_| 250.0)) };
    let report = state.why("shop statefulset/keep");
    assert!(report.problems.is_empty() && report.unknown.is_empty(), "{report}");
}
