//! The ownership graph, which is the synchronous core of the garbage collector. It turns events into UIDs to
//! process.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Deref;
use std::sync::Arc;

use api::meta::v1::{ObjectMeta, OwnerReference};
use client::{Event, Gvr, Kind};
use ordered::{CollectOrdered, StableSort};
use serde::Deserialize;
use serde::de::IgnoredAny;

pub(super) const FOREGROUND: &str = "foregroundDeletion";
pub(super) const ORPHAN: &str = "orphan";

/// The ownership data of an object, deserialized from its metadata.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(from = "PartialObject")]
pub(super) struct Object {
    pub(super) uid: Arc<str>,
    pub(super) namespace: Box<str>,
    pub(super) name: Box<str>,
    resource_version: Box<str>,
    owners: Box<[Owner]>,
    pub(super) deleting: bool,
    /// It is being deleted in the foreground, and waits for its dependents.
    pub(super) deleting_dependents: bool,
    /// It is being deleted, and its dependents are to be orphaned.
    pub(super) orphaning: bool,
}

/// A reference to an owner.
#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Owner {
    uid: Box<str>,
    name: Box<str>,
    #[serde(default)]
    block_owner_deletion: Option<bool>,
}

/// `PartialObjectMetadata`, reduced to the fields that the graph needs.
#[derive(Deserialize)]
struct PartialObject {
    metadata: Metadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[derive(Default)]
struct Metadata {
    uid: Box<str>,
    namespace: Box<str>,
    name: Box<str>,
    resource_version: Box<str>,
    owner_references: Option<Box<[Owner]>>,
    deletion_timestamp: Option<IgnoredAny>,
    finalizers: Option<Vec<Box<str>>>,
}

impl From<PartialObject> for Object {
    fn from(PartialObject { metadata }: PartialObject) -> Object {
        let deleting = metadata.deletion_timestamp.is_some();
        let has = |finalizer: &str| metadata.finalizers.iter().flatten().any(|f| **f == *finalizer);
        Object {
            deleting,
            deleting_dependents: deleting && has(FOREGROUND),
            orphaning: deleting && has(ORPHAN),
            uid: metadata.uid.into(),
            namespace: metadata.namespace,
            name: metadata.name,
            resource_version: metadata.resource_version,
            owners: metadata.owner_references.unwrap_or_default(),
        }
    }
}

impl From<&ObjectMeta> for Object {
    fn from(meta: &ObjectMeta) -> Object {
        let text = |text: &Option<String>| text.as_deref().unwrap_or_default().into();
        let owner = |owner: &OwnerReference| Owner {
            uid: owner.uid.as_str().into(),
            name: owner.name.as_str().into(),
            block_owner_deletion: owner.block_owner_deletion,
        };
        Object::from(PartialObject {
            metadata: Metadata {
                uid: text(&meta.uid),
                namespace: text(&meta.namespace),
                name: text(&meta.name),
                resource_version: text(&meta.resource_version),
                owner_references: meta.owner_references.as_ref().map(|all| all.iter().map(owner).collect()),
                deletion_timestamp: meta.deletion_timestamp.as_ref().map(|_| IgnoredAny),
                finalizers: meta
                    .finalizers
                    .as_ref()
                    .map(|all| all.iter().map(|f| f.as_str().into()).collect()),
            },
        })
    }
}

/// Converts a typed event into a graph event. `None` if the change does not affect the graph.
pub(super) fn of_typed<K: Kind>(event: &Event<K>) -> Option<Event<Object>> {
    let seen = |object: &K| Arc::new(Object::from(object.metadata()));
    Some(match event {
        Event::Added(object) => Event::Added(seen(object)),
        Event::Deleted(object) => Event::Deleted(seen(object)),
        Event::Updated { old, new } => {
            fn parts(meta: &ObjectMeta) -> impl PartialEq + '_ {
                (&meta.owner_references, &meta.deletion_timestamp, &meta.finalizers)
            }
            if parts(old.metadata()) == parts(new.metadata()) {
                return None;
            }
            Event::Updated { old: seen(old), new: seen(new) }
        }
    })
}

impl api::Read for Object {
    fn read_exactly(json: &str) -> serde_json::Result<Object> {
        serde_json::from_str(json)
    }
}

