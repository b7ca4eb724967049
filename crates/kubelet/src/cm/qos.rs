//! The QoS cgroups above the pod cgroups: `kubepods`, limited to the node's allocatable resources, and one
//! per QoS class.

use std::sync::Arc;

use api::core::v1::Pod;
use linux::cgroup::Resources;
use tasks::Finished;

use super::cgroups;
use crate::config::Signal;
use crate::context::Context;
use crate::node;
use crate::pod::{resources, spec};
use crate::pods::Pods;

/// Creates the QoS cgroups and keeps the CPU weight of the Burstable class up to date, until `stop`.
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
    let mut applied = None;
    loop {
        let shares = burstable_shares(pods);
        if applied != Some(shares) {
            let limits = Resources { cpu_shares: Some(shares), ..Resources::default() };
            let set = context.cgroups.set(&context.cgroups.tree().class("Burstable"), &limits).await;
            let set =
                set.inspect_err(|error| tracing::debug!("setting the weight of burstable pods: {error}"));
            applied = set.ok().map(|()| shares);
        }
        pods.changed.notified().await;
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

/// The CPU shares for the total requests of Burstable pods.
fn burstable_shares(pods: &Pods) -> u64 {
    let all: Vec<Arc<Pod>> = pods.list().iter().map(|handle| handle.pod()).collect();
    let active = all.iter().filter(|pod| !spec::is_terminal(spec::status(pod).phase.as_deref()));
    cgroups::class_shares("Burstable", active.map(|pod| &**pod))
}
