//! Decides from discovery which resources have an informer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use client::{ApiResource, DiscoveryResult, Event, Gvr};
use ordered::CollectOrdered;
use tokio::time::Instant;

use super::graph::Object;

/// How long an informer outlives its resource. A CRD's objects are deleted just before the CRD, and their dependents
/// are collected only if those deletions are observed.
const DRAIN_TIME: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct FollowedResources {
    /// The graph tells two informers of one resource apart by the address of the key.
    informers: BTreeMap<Arc<Gvr>, ResourceState>,
    /// The names of all CRDs.
    crds: BTreeSet<Box<str>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ResourceState {
    Served,
    /// Discovery may not show that yet.
    CrdDeleted,
    /// It has not been served at this time. Its informer is backing off, so it gets a new one if it returns.
    Interrupted(Instant),
}

pub(super) struct InformerPlan {
    pub(super) stop: Vec<Arc<Gvr>>,
    pub(super) start: Vec<Arc<Gvr>>,
    /// False if a later discovery is expected to differ, without another event.
    pub(super) is_settled: bool,
}

/// Whether to watch a resource. Each is watched once, in the server's preferred version.
fn is_followed(resource: &ApiResource) -> bool {
    let can = ["list", "watch", "delete"].iter().all(|verb| resource.can(verb));
    let events = resource.gvr.resource == "events" && matches!(&*resource.gvr.group, "" | "events.k8s.io");
    resource.preferred && can && !events
}

/// Whether both are the same resource, in any version.
pub(super) fn is_same(one: &Gvr, other: &Gvr) -> bool {
    one.group == other.group && one.resource == other.resource
}

impl FollowedResources {
    /// Records an informer that the caller has started itself.
    pub(super) fn insert(&mut self, gvr: Arc<Gvr>) {
        self.informers.insert(gvr, ResourceState::Served);
    }

    pub(super) fn crd_changed(&mut self, event: &Event<Object>, now: Instant) {
        let name = &event.object().name;
        let (before, after) = match event {
            Event::Updated { .. } => return,
            Event::Added(_) => {
                self.crds.insert(name.clone());
                (ResourceState::CrdDeleted, ResourceState::Interrupted(now))
            }
            Event::Deleted(_) => {
                self.crds.remove(name);
                (ResourceState::Served, ResourceState::CrdDeleted)
            }
        };
        for (gvr, state) in &mut self.informers {
            if *state == before && name.split_once('.') == Some((&gvr.resource, &gvr.group)) {
                *state = after;
            }
        }
    }

    /// Assumes that the plan is carried out.
    pub(super) fn plan(&mut self, discovery: &DiscoveryResult, now: Instant) -> InformerPlan {
        let served: BTreeSet<&Gvr> =
            discovery.resources.iter().filter(|r| is_followed(r)).map(|r| &r.gvr).collect_set();
        let is_obsolete = |gvr: &Arc<Gvr>, state: &mut ResourceState| {
            let since = if let ResourceState::Interrupted(since) = *state { Some(since) } else { None };
            let is_unclear = discovery.failed.contains_key(&gvr.group_version().to_string());
            if is_unclear || (since.is_none() && served.contains(&**gvr)) {
                return false;
            }
            let since = since.unwrap_or(now);
            *state = ResourceState::Interrupted(since);
            now.duration_since(since) >= DRAIN_TIME || served.iter().any(|other| is_same(gvr, other))
        };
        let stop = self.informers.extract_if(.., is_obsolete).map(|(gvr, _)| gvr).collect();
        // A resource that is watched in a version whose discovery currently fails gets no second informer.
        // Stopping that informer would remove the objects from the graph.
        let watched: BTreeSet<_> =
            self.informers.keys().map(|gvr| (&*gvr.resource, &*gvr.group)).collect_set();
        let new = served.iter().filter(|gvr| !watched.contains(&(&*gvr.resource, &*gvr.group)));
        let start: Vec<Arc<Gvr>> = new.map(|gvr| Arc::new((*gvr).clone())).collect();
        // Upstream's discovery lags behind its CRDs, and so can that of another server.
        let names: BTreeSet<_> = served.iter().map(|gvr| (&*gvr.resource, &*gvr.group)).collect_set();
        let is_settled =
            self.crds.iter().all(|crd| crd.split_once('.').is_some_and(|name| names.contains(&name)))
                && self.informers.values().all(|state| *state == ResourceState::Served);
        start.iter().for_each(|gvr| self.insert(gvr.clone()));
        InformerPlan { stop, start, is_settled }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_events_of_kubernetes_are_not_followed() {
        for (group, expect) in [("", false), ("events.k8s.io", false), ("example.com", true)] {
            let resource = ApiResource {
                gvr: Gvr::new(group, "v1", "events"),
                kind: "Event".into(),
                namespaced: true,
                verbs: ["list", "watch", "delete"].map(String::from).into(),
                subresources: Vec::new(),
                preferred: true,
            };
            assert_eq!(is_followed(&resource), expect, "{group}");
        }
    }
}
