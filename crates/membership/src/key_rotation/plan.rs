//! Decides whether a phase has ended. Pure.

use replication::rotation_record::{LATE_NODE, NO_RESPONSE, Phase, Rotation};

use super::ledger::{Part, Report};

/// Longer lists are cut, since a record and a terminal are small.
const MAX_LISTED: usize = 10;
/// The obstacle that only takes time, and for which no machine is named.
pub const GRACE_PERIOD: &str = "the grace period has not passed";

#[derive(Default)]
pub struct Observed {
    /// Each participant, with its report on this rotation.
    pub participants: Vec<(Part, String, Option<Report>)>,
    /// Each Node, with its [`node_report`].
    pub nodes: Vec<(String, Option<String>)>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// For these machines.
    Wait(Vec<String>),
    Advance,
    /// With other keys, since a machine that has these is removed, or no machine has them any more.
    BeginAgain,
}

/// What a node reports when it has finished the phase.
pub fn node_report(id: &str, phase: Phase) -> String {
    format!("{id}/{phase}")
}

pub fn some_of(all: &[String]) -> String {
    match all.split_at_checked(MAX_LISTED) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => all.join(", "),
    }
}

pub fn plan(rotation: &Rotation, observed: &Observed) -> Step {
    let reports = |part| observed.participants.iter().filter(move |(own, ..)| *own == part);
    let asks_for_keys = |report: &Option<Report>| report.as_ref().is_some_and(|it| it.recipient.is_some());
    let is_lost = |part| reports(part).count() > 0 && reports(part).all(|(.., report)| asks_for_keys(report));
    let is_member = |holder: &String| observed.participants.iter().any(|(_, name, _)| name == holder);
    let are_exposed = !rotation.holders.iter().all(is_member);
    let begins_again = match rotation.phase {
        Phase::Prepare => are_exposed,
        _ => is_lost(Part::Server) || is_lost(Part::Peer),
    };
    if begins_again {
        return Step::BeginAgain;
    }
    let (mut waiting, mut named) = (Vec::new(), Vec::new());
    for (_, name, report) in &observed.participants {
        if named.contains(&name) || report.as_ref().is_some_and(|it| it.finished == Some(rotation.phase)) {
            continue;
        }
        named.push(name);
        let obstacle = report.as_ref().and_then(|it| it.obstacle.as_deref());
        let silence = if asks_for_keys(report) { "it has not got the new keys yet" } else { NO_RESPONSE };
        waiting.push(format!("server {name}: {}", obstacle.unwrap_or(silence)));
    }
    let finished = node_report(&rotation.id, rotation.phase);
    let late = observed.nodes.iter().filter(|(name, report)| {
        report.as_ref() != Some(&finished) && !rotation.skipped.contains(name) && !named.contains(&name)
    });
    let late = Vec::from_iter(late.map(|(name, _)| format!("{LATE_NODE}{name}")));
    waiting.extend((!late.is_empty()).then(|| some_of(&late)));
    if !waiting.is_empty() {
        waiting.retain(|line| !line.ends_with(GRACE_PERIOD));
        return Step::Wait(waiting);
    }
    // Not before the end: within a phase, the servers may sign with different CAs.
    let is_last = rotation.scope.phase_after(rotation.phase) == Phase::Done;
    if is_last && are_exposed && rotation.scope.has_keys() { Step::BeginAgain } else { Step::Advance }
}

#[cfg(test)]
mod tests {
    use replication::rotation_record::example;

    use super::*;

    /// A word for each machine: its name, and `+` if it has finished, `-` if it is a phase behind, `?` if it asks for
    /// the keys, `!` if it has an obstacle, or `.` if it has never reported. `p` is a peer, `v` and `w` are nodes.
    fn observe(words: &str, rotation: &Rotation) -> Observed {
        let mut observed = Observed::default();
        for (name, state) in words.split(' ').map(|word| word.split_at(1)) {
            let finished = match state {
                "+" => Some(rotation.phase),
                "-" => Some(Phase::Prepare),
                _ => None,
            };
            if "vw".contains(name) {
                observed.nodes.push((name.into(), finished.map(|phase| node_report(&rotation.id, phase))));
                continue;
            }
            let (recipient, obstacle) =
                ((state == "?").then(String::new), (state == "!").then(|| "full".into()));
            let report =
                (state != ".").then(|| Report { finished, recipient, obstacle, ..Report::default() });
            observed.participants.push((
                if name == "p" { Part::Peer } else { Part::Server },
                name.into(),
                report,
            ));
        }
        observed
    }

    #[test]
    fn a_phase_waits_for_every_machine_that_is_not_skipped() {
        let wait = |text: &str| Step::Wait(text.split("; ").map(str::to_owned).collect());
        for (phase, machines, expected) in [
            (Phase::Prepare, "a+ b+ p+", Step::Advance),
            (
                Phase::Prepare,
                "a. b?",
                wait("server a: it does not respond; server b: it has not got the new keys yet"),
            ),
            (Phase::Prepare, "b+ c+", Step::BeginAgain),
            (Phase::Trust, "b+ c+ w+ v.", Step::Advance),
            (Phase::Trust, "a+ b- b- w-", wait("server b: it does not respond; node w")),
            (Phase::Switch, "a! p+", wait("server a: full")),
            (
                Phase::Switch,
                "a? b-",
                wait("server a: it has not got the new keys yet; server b: it does not respond"),
            ),
            (Phase::Switch, "a? b? p+", Step::BeginAgain),
            (Phase::Retire, "a+ b+", Step::Advance),
            (Phase::Retire, "b+ c+", Step::BeginAgain),
            (Phase::Retire, "a+ p?", Step::BeginAgain),
        ] {
            let rotation = Rotation { phase, skipped: vec!["v".into()], ..example() };
            assert_eq!(plan(&rotation, &observe(machines, &rotation)), expected, "{phase} {machines}");
        }
    }

    #[test]
    fn a_long_list_is_cut() {
        let names = Vec::from_iter((0..12).map(|number| number.to_string()));
        assert_eq!(some_of(&names[..2]), "0, 1");
        assert!(some_of(&names[..10]).ends_with("8, 9") && some_of(&names).ends_with("9 and 2 more"));
    }
}