impl client::Object for Object {
    fn namespace(&self) -> &str {
        &self.namespace
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn resource_version(&self) -> &str {
        &self.resource_version
    }

    fn is_same(&self, other: &Object) -> bool {
        self.uid == other.uid
    }
}

impl Object {
    /// Whether a reference with this name, from this namespace, can refer to this object. References across
    /// namespaces are invalid.
    pub(super) fn matches_reference(&self, name: &str, namespace: &str) -> bool {
        *self.name == *name && (self.namespace.is_empty() || *self.namespace == *namespace)
    }

    pub(super) fn owner_uids(&self) -> impl Iterator<Item = &str> {
        self.owners.iter().map(|owner| &*owner.uid)
    }

    fn blocks(&self, owner: &str) -> bool {
        self.owners.iter().any(|o| *o.uid == *owner && o.block_owner_deletion == Some(true))
    }
}

/// An object, shared with the informer's store, and its resource.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) gvr: Arc<Gvr>,
    object: Arc<Object>,
}

impl Deref for Node {
    type Target = Object;

    fn deref(&self) -> &Object {
        &self.object
    }
}

/// A work queue item.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Task {
    /// Check whether this object can or must be deleted.
    Delete(Arc<str>),
    /// Orphan this object's dependents.
    Orphan(Arc<str>),
}

/// All objects by UID, and the dependents of each owner, whether that owner exists or not.
#[derive(Default)]
pub(super) struct Graph {
    nodes: HashMap<Arc<str>, Node>,
    dependents: HashMap<Box<str>, BTreeSet<Arc<str>>>,
    /// Owners whose deletion was observed. They are kept while a dependent refers to them.
    gone: BTreeMap<Arc<str>, Node>,
}

