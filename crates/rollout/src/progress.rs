//! A rollout's progress in words.

use settings::data_dir::trial::Stage;

use super::model::{Change, Machine, Phase, Rollout};

/// What the cluster does in this phase.
pub fn heading(rollout: &Rollout) -> Option<String> {
    let change = &rollout.change;
    match rollout.phase {
        Phase::Prepare => Some(format!("checking {change}")),
        Phase::Try => Some(format!("trying {change}, one machine at a time")),
        Phase::Commit => Some(format!("every machine is healthy: installing {change}")),
        Phase::GoBack => Some(format!("undoing {change}")),
        Phase::Done | Phase::Undone => None,
    }
}

/// Where a machine is in it.
pub fn step(machine: &Machine, rollout: &Rollout) -> Option<String> {
    if let Some(reason) = machine.report.as_ref()?.waiting.as_ref() {
        return Some(format!("waiting: {reason}"));
    }
    let word = match (machine.progress(rollout)?.stage, &rollout.change) {
        (Stage::Prepared, _) if rollout.phase != Phase::Prepare => return None,
        (Stage::Prepared, _) => "checked",
        (Stage::Unchanged, _) => "needs no restart",
        (Stage::Trying, _) => "restarting",
        (Stage::Healthy, _) | (Stage::Committed, Change::Settings(_)) => "healthy",
        (Stage::Committed, Change::Upgrade(_)) => "installed",
        (Stage::Failed, _) => "failed",
        (Stage::Undone, _) => "has gone back",
    };
    Some(word.to_owned())
}
