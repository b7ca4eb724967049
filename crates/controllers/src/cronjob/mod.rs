//! The CronJob controller, which starts a Job whenever a CronJob is due.
//!
//! [`plan`] decides what to do, using the times from [`schedule`]. Nothing polls between two starts: the key
//! is requeued with a delay.

mod plan;
mod schedule;

use std::sync::Arc;
use std::time::Duration;

use api::batch::v1::{self, CronJob, CronJobStatus};
use api::meta::v1::DeleteOptions;
use client::{Client, Event, EventType, Key, Recorder, Store, WorkQueue, key_of, reference};
use jiff::Timestamp;

use crate::context::{Context, name, namespace, uid};
use crate::error::ErrorContext;
use crate::metrics::Metric;
use crate::workloads::Job;
use crate::write_tracker::WriteTracker;
use crate::{Error, Result, clock_jumps, owners};
use plan::NextAction;
use schedule::Schedule;

const CREATION_SKEW: Metric = Metric::histogram(
    "cronjob_controller_job_creation_skew_duration_seconds",
    "Time between a Job's scheduled start and its creation.",
    (1.0, 2.0, 10),
);

pub(crate) fn start(context: &Context) {
    context.metrics.show(&CREATION_SKEW);
    let jobs = context.informers.get::<Job>();
    let crons = context.informers.get::<CronJob>();
    owners::index(jobs.store());
    let controller = Arc::new(Controller {
        context: context.clone(),
        client: context.client.clone(),
        recorder: context.recorder("cronjob-controller"),
        jobs: jobs.store().clone(),
        crons: crons.store().clone(),
        queue: WorkQueue::new(),
        written: WriteTracker::default(),
        jobs_written: WriteTracker::default(),
    });
    let this = controller.clone();
    crons.add_handler(move |event| this.changed(event));
    let this = controller.clone();
    jobs.add_handler(move |event| {
        if let Event::Updated { old, .. } = event {
            this.owner_changed(old);
        }
        this.owner_changed(event.object());
    });
    let queue = controller.queue.clone();
    clock_jumps::requeue(context, &controller.crons, &queue);
    context.work("cronjob", &queue, context.config.concurrency.cron_job, move |key| {
        let controller = controller.clone();
        async move { controller.sync(key).await }
    });
}

struct Controller {
    context: Context,
    client: Client,
    recorder: Recorder,
    jobs: Store<Job>,
    crons: Store<CronJob>,
    queue: WorkQueue<Key>,
    written: WriteTracker,
    jobs_written: WriteTracker,
}

/// Whether a CronJob that forbids concurrent runs could start one beside this Job, which the store does not show
/// yet, because its status could not be written either.
fn may_overlap_unseen(cron: &CronJob, job: &Key) -> bool {
    let mut active = cron.status.iter().flat_map(|status| status.active.iter().flatten());
    cron.spec.concurrency_policy.as_deref() == Some("Forbid")
        && job.namespace == namespace(cron)
        && job.name.rsplit_once('-').is_some_and(|(parent, _)| parent == name(cron))
        && !active.any(|active| active.name.as_deref() == Some(&*job.name))
}

impl Controller {
    fn owner_changed(&self, job: &Job) {
        let owner = owners::controller_of(&job.metadata).filter(|owner| owner.kind == "CronJob");
        let cron = owner
            .and_then(|owner| self.crons.get(namespace(job), &owner.name).filter(|c| uid(&**c) == owner.uid));
        if let Some(cron) = cron {
            self.queue.add(key_of(&*cron));
        }
    }

    fn changed(&self, event: &Event<CronJob>) {
        let key = key_of(&**event.object());
        let Event::Updated { old, new } = event else { return self.queue.add(key) };
        let times = |cron: &CronJob| (cron.spec.schedule.clone(), cron.spec.time_zone.clone());
        if times(old) == times(new) {
            return self.queue.add(key);
        }
        // Runs that the new schedule would have had in the past are not started.
        match Schedule::of(new, &self.context.config.time_zone) {
            Ok(schedule) => {
                let status = new.status.clone().unwrap_or_default();
                let wait = schedule.wait(plan::last_start(new, &status), self.context.clock.now());
                self.queue.add_after(key, wait);
            }
            Err(_) => {
                let message = format!("unparseable schedule for cronjob: {}", new.spec.schedule);
                self.recorder.event(&**new, EventType::Warning, "UnParseableCronJobSchedule", message);
            }
        }
    }

    async fn sync(&self, key: Key) -> Result<()> {
        let Some(mut cron) = self.written.current(&self.crons, &key)? else {
            self.written.gone(&key);
            return Ok(());
        };
        if self.jobs_written.behind_any(&self.jobs, &key, |job| may_overlap_unseen(&cron, job)) {
            return Err(Error::Behind(format!("a Job of CronJob {key}")));
        }
        let jobs = owners::owned(&*cron, &self.jobs);
        let mut status = cron.status.clone().unwrap_or_default();
        if jobs.iter().any(|job| plan::is_unexpected_job(&status, job)) {
            let fresh = self.client.get::<CronJob>(&key.namespace, &key.name).await;
            cron =
                Arc::new(fresh.doing(|| {
                    format!("getting CronJob {key}, whose status lacks one of its running Jobs")
                })?);
            status = cron.status.clone().unwrap_or_default();
        }
        for job in plan::jobs_beyond_history_limit(&cron, &jobs) {
            self.delete(&cron, &mut status, &job).await;
        }
        let outcome = self.advance(&cron, &mut status, &jobs).await;
        if cron.status.as_ref() != Some(&status)
            && (cron.status.is_some() || status != CronJobStatus::default())
        {
            let updated = CronJob { status: Some(status), ..(*cron).clone() };
            let doing = || format!("writing the status of CronJob {key}");
            self.written.note(&self.client.update_status(&updated).await.doing(doing)?);
        }
        if let Some(wait) = outcome? {
            self.queue.add_after(key, wait);
        }
        Ok(())
    }

