//! The worker's steps for devices and resource claims.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use api::core::v1::{Container, Pod, PodStatus};
use cri::v1;

use super::{Step, Worker};
use crate::cm::numa::Affinities;
use crate::devices::device_plugin::{self, AllocationError};
use crate::devices::{WAITING, cdi, dra};
use crate::pod::admission::{self, AdmissionState};
use crate::pod::runtime_state::PodRuntimeState;
use crate::pod::spec;

/// How often a new pod that waits for devices checks whether it has waited long enough.
const ADMISSION_RETRY: Duration = Duration::from_secs(1);

fn asks_for_devices(pod: &Pod) -> bool {
    dra::has_claims(pod) || !device_plugin::requests(pod).is_empty()
}

impl Worker {
    /// Also for a pod that an earlier kubelet admitted.
    pub(super) async fn admit_devices(
        &mut self,
        pod: &Arc<Pod>,
        observed: &PodRuntimeState,
        affinities: &Affinities,
    ) -> Result<(), Step> {
        if !asks_for_devices(pod) {
            return Ok(());
        }
        let (context, uid) = (self.context.clone(), spec::uid(pod));
        context.devices.add_worker(uid, self.desired.clone(), self.wake.clone());
        if observed.ready_sandbox().is_some() {
            // The machine has not restarted, so all is as the checkpoints say.
            context.devices.plugins.confirm(uid);
            context.devices.dra.confirm(uid);
        }
        if admission::state(pod, !observed.sandboxes.is_empty()) != AdmissionState::New {
            return Ok(());
        }
        let allocate = Box::pin(async {
            let mut last_reason = String::new();
            loop {
                match device_plugin::allocate(&context, pod, affinities).await {
                    Ok(()) => return Ok(()),
                    Err(AllocationError::Unavailable(why) | AllocationError::Failure(why)) => {
                        return Err(why);
                    }
                    Err(AllocationError::Wait(why)) if why == last_reason => {}
                    Err(AllocationError::Wait(why)) => {
                        context.events.pod(pod, true, WAITING, &format!("Waiting for devices: {why}"));
                        last_reason = why;
                    }
                }
                let _ = tokio::time::timeout(ADMISSION_RETRY, self.wake.notified()).await;
            }
        });
        let mut desired = self.desired.clone();
        let ended = async { drop(desired.wait_for(|d| d.is_ending() || d.shutdown.is_some()).await) };
        let allocated = tokio::select! {
            biased;
            () = ended => return Err(Step::Again),
            allocated = allocate => allocated,
        };
        allocated.map_err(|why| {
            self.reject_for_devices(pod, &why);
            Step::Again
        })
    }

    fn reject_for_devices(&mut self, pod: &Pod, why: &str) {
        self.reject(
            pod,
            "UnexpectedAdmissionError",
            &format!("Allocate failed due to {why}, which is unexpected"),
        );
    }

    /// Called before a sandbox is created or a container is started.
    pub(super) async fn prepare_devices(&mut self, pod: &Arc<Pod>) -> Result<(), String> {
        if !asks_for_devices(pod) {
            return Ok(());
        }
        let context = self.context.clone();
        match Box::pin(device_plugin::allocate(&context, pod, &Affinities::new())).await {
            Ok(()) => {}
            // The devices did not come back after a restart of the machine. A controller can replace the pod.
            Err(AllocationError::Unavailable(why))
                if context.devices.plugins.has_unconfirmed(spec::uid(pod)) =>
            {
                self.reject_for_devices(pod, &why);
                self.wake.notify_one();
                return Err(why);
            }
            Err(
                AllocationError::Wait(why)
                | AllocationError::Unavailable(why)
                | AllocationError::Failure(why),
            ) => {
                let message = format!("Waiting for devices: {why}");
                context.events.pod(pod, true, WAITING, &message);
                return Err(message);
            }
        }
        if !dra::has_claims(pod) {
            return Ok(());
        }
        Box::pin(dra::prepare(&context, pod)).await.map_err(|error| {
            let message = format!("Failed to prepare dynamic resources: prepare dynamic resources: {error}");
            context.events.pod(pod, true, "FailedPrepareDynamicResources", &message);
            message
        })
    }

    pub(super) async fn add_devices(
        &self,
        pod: &Arc<Pod>,
        container: &Container,
        config: &mut v1::ContainerConfig,
    ) -> Result<(), String> {
        if !asks_for_devices(pod) {
            return Ok(());
        }
        let context = &self.context;
        Box::pin(device_plugin::add_to_container(context, pod, container, config)).await?;
        context.devices.dra.add_to_container(pod, container, config)?;
        Box::pin(cdi::refusal(context, config)).await.map_or(Ok(()), Err)
    }

    /// Adds the health of devices to a status that is about to be published.
    pub(super) fn show_devices(&self, pod: &Pod, status: &mut PodStatus) {
        if !asks_for_devices(pod) {
            return;
        }
        let (devices, uid) = (&self.context.devices, spec::uid(pod));
        let old = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        for shown in status.container_statuses.iter_mut().flatten() {
            let mut health = devices.plugins.health(uid, &shown.name);
            let container = spec::spec(pod).containers.iter().find(|container| container.name == shown.name);
            health.extend(container.into_iter().flat_map(|container| devices.dra.health(pod, container)));
            // A pod that has released its devices keeps their last health, which may explain its failure.
            let last = || {
                old.container_statuses
                    .iter()
                    .flatten()
                    .find(|c| c.name == shown.name)?
                    .allocated_resources_status
                    .clone()
            };
            shown.allocated_resources_status = if health.is_empty() { last() } else { Some(health) };
        }
        // The claims of a terminal pod are deallocated, and their devices go to other pods. So, as upstream, that
        // phase is published only after they are unprepared.
        let is_terminal = |status: &PodStatus| spec::is_terminal(status.phase.as_deref());
        if is_terminal(status) && !is_terminal(spec::status(pod)) && devices.dra.has_pod(uid) {
            status.phase = old.phase.clone().or_else(|| Some("Pending".into()));
            (status.reason, status.message) = (old.reason.clone(), old.message.clone());
        }
    }

    /// Called when all containers have exited for good, until it succeeds.
    pub(super) async fn release_devices(&mut self, pod: &Pod) -> Result<(), String> {
        let (context, uid) = (&self.context, spec::uid(pod));
        let released = Box::pin(device_plugin::release(context, uid)).await;
        Box::pin(dra::unprepare(context, uid)).await.inspect_err(|error| {
            let message = format!("Failed to unprepare dynamic resources: {error}");
            context.events.pod(pod, true, "FailedUnprepareDynamicResources", &message);
        })?;
        context.devices.remove_worker(uid);
        let phase = self.shown.lock().unwrap_or_else(PoisonError::into_inner).phase.clone();
        if dra::has_claims(pod) && !spec::is_terminal(phase.as_deref()) {
            let observed = context.runtime.observe(uid).await.map_err(|error| error.to_string())?;
            self.show(pod, &observed, true);
        }
        released
    }
}
