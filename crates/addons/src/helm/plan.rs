//! Decides the next step for one HelmChart. Times are Unix seconds.

use std::time::Duration;

use apimachinery::clock::Backoff;
use serde::{Deserialize, Serialize};

use super::release::{Location, Release, State};

/// Charts often fail at first because another chart has their CRDs, so the first retry comes soon.
const RETRY: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(360));
/// How often a release is read while a user's own `helm` is expected to change it.
const RECHECK: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailurePolicy {
    Retry,
    Abort,
    Reinstall,
}

#[derive(Clone, Debug)]
pub struct Desired {
    pub is_deleted: bool,
    /// Changes when the release needs an upgrade.
    pub config_hash: String,
    /// Changes with anything that could fix a failure.
    pub input_hash: String,
    pub failure_policy: FailurePolicy,
    pub back_off_limit: i64,
    pub timeout: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Operation {
    #[default]
    Install,
    Upgrade,
    Uninstall,
}

impl Operation {
    pub fn name(self) -> &'static str {
        match self {
            Operation::Install => "install",
            Operation::Upgrade => "upgrade",
            Operation::Uninstall => "uninstall",
        }
    }
}

/// What the controller remembers, in `status.progress`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Progress {
    pub location: Location,
    /// The [`Desired::config_hash`] that the release has. Empty from the start of an attempt until one succeeds.
    pub applied_hash: String,
    /// The release was there before this HelmChart, and no upgrade has succeeded yet. It is not uninstalled.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_adopting: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt: Option<Attempt>,
}

/// The latest run of Helm, until one has brought the desired result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Attempt {
    pub operation: Operation,
    pub config_hash: String,
    pub input_hash: String,
    /// The release's revision before it.
    pub base_revision: u64,
    /// A plan sees this only if Helm was cut off.
    pub is_running: bool,
    /// How many attempts with these inputs have failed, and when and why the last one did.
    pub failures: u32,
    pub failed_at: i64,
    pub error: String,
}

impl Progress {
    fn attempt_at(&self, desired: &Desired) -> Option<&Attempt> {
        self.attempt.as_ref().filter(|attempt| attempt.input_hash == desired.input_hash)
    }

    pub fn started(
        &self,
        location: &Location,
        desired: &Desired,
        operation: Operation,
        release: Option<&Release>,
    ) -> Progress {
        let attempt = Attempt {
            operation,
            config_hash: desired.config_hash.clone(),
            input_hash: desired.input_hash.clone(),
            base_revision: release.map_or(0, |release| release.revision),
            is_running: true,
            ..self.attempt_at(desired).cloned().unwrap_or_default()
        };
        Progress { location: location.clone(), applied_hash: String::new(), attempt: Some(attempt), ..*self }
    }

    /// For the first attempt in a namespace.
    pub fn meeting(self, release: Option<&Release>) -> Progress {
        Progress { is_adopting: release.is_some_and(|release| release.state != State::Uninstalled), ..self }
    }