    /// Updates the status and starts a Job if one is due. Returns the delay until the next sync.
    async fn advance(
        &self,
        cron: &CronJob,
        status: &mut CronJobStatus,
        jobs: &[Arc<Job>],
    ) -> Result<Option<Duration>> {
        for (event_type, reason, message) in plan::update_from_jobs(status, jobs) {
            self.recorder.event(cron, event_type, reason, message);
        }
        for active in status.active.clone().unwrap_or_default() {
            let (uid, name) = (active.uid.unwrap_or_default(), active.name.unwrap_or_default());
            if jobs.iter().any(|job| job.metadata.uid.as_ref() == Some(&uid)) {
                continue;
            }
            // The store may not have it yet.
            match self.client.get::<Job>(namespace(cron), &name).await {
                Err(error) if error.is_not_found() => {
                    let message = format!("Active job went missing: {name}");
                    self.recorder.event(cron, EventType::Normal, "MissingJob", message);
                    plan::remove_active(status, &uid);
                }
                result => drop(result.doing(|| format!("getting the active Job {name}"))?),
            }
        }
        let now = self.context.clock.now();
        let zone = &self.context.config.time_zone;
        let (next, events) = plan::next(cron, status, jobs, zone, now);
        for (event_type, reason, message) in events {
            self.recorder.event(cron, event_type, reason, message);
        }
        match next {
            NextAction::Rest => Ok(None),
            NextAction::Wait(wait) => Ok(Some(wait)),
            NextAction::Start(at) => {
                self.begin(cron, status, at).await?;
                let since = plan::last_start(cron, status).max(at);
                Ok(Schedule::of(cron, zone).ok().map(|schedule| schedule.wait(since, now)))
            }
        }
    }

    async fn begin(&self, cron: &CronJob, status: &mut CronJobStatus, at: Timestamp) -> Result<()> {
        // Read the live CronJob. A deleted one would otherwise recreate its Job each time the garbage
        // collector removes it.
        let key = key_of(cron);
        let fresh = self.client.get::<CronJob>(&key.namespace, &key.name).await;
        let fresh = fresh.doing(|| format!("getting CronJob {key} before starting a Job"))?;
        if fresh.metadata.resource_version != cron.metadata.resource_version {
            return Err(Error::Behind(format!("CronJob {key}")));
        }
        let replaces = cron.spec.concurrency_policy.as_deref() == Some("Replace");
        for active in status.active.clone().unwrap_or_default().into_iter().filter(|_| replaces) {
            let name = active.name.unwrap_or_default();
            let job = self.client.get::<Job>(namespace(cron), &name).await.inspect_err(|error| {
                let message = format!("Get job: {}", error.chain());
                self.recorder.event(cron, EventType::Warning, "FailedGet", message);
            });
            let job = job.doing(|| format!("getting Job {name} in order to replace it"))?;
            if !self.delete(cron, status, &job).await {
                return Err(Error::NotYet(format!("could not replace job {}", key_of(&job))));
            }
        }
        let new_job = plan::job(cron, at);
        let made = match self.client.create(&new_job).await {
            Ok(made) => {
                let message = format!("Created job {}", name(&made));
                self.recorder.event(cron, EventType::Normal, "SuccessfulCreate", message);
                if let Some(created) = &made.metadata.creation_timestamp {
                    self.context.metrics.observe(
                        &CREATION_SKEW,
                        &[],
                        created.0.duration_since(at).as_secs_f64(),
                    );
                }
                made
            }
            // Nothing can be created until the namespace is gone.
            Err(error) if error.is_namespace_terminating() => return Ok(()),
            // Either an earlier sync created it and failed to write the status, or it has another owner.
            Err(error) if error.is_already_exists() => {
                let found = self.client.get::<v1::Job>(namespace(cron), name(&new_job)).await;
                let found = found.doing(|| format!("getting the existing Job {}", name(&new_job)))?;
                let own = owners::controller_of(&found.metadata).is_some_and(|owner| owner.uid == uid(cron));
                if !own || plan::is_active(status, uid(&found)) {
                    return Ok(());
                }
                found
            }
            Err(error) => {
                let message = format!("Error creating job: {}", error.chain());
                self.recorder.event(cron, EventType::Warning, "FailedCreate", message);
                return Err(error).doing(|| format!("creating the Job {}", name(&new_job)));
            }
        };
        self.jobs_written.note(&made);
        plan::record_start(status, reference(&made), at);
        Ok(())
    }

    /// Deletes a Job and its pods. Returns false on failure.
    async fn delete(&self, cron: &CronJob, status: &mut CronJobStatus, job: &Job) -> bool {
        let options =
            DeleteOptions { propagation_policy: Some("Background".into()), ..DeleteOptions::default() };
        match self.client.delete::<Job>(namespace(job), name(job), &options).await {
            Ok(()) => {
                let message = format!("Deleted job {}", name(job));
                self.recorder.event(cron, EventType::Normal, "SuccessfulDelete", message);
            }
            Err(error) if error.is_not_found() => {}
            Err(error) => {
                let message = format!("Deleted job: {}", error.chain());
                self.recorder.event(cron, EventType::Warning, "FailedDelete", message);
                return false;
            }
        }
        plan::remove_active(status, uid(job));
        true
    }
}
