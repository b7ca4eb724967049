//! The task of one volume: runs the planned actions one at a time, retries them with a back-off, and reports
//! their failures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tasks::Tasks;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Volume;
use super::attachment::InUse;
use super::expand_plan::History;
use super::layout::VolumeId;
use super::plan::{self, Action};
use super::request::Request;
use crate::context::Context;
use crate::volumes::stats;

/// Upstream's back-off for volume operations.
const FIRST_DELAY: Duration = Duration::from_millis(500);
const MAX_DELAY: Duration = Duration::from_secs(122);
/// The longest delay of an action that waits for a notification, in case that is lost.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// After this time, an action that is still running gets an event.
const SLOW: Duration = Duration::from_secs(10);

/// Why an action is not done.
pub enum Failure {
    /// It waits for something that is on its way, which is no reason for an event.
    Pending,
    /// `step` is upstream's name for what failed.
    Error { step: &'static str, message: String },
}

/// For `map_err`.
pub fn failed<E: ToString>(step: &'static str) -> impl Fn(E) -> Failure {
    move |error| Failure::Error { step, message: error.to_string() }
}

pub struct Task {
    pub context: Arc<Context>,
    pub id: VolumeId,
    pub expansions: History,
}

struct Retry {
    at: Instant,
    delay: Duration,
}

/// Runs until nothing of the volume is left on the node.
pub async fn run(context: Arc<Context>, id: VolumeId, wake: Arc<Notify>) {
    let tasks = context.tasks.clone();
    let mut task = Task { context, id, expansions: History::default() };
    let mut retries = BTreeMap::<Action, Retry>::new();
    while let Some((actions, retry_now)) = task.plan() {
        retries.retain(|action, _| !retry_now && actions.contains(action));
        let due_at = |action: &Action| retries.get(action).map(|retry| retry.at);
        let Some(action) = actions.into_iter().min_by_key(due_at) else {
            wake.notified().await;
            continue;
        };
        if let Some(at) = due_at(&action).filter(|at| *at > Instant::now()) {
            let _ = tokio::time::timeout_at(at, wake.notified()).await;
            continue;
        }
        let longest = attempt(&tasks, Box::pin(task.act(&action))).await;
        let last = retries.remove(&action);
        if let Some(longest) = longest {
            let delay = last.map_or(FIRST_DELAY, |last| last.delay * 2).min(longest);
            retries.insert(action, Retry { at: Instant::now() + delay, delay });
        }
        task.context.csi.progress.send_replace(());
    }
}

/// Runs an action. If it must be retried, returns the longest delay before that.
async fn attempt(tasks: &Tasks, action: impl Future<Output = Result<(), Failure>>) -> Option<Duration> {
    // Volumes are found again on disk, so one that triggers a bug would stop the process at every start.
    match tasks.catch_panic("csi-operation", action).await {
        Some(Ok(())) => None,
        Some(Err(Failure::Pending)) => Some(MAX_WAIT),
        Some(Err(Failure::Error { .. })) | None => Some(MAX_DELAY),
    }
}

impl Task {
    /// Changes the volume's shared state. Only this task removes it from the table.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Volume) -> T) -> T {
        change(self.context.csi.volumes().entry(self.id.clone()).or_default())
    }

    /// The possible actions, and whether to skip their back-offs; `None` once the volume is forgotten.
    fn plan(&self) -> Option<(Vec<Action>, bool)> {
        let mut volumes = self.context.csi.volumes();
        let volume = volumes.get_mut(&self.id)?;
        if !volume.state.is_empty() {
            volume.requests.retain(|target, _| volume.state.publications.contains_key(target));
            return Some((plan::plan(&volume.state), std::mem::take(&mut volume.retry_now)));
        }
        if volumes.remove(&self.id)?.in_use != InUse::No {
            self.context.node_changed.notify_one();
        }
        None
    }

