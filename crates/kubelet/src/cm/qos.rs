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

/// Creates the QoS cgroups and keeps the memory limit of all pods and the CPU weight of the Burstable class up to
/// date, until `stop`.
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
    let bounds = MemoryBounds::of(context);
    let mut limit = loop {
        match create(context, bounds).await {
            Ok(limit) => break limit,
            Err(_) if std::mem::replace(&mut has_failed, true) => {}
            Err(error) => tracing::error!("creating the pod cgroups failed, retrying: {error}"),
        }
        tokio::time::sleep(context.config.eviction.period).await;
    };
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
        limit = update_memory_limit(context, bounds, limit).await;
        if limit == bounds.target() {
            pods.changed.notified().await;
        } else {
            let _ = tokio::time::timeout(context.config.eviction.period, pods.changed.notified()).await;
        }
    }
}

/// The amounts in bytes that decide the memory limit of all pods together.
#[derive(Clone, Copy)]
struct MemoryBounds {
    capacity: i64,
    allocatable: i64,
    threshold: i64,
    reservation_yields: bool,
}

impl MemoryBounds {
    fn of(context: &Context) -> MemoryBounds {
        let (config, capacity) = (&context.config, context.machine.memory);
        // As upstream, huge pages are not subtracted here: some kernels charge them to the memory controller.
        let [_, allocatable, _] = node::allocatable(config, &context.machine);
        let threshold = config.eviction.hard_threshold(Signal::Memory, capacity);
        MemoryBounds {
            capacity,
            allocatable,
            threshold,
            reservation_yields: config.memory_reservation_yields,
        }
    }

    /// Between allocatable and this limit, pods are evicted before the kernel kills any.
    fn target(self) -> i64 {
        self.allocatable + self.threshold
    }

    /// The limit after `current`. Pods that came before a default reservation may request or use more than it leaves.
    fn limit(self, current: i64, requested: i64, used: impl FnOnce() -> i64) -> i64 {
        if !self.reservation_yields {
            self.target()
        } else if requested > self.allocatable {
            self.capacity.max(self.target())
        } else if current > self.target() && used() > (self.allocatable - self.threshold).max(0) {
            current
        } else {
            self.target()
        }
    }
}

fn memory_limit(context: &Context, bounds: MemoryBounds, current: i64) -> i64 {
    let stats = || context.cgroups.stats(&context.cgroups.tree().kubepods());
    let used = || stats().map_or(0, |stats| stats.memory_unreclaimable as i64);
    bounds.limit(current, context.allocations.admitted_memory(), used)
}

/// Returns the limit that applies afterwards.
async fn update_memory_limit(context: &Context, bounds: MemoryBounds, current: i64) -> i64 {
    let limit = memory_limit(context, bounds, current);
    if limit == current {
        return current;
    }
    let limits = Resources { memory_limit: Some(limit), ..Resources::default() };
    let set = context.cgroups.set(&context.cgroups.tree().kubepods(), &limits).await;
    set.inspect_err(|error| tracing::debug!("setting the memory limit of all pods: {error}"))
        .map_or(current, |()| limit)
}

/// Returns the memory limit of all pods.
async fn create(context: &Context, bounds: MemoryBounds) -> Result<i64, String> {
    let manager = &context.cgroups;
    manager.confirm_driver(&context.runtime.client).await.map_err(|e| e.to_string())?;
    let [cpu, ..] = context.allocatable;
    let earlier = manager.stats(&manager.tree().kubepods()).and_then(|stats| stats.memory_limit);
    let memory = memory_limit(context, bounds, earlier.map_or(bounds.capacity, |limit| limit as i64));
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
    Ok(memory)
}

/// The CPU shares for the total requests of Burstable pods.
fn burstable_shares(pods: &Pods) -> u64 {
    let all: Vec<Arc<Pod>> = pods.list().iter().map(|handle| handle.pod()).collect();
    let active = all.iter().filter(|pod| !spec::is_terminal(spec::status(pod).phase.as_deref()));
    cgroups::class_shares("Burstable", active.map(|pod| &**pod))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_reservation_takes_nothing_from_pods_that_came_before_it() {
        let bounds =
            MemoryBounds { capacity: 1000, allocatable: 700, threshold: 50, reservation_yields: true };
        for (current, requested, used, expect) in [
            (1000, 700, 650, 750),
            (1000, 0, 651, 1000),
            // After a reboot, the pods use nothing yet.
            (750, 701, 0, 1000),
            // A pod that grows does not lift the limit.
            (750, 700, 749, 750),
        ] {
            assert_eq!(bounds.limit(current, requested, || used), expect, "{current} {requested} {used}");
            assert_eq!(
                MemoryBounds { reservation_yields: false, ..bounds }.limit(current, requested, || used),
                750
            );
        }
    }
}