    pub fn finished(mut self, result: Result<(), String>, now: i64) -> Progress {
        let attempt = Attempt { is_running: false, ..self.attempt.take().unwrap_or_default() };
        match result {
            Err(error) => {
                let failures = attempt.failures.saturating_add(1);
                self.attempt = Some(Attempt { failures, failed_at: now, error, ..attempt });
            }
            // The failures still count if an install follows.
            Ok(()) if attempt.operation == Operation::Uninstall => self.attempt = Some(attempt),
            Ok(()) => (self.applied_hash, self.is_adopting) = (attempt.config_hash, false),
        }
        self
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// The release is as desired. If the HelmChart is deleted, the release has gone or was never its own.
    Done,
    Run(Operation),
    MarkInterrupted,
    /// Another Helm may be working on the release, or the hook of one that was cut off.
    WaitForHelm(Duration),
    /// Without a delay, only a change of the inputs leads to another attempt.
    Failed {
        message: String,
        delay: Option<Duration>,
    },
}

pub fn plan(desired: &Desired, progress: &Progress, release: Option<&Release>, now: i64) -> Step {
    let installed = release.filter(|release| release.state != State::Uninstalled);
    let failed = progress.attempt_at(desired).filter(|attempt| attempt.failures > 0 && !attempt.is_running);
    let pause = failed.and_then(|attempt| {
        let delay = remaining(RETRY.delay(attempt.failures - 1), attempt.failed_at, now)?;
        Some((attempt.error.clone(), Some(delay)))
    });
    if desired.is_deleted {
        return match (installed.filter(|_| !progress.is_adopting), pause) {
            (None, _) => Step::Done,
            (Some(_), Some((message, delay))) => Step::Failed { message, delay },
            (Some(_), None) => Step::Run(Operation::Uninstall),
        };
    }
    // What a user's own `helm` does to the release afterwards, such as a rollback, is left alone.
    if installed.is_some() && progress.applied_hash == desired.config_hash {
        return Step::Done;
    }
    let broken = installed.filter(|release| release.state == State::Failed);
    if broken.is_some() && desired.failure_policy == FailurePolicy::Abort {
        let error = progress.attempt.as_ref().map(|it| it.error.as_str()).filter(|error| !error.is_empty());
        let message = format!(
            "{}; failurePolicy is abort: run `helm rollback` or `helm uninstall`, or set it to retry",
            error.unwrap_or("the release has failed")
        );
        return Step::Failed { message, delay: Some(RECHECK) };
    }
    if let Some(attempt) = failed.filter(|attempt| i64::from(attempt.failures) > desired.back_off_limit) {
        let message =
            format!("{}; backOffLimit is reached: change the HelmChart to try again", attempt.error);
        return Step::Failed { message, delay: None };
    }
    // Only if these very inputs were fetched, and failed in the cluster. Otherwise an upgrade may succeed, or
    // the install after the uninstall may not even get the chart.
    let is_hopeless = |release: &&Release| {
        desired.failure_policy == FailurePolicy::Reinstall
            && !progress.is_adopting
            && failed.is_some_and(|attempt| release.revision > attempt.base_revision)
    };
    let hopeless = broken.filter(is_hopeless);
    if let Some((mut message, delay)) = pause {
        if let Some(data) = hopeless.and_then(|release| release.data.as_ref()) {
            message += &format!("; it is not reinstalled, since that would delete {data}");
        }
        return Step::Failed { message, delay };
    }
    let has_changed = progress.attempt.as_ref().is_some_and(|it| it.config_hash != desired.config_hash);
    match installed {
        Some(release) if release.state == State::Pending => {
            let is_own =
                |attempt: &Attempt| attempt.is_running && release.revision <= attempt.base_revision + 1;
            let is_idle = progress.attempt.as_ref().is_some_and(is_own) && !release.is_hook_running;
            match remaining(desired.timeout, release.created, now).filter(|_| !is_idle) {
                Some(delay) => Step::WaitForHelm(delay.min(RECHECK)),
                None => Step::MarkInterrupted,
            }
        }
        _ if hopeless.is_some_and(|release| release.data.is_none()) => Step::Run(Operation::Uninstall),
        Some(release) if release.was_deployed => Step::Run(Operation::Upgrade),
        // An install over a failed one would leave the objects and fields that the change has taken out.
        Some(release) if broken.is_some() && has_changed && !release.has_install_hooks => {
            Step::Run(Operation::Upgrade)
        }
        _ => Step::Run(Operation::Install),
    }
}

/// What is left of a delay. A start in the future, after the clock was set back, counts as long ago.
fn remaining(delay: Duration, start: i64, now: i64) -> Option<Duration> {
    let elapsed = Duration::from_secs(now.checked_sub(start)?.try_into().ok()?);
    delay.checked_sub(elapsed).filter(|rest| !rest.is_zero())
}

#[cfg(test)]
mod tests {
    use super::FailurePolicy::{Abort, Reinstall, Retry};
    use super::Operation::{Install, Uninstall, Upgrade};
    use super::*;

    const NOW: i64 = 10_000;

    fn desired(hash: &str, failure_policy: FailurePolicy) -> Desired {
        Desired {
            is_deleted: false,
            config_hash: hash.into(),
            input_hash: hash.into(),
            failure_policy,
            back_off_limit: 2,
            timeout: Duration::from_secs(300),
        }
    }

