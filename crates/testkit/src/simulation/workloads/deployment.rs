//! The Deployment workload: rollouts, scaling and deletion, within `maxSurge` and `maxUnavailable`.

use std::collections::BTreeMap;

use api::apps::v1::{Deployment, ReplicaSet};
use api::core::v1::Pod;
use api::intstr::IntOrString;
use client::Key;
use jiff::Timestamp;
use tree::json;

use super::{CheckContext, UserRequest, Workload, create, delete, patch, somewhere, template, version};
use crate::simulation::random::Random;
use crate::simulation::state::{Change, State, controller, is_active, is_ready, uid};

/// By uid.
#[derive(Default)]
pub struct Deployments(BTreeMap<String, Bounds>);

/// The loosest bounds since the cluster last converged.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    /// The maximum of replicas plus surge.
    ceiling: i32,
    /// The minimum number of pods that had to be available.
    floor: i32,
    /// Pods that became unready for reasons other than the controllers.
    lost: i32,
}

fn number(value: Option<&IntOrString>) -> i32 {
    match value {
        Some(IntOrString::Int(number)) => *number,
        _ => 0,
    }
}

fn desired_replicas(d: &Deployment) -> i32 {
    d.spec.replicas.unwrap_or(1)
}

fn bounds(d: &Deployment) -> Bounds {
    let strategy = d.spec.strategy.as_ref();
    let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
    let (surge, unavailable) = match rolling {
        Some(rolling) => (number(rolling.max_surge.as_ref()), number(rolling.max_unavailable.as_ref())),
        None => (0, i32::MAX),
    };
    Bounds {
        ceiling: desired_replicas(d) + surge,
        floor: desired_replicas(d).saturating_sub(unavailable).max(0),
        lost: 0,
    }
}

/// The UID of the Deployment that owns a pod.
fn above<'a>(state: &'a State, pod: &Pod) -> Option<&'a str> {
    let owner = controller(&pod.metadata).filter(|owner| owner.kind == "ReplicaSet")?;
    let key = Key::new(pod.metadata.namespace.as_deref().unwrap_or_default(), &owner.name);
    let set = state.get::<ReplicaSet>(&key).filter(|set| uid(&set.metadata) == owner.uid)?;
    controller(&set.metadata).map(|owner| owner.uid.as_str())
}

fn sets<'a>(state: &'a State, owner: &'a str) -> impl Iterator<Item = &'a ReplicaSet> {
    state.all::<ReplicaSet>().filter(move |set| controller(&set.metadata).is_some_and(|o| o.uid == owner))
}

fn size(set: &ReplicaSet) -> i32 {
    set.spec.replicas.unwrap_or(1)
}

