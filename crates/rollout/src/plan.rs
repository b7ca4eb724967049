//! The cluster's side of a rollout: its phases and turns. Pure.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use ordered::CollectOrdered;
use settings::data_dir::trial::Stage;
use settings::{ClusterSettings, Role};

use super::model::{Change, Machine, Phase, Rollout, State};

/// The machines that have yet to do what the present phase asks.
fn pending<'a>(rollout: &Rollout, machines: &'a [Machine]) -> Vec<&'a Machine> {
    let is_pending = |machine: &&Machine| {
        let stage = machine.progress(rollout).map(|progress| progress.stage);
        match rollout.phase {
            Phase::Prepare => stage.is_none(),
            Phase::Try => matches!(stage, None | Some(Stage::Prepared | Stage::Trying)),
            Phase::Commit | Phase::GoBack => matches!(stage, Some(Stage::Trying | Stage::Healthy)),
            Phase::Done | Phase::Undone => false,
        }
    };
    machines.iter().filter(|machine| machine.takes_part_in(rollout)).filter(is_pending).collect()
}

/// The names of the machines for which the rollout waits now.
pub fn awaited<'a>(rollout: &Rollout, machines: &'a [Machine]) -> Vec<&'a str> {
    let names = pending(rollout, machines).into_iter().map(|machine| machine.name.as_str());
    names.filter(|name| rollout.turn.as_deref().is_none_or(|turn| turn == *name)).collect()
}

/// The state after all steps that the reports allow.
pub fn advance(mut state: State, machines: &[Machine]) -> State {
    let Some(rollout) = &mut state.rollout else { return state };
    let failure = machines.iter().filter(|machine| machine.takes_part_in(rollout)).find_map(|machine| {
        let progress = machine.progress(rollout).filter(|progress| progress.stage == Stage::Failed)?;
        Some(format!("{}: {}", machine.name, progress.message.as_deref().unwrap_or_default()))
    });
    if failure.is_some() && matches!(rollout.phase, Phase::Prepare | Phase::Try) {
        (rollout.phase, rollout.failure) = (Phase::GoBack, failure);
    }
    while !rollout.phase.is_over() {
        let pending = pending(rollout, machines);
        // A machine that joins meanwhile must not take the turn from one that is restarting.
        let holder = pending.iter().find(|machine| Some(&machine.name) == rollout.turn.as_ref());
        let next = holder.or(pending.first()).filter(|_| rollout.phase != Phase::Prepare);
        rollout.turn = next.map(|machine| machine.name.clone());
        if !pending.is_empty() {
            break;
        }
        rollout.phase = match (rollout.phase, &rollout.change) {
            (Phase::Prepare, _) => Phase::Try,
            (Phase::Try, Change::Upgrade(_)) => Phase::Commit,
            (Phase::Try, Change::Settings(changes)) => {
                state.settings = in_force(&with_changes(&state.settings, changes));
                Phase::Done
            }
            (Phase::Commit | Phase::Done, _) => Phase::Done,
            (Phase::GoBack | Phase::Undone, _) => Phase::Undone,
        };
    }
    state
}

pub fn with_changes(settings: &ClusterSettings, changes: &ClusterSettings) -> ClusterSettings {
    settings.clone().into_iter().chain(changes.clone()).collect_map()
}

/// Without the keys that are being unset.
pub fn in_force(settings: &ClusterSettings) -> ClusterSettings {
    settings.clone().into_iter().filter(|(_, values)| !values.is_empty()).collect_map()
}

/// Starts a rollout, or resumes the one that makes the same change.
pub fn begin(state: State, new: &Rollout) -> Result<State> {
    match state.active() {
        Some(active) if active.change.is_same_as(&new.change) => Ok(skip(state, &new.skipped)),
        Some(active) => {
            bail!(
                "{} is under way: corten rollout watch follows it, and corten rollout abort undoes it",
                active.change
            )
        }
        // The request is being repeated.
        None if state.rollout.as_ref().is_some_and(|last| last.id == new.id) => Ok(state),
        None => Ok(State { rollout: Some(new.clone()), ..state }),
    }
}

pub fn skip(mut state: State, names: &BTreeSet<String>) -> State {
    if let Some(rollout) = state.rollout.as_mut().filter(|rollout| !rollout.phase.is_over()) {
        rollout.skipped.extend(names.iter().cloned());
    }
    state
}

