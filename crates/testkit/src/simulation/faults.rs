//! Injected faults: killed components, lost nodes, clock jumps, broken watches and failed pods.

use std::time::Duration;

use api::core::v1::{Node, Pod};
use client::{Key, Patch, background, key_of};
use tokio::time::sleep;
use tree::json;

use super::Scenario;
use super::state::is_ready;

impl Scenario {
    /// Injects one random fault.
    pub(super) async fn inject_fault(&self) {
        let (random, trace) = (&self.random, &self.world.trace);
        let of = |nodes: bool| {
            let all: Vec<_> = self.processes.iter().filter(|process| process.is_node() == nodes).collect();
            random.pick(&all).copied()
        };
        match random.of(1..=10) {
            1..=3 => {
                let Some(component) = of(false) else { return };
                let step = random.of(1..=40);
                trace.line(format_args!("{} will be killed at step {step}", component.name));
                component.kill_at(step);
            }
            4..=5 => {
                let Some(node) = of(true) else { return };
                trace.line(format_args!("{} is lost", node.name));
                node.take_down();
                if random.chance(200) {
                    // The machine is gone for good, and another will register under its name.
                    let _ = self.user.delete::<Node>("", &node.name, &background()).await;
                }
                if random.chance(300) {
                    // Long enough for its pods to be evicted and replaced elsewhere.
                    let seconds = random.of(40..=120);
                    trace.line(format_args!("the node stays down for {seconds} s"));
                    sleep(Duration::from_secs(seconds.into())).await;
                }
            }
            6 => {
                let Some(node) = of(true) else { return };
                trace.line(format_args!("{} is back", node.name));
                node.restore();
            }
            7 => {
                let seconds = random.of(1..=600);
                trace.line(format_args!("the clock jumps by {seconds} s"));
                self.world.clock.jump(seconds);
            }
            8 => {
                trace.line(format_args!("all watches break"));
                self.world.network.cut();
            }
            9 => {
                let revision = self.world.store.revision();
                trace.line(format_args!("the store is compacted at #{revision}"));
                let _ = self.world.store.compact(revision).await;
                self.world.network.cut();
            }
            _ => self.fail_a_pod().await,
        }
    }

    /// Simulates a node-pressure eviction of one pod.
    async fn fail_a_pod(&self) {
        let running: Vec<Key> = self.checker.with(|state| {
            let restarts = |pod: &&Pod| {
                pod.spec.as_ref().is_some_and(|spec| spec.restart_policy.as_deref() == Some("Always"))
            };
            state.all::<Pod>().filter(|pod| is_ready(pod)).filter(restarts).map(key_of).collect()
        });
        let Some(key) = self.random.pick(&running) else { return };
        let ready = json!({"type": "Ready", "status": "False", "reason": "PodFailed"});
        let ended = json!({"name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 0,
            "state": {"running": null, "terminated": {"exitCode": 137, "reason": "Error"}}});
        let status = json!({"phase": "Failed", "reason": "Evicted", "message": "The node was low on memory",
            "conditions": [ready], "containerStatuses": [ended]});
        let patch = Patch::Strategic(json!({"status": status}));
        let _ = self.user.patch_status::<Pod>(&key.namespace, &key.name, &patch).await;
    }
}
