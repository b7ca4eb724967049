//! Pure planning for a CronJob: its status, the old Jobs to delete, and when to start a new one.

use std::sync::Arc;
use std::time::Duration;

use api::batch::v1::{self, CronJob, CronJobStatus};
use api::core::v1::ObjectReference;
use api::meta::v1::ObjectMeta;
use apimachinery::field::quote;
use client::EventType;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use kinds::cron;
use ordered::StableSort;

use super::schedule::Schedule;
use crate::context::{name, uid};
use crate::workloads::Job;
use crate::{job, owners};

/// The Job annotation that holds its scheduled start time.
const SCHEDULED_ANNOTATION: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// Type, reason and message.
pub(crate) type EventRecord = (EventType, &'static str, String);

/// The finished Jobs that exceed the history limits.
pub(crate) fn jobs_beyond_history_limit(cron: &CronJob, jobs: &[Arc<Job>]) -> Vec<Arc<Job>> {
    let spec = &cron.spec;
    let limits =
        [("Complete", spec.successful_jobs_history_limit), ("Failed", spec.failed_jobs_history_limit)];
    let mut chosen = Vec::new();
    for (end, limit) in limits {
        let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else { continue };
        let ended = |job: &&Arc<Job>| job::finished(job).is_some_and(|condition| condition.type_ == end);
        let mut ended: Vec<Arc<Job>> = jobs.iter().filter(ended).cloned().collect();
        ended.stable_sort_by_key(|job| {
            let start = job.status.as_ref().and_then(|status| status.start_time.as_ref());
            // A Job that never started sorts as the newest.
            (start.is_none(), start.map(|time| time.0), job.metadata.name.clone())
        });
        ended.truncate(ended.len().saturating_sub(limit));
        chosen.extend(ended);
    }
    chosen
}

/// Whether the status names a job as active.
pub(crate) fn is_active(status: &CronJobStatus, uid: &str) -> bool {
    status.active.iter().flatten().any(|active| active.uid.as_deref() == Some(uid))
}

/// Removes a Job from `status.active`.
pub(crate) fn remove_active(status: &mut CronJobStatus, uid: &str) {
    if let Some(active) = &mut status.active {
        active.retain(|active| active.uid.as_deref() != Some(uid));
        if active.is_empty() {
            status.active = None;
        }
    }
}

/// Whether a Job is running but missing from the status, which may then be stale.
pub(crate) fn is_unexpected_job(status: &CronJobStatus, job: &Job) -> bool {
    job::finished(job).is_none() && !is_active(status, uid(job))
}

/// Updates the status from the state of the Jobs. Returns the events to record.
pub(crate) fn update_from_jobs(status: &mut CronJobStatus, jobs: &[Arc<Job>]) -> Vec<EventRecord> {
    let mut events = Vec::new();
    for job in jobs {
        if is_unexpected_job(status, job) {
            let message = format!("Saw a job that the controller did not create or forgot: {}", name(&**job));
            events.push((EventType::Warning, "UnexpectedJob", message));
        }
        let Some(end) = job::finished(job) else { continue };
        if is_active(status, uid(&**job)) {
            remove_active(status, uid(&**job));
            let message = format!("Saw completed job: {}, condition: {}", name(&**job), end.type_);
            events.push((EventType::Normal, "SawCompletedJob", message));
        }
        let completed = job.status.as_ref().and_then(|status| status.completion_time.clone());
        let time = |time: &Option<api::meta::v1::Time>| time.as_ref().map(|time| time.0);
        if end.type_ == "Complete" && time(&completed) > time(&status.last_successful_time) {
            status.last_successful_time = completed;
        }
    }
    events
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NextAction {
    /// Nothing until the CronJob is changed.
    Rest,
    /// Sync again after this delay.
    Wait(Duration),
    /// Start the Job scheduled for this time.
    Start(Timestamp),
}

/// Whether a job is due; `status` is up to date.
pub(crate) fn next(
    cron: &CronJob,
    status: &CronJobStatus,
    jobs: &[Arc<Job>],
    local: &TimeZone,
    now: Timestamp,
) -> (NextAction, Vec<EventRecord>) {
    let mut events = Vec::new();
    let decision = decide(cron, status, jobs, local, now, &mut events);
    (decision, events)
}

fn decide(
    cron: &CronJob,
    status: &CronJobStatus,
    jobs: &[Arc<Job>],
    local: &TimeZone,
    now: Timestamp,
    events: &mut Vec<EventRecord>,
) -> NextAction {
    let spec = &cron.spec;
    if cron.metadata.deletion_timestamp.is_some() {
        return NextAction::Rest;
    }
    let mut warn = |reason, message| events.push((EventType::Warning, reason, message));
    if let Some(zone) = spec.time_zone.as_deref().filter(|zone| !zone.is_empty())
        && cron::time_zone(zone).is_none()
    {
        warn("UnknownTimeZone", format!("invalid timeZone: {}: unknown time zone {zone}", quote(zone)));
        return NextAction::Rest;
    }
    if spec.suspend == Some(true) {
        return NextAction::Rest;
    }
    if spec.schedule.contains("TZ") {
        let message = format!(
            "CRON_TZ or TZ used in schedule {} is not officially supported, see \
             https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details",
            quote(&spec.schedule)
        );
        warn("UnsupportedSchedule", message);
    }
    let schedule = match Schedule::of(cron, local) {
        Ok(schedule) => schedule,
        Err(error) => {
            warn("UnparseableSchedule", format!("unparseable schedule: {} : {error}", quote(&spec.schedule)));
            return NextAction::Rest;
        }
    };
    let since = last_start(cron, status);
    let deadline = spec.starting_deadline_seconds.map(SignedDuration::from_secs);
    // Runs older than the starting deadline are skipped.
    let oldest = deadline.and_then(|deadline| now.checked_sub(deadline).ok());
    let due = match schedule.due(oldest.map_or(since, |oldest| oldest.max(since)), now) {
        Ok(due) => due,
        Err(error) => {
            warn("InvalidSchedule", format!("invalid schedule: {} : {error}", spec.schedule));
            return NextAction::Rest;
        }
    };
    let wait = || NextAction::Wait(schedule.wait(since, now));
    let Some(due) = due else { return wait() };
    if due.many_missed {
        let message =
            "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        warn("TooManyMissedTimes", message.into());
    }
    let active = || status.active.iter().flatten();
    let named = job_name(cron, due.at);
    let last = status.last_schedule_time.as_ref().map(|time| time.0);
    if active().any(|job| job.name.as_ref() == Some(&named)) || last == Some(due.at) {
        return wait();
    }
    if spec.concurrency_policy.as_deref() == Some("Forbid") && active().next().is_some() {
        let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
        events.push((EventType::Normal, "JobAlreadyActive", message.into()));
        return wait();
    }
    // The key is requeued when that Job finishes.
    if is_held_back(cron, status, jobs, due.at) { NextAction::Rest } else { NextAction::Start(due.at) }
}

/// Whether `Forbid` blocks a run because of an earlier Job whose start was never recorded in the status. Such
/// a Job is recognized by its name: a Job that a user created from the CronJob has the same owner, but blocks
/// nothing.
fn is_held_back(cron: &CronJob, status: &CronJobStatus, jobs: &[Arc<Job>], at: Timestamp) -> bool {
    let unrecorded = minute(last_start(cron, status)) + 1..minute(at);
    let prefix = format!("{}-", name(cron));
    let running = jobs.iter().filter(|job| is_unexpected_job(status, job));
    let mut minutes =
        running.filter_map(|job| name(&**job).strip_prefix(prefix.as_str())?.parse::<i64>().ok());
    cron.spec.concurrency_policy.as_deref() == Some("Forbid") && minutes.any(|own| unrecorded.contains(&own))
}

/// The last schedule time, or else the CronJob's creation time.
pub(crate) fn last_start(cron: &CronJob, status: &CronJobStatus) -> Timestamp {
    let time = status.last_schedule_time.as_ref().or(cron.metadata.creation_timestamp.as_ref());
    time.map_or(Timestamp::UNIX_EPOCH, |time| time.0)
}

/// The name is derived from the scheduled time (minutes since 1970), so that no Job is created twice.
fn job_name(cron: &CronJob, at: Timestamp) -> String {
    format!("{}-{}", name(cron), minute(at))
}

fn minute(at: Timestamp) -> i64 {
    at.as_second().div_euclid(60)
}

/// Builds the Job for a scheduled time.
pub(crate) fn job(cron: &CronJob, at: Timestamp) -> v1::Job {
    let spec = cron.spec.clone();
    let zone = spec.time_zone.as_deref().and_then(cron::time_zone).unwrap_or(TimeZone::UTC);
    let local = at.to_zoned(zone);
    let format = if local.offset().is_zero() { "%Y-%m-%dT%H:%M:%SZ" } else { "%Y-%m-%dT%H:%M:%S%:z" };
    let template = spec.job_template.metadata.unwrap_or_default();
    let mut annotations = template.annotations.unwrap_or_default();
    annotations.insert(SCHEDULED_ANNOTATION.into(), local.strftime(format).to_string());
    v1::Job {
        metadata: ObjectMeta {
            name: Some(job_name(cron, at)),
            namespace: cron.metadata.namespace.clone(),
            labels: template.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![owners::controller_ref(cron)]),
            ..ObjectMeta::default()
        },
        spec: spec.job_template.spec,
        status: None,
    }
}

/// Records a newly started Job in the status.
pub(crate) fn record_start(status: &mut CronJobStatus, job: ObjectReference, at: Timestamp) {
    status.active.get_or_insert_default().push(job);
    status.last_schedule_time = Some(api::meta::v1::Time(at));
}

#[cfg(test)]
mod tests;
