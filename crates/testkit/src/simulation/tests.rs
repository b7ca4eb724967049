use super::run;

/// Checks the first seeds of the `part`th thousand: a few, or more under `cargo xtask test --full`.
fn hold(part: u64) {
    let count = if prerequisites::is_full_run() { 20 } else { 2 };
    (part * 1000 + 1..).take(count).for_each(holds);
}

fn holds(seed: u64) {
    let report = run(seed, false).unwrap();
    if let Some(violation) = report.violation {
        let newest = report.trace.len().saturating_sub(150);
        panic!("{}\nseed {seed}: {violation}", report.trace[newest..].join("\n"));
    }
}

/// See `docs/dev/testing.md`. These seeds guard their fixes only as long as seeds replay unchanged.
#[test]
fn seeds_that_have_broken_a_rule() {
    [61181, 61257].into_iter().for_each(holds);
}

#[test]
fn the_rules_hold_1() {
    hold(0);
}

#[test]
fn the_rules_hold_2() {
    hold(1);
}

#[test]
fn the_rules_hold_3() {
    hold(2);
}

#[test]
fn the_rules_hold_4() {
    hold(3);
}

#[test]
fn a_seed_does_the_same_again() {
    // One with a manager and a scheduler, and one with two of each.
    for seed in [4, 7] {
        let (first, again) = (run(seed, true).unwrap(), run(seed, true).unwrap());
        let differs = first.trace.iter().zip(&again.trace).find(|(a, b)| a != b);
        assert_eq!(differs, None, "seed {seed}");
        assert_eq!((first.lines, first.hash), (again.lines, again.hash));
        assert!(first.lines > 300, "the trace is too short");
        assert_ne!(first.hash, run(5, false).unwrap().hash);
    }
}
