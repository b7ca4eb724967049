//! The QoS cgroups above the pod cgroups: `kubepods`, limited to the node's allocatable resources, and one
//! per QoS class.

use std::sync::Arc;
use std::time::Duration;

use api::core::v1::Pod;
use linux::cgroup::Resources;
use tasks::Finished;

use super::cgroups;
use crate::config::Signal;
use crate::context::Context;
use crate::node;
use crate::pod::{resources, spec};
use crate::pods::Pods;

/// How often reservations follow the pods that have ended or were resized, as upstream.
const RESERVATION_INTERVAL: Duration = Duration::from_secs(60);

/// Creates the QoS cgroups, and keeps their CPU weights and memory reservations up to date, until `stop`.
pub async fn run(context: Arc<Context>, pods: Pods) -> Finished {
    if context.cgroups.files().is_some() {
        maintain(&context, &pods).await;
    }
    Finished
}

async fn maintain(context: &Context, pods: &Pods) {
    if context.readiness.clone().wait_for(|ready| ready.runtime.is_ok()).await.is_err() {
        return;
    }
    let mut has_failed = false;
    // cgroup v1 rejects a memory limit below the current usage, so a larger reservation must wait for usage
    // to drop.
    while let Err(error) = create(context).await {
        if !std::mem::replace(&mut has_failed, true) {
            tracing::error!("creating the pod cgroups failed, retrying: {error}");
        }
        tokio::time::sleep(context.config.eviction.period).await;
    }
    if has_failed {
        tracing::info!("the pod cgroups now have their limits");
    }
    let (mut applied, mut reserved) = (None, None);
    let (manager, memory_qos) = (&context.cgroups, context.cgroups.memory_qos.unwrap_or_default());
    loop {
        let active = active_pods(pods);
        let shares = cgroups::class_shares("Burstable", active.iter().map(|pod| &**pod));
        // The first round also clears what an earlier configuration has reserved.
        let thresholds = memory_qos.of_classes(active.iter().map(|pod| &**pod));
        drop(active);
        if reserved != Some(thresholds) {
            reserved = Some(thresholds);
            for (group, thresholds) in manager.tree().classes().iter().zip(thresholds) {
                if let Err(error) = manager.set_memory_thresholds(group, thresholds).await {
                    tracing::warn!(group, "reserving memory: {error}");
                    reserved = None;
                }
            }
        }
        if applied != Some(shares) {
            let limits = Resources { cpu_shares: Some(shares), ..Resources::default() };
            let set = context.cgroups.set(&context.cgroups.tree().class("Burstable"), &limits).await;
            let set =
                set.inspect_err(|error| tracing::debug!("setting the weight of burstable pods: {error}"));
            applied = set.ok().map(|()| shares);
        }
        tokio::select! {
            biased;
            () = pods.changed.notified() => {}
            () = tokio::time::sleep(RESERVATION_INTERVAL), if memory_qos.reserves_requests => {}
        }
    }
}

async fn create(context: &Context) -> Result<(), String> {
    let manager = &context.cgroups;
    manager.confirm_driver(&context.runtime.client).await.map_err(|e| e.to_string())?;
    // As upstream, huge pages are not subtracted here: some kernels charge them to the memory controller.
    let [cpu, memory, _] = node::allocatable(&context.config, &context.machine);
    // Between allocatable and this limit, pods are evicted before the kernel kills any.
    let memory = memory + context.config.eviction.hard_threshold(Signal::Memory, context.machine.memory);
    let tasks = linux::sysinfo::max_tasks().and_then(|most| node::allocatable_tasks(&context.config, most));
    let all = Resources {
        cpu_shares: Some(resources::shares(cpu)),
        memory_limit: Some(memory),
        // An earlier start may have left a limit.
        pids_limit: tasks.or(Some(-1)),
        ..Resources::default()
    };
    manager.create(&manager.tree().kubepods(), &all).await?;
    for class in ["Burstable", "BestEffort"] {
        let least = Resources { cpu_shares: Some(resources::shares(0)), ..Resources::default() };
        manager.create(&manager.tree().class(class), &least).await?;
    }
    Ok(())
}

fn active_pods(pods: &Pods) -> Vec<Arc<Pod>> {
    let all = pods.list().into_iter().map(|handle| handle.pod());
    all.filter(|pod| !spec::is_terminal(spec::status(pod).phase.as_deref())).collect()
}
