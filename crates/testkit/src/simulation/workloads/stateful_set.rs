//! The StatefulSet workload: each ordinal exists once, starts in order, and is recreated after every loss.

use std::collections::{BTreeMap, BTreeSet};

use api::apps::v1::StatefulSet;
use api::core::v1::Pod;
use client::Key;
use jiff::Timestamp;
use tree::json;

use super::{CheckContext, MAIN_NAMESPACE, UserRequest, Workload, create, delete, patch, template, version};
use crate::simulation::random::Random;
use crate::simulation::state::{Change, State, controller, is_active, is_ready, uid};

const NAME: &str = "db";

#[derive(Default)]
pub struct StatefulSets {
    /// By UID: the maximum number of replicas since the cluster last converged.
    max_replicas: BTreeMap<String, i32>,
    /// Sets and ordinals that have been ready once.
    been_ready: BTreeSet<(String, i32)>,
    /// The sets with parallel pod management. A pod may be created after its set is gone.
    parallel: BTreeSet<String>,
}

fn desired_replicas(set: &StatefulSet) -> i32 {
    set.spec.replicas.unwrap_or(1)
}

fn ordinal(pod: &Pod) -> i32 {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    name.rsplit_once('-').and_then(|(_, number)| number.parse().ok()).unwrap_or(i32::MAX)
}

impl Workload for StatefulSets {
    fn controller(&self) -> &'static str {
        "statefulset-controller"
    }

    fn user_request(&mut self, random: &Random, state: &State) -> Option<UserRequest> {
        let replicas = random.of(0..=3);
        if state.get::<StatefulSet>(&Key::new(MAIN_NAMESPACE, NAME)).is_none() {
            let policy = random.pick(&["OrderedReady", "OrderedReady", "Parallel"]);
            return Some(create::<StatefulSet>(
                MAIN_NAMESPACE,
                json!({"metadata": {"name": NAME}, "spec": {
                    "replicas": replicas, "serviceName": NAME, "podManagementPolicy": policy,
                    "selector": {"matchLabels": {"app": NAME}}, "template": template(NAME, random),
                }}),
            ));
        }
        Some(match random.of(0..=9) {
            0 => delete::<StatefulSet>(MAIN_NAMESPACE, NAME, random),
            1..=5 => patch::<StatefulSet>(MAIN_NAMESPACE, NAME, json!({"spec": {"replicas": replicas}})),
            _ => patch::<StatefulSet>(
                MAIN_NAMESPACE,
                NAME,
                json!({"spec": {"template": template(NAME, random)}}),
            ),
        })
    }

    fn settled(&mut self, state: &State) {
        self.max_replicas = state
            .all::<StatefulSet>()
            .map(|set| (uid(&set.metadata).to_owned(), desired_replicas(set)))
            .collect();
    }

    fn check(&mut self, change: &Change, _: &CheckContext<'_>) -> Result<(), String> {
        if let Some((_, Some(set))) = change.of::<StatefulSet>() {
            let most = self.max_replicas.entry(uid(&set.metadata).to_owned()).or_default();
            *most = desired_replicas(set).max(*most);
            if set.spec.pod_management_policy.as_deref() == Some("Parallel") {
                self.parallel.insert(uid(&set.metadata).to_owned());
            }
        }
        let Some((old, Some(pod))) = change.of::<Pod>() else { return Ok(()) };
        let Some(owner) = controller(&pod.metadata).filter(|owner| owner.kind == "StatefulSet") else {
            return Ok(());
        };
        let number = ordinal(pod);
        if is_ready(pod) {
            self.been_ready.insert((owner.uid.clone(), number));
        }
        if old.is_some() {
            return Ok(());
        }
        let most = self.max_replicas.get(&owner.uid).copied().unwrap_or_default();
        if number >= most {
            return Err(format!("pod {} was created but at most {most} replicas were requested", change.key));
        }
        let skipped = (0..number).find(|before| !self.been_ready.contains(&(owner.uid.clone(), *before)));
        match skipped {
            Some(before) if !self.parallel.contains(&owner.uid) => {
                Err(format!("pod {} was created before number {before} was ever ready", change.key))
            }
            _ => Ok(()),
        }
    }

    fn divergence(&self, state: &State, _now: Timestamp) -> Option<String> {
        state.all::<StatefulSet>().find_map(|set| {
            let want = desired_replicas(set);
            let status = set.status.clone().unwrap_or_default();
            let reported = [Some(status.replicas), status.ready_replicas, status.updated_replicas];
            let reported = reported.map(Option::unwrap_or_default);
            let template = set.spec.template.metadata.as_ref();
            let newest = template.and_then(|meta| meta.annotations.as_ref()?.get("version"));
            let pods = state.pods_of(uid(&set.metadata)).filter(|pod| is_active(pod));
            let mut have: Vec<i32> =
                pods.filter(|pod| newest.is_some_and(|newest| newest == version(pod))).map(ordinal).collect();
            have.sort_unstable();
            let right = have.iter().copied().eq(0..want);
            (!right || reported != [want; 3] || status.observed_generation != set.metadata.generation)
                .then(|| format!("StatefulSet {NAME} wants {want}, has {have:?} and reports {reported:?}"))
        })
    }
}
