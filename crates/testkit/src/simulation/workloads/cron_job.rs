//! The CronJob workload: one Job per scheduled time, and with `Forbid` only one at a time.

use std::collections::BTreeSet;

use api::batch::v1::{CronJob, Job};
use client::Key;
use tree::json;

use super::job::{ended, spec};
use super::{CheckContext, MAIN_NAMESPACE, UserRequest, Workload, create, delete, patch};
use crate::simulation::random::Random;
use crate::simulation::state::{Change, State, controller, uid};

/// The CronJob UIDs and scheduled times for which a Job was created.
#[derive(Default)]
pub struct CronJobs(BTreeSet<(String, String)>);

const NAME: &str = "tick";
const TIME: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

impl Workload for CronJobs {
    fn controller(&self) -> &'static str {
        "cronjob-controller"
    }

    fn user_request(&mut self, random: &Random, state: &State) -> Option<UserRequest> {
        if state.get::<CronJob>(&Key::new(MAIN_NAMESPACE, NAME)).is_none() {
            let policy = random.pick(&["Allow", "Forbid", "Replace"]);
            let spec = json!({"schedule": "* * * * *", "concurrencyPolicy": policy,
                "jobTemplate": {"spec": spec(NAME, random)}});
            return Some(create::<CronJob>(
                MAIN_NAMESPACE,
                json!({"metadata": {"name": NAME}, "spec": spec}),
            ));
        }
        if random.chance(200) {
            return Some(delete::<CronJob>(MAIN_NAMESPACE, NAME, random));
        }
        Some(patch::<CronJob>(MAIN_NAMESPACE, NAME, json!({"spec": {"suspend": random.chance(300)}})))
    }

    fn convergence_request(&self, state: &State) -> Option<UserRequest> {
        state.get::<CronJob>(&Key::new(MAIN_NAMESPACE, NAME))?;
        Some(patch::<CronJob>(MAIN_NAMESPACE, NAME, json!({"spec": {"suspend": true}})))
    }

    fn check(&mut self, change: &Change, context: &CheckContext<'_>) -> Result<(), String> {
        let Some((None, Some(job))) = change.of::<Job>() else { return Ok(()) };
        let Some(owner) = controller(&job.metadata).filter(|owner| owner.kind == "CronJob") else {
            return Ok(());
        };
        let time = job.metadata.annotations.as_ref().and_then(|annotations| annotations.get(TIME));
        if !self.0.insert((owner.uid.clone(), time.cloned().unwrap_or_default())) {
            return Err(format!("{} is a second Job for {time:?}", change.key));
        }
        let Some(cron) = context.state.get::<CronJob>(&Key::new(MAIN_NAMESPACE, &owner.name)) else {
            return Ok(());
        };
        let policy = cron.spec.concurrency_policy.as_deref();
        let others = context.state.all::<Job>().filter(|other| {
            controller(&other.metadata).is_some_and(|o| o.uid == owner.uid) && ended(other).is_none()
        });
        let running = others.filter(|other| uid(&other.metadata) != uid(&job.metadata)).count();
        if policy == Some("Forbid") && running > 0 {
            return Err(format!("{} was created while another Job of {NAME} ran", change.key));
        }
        Ok(())
    }
}
