//! Controller references: finding an object's controller, and adopting and releasing objects (upstream's
//! `ControllerRefManager`).

use std::sync::Arc;

use api::apps::v1::{DaemonSet, StatefulSet};
use api::core::v1::ReplicationController;
use api::meta::v1::{ObjectMeta, OwnerReference};
use apimachinery::labels::Selector;
use client::{BySelector, Client, Event, Kind, Patch, Store, selection};
use tree::json;

use crate::cached_pod::HasLabels;
use crate::context::{name, namespace, selector, sibling, uid};
use crate::error::ErrorContext;
use crate::workloads::{Deployment, Job, ReplicaSet};
use crate::{Error, Result};

/// The one owner that is marked as the controller.
pub(crate) fn controller_of(meta: &ObjectMeta) -> Option<&OwnerReference> {
    meta.owner_references.iter().flatten().find(|owner| owner.controller == Some(true))
}

/// An owner reference that makes `owner` the controller.
pub(crate) fn controller_ref<K: Kind>(owner: &K) -> OwnerReference {
    OwnerReference {
        api_version: K::API_VERSION.into(),
        kind: K::KIND.into(),
        name: name(owner).into(),
        uid: uid(owner).into(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    }
}

/// Indexes objects by their controller, and orphans by their namespace and each of their labels.
const INDEX: &str = "controller";

/// Prepares a store for [`owned`], [`siblings`] and [`candidates`].
pub(crate) fn index<K: Kind + HasLabels>(store: &Store<K>) {
    store.add_index(INDEX, |object| {
        let namespace = namespace(object);
        match controller_of(object.metadata()) {
            Some(owner) => vec![place(namespace, &owner.uid)],
            None => selection::places(namespace, object.labels()).chain([place(namespace, "")]).collect(),
        }
    });
}

/// The UID alone is not enough, because an object in any other namespace can name it.
fn place(namespace: &str, uid: &str) -> String {
    [namespace, uid].join("/")
}

/// The objects that an owner controls, sorted by name.
pub(crate) fn owned<O: Kind, K: Kind>(owner: &O, store: &Store<K>) -> Vec<Arc<K>> {
    store.by_index(INDEX, &place(namespace(owner), uid(owner)))
}

/// All objects with the same controller as this one, if it has a controller.
pub(crate) fn siblings<K: Kind>(object: &K, store: &Store<K>) -> Option<Vec<Arc<K>>> {
    let owner = controller_of(object.metadata())?;
    Some(store.by_index(INDEX, &place(namespace(object), &owner.uid)))
}

/// The objects that an owner controls, plus at least the orphans that its selector matches, sorted by name.
///
/// Both come from one snapshot. With two reads, an object adopted in between would be in neither, and a
/// replacement would be created.
pub(crate) fn candidates<O: Kind, K: Kind>(owner: &O, selector: &Selector, store: &Store<K>) -> Vec<Arc<K>> {
    let namespace = namespace(owner);
    let orphans =
        selection::rarest(store, INDEX, namespace, selector).unwrap_or_else(|| place(namespace, ""));
    store.by_index_any(INDEX, [place(namespace, uid(owner)), orphans].into_iter())
}

/// A kind that adopts what its selector matches.
pub(crate) trait Owner: Kind {
    /// `spec.selector`; one that is missing or invalid matches nothing.
    fn selector(&self) -> Selector;
}

macro_rules! owner {
    ($($kind:ty),+) => {
        $(impl Owner for $kind {
            fn selector(&self) -> Selector {
                self.spec.as_ref().map_or(Selector::nothing(), |spec| selector(&spec.selector))
            }
        })+
    };
}

owner!(Deployment, ReplicaSet);

impl Owner for DaemonSet {
    fn selector(&self) -> Selector {
        selector(&self.spec.selector)
    }
}

impl Owner for StatefulSet {
    fn selector(&self) -> Selector {
        selector(&self.spec.selector)
    }
}

impl Owner for Job {
    fn selector(&self) -> Selector {
        self.spec.as_ref().and_then(|spec| spec.selector.as_ref()).map_or(Selector::nothing(), selector)
    }
}

impl Owner for ReplicationController {
    fn selector(&self) -> Selector {
        self.spec
            .as_ref()
            .and_then(|spec| spec.selector.as_ref())
            .map_or(Selector::nothing(), Selector::from_set)
    }
}

/// The owners that might adopt an orphan. The index for this is built when the first orphan appears, which in
/// many clusters is never.
pub(crate) fn adopters<K: Owner, O: Kind + HasLabels>(orphan: &O, store: &Store<K>) -> Vec<Arc<K>> {
    let owners = BySelector::new(store, |owner| match owner.selector() {
        all if all.is_everything() => Selector::nothing(),
        some => some,
    });
    owners.selecting(namespace(orphan), orphan.labels())
}

/// The object of this kind that a controller reference names, if the UID still matches.
pub(crate) fn owner_of<K: Kind>(meta: &ObjectMeta, store: &Store<K>) -> Option<Arc<K>> {
    let owner = controller_of(meta).filter(|owner| owner.kind == K::KIND)?;
    store.get_key(&sibling(meta, &owner.name)).filter(|found| uid(&**found) == owner.uid)
}

/// The owners to sync after an event: the object's current owner, its previous owner and, for an orphan, all
/// that might adopt it.
pub(crate) fn affected<K: Owner, O: Kind + HasLabels>(event: &Event<O>, store: &Store<K>) -> Vec<Arc<K>> {
    let meta = event.object().metadata();
    let mut found: Vec<Arc<K>> = owner_of(meta, store).into_iter().collect();
    // A deleted orphan may have been adopted while the informer was disconnected.
    if meta.deletion_timestamp.is_some() && !matches!(event, Event::Deleted(_)) {
        return found;
    }
    if let Event::Updated { old, .. } = event {
        let before = old.metadata();
        if before.resource_version == meta.resource_version {
            return Vec::new();
        }
        if controller_of(before) != controller_of(meta) {
            found.extend(owner_of(before, store));
        } else if old.labels() == event.object().labels() {
            return found;
        }
    }
    if controller_of(meta).is_none() {
        found.extend(adopters(&**event.object(), store));
    }
    found
}

/// What an owner does with an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// The owner controls it and keeps it.
    Keep,
    /// It has no controller and matches the selector.
    Adopt,
    /// The owner controls it, but it no longer matches.
    Release,
    /// The owner leaves it alone.
    Ignore,
}