impl Workload for Deployments {
    fn controller(&self) -> &'static str {
        "deployment-controller"
    }

    fn user_request(&mut self, random: &Random, state: &State) -> Option<UserRequest> {
        let (namespace, name) = (somewhere(random), *random.pick(&["web", "api"])?);
        let replicas = random.of(0..=4);
        if state.get::<Deployment>(&Key::new(namespace, name)).is_none() {
            let strategy = match random.of(0..=4) {
                0 => json!({"type": "Recreate"}),
                1 => json!({"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}),
                2 => json!({"rollingUpdate": {"maxSurge": 2, "maxUnavailable": 1}}),
                _ => json!({"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}),
            };
            return Some(create::<Deployment>(
                namespace,
                json!({"metadata": {"name": name}, "spec": {
                    "replicas": replicas, "strategy": strategy, "selector": {"matchLabels": {"app": name}},
                    "template": template(name, random), "revisionHistoryLimit": 2,
                }}),
            ));
        }
        Some(match random.of(0..=9) {
            0 => delete::<Deployment>(namespace, name, random),
            1..=3 => patch::<Deployment>(namespace, name, json!({"spec": {"replicas": replicas}})),
            _ => patch::<Deployment>(namespace, name, json!({"spec": {"template": template(name, random)}})),
        })
    }

    fn settled(&mut self, state: &State) {
        self.0 = state.all::<Deployment>().map(|d| (uid(&d.metadata).to_owned(), bounds(d))).collect();
    }

    fn check(&mut self, change: &Change, context: &CheckContext<'_>) -> Result<(), String> {
        if let Some((old, Some(d))) = change.of::<Deployment>() {
            let new = bounds(d);
            let all = self.0.entry(uid(&d.metadata).to_owned()).or_insert(new);
            all.ceiling = all.ceiling.max(new.ceiling);
            all.floor = all.floor.min(new.floor);
            // As upstream, scaling down during a rollout removes pods from each ReplicaSet proportionally,
            // ready or not.
            if sets(context.state, uid(&d.metadata)).filter(|set| size(set) > 0).count() > 1 {
                all.lost += (old.map_or(0, desired_replicas) - desired_replicas(d)).max(0);
            }
        }
        if let Some((old, Some(set))) = change.of::<ReplicaSet>()
            && size(set) > old.map_or(0, size)
            && let Some(owner) = controller(&set.metadata)
            && let Some(bounds) = self.0.get(&owner.uid)
        {
            // As upstream, a ReplicaSet whose create response was lost is not counted until the informer
            // shows it.
            let reported = sets(context.state, &owner.uid)
                .filter(|set| !context.request_log.is_create_response_lost(uid(&set.metadata)));
            let total: i32 = reported.map(size).sum();
            if total > bounds.ceiling {
                return Err(format!(
                    "the ReplicaSets of Deployment {} ask for {total} pods but at most {} were allowed",
                    owner.name, bounds.ceiling
                ));
            }
        }
        let Some((Some(old), new)) = change.of::<Pod>() else { return Ok(()) };
        if !is_ready(old) || new.is_some_and(is_ready) {
            return Ok(());
        }
        let Some(owner) = above(context.state, old) else { return Ok(()) };
        let Some(bounds) = self.0.get_mut(owner) else { return Ok(()) };
        // As upstream, a controller that has not seen a pod become ready deletes that pod first.
        let is_chosen = context.request_log.deleters(change).any(|who| who.contains("replicaset-controller"));
        if !is_chosen || context.request_log.is_any_watch_stalled() {
            bounds.lost += 1;
            return Ok(());
        }
        let ready: usize = sets(context.state, owner)
            .map(|set| context.state.pods_of(uid(&set.metadata)).filter(|pod| is_ready(pod)).count())
            .sum();
        let ready = i32::try_from(ready).unwrap_or(i32::MAX);
        if ready < bounds.floor - bounds.lost {
            return Err(format!(
                "deleting pod {} leaves {ready} ready but at least {} were required, {} of them lost",
                change.key, bounds.floor, bounds.lost
            ));
        }
        Ok(())
    }

    fn divergence(&self, state: &State, _now: Timestamp) -> Option<String> {
        state.all::<Deployment>().find_map(|d| {
            let (name, want) = (d.metadata.name.as_deref().unwrap_or_default(), desired_replicas(d));
            let status = d.status.clone().unwrap_or_default();
            let reported =
                [status.replicas, status.updated_replicas, status.ready_replicas, status.available_replicas]
                    .map(Option::unwrap_or_default);
            if status.observed_generation != d.metadata.generation || reported != [want; 4] {
                return Some(format!("Deployment {name} wants {want} and reports {reported:?}"));
            }
            let template = d.spec.template.metadata.as_ref();
            let newest =
                template.and_then(|meta| meta.annotations.as_ref()?.get("version")).map(String::as_str);
            let pods = sets(state, uid(&d.metadata)).flat_map(|set| state.pods_of(uid(&set.metadata)));
            let old = pods.filter(|pod| is_active(pod)).find(|pod| Some(version(pod)) != newest)?;
            Some(format!("Deployment {name} still has pod {:?}", old.metadata.name))
        })
    }
}
