//! Decides whether a machine on trial is healthy. Its start has already waited for the store and for a Ready node.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::{Client, HttpTransport};
use settings::data_dir::restart_notice::RestartNotice;
use settings::data_dir::run_record::RunRecord;
use settings::data_dir::trial::{Stage, Trial};
use settings::problems::{Problem, Problems, Severity};
use settings::{Directory, Role};
use tasks::Tasks;
use tokio::time::{Instant, sleep, timeout};

use super::Switch;

/// How long it must run without a fault. Some parts find theirs only after the start.
const SETTLING_TIME: Duration = Duration::from_secs(2);
/// How long a fault may last after the start.
const FAULT_TIMEOUT: Duration = Duration::from_secs(30);
const INTERVAL: Duration = Duration::from_millis(250);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Servers report it while their modes differ, which they do until the last one has restarted.
const EXPECTED_ERROR: &str = "--pod-network";

pub(super) fn errors(directory: &Directory) -> impl Iterator<Item = Problem> {
    Problems::of(directory).list().into_iter().filter(|problem| problem.severity == Severity::Error)
}

async fn check(directory: &Directory, role: Role, trial: &Trial) -> Result<()> {
    let is_new = |it: &Problem| it.subject != EXPECTED_ERROR && !trial.known_errors.contains(&it.subject);
    if let Some(problem) = errors(directory).find(is_new) {
        anyhow::bail!("{}: {}", problem.subject, problem.message);
    }
    if role == Role::Server {
        // Over the network and as the administrator, unlike the parts of this process.
        let access = machine::admin_kubeconfig::access(directory)?;
        let client = Client::new(Arc::new(HttpTransport::new(access)?), "corten-rollout");
        let request = client.raw(http::Request::get("/readyz").body(Default::default())?);
        let status = timeout(REQUEST_TIMEOUT, request).await.context("/readyz does not respond")??.status();
        ensure!(status.is_success(), "/readyz responds with {status}");
    }
    Ok(())
}

/// Fails with a fault that does not go away.
pub(super) async fn wait(directory: &Directory, role: Role, trial: &Trial) -> Result<()> {
    let begin = Instant::now();
    let mut last_fault = begin;
    loop {
        match check(directory, role, trial).await {
            Ok(()) if last_fault.elapsed() >= SETTLING_TIME => return Ok(()),
            Ok(()) => {}
            Err(fault) if begin.elapsed() >= FAULT_TIMEOUT => return Err(fault),
            Err(_) => last_fault = Instant::now(),
        }
        sleep(INTERVAL).await;
    }
}

/// Stops the process in order, to start what the trial record now names.
pub(super) fn switch(directory: &Directory, tasks: &Tasks) {
    // The virtual IP stays through the restart. `up` withdraws the notice.
    std::mem::forget(RestartNotice::post(directory));
    tasks.fail("rollout", Switch);
}

/// Makes the machine go back unless it is healthy in time. Call it before the start, which may never end.
pub fn enforce_timeout(directory: &Directory, tasks: &Tasks) {
    let is_trying = |trial: &Trial| trial.stage == Stage::Trying;
    let Some(Trial { timeout_seconds, .. }) = Trial::read(directory).filter(is_trying) else { return };
    let (directory, own) = (directory.clone(), tasks.clone());
    tasks.job("trial-timeout", async move {
        sleep(Duration::from_secs(timeout_seconds)).await;
        // A later rollout would have restarted the process before its trial.
        let Some(trial) = Trial::read(&directory).filter(|trial| is_trying(trial) && trial.is_running) else {
            return;
        };
        let error = errors(&directory).find(|problem| !trial.known_errors.contains(&problem.subject));
        let step = RunRecord::read(&directory).and_then(|mut record| record.lines.pop());
        let last = error.map(|problem| format!("{}: {}", problem.subject, problem.message)).or(step);
        let reason =
            format!("it was not healthy after {timeout_seconds} s ({})", last.unwrap_or_default().trim());
        match Trial::fail(&directory, &reason) {
            Ok(()) => switch(&directory, &own),
            Err(error) => tracing::error!("ending the trial: {error:#}"),
        }
    });
}