    /// Revision 2, after one that was deployed.
    fn release(state: State) -> Release {
        Release { revision: 2, state, created: NOW, was_deployed: true, ..Release::default() }
    }

    /// After attempts at upgrading revision 1.
    fn after(hash: &str, results: &[Result<(), &str>]) -> Progress {
        results.iter().fold(Progress::default(), |progress, result| {
            running(&progress, hash).finished(result.map_err(str::to_owned), NOW)
        })
    }

    fn running(progress: &Progress, hash: &str) -> Progress {
        let base = Release { revision: 1, ..release(State::Deployed) };
        progress.started(&Location::default(), &desired(hash, Retry), Upgrade, Some(&base))
    }

    fn failed(step: Step) -> (String, Option<u64>) {
        let Step::Failed { message, delay } = step else { panic!("{step:?}") };
        (message, delay.map(|delay| delay.as_secs()))
    }

    #[test]
    fn helm_runs_only_when_the_release_differs() {
        let (a, b, applied) = (desired("a", Retry), desired("b", Retry), after("a", &[Ok(())]));
        let deployed = release(State::Deployed);
        assert_eq!(plan(&a, &Progress::default(), None, NOW), Step::Run(Install));
        assert_eq!(plan(&a, &Progress::default(), Some(&deployed), NOW), Step::Run(Upgrade));
        assert_eq!(plan(&a, &applied, Some(&deployed), NOW), Step::Done);
        assert_eq!(plan(&a, &applied, Some(&release(State::Pending)), NOW), Step::Done);
        assert_eq!(plan(&b, &applied, Some(&deployed), NOW), Step::Run(Upgrade));
        assert_eq!(plan(&a, &applied, Some(&release(State::Uninstalled)), NOW), Step::Run(Install));
        // The upgrade to b may have succeeded before it was cut off.
        assert_eq!(plan(&a, &running(&applied, "b"), Some(&deployed), NOW), Step::Run(Upgrade));
    }

    #[test]
    fn a_failure_is_retried_with_a_back_off_until_the_limit() {
        let (a, broken) = (desired("a", Retry), release(State::Failed));
        let step = |failures, now| plan(&a, &after("a", &vec![Err("no"); failures]), Some(&broken), now);
        assert_eq!(
            [failed(step(1, NOW)), failed(step(2, NOW + 1))],
            [2, 3].map(|it| ("no".into(), Some(it)))
        );
        assert_eq!([step(2, NOW + 4), step(2, NOW - 1)], [Step::Run(Upgrade), Step::Run(Upgrade)]);
        assert_eq!(failed(step(3, NOW + 999)).1, None);
        let exhausted = after("a", &[Err("no"); 3]);
        assert_eq!(plan(&desired("b", Retry), &exhausted, Some(&broken), NOW), Step::Run(Upgrade));
        let never_deployed = Release { was_deployed: false, ..broken };
        assert_eq!(plan(&a, &Progress::default(), Some(&never_deployed), NOW), Step::Run(Install));
    }

    #[test]
    fn a_correction_of_a_failed_install_is_an_upgrade_unless_that_skips_hooks() {
        let (progress, never_deployed) =
            (after("a", &[Err("no")]), Release { was_deployed: false, ..release(State::Failed) });
        let step = |hash, release: &Release| plan(&desired(hash, Retry), &progress, Some(release), NOW + 999);
        assert_eq!(step("b", &never_deployed), Step::Run(Upgrade));
        assert_eq!(step("a", &never_deployed), Step::Run(Install));
        assert_eq!(step("b", &Release { has_install_hooks: true, ..never_deployed }), Step::Run(Install));
    }

    #[test]
    fn abort_leaves_a_failed_release_to_the_user() {
        let (progress, later) = (after("a", &[Err("no")]), NOW + 999);
        for hash in ["a", "b"] {
            let step = plan(&desired(hash, Abort), &progress, Some(&release(State::Failed)), later);
            assert!(failed(step).0.starts_with("no; failurePolicy is abort"));
        }
        for state in [State::Deployed, State::Interrupted] {
            assert_eq!(
                plan(&desired("a", Abort), &progress, Some(&release(state)), later),
                Step::Run(Upgrade)
            );
        }
    }

