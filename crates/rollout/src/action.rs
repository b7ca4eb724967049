//! A machine's side of a rollout: its next step. Pure.

use serde::{Deserialize, Serialize};
use settings::Role;
use settings::data_dir::trial::{Stage, Trial};
use sha2::{Digest as _, Sha256};

use super::model::{Phase, Rollout, State};
use super::plan::in_force;

/// The part of the [`State`] that one machine needs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Orders {
    pub state: State,
    /// Changes with the state. A machine sends it back to wait for the next change.
    pub tag: String,
}

impl Orders {
    /// Only servers learn the settings, and no machine is woken by the turn of another.
    pub fn of(state: State, name: &str, role: Role) -> Orders {
        let rollout = state.rollout.filter(|rollout| rollout.change.concerns(role));
        let state = State {
            settings: if role == Role::Server { state.settings } else { Default::default() },
            rollout: rollout.map(|it| Rollout { turn: it.turn.clone().filter(|turn| turn == name), ..it }),
        };
        Orders { tag: hex::encode(Sha256::digest(serde_json::to_vec(&state).unwrap_or_default())), state }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Wait,
    Prepare,
    /// Restart on trial.
    Try,
    CheckHealth,
    Commit,
    GoBack,
    /// No rollout is under way: remove its files, and adopt the cluster's settings.
    Tidy,
}

/// `state` is that of the machine's [`Orders`].
pub fn next(trial: Option<&Trial>, state: &State) -> Action {
    let is_of = |trial: &Trial, rollout: &Rollout| trial.rollout == rollout.id;
    if let Some(trial) = trial.filter(|trial| trial.is_on_trial()) {
        let Some(rollout) = state.rollout.as_ref().filter(|rollout| is_of(trial, rollout)) else {
            // It has missed the end of its rollout, or a snapshot has been restored.
            let has_won = trial.settings.as_ref().is_some_and(|own| in_force(&own.values) == state.settings);
            return if has_won { Action::Commit } else { Action::GoBack };
        };
        return match (rollout.phase, rollout.turn.is_some()) {
            (Phase::Undone, _) | (Phase::GoBack, true) => Action::GoBack,
            _ if trial.stage == Stage::Trying => Action::CheckHealth,
            (Phase::Done, _) | (Phase::Commit, true) => Action::Commit,
            _ => Action::Wait,
        };
    }
    let Some(rollout) = state.active() else { return Action::Tidy };
    match (rollout.phase, trial.filter(|trial| is_of(trial, rollout)).map(|trial| trial.stage)) {
        (Phase::Prepare | Phase::Try, None) => Action::Prepare,
        (Phase::Try, Some(Stage::Prepared)) if rollout.turn.is_some() => Action::Try,
        _ => Action::Wait,
    }
}

#[cfg(test)]
mod tests {
    use settings::data_dir::trial::SettingsTrial;

    use super::super::model::Change;
    use super::super::plan::tests::{settings, upgrade};
    use super::*;

    #[test]
    fn a_machine_restarts_only_in_its_turn_or_after_the_end() {
        for (id, stage, phase, turn, expect) in [
            ("0e", Stage::Committed, Phase::Prepare, "", Action::Prepare),
            ("0e", Stage::Prepared, Phase::Try, "a", Action::Prepare),
            ("0e", Stage::Prepared, Phase::Commit, "b", Action::Wait),
            ("0e", Stage::Healthy, Phase::Prepare, "", Action::GoBack),
            ("1f", Stage::Prepared, Phase::Try, "b", Action::Wait),
            ("1f", Stage::Prepared, Phase::Try, "a", Action::Try),
            ("1f", Stage::Prepared, Phase::Undone, "", Action::Tidy),
            ("1f", Stage::Failed, Phase::Try, "a", Action::Wait),
            ("1f", Stage::Trying, Phase::Try, "a", Action::CheckHealth),
            ("1f", Stage::Trying, Phase::GoBack, "a", Action::GoBack),
            ("1f", Stage::Trying, Phase::Done, "", Action::CheckHealth),
            ("1f", Stage::Healthy, Phase::Try, "b", Action::Wait),
            ("1f", Stage::Healthy, Phase::Commit, "b", Action::Wait),
            ("1f", Stage::Healthy, Phase::Commit, "a", Action::Commit),
            ("1f", Stage::Healthy, Phase::Done, "", Action::Commit),
            ("1f", Stage::Healthy, Phase::GoBack, "b", Action::Wait),
            ("1f", Stage::Healthy, Phase::Undone, "", Action::GoBack),
        ] {
            let rollout = Some(Rollout { phase, turn: Some(turn.into()), ..upgrade() });
            let orders = Orders::of(State { rollout, ..State::default() }, "a", Role::Worker);
            let trial = Trial::new(id, stage, 1);
            assert_eq!(next(Some(&trial), &orders.state), expect, "{id} {stage:?} {phase:?} {turn}");
        }
    }

    #[test]
    fn settings_on_trial_stay_if_the_cluster_has_taken_them() {
        let mut trial = Trial::new("0e", Stage::Healthy, 1);
        trial.settings =
            Some(SettingsTrial { values: settings(&[("a", &["1"]), ("b", &[])]), earlier: None });
        for (value, expect) in [("1", Action::Commit), ("2", Action::GoBack)] {
            let state = State { settings: settings(&[("a", &[value])]), rollout: Some(upgrade()) };
            assert_eq!(next(Some(&trial), &state), expect);
        }
    }

    #[test]
    fn a_worker_learns_no_setting() {
        let rollout = Some(Rollout { change: Change::Settings(settings(&[("a", &["1"])])), ..upgrade() });
        let state = State { settings: settings(&[("b", &["2"])]), rollout };
        assert_eq!(Orders::of(state, "w", Role::Worker).state, State::default());
    }
}
