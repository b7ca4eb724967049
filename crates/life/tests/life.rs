//! The life test as CI runs it, against the `corten` of this build.

use std::path::Path;

use clap::ValueEnum as _;
use life::{Bug, Options, Schedule, Violation};

/// `None` where this machine cannot run the test.
fn run(seed: u64, steps: usize, bug: Option<Bug>) -> Option<Vec<Violation>> {
    if !prerequisites::has_root() || !prerequisites::has_builtin_store() {
        return None;
    }
    prerequisites::require_programs(&["nft", "ip", "mkfs.ext4", "xfs_io"]);
    let pod_program = Path::new(env!("CARGO_BIN_EXE_life")).with_file_name("life-pod");
    let program = pod_program.with_file_name("corten");
    assert!(program.is_file(), "{} does not exist: run cargo build -p corten", program.display());
    let (schedule, logs) =
        (Schedule::draw(seed, steps, &[]), Path::new(env!("CARGO_TARGET_TMPDIR")).join("life"));
    Some(life::run(&Options { schedule, upgrade: program.clone(), program, pod_program, bug, logs }).unwrap())
}

#[track_caller]
fn assert_all_checks_hold(seed: u64, steps: usize) {
    let violations = run(seed, steps, None).unwrap_or_default();
    assert!(
        violations.is_empty(),
        "seed {seed} has {} violations, which are printed above",
        violations.len()
    );
}

/// A short power cut of one server, and a restart of another.
#[test]
fn a_short_life_violates_no_check() {
    assert_all_checks_hold(329, 2);
}

#[test]
fn longer_lives_violate_no_check() {
    if prerequisites::is_full_run() {
        (1..=5).for_each(|seed| assert_all_checks_hold(seed, 5));
    }
}

#[test]
fn each_planted_bug_is_caught_by_its_check() {
    if !prerequisites::is_full_run() {
        return;
    }
    for bug in Bug::value_variants() {
        let Some(violations) = run(1, 0, Some(*bug)) else { return };
        assert!(violations.iter().any(|violation| violation.check == bug.check()), "{bug:?} was not caught");
    }
}