    #[test]
    fn reinstall_uninstalls_only_what_cannot_be_upgraded_and_has_no_data() {
        let (a, progress, later) = (desired("a", Reinstall), after("a", &[Err("no")]), NOW + 999);
        let broken = release(State::Failed);
        assert_eq!(plan(&a, &progress, Some(&broken), later), Step::Run(Uninstall));
        let with_data = Release { data: Some("the claim".into()), ..broken.clone() };
        assert!(failed(plan(&a, &progress, Some(&with_data), NOW)).0.ends_with("would delete the claim"));
        for (desired, progress, release) in [
            (&a, &progress, &with_data),
            (&a, &progress, &Release { revision: 1, ..broken.clone() }),
            (&a, &progress, &release(State::Interrupted)),
            (&a, &Progress::default(), &broken),
            (&desired("b", Reinstall), &progress, &broken),
        ] {
            assert_eq!(plan(desired, progress, Some(release), later), Step::Run(Upgrade), "{release:?}");
        }
        let started = progress.started(&Location::default(), &a, Uninstall, Some(&broken));
        let uninstalled = started.finished(Ok(()), later);
        assert_eq!(plan(&a, &uninstalled, None, later), Step::Run(Install));
        assert_eq!(uninstalled.attempt.unwrap().failures, 1);
    }

    #[test]
    fn a_pending_release_is_repaired_at_once_only_if_its_helm_was_ours() {
        let (a, pending, none) = (desired("a", Abort), release(State::Pending), Progress::default());
        assert_eq!(plan(&a, &running(&none, "b"), Some(&pending), NOW), Step::MarkInterrupted);
        let later = Release { revision: 3, ..pending.clone() };
        for busy in [later, Release { is_hook_running: true, ..pending.clone() }] {
            assert_eq!(plan(&a, &running(&none, "b"), Some(&busy), NOW), Step::WaitForHelm(RECHECK));
        }
        assert_eq!(plan(&a, &none, Some(&pending), NOW + 299), Step::WaitForHelm(Duration::from_secs(1)));
        assert_eq!(plan(&a, &none, Some(&pending), NOW + 300), Step::MarkInterrupted);
    }

    #[test]
    fn a_deletion_is_retried_until_the_release_has_gone() {
        let deleted = Desired { is_deleted: true, ..desired("a", Abort) };
        let (progress, pending) = (after("a", &[Err("no"); 3]), release(State::Pending));
        assert_eq!(failed(plan(&deleted, &progress, Some(&pending), NOW)).1, Some(8));
        assert_eq!(plan(&deleted, &progress, Some(&pending), NOW + 8), Step::Run(Uninstall));
        assert_eq!(plan(&deleted, &progress, None, NOW), Step::Done);
    }

    #[test]
    fn a_release_that_was_there_before_is_uninstalled_only_after_an_upgrade_has_succeeded() {
        let (a, broken, later) = (desired("a", Reinstall), release(State::Failed), NOW + 999);
        let deleted = Desired { is_deleted: true, ..a.clone() };
        let first = running(&Progress::default(), "a").meeting(Some(&release(State::Deployed)));
        let failed = running(&first.finished(Err("no".into()), NOW), "a").finished(Err("no".into()), NOW);
        assert_eq!(plan(&a, &failed, Some(&broken), later), Step::Run(Upgrade));
        assert_eq!(plan(&deleted, &failed, Some(&broken), later), Step::Done);
        let adopted = running(&failed, "a").finished(Ok(()), NOW);
        for progress in [adopted, failed.meeting(None)] {
            assert_eq!(plan(&deleted, &progress, Some(&broken), later), Step::Run(Uninstall));
        }
    }

    #[test]
    fn stored_progress_is_read() {
        let golden = r#"{"location":{"namespace":"shop","driver":"configmap"},"appliedHash":"","isAdopting":true,"attempt":{"operation":"upgrade","configHash":"c","inputHash":"i","baseRevision":3,"isRunning":true,"failures":2,"failedAt":5,"error":"no"}}"#;
        let progress: Progress = serde_json::from_str(golden).unwrap();
        assert_eq!(serde_json::to_string(&progress).unwrap(), golden);
    }
}