impl Graph {
    pub(super) fn get(&self, uid: &str) -> Option<&Node> {
        self.nodes.get(uid)
    }

    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// An owner that exists but is not in the graph.
    pub(super) fn unseen<'a>(&self, owners: &'a [(String, OwnerState)]) -> Option<&'a str> {
        let mut solid = owners.iter().filter(|(_, standing)| *standing == OwnerState::Solid);
        solid.find(|(uid, _)| !self.nodes.contains_key(&**uid)).map(|(uid, _)| &**uid)
    }

    /// The objects that name this owner.
    pub(super) fn dependents(&self, uid: &str) -> Vec<Node> {
        let uids = self.dependents.get(uid).into_iter().flatten();
        uids.filter_map(|uid| self.nodes.get(uid).cloned()).collect()
    }

    /// The dependents that block the owner's deletion.
    pub(super) fn blocking(&self, uid: &str) -> Vec<Node> {
        let mut dependents = self.dependents(uid);
        dependents.retain(|node| node.blocks(uid));
        dependents
    }

    /// Adds or updates an object.
    pub(super) fn put(&mut self, gvr: &Arc<Gvr>, object: &Arc<Object>) -> Vec<Task> {
        let uid = &object.uid;
        if uid.is_empty() {
            return Vec::new();
        }
        let mut tasks = Vec::new();
        self.gone.remove(&**uid);
        let before = self.nodes.insert(uid.clone(), Node { gvr: gvr.clone(), object: object.clone() });
        // Most updates are of this kind.
        if before.as_ref().is_some_and(|before| before.owners == object.owners && !object.deleting) {
            return tasks;
        }
        let owners_before = before.as_ref().map(|before| &*before.owners).unwrap_or_default();
        // An object may have tens of thousands of owner references.
        let had: BTreeSet<&str> = owners_before.iter().map(|o| &*o.uid).collect_set();
        let has: BTreeSet<&str> = object.owners.iter().map(|o| &*o.uid).collect_set();
        let blocking = object.owners.iter().filter(|o| o.block_owner_deletion == Some(true));
        let blocks: BTreeSet<&str> = blocking.map(|o| &*o.uid).collect_set();
        for owner in owners_before {
            if !has.contains(&*owner.uid) {
                self.unlink(&owner.uid, uid);
            }
            let blocked = owner.block_owner_deletion == Some(true);
            if blocked && !blocks.contains(&*owner.uid) {
                self.wake_waiting(&owner.uid, &mut tasks);
            }
        }
        for owner in &object.owners {
            if had.contains(&*owner.uid) {
                continue;
            }
            self.dependents.entry(owner.uid.clone()).or_default().insert(uid.clone());
            // If an owner is missing or being deleted, this object may have to be deleted too.
            let stays =
                |o: &Node| !o.deleting_dependents && o.matches_reference(&owner.name, &object.namespace);
            let leaving = !self.nodes.get(&*owner.uid).is_some_and(stays);
            if leaving && !tasks.contains(&Task::Delete(uid.clone())) {
                tasks.push(Task::Delete(uid.clone()));
            }
        }
        let was = |flag: fn(&Node) -> bool| before.as_ref().is_some_and(flag);
        if object.orphaning && !was(|b| b.orphaning) {
            tasks.push(Task::Orphan(uid.clone()));
        }
        if object.deleting_dependents && !was(|b| b.deleting_dependents) {
            tasks.extend(self.dependents(uid).into_iter().map(|node| Task::Delete(node.uid.clone())));
            tasks.push(Task::Delete(uid.clone()));
            // Owners that wait for this object must see that it waits too, because that may form a cycle.
        }
        tasks
    }

    /// Records the deletion of an object.
    pub(super) fn deleted(&mut self, uid: &str) -> Vec<Task> {
        if self.dependents.contains_key(uid)
            && let Some(node) = self.nodes.get(uid)
        {
            self.gone.insert(node.uid.clone(), node.clone());
        }
        self.remove(uid)
    }

    /// Whether the deletion of the referenced owner was observed.
    pub(super) fn was_deleted(&self, owner: &OwnerReference, namespace: &str) -> bool {
        self.gone.get(owner.uid.as_str()).is_some_and(|node| node.matches_reference(&owner.name, namespace))
    }

    /// Removes an object that was deleted or is no longer watched.
    pub(super) fn remove(&mut self, uid: &str) -> Vec<Task> {
        let mut tasks = Vec::new();
        if let Some(node) = self.nodes.remove(uid) {
            for owner in &node.owners {
                self.unlink(&owner.uid, uid);
                self.wake_waiting(&owner.uid, &mut tasks);
            }
        }
        tasks.extend(self.dependents(uid).into_iter().map(|node| Task::Delete(node.uid.clone())));
        tasks
    }

    /// The objects that were last put with this very `Arc`, that is, by one informer.
    pub(super) fn of(&self, gvr: &Arc<Gvr>) -> Vec<Arc<str>> {
        let own = self.nodes.iter().filter(|(_, node)| Arc::ptr_eq(&node.gvr, gvr));
        let mut uids: Vec<_> = own.map(|(uid, _)| uid.clone()).collect();
        uids.stable_sort();
        uids
    }

    fn wake_waiting(&self, owner: &str, tasks: &mut Vec<Task>) {
        if self.nodes.get(owner).is_some_and(|o| o.deleting_dependents) {
            tasks.push(Task::Delete(owner.into()));
        }
    }

    fn unlink(&mut self, owner: &str, uid: &str) {
        if let Some(dependents) = self.dependents.get_mut(owner) {
            dependents.remove(uid);
            if dependents.is_empty() {
                self.dependents.remove(owner);
                self.gone.remove(owner);
            }
        }
    }
}

/// The state of an owner, from the point of view of a dependent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnerState {
    /// It exists and is not waiting for its dependents.
    Solid,
    /// It does not exist.
    Absent,
    /// It is being deleted in the foreground, and waits for its dependents.
    Waiting,
}

/// What to do with an object, given the states of its owners.
#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    /// Leave it unchanged.
    Keep,
    /// Keep it, but remove its references to these owners.
    Forget(Vec<String>),
    /// Delete it with this propagation policy. `unblock` first clears `blockOwnerDeletion` on its references,
    /// to break a cycle.
    Delete { policy: &'static str, unblock: bool },
}

