//! The ReplicaSet workload: as many pods as requested, and no surplus pod is ever created.

use std::collections::BTreeMap;

use api::apps::v1::ReplicaSet;
use api::core::v1::Pod;
use client::Key;
use jiff::Timestamp;
use tree::json;

use super::{CheckContext, MAIN_NAMESPACE, UserRequest, Workload, create, delete, patch, template};
use crate::hollow::EXCLUSIVE_RESOURCE;
use crate::simulation::random::Random;
use crate::simulation::state::{Change, State, controller, is_active, uid};

/// By UID: the maximum number of replicas since the cluster last converged.
#[derive(Default)]
pub struct ReplicaSets(BTreeMap<String, usize>);

fn desired_replicas(set: &ReplicaSet) -> usize {
    let replicas = set.spec.replicas.unwrap_or(1);
    usize::try_from(replicas).unwrap_or_default()
}

impl Workload for ReplicaSets {
    fn controller(&self) -> &'static str {
        "replicaset-controller"
    }

    fn user_request(&mut self, random: &Random, state: &State) -> Option<UserRequest> {
        let (name, replicas) = ("set", random.of(0..=4));
        if state.get::<ReplicaSet>(&Key::new(MAIN_NAMESPACE, name)).is_none() {
            // Each of the four nodes fits exactly one such pod, so there is no spare capacity.
            let mut template = template(name, random);
            template["spec"]["containers"][0]["resources"] = json!({"limits": {EXCLUSIVE_RESOURCE: "1"}});
            let selector = json!({"matchLabels": {"app": name}});
            let spec = json!({"replicas": replicas, "selector": selector, "template": template});
            return Some(create::<ReplicaSet>(
                MAIN_NAMESPACE,
                json!({"metadata": {"name": name}, "spec": spec}),
            ));
        }
        if random.chance(300) {
            return Some(delete::<ReplicaSet>(MAIN_NAMESPACE, name, random));
        }
        Some(patch::<ReplicaSet>(MAIN_NAMESPACE, name, json!({"spec": {"replicas": replicas}})))
    }

    fn settled(&mut self, state: &State) {
        self.0 = state
            .all::<ReplicaSet>()
            .map(|set| (uid(&set.metadata).to_owned(), desired_replicas(set)))
            .collect();
    }

    fn check(&mut self, change: &Change, context: &CheckContext<'_>) -> Result<(), String> {
        if let Some((_, Some(set))) = change.of::<ReplicaSet>() {
            let most = self.0.entry(uid(&set.metadata).to_owned()).or_default();
            *most = desired_replicas(set).max(*most);
        }
        let Some((None, Some(pod))) = change.of::<Pod>() else { return Ok(()) };
        let Some(owner) = controller(&pod.metadata).filter(|owner| owner.kind == "ReplicaSet") else {
            return Ok(());
        };
        let active: Vec<&Pod> = context.state.pods_of(&owner.uid).filter(|pod| is_active(pod)).collect();
        // A pod whose create response was lost is created again.
        let unheard = active
            .iter()
            .filter(|pod| context.request_log.is_create_response_lost(uid(&pod.metadata)))
            .count();
        let most = self.0.get(&owner.uid).copied().unwrap_or_default() + unheard;
        if active.len() > most {
            return Err(format!(
                "{} of ReplicaSet {} is its pod number {} but at most {most} were requested",
                change.key,
                owner.name,
                active.len()
            ));
        }
        Ok(())
    }

    fn divergence(&self, state: &State, _now: Timestamp) -> Option<String> {
        state.all::<ReplicaSet>().find_map(|set| {
            let status = set.status.clone().unwrap_or_default();
            let have = state.pods_of(uid(&set.metadata)).filter(|pod| is_active(pod)).count();
            let ready = usize::try_from(status.ready_replicas.unwrap_or_default()).unwrap_or_default();
            let reported = usize::try_from(status.replicas).unwrap_or_default();
            let want = desired_replicas(set);
            ([have, reported, ready] != [want; 3]).then(|| {
                let name = set.metadata.name.as_deref().unwrap_or_default();
                format!("ReplicaSet {name} has {have} of {want} pods, and reports {reported}, {ready} ready")
            })
        })
    }
}
