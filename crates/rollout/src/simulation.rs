//! Runs both plans against each other, in seeded orders and with seeded failures.

use settings::Role;
use settings::data_dir::trial::{Stage, Trial};

use super::action::{self, Action, Orders};
use super::model::{Machine, Phase, Progress, Report, State};
use super::plan::{self, tests::upgrade};

/// Returns numbers below its argument.
pub fn random(seed: u64) -> impl FnMut(usize) -> usize {
    let mut state = seed;
    move |limit| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize % limit
    }
}

#[test]
fn all_machines_install_or_none_does_and_no_two_restart_at_once() {
    let mut endings = Vec::new();
    for seed in 0..300 {
        let mut below = random(seed);
        let mut state = State { rollout: Some(upgrade()), ..State::default() };
        let mut machines =
            [("a", Role::Server), ("b", Role::Witness), ("c", Role::Worker), ("d", Role::Worker)]
                .map(|(name, role)| Machine { name: name.into(), role, report: None });
        let (mut trials, mut is_restarting): ([Option<Trial>; 4], _) = (Default::default(), [false; 4]);
        for _ in 0..1000 {
            if below(3) == 0 {
                state = plan::advance(state, &machines);
            }
            // One machine has started, reports, and takes a step.
            let own = below(4);
            is_restarting[own] = false;
            let progress =
                |it: &Trial| Progress { rollout: it.rollout.clone(), stage: it.stage, message: None };
            machines[own].report =
                Some(Report { progress: trials[own].as_ref().map(progress), ..Report::default() });
            let orders = Orders::of(state.clone(), &machines[own].name, machines[own].role);
            let fails = below(12) == 0;
            let (stage, restarts) = match action::next(trials[own].as_ref(), &orders.state) {
                Action::Wait | Action::Tidy => continue,
                Action::Prepare => (if fails { Stage::Failed } else { Stage::Prepared }, false),
                Action::Try => (Stage::Trying, true),
                Action::CheckHealth => (if fails { Stage::Failed } else { Stage::Healthy }, fails),
                Action::Commit => (Stage::Committed, true),
                Action::GoBack => (Stage::Undone, true),
            };
            trials[own] = Some(Trial::new("1f", stage, 1));
            is_restarting[own] = restarts;
            assert!(is_restarting.iter().filter(|it| **it).count() <= 1, "seed {seed}");
        }
        let phase = state.rollout.unwrap().phase;
        for trial in trials.iter().flatten() {
            assert!(
                !trial.is_on_trial() && (trial.stage == Stage::Committed) == (phase == Phase::Done),
                "seed {seed}"
            );
        }
        assert!(phase.is_over(), "seed {seed}");
        endings.push(phase);
    }
    assert!(endings.contains(&Phase::Done) && endings.contains(&Phase::Undone));
}