/// Decides what to do with an object. `meta` is the live object's, `owners` are its references with their
/// states, and `dependents` come from the graph.
pub(super) fn decide(meta: &ObjectMeta, owners: &[(String, OwnerState)], dependents: &[Node]) -> Verdict {
    let with =
        |standing: OwnerState| owners.iter().filter(move |(_, s)| *s == standing).map(|(uid, _)| uid.clone());
    if with(OwnerState::Solid).next().is_some() {
        let gone: Vec<String> = with(OwnerState::Absent).chain(with(OwnerState::Waiting)).collect();
        return if gone.is_empty() { Verdict::Keep } else { Verdict::Forget(gone) };
    }
    if owners.is_empty() {
        return Verdict::Keep;
    }
    if with(OwnerState::Waiting).next().is_some() && !dependents.is_empty() {
        let circle = dependents.iter().any(|node| node.deleting_dependents);
        return Verdict::Delete { policy: "Foreground", unblock: circle };
    }
    let has = |finalizer: &str| meta.finalizers.iter().flatten().any(|f| f == finalizer);
    let policy = match () {
        () if has(ORPHAN) => "Orphan",
        () if has(FOREGROUND) => "Foreground",
        () => "Background",
    };
    Verdict::Delete { policy, unblock: false }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cached_pod::Pod;
    use tree::json;

    /// The object as deserialized from a response.
    fn object(meta: &ObjectMeta) -> Arc<Object> {
        tree::from_value::<Object>(json!({"metadata": meta})).unwrap().into()
    }

    fn meta(uid: &str, owners: &[&str], finalizer: Option<&str>) -> ObjectMeta {
        ObjectMeta {
            uid: Some(uid.into()),
            name: Some(uid.into()),
            owner_references: Some(
                owners
                    .iter()
                    .map(|owner| OwnerReference {
                        uid: owner.trim_end_matches('!').into(),
                        name: owner.trim_end_matches('!').into(),
                        block_owner_deletion: Some(owner.ends_with('!')),
                        ..OwnerReference::default()
                    })
                    .collect(),
            ),
            deletion_timestamp: finalizer.map(|_| api::meta::v1::Time(jiff::Timestamp::UNIX_EPOCH)),
            finalizers: finalizer.map(|f| vec![f.to_owned()]),
            ..ObjectMeta::default()
        }
    }

    #[test]
    fn pods_that_others_follow() {
        let pod = |change: tree::Value| {
            let mut pod = json!({"metadata": {"uid": "u", "name": "p", "namespace": "n", "resourceVersion": "1",
                "ownerReferences": [{"apiVersion": "v1", "kind": "Thing", "uid": "o", "name": "o"}]}});
            json_patch(&mut pod, change);
            Arc::new(tree::from_value::<Pod>(pod).unwrap())
        };
        let same = pod(json!({}));
        let Some(Event::Added(seen)) = of_typed(&Event::Added(same.clone())) else { panic!() };
        assert_eq!(*seen, *object(&same.metadata));
        let check = |change: tree::Value, expect: bool| {
            let event = Event::Updated { old: same.clone(), new: pod(change.clone()) };
            assert_eq!(of_typed(&event).is_some(), expect, "{change}");
        };
        check(json!({"resourceVersion": "2", "labels": {"a": "b"}}), false);
        check(json!({"ownerReferences": null}), true);
        check(json!({"finalizers": [FOREGROUND]}), true);
        check(json!({"deletionTimestamp": "2026-01-01T00:00:00Z"}), true);
    }

    fn json_patch(pod: &mut tree::Value, change: tree::Value) {
        for (field, value) in change.as_object().unwrap() {
            pod["metadata"][field] = value.clone();
        }
    }

    #[test]
    fn owners_that_were_not_seen() {
        let mut graph = Graph::default();
        graph.put(&Arc::new(Gvr::new("", "v1", "things")), &object(&meta("a", &[], None)));
        let check = |owners: &[(&str, OwnerState)], expect: Option<&str>| {
            let owners: Vec<_> =
                owners.iter().map(|(uid, standing)| ((*uid).to_owned(), *standing)).collect();
            assert_eq!(graph.unseen(&owners), expect);
        };
        check(&[("a", OwnerState::Solid)], None);
        check(&[("a", OwnerState::Solid), ("b", OwnerState::Solid)], Some("b"));
        check(&[("a", OwnerState::Solid), ("b", OwnerState::Absent)], None);
    }

    /// Cases from upstream's `TestConflictingData`.
    #[test]
    fn references_into_other_namespaces() {
        let check = |owner: &str, dependent: &str, named: &str, expect: usize| {
            let mut graph = Graph::default();
            let gvr = Arc::new(Gvr::new("", "v1", "things"));
            let place = |uid: &str, owners: &[&str], space: &str| ObjectMeta {
                namespace: Some(space.to_owned()),
                ..meta(uid, owners, None)
            };
            graph.put(&gvr, &object(&place("a", &[], owner)));
            let mut meta = place("b", &["a"], dependent);
            meta.owner_references.as_mut().unwrap()[0].name = named.into();
            assert_eq!(graph.put(&gvr, &object(&meta)).len(), expect, "{owner} {dependent} {named}");
        };
        check("n", "n", "a", 0);
        check("", "n", "a", 0);
        check("m", "n", "a", 1);
        check("m", "", "a", 1);
        check("n", "n", "other", 1);
    }

    /// `+uid:owner,owner!:finalizer` adds an object, and `-uid` removes it.
    fn check(events: &[&str], expect: &[&str]) {
        let mut graph = Graph::default();
        let gvr = Arc::new(Gvr::new("", "v1", "things"));
        let mut tasks = Vec::new();
        for event in events {
            tasks = match event.strip_prefix('-') {
                Some(uid) => graph.remove(uid),
                None => {
                    let mut parts = event[1..].split(':');
                    let uid = parts.next().unwrap();
                    let owners: Vec<&str> =
                        parts.next().unwrap_or_default().split(',').filter(|o| !o.is_empty()).collect();
                    graph.put(&gvr, &object(&meta(uid, &owners, parts.next())))
                }
            };
        }
        let text: Vec<String> = tasks
            .iter()
            .map(|task| match task {
                Task::Delete(uid) => format!("delete {uid}"),
                Task::Orphan(uid) => format!("orphan {uid}"),
            })
            .collect();
        assert_eq!(text, expect, "{events:?}");
    }

    /// Cases from upstream's `TestProcessEvent`.
    #[test]
    fn what_events_lead_to() {
        check(&["+a", "+b:a"], &[]);
        check(&["+b:a"], &["delete b"]);
        check(&["+b:a", "+a"], &[]);
        check(&["+a", "+b:a", "+c:b", "-a"], &["delete b"]);
        check(&["+a", "+b:a!", "+a::foregroundDeletion"], &["delete b", "delete a"]);
        check(&["+a", "+b:a!", "+a::foregroundDeletion", "-b"], &["delete a"]);
        check(&["+a", "+b:a!", "+a::foregroundDeletion", "+b:a"], &["delete a"]);
        check(&["+a", "+b:a", "+a::orphan"], &["orphan a"]);
        check(&["+a", "+b:a", "+a::orphan", "+b"], &[]);
        check(&["+a", "+b:a", "+b", "-a"], &[]);
        check(&["+a::foregroundDeletion", "+b:a!"], &["delete b"]);
    }

    #[test]
    fn verdicts() {
        use OwnerState::*;
        let gone = |policy| Verdict::Delete { policy, unblock: false };
        let check = |finalizer: Option<&str>,
                     owners: &[(&str, OwnerState)],
                     dependents: &[Option<&str>],
                     expect: Verdict| {
            let owners: Vec<_> =
                owners.iter().map(|(uid, standing)| ((*uid).to_owned(), *standing)).collect();
            let dependents: Vec<_> = dependents
                .iter()
                .map(|f| Node { gvr: Arc::new(Gvr::new("", "v1", "x")), object: object(&meta("d", &[], *f)) })
                .collect();
            assert_eq!(decide(&meta("x", &[], finalizer), &owners, &dependents), expect);
        };
        check(None, &[], &[], Verdict::Keep);
        check(None, &[("a", Solid)], &[], Verdict::Keep);
        check(
            None,
            &[("a", Solid), ("b", Absent), ("c", Waiting)],
            &[],
            Verdict::Forget(vec!["b".into(), "c".into()]),
        );
        check(None, &[("a", Absent)], &[None], gone("Background"));
        check(None, &[("a", Waiting)], &[], gone("Background"));
        check(None, &[("a", Waiting)], &[None], gone("Foreground"));
        check(
            None,
            &[("a", Waiting)],
            &[Some(FOREGROUND)],
            Verdict::Delete { policy: "Foreground", unblock: true },
        );
        check(Some(ORPHAN), &[("a", Absent)], &[], gone("Orphan"));
    }
}