/// Records where the files of the upgrade with this ID are now.
pub fn with_origin(mut state: State, id: &str, origin: &str) -> State {
    if let Some(Rollout { change: Change::Upgrade(upgrade), .. }) =
        state.rollout.as_mut().filter(|rollout| rollout.id == id && !rollout.phase.is_over())
    {
        origin.clone_into(&mut upgrade.origin);
    }
    state
}

pub fn abort(mut state: State) -> Result<State> {
    match &mut state.rollout {
        Some(Rollout { phase: phase @ (Phase::Prepare | Phase::Try), failure, .. }) => {
            (*phase, *failure) = (Phase::GoBack, Some("it was aborted".to_owned()));
        }
        Some(Rollout { phase: Phase::GoBack | Phase::Undone, .. }) => {}
        Some(Rollout { phase: Phase::Commit, change, .. }) => {
            bail!(
                "{change} cannot be undone any more: every machine was healthy, and some may have written new formats"
            )
        }
        Some(Rollout { phase: Phase::Done, .. }) | None => bail!("no rollout is under way"),
    }
    Ok(state)
}

/// For each key on which the servers disagree, each server's values. None stands for the default.
pub fn differing_settings(machines: &[Machine]) -> BTreeMap<String, BTreeMap<String, Vec<String>>> {
    let servers = machines.iter().filter(|machine| machine.role == Role::Server);
    let servers =
        Vec::from_iter(servers.filter_map(|it| Some((&it.name, it.report.as_ref()?.settings.as_ref()?))));
    let keys = ordered::btree_set(servers.iter().flat_map(|(_, settings)| settings.keys()));
    let by_server = |key: &String| {
        let values = |settings: &ClusterSettings| settings.get(key).cloned().unwrap_or_default();
        ordered::btree_map(servers.iter().map(|(name, settings)| ((*name).clone(), values(settings))))
    };
    let all = keys.into_iter().map(|key| (key.clone(), by_server(key)));
    all.filter(|(_, values)| ordered::btree_set(values.values()).len() > 1).collect_map()
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::model::{Progress, Report, Upgrade};
    use super::*;

    pub fn upgrade() -> Rollout {
        let [version, checksums, signature, origin] = ["9.0.0", "c", "s", "o"].map(str::to_owned);
        let upgrade = Upgrade { version, checksums, signature, origin, files: BTreeMap::new() };
        Rollout::new("1f".into(), Change::Upgrade(upgrade), 1, BTreeSet::new())
    }

    pub fn settings(pairs: &[(&str, &[&str])]) -> ClusterSettings {
        let values = |values: &[&str]| values.iter().map(|value| (*value).to_owned()).collect();
        pairs.iter().map(|(key, all)| ((*key).to_owned(), values(all))).collect()
    }

    /// The servers a and b and the worker c, each with the initial of its stage; `=` is unchanged.
    fn machines(stages: &str) -> Vec<Machine> {
        let machine = |((name, role), letter): ((&str, Role), char)| {
            let stage = match letter {
                'P' => Some(Stage::Prepared),
                '=' => Some(Stage::Unchanged),
                'T' => Some(Stage::Trying),
                'H' => Some(Stage::Healthy),
                'C' => Some(Stage::Committed),
                'F' => Some(Stage::Failed),
                'U' => Some(Stage::Undone),
                _ => None,
            };
            // Without a stage, it reports on an earlier rollout.
            let (rollout, stage) = stage.map_or(("0e", Stage::Failed), |stage| ("1f", stage));
            let progress = Some(Progress { rollout: rollout.into(), stage, message: Some("no".into()) });
            Machine { name: name.into(), role, report: Some(Report { progress, ..Report::default() }) }
        };
        let all = [("a", Role::Server), ("b", Role::Server), ("c", Role::Worker)];
        all.into_iter().zip(stages.chars()).map(machine).collect()
    }

    #[test]
    fn one_machine_at_a_time_has_the_turn_and_none_installs_before_all_are_healthy() {
        use Phase::{Commit, Done, GoBack, Prepare, Try, Undone};
        for (phase, turn, stages, expect) in [
            (Prepare, "", "PP-", (Prepare, "c")),
            (Prepare, "", "PPP", (Try, "a")),
            (Prepare, "", "=PP", (Try, "b")),
            (Prepare, "", "===", (Done, "")),
            (Prepare, "", "P-F", (Undone, "")),
            (Try, "a", "TPP", (Try, "a")),
            (Try, "a", "HPP", (Try, "b")),
            (Try, "b", "-TP", (Try, "b")),
            (Try, "b", "-HP", (Try, "a")),
            (Try, "c", "HHH", (Commit, "a")),
            (Try, "c", "HHF", (GoBack, "a")),
            (Try, "c", "FHT", (GoBack, "c")),
            (Try, "c", "HH", (Commit, "a")),
            (Commit, "a", "CHH", (Commit, "b")),
            (Commit, "b", "CFH", (Commit, "c")),
            (Commit, "c", "CCC", (Done, "")),
            (GoBack, "a", "UHF", (GoBack, "b")),
            (GoBack, "b", "UUF", (Undone, "")),
        ] {
            let rollout = Rollout { phase, turn: (!turn.is_empty()).then(|| turn.into()), ..upgrade() };
            let machines = machines(stages);
            let state = advance(State { rollout: Some(rollout), ..State::default() }, &machines);
            assert_eq!(advance(state.clone(), &machines), state);
            let after = state.rollout.unwrap();
            assert_eq!((after.phase, &*awaited(&after, &machines).join(" ")), expect, "{phase:?} {stages}");
        }
    }

    #[test]
    fn settings_become_the_clusters_only_when_every_server_is_healthy() {
        let before = settings(&[("a", &["1"]), ("b", &["2"])]);
        let change = Change::Settings(settings(&[("a", &[]), ("c", &["3"])]));
        let state = State { settings: before.clone(), rollout: Some(Rollout { change, ..upgrade() }) };
        let after = settings(&[("b", &["2"]), ("c", &["3"])]);
        for (stages, expect) in [("HT-", &before), ("HF-", &before), ("H--", &before), ("H=-", &after)] {
            assert_eq!(&advance(state.clone(), &machines(stages)).settings, expect, "{stages}");
        }
        assert_eq!(advance(skip(state, &["b".into()].into()), &machines("H--")).settings, after);
    }

    #[test]
    fn the_same_command_resumes_a_rollout_and_another_is_refused() {
        let state = begin(State::default(), &upgrade()).unwrap();
        let again = Rollout { id: "2a".into(), skipped: ["c".into()].into(), ..upgrade() };
        let resumed = begin(state.clone(), &again).unwrap().rollout.unwrap();
        assert_eq!((&*resumed.id, resumed.skipped.len()), ("1f", 1));
        let other = Rollout { change: Change::Settings(settings(&[])), ..again };
        assert!(begin(state.clone(), &other).unwrap_err().to_string().contains("9.0.0 is under way"));

        let undone = advance(abort(state.clone()).unwrap(), &machines("PP-"));
        assert_eq!(begin(undone.clone(), &upgrade()).unwrap(), undone);
        assert_eq!(begin(undone, &other).unwrap().rollout, Some(other));
        abort(advance(state, &machines("HHH"))).unwrap_err();
    }

    #[test]
    fn an_upgrade_follows_its_origin_and_is_still_resumed_by_the_same_command() {
        let state = begin(State::default(), &upgrade()).unwrap();
        assert_eq!(with_origin(state.clone(), "2a", "moved"), state);
        let resumed = begin(with_origin(state, "1f", "moved"), &Rollout { id: "2a".into(), ..upgrade() });
        let change = resumed.unwrap().rollout.unwrap().change;
        assert!(matches!(change, Change::Upgrade(upgrade) if upgrade.origin == "moved"));
    }

    #[test]
    fn only_settings_that_differ_are_listed() {
        let mut all = machines("---");
        all[0].report.as_mut().unwrap().settings = Some(settings(&[("same", &["1"]), ("own", &["2"])]));
        all[1].report.as_mut().unwrap().settings = Some(settings(&[("same", &["1"])]));
        assert_eq!(format!("{:?}", differing_settings(&all)), r#"{"own": {"a": ["2"], "b": []}}"#);
    }
}