/// The rules of upstream's controller reference manager.
pub(crate) fn claim(owner: &ObjectMeta, object: &ObjectMeta, matches: bool) -> Claim {
    let leaving = owner.deletion_timestamp.is_some();
    match controller_of(object) {
        Some(controller) if Some(&controller.uid) != owner.uid.as_ref() => Claim::Ignore,
        Some(_) if matches => Claim::Keep,
        Some(_) if leaving => Claim::Ignore,
        Some(_) => Claim::Release,
        None if leaving || !matches || object.deletion_timestamp.is_some() => Claim::Ignore,
        None if owner.namespace != object.namespace => Claim::Ignore,
        None => Claim::Adopt,
    }
}

/// Keeps, adopts and releases objects. Returns those that the owner controls afterwards, in the given order.
pub(crate) async fn claim_all<O: Kind, K: Kind + HasLabels>(
    client: &Client,
    owner: &O,
    selector: &Selector,
    candidates: Vec<Arc<K>>,
) -> Result<Vec<Arc<K>>> {
    let matches = |object: &K| selector.matches_map(object.labels());
    claim_matching(client, owner, matches, candidates, None).await
}

/// [`claim_all`] for an owner that matches on more than labels, or whose objects carry a finalizer that is
/// added and removed with the reference.
pub(crate) async fn claim_matching<O: Kind, K: Kind>(
    client: &Client,
    owner: &O,
    matches: impl Fn(&K) -> bool,
    candidates: Vec<Arc<K>>,
    finalizer: Option<&str>,
) -> Result<Vec<Arc<K>>> {
    let mut claimed = Vec::new();
    let mut failed = None;
    let mut rechecked = false;
    for object in candidates {
        let matches = matches(&object);
        let mut change = match claim(owner.metadata(), object.metadata(), matches) {
            Claim::Ignore => continue,
            Claim::Keep => {
                claimed.push(object);
                continue;
            }
            Claim::Adopt => {
                if !rechecked {
                    may_adopt(client, owner).await?;
                    rechecked = true;
                }
                json!({"metadata": {"ownerReferences": [controller_ref(owner)], "uid": uid(&*object)}})
            }
            Claim::Release => json!({"metadata": {
                "ownerReferences": [{"$patch": "delete", "uid": uid(owner)}], "uid": uid(&*object)}}),
        };
        let adopts = matches;
        if let Some(finalizer) = finalizer {
            let field = if adopts { "finalizers" } else { "$deleteFromPrimitiveList/finalizers" };
            change["metadata"][field] = json!([finalizer]);
        }
        let patch = Patch::Strategic(change);
        match client.patch::<K>(namespace(&*object), name(&*object), &patch).await {
            Ok(changed) if adopts => claimed.push(Arc::new(changed)),
            Ok(_) => {}
            // It is gone, or (when releasing) another object has its name by now.
            Err(error) if error.is_not_found() || (!adopts && error.is_invalid()) => {}
            Err(error) => {
                let doing = || format!("changing the owner of {} {}", K::KIND, name(&*object));
                failed = failed.or(Err::<(), _>(error).doing(doing).err());
            }
        }
    }
    match failed {
        Some(error) => Err(error),
        None => Ok(claimed),
    }
}