    async fn act(&mut self, action: &Action) -> Result<(), Failure> {
        let (operation, target) = match action {
            Action::Unstage(_) => ("unmount_device", None),
            Action::Unpublish(target) => ("volume_unmount", Some(target)),
            Action::Stage(target) => ("mount_device", Some(target)),
            Action::Refuse(target) | Action::ReportLabelConflict(target, _) | Action::Publish(target) => {
                ("volume_mount", Some(target))
            }
            Action::Expand(target) => ("volume_fs_resize", Some(target)),
        };
        let request = target.and_then(|target| self.update(|volume| volume.requests.get(target).cloned()));
        let (context, id, started) = (self.context.clone(), self.id.clone(), Instant::now());
        let report = |reason: &str, message: &str| match &request {
            Some(request) => context.events.pod(&request.pod, true, reason, message),
            None => context.events.node(true, reason, message),
        };
        let name = target.map_or_else(|| id.unique_name(), |target| target.name.clone());
        let result = {
            let mut running = std::pin::pin!(self.call(action, request.as_deref()));
            match tokio::time::timeout(SLOW, &mut running).await {
                Ok(result) => result,
                Err(_) => {
                    let message = format!(
                        "The operation {operation} for volume {name:?} of the CSI driver {} is still running",
                        id.driver
                    );
                    report("SlowVolumeOperation", &message);
                    running.await
                }
            }
        };
        if let Err(Failure::Error { step, message }) = &result {
            let message = format!("{step} failed for volume {name:?} : {message}");
            tracing::warn!(pod = target.map(|target| target.pod_uid.as_str()), "{message}");
            report(event_reason(step), &message);
        }
        // Most size checks find nothing to do. An expansion is counted where it happens.
        if !matches!((action, &result), (Action::Expand(_), _) | (_, Err(Failure::Pending))) {
            self.observe(operation, result.is_ok(), started);
        }
        result
    }

    pub fn observe(&self, operation: &str, is_success: bool, started: Instant) {
        stats::observe_operation(&self.context, &self.id.plugin_name(), operation, is_success, started);
    }

    async fn call(&mut self, action: &Action, request: Option<&Request>) -> Result<(), Failure> {
        match (action, request) {
            (Action::Unstage(area), _) => self.unstage(area).await,
            (Action::Unpublish(target), _) => self.unpublish(target).await,
            (Action::Stage(_), Some(request)) => self.stage(request).await,
            (Action::Publish(_), Some(request)) => self.publish(request).await,
            (Action::Expand(_), Some(request)) => self.check_size(request).await,
            (Action::Refuse(target), _) => {
                let step = if target.is_block { "MapVolume.SetUpDevice" } else { "MountVolume.SetUp" };
                Err(failed(step)(
                    "volume uses the ReadWriteOncePod access mode and is already in use by another pod",
                ))
            }
            (Action::ReportLabelConflict(_, other), Some(request)) => {
                Err(failed("MountVolume.SetUp")(format!(
                    "conflicting SELinux labels: {other:?} and {:?}: the volume is mounted for another pod on this \
                 node; give both the same seLinuxOptions and seLinuxChangePolicy",
                    request.mount_label
                )))
            }
            (_, None) => Err(Failure::Pending),
        }
    }
}

fn event_reason(step: &str) -> &'static str {
    match step.split('.').next() {
        Some("MountVolume") => "FailedMount",
        Some("MapVolume") => "FailedMapVolume",
        Some("NodeExpandVolume") => "VolumeResizeFailed",
        _ => "FailedUnmount",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_action_that_panics_is_counted_and_retried() {
        let tasks = Tasks::default();
        assert_eq!(attempt(&tasks, async { Ok(()) }).await, None);
        assert_eq!(attempt(&tasks, async { panic!("a bug") }).await, Some(MAX_DELAY));
        assert_eq!(tasks.registry().statuses()[0].failures, 1);
    }
}