/// Reads the live owner before the first adoption, because the store may be stale.
async fn may_adopt<O: Kind>(client: &Client, owner: &O) -> Result<()> {
    let what = || format!("getting {} {} before adopting", O::KIND, name(owner));
    let fresh = client.get::<O>(namespace(owner), name(owner)).await.doing(what)?;
    if uid(&fresh) != uid(owner) {
        return Err(Error::NotYet(format!(
            "{} {} was replaced by another object with the same name",
            O::KIND,
            name(owner)
        )));
    }
    if fresh.metadata().deletion_timestamp.is_some() {
        return Err(Error::NotYet(format!("{} {} has just been deleted", O::KIND, name(owner))));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use api::core::v1::Pod;

    use super::*;

    fn set() -> ReplicaSet {
        let set = json!({"metadata": {"uid": "set"}, "spec": {"selector": {"matchLabels": {"app": "db"}}}});
        tree::from_value(set).unwrap()
    }

    fn pod(name: &str, app: &str, owner: Option<&str>) -> Arc<Pod> {
        let owners = owner.map(|uid| json!([{"uid": uid, "controller": true}]));
        let pod = json!({"metadata": {"name": name, "labels": {"app": app}, "ownerReferences": owners}});
        Arc::new(tree::from_value(pod).unwrap())
    }

    #[test]
    fn candidates_are_ones_own_and_the_orphans_that_may_match() {
        let pods = Store::new();
        index(&pods);
        pods.put(pod("a", "db", None));
        pods.put(pod("b", "web", None));
        pods.put(pod("c", "web", Some("set")));
        pods.put(pod("d", "db", Some("other")));
        for (selector, expect) in [("app=db", "ac"), ("app=none", "c"), ("app", "abc")] {
            let found = candidates(&set(), &Selector::parse(selector).unwrap(), &pods);
            assert_eq!(found.iter().map(|pod| name(&**pod)).collect::<String>(), expect);
        }
    }

    #[test]
    fn what_is_being_adopted_or_released_is_found_once() {
        let (set, pods, states) = (set(), Store::new(), [pod("a", "db", None), pod("a", "db", Some("set"))]);
        index(&pods);
        pods.put(states[0].clone());
        std::thread::scope(|scope| {
            let informer =
                scope.spawn(|| (0..20_000).for_each(|turn| _ = pods.put(states[turn % 2].clone())));
            while !informer.is_finished() {
                assert_eq!(candidates(&set, &set.selector(), &pods).len(), 1);
            }
        });
    }

    #[test]
    fn the_end_of_an_orphan_concerns_who_may_have_adopted_it() {
        let sets = Store::new();
        sets.put(Arc::new(set()));
        for (app, expect) in [("db", 1), ("web", 0)] {
            let found = affected(&Event::Deleted(pod("a", app, None)), &sets);
            assert_eq!(found.len(), expect);
        }
    }

    /// Cases from upstream's `TestClaimPods`.
    #[test]
    fn claims() {
        let meta = |uid: &str, owner: Option<&str>, deleted: bool| ObjectMeta {
            uid: Some(uid.into()),
            namespace: Some("n".into()),
            owner_references: owner.map(|uid| {
                vec![OwnerReference { uid: uid.into(), controller: Some(true), ..Default::default() }]
            }),
            deletion_timestamp: deleted.then_some(api::meta::v1::Time(jiff::Timestamp::UNIX_EPOCH)),
            ..ObjectMeta::default()
        };
        let check = |owner_deleted, owned_by, object_deleted, matches, expect| {
            let got = claim(&meta("o", None, owner_deleted), &meta("x", owned_by, object_deleted), matches);
            assert_eq!(got, expect, "{owner_deleted} {owned_by:?} {object_deleted} {matches}");
        };
        check(false, Some("o"), false, true, Claim::Keep);
        check(false, Some("o"), false, false, Claim::Release);
        check(true, Some("o"), false, false, Claim::Ignore);
        check(false, Some("p"), false, true, Claim::Ignore);
        check(false, None, false, true, Claim::Adopt);
        check(false, None, true, true, Claim::Ignore);
        check(true, None, false, true, Claim::Ignore);
        check(false, None, false, false, Claim::Ignore);
    }
}
