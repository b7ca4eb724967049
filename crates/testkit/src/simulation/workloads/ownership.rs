//! The garbage collection workload: no object outlives its owners, and none is collected while it has one.

use std::collections::BTreeSet;

use api::core::v1::ConfigMap;
use api::meta::v1::ObjectMeta;
use client::Key;
use jiff::Timestamp;
use tree::json;

use super::{CheckContext, MAIN_NAMESPACE, UserRequest, Workload, create, delete};
use crate::simulation::random::Random;
use crate::simulation::state::{Change, State, uid};

#[derive(Default)]
pub struct Ownership {
    /// UIDs of owners whose foreground deletion was changed to another policy. The collector may have seen
    /// the earlier one.
    relented: BTreeSet<String>,
}

fn waits(meta: &ObjectMeta) -> bool {
    meta.deletion_timestamp.is_some() && meta.finalizers.iter().flatten().any(|f| f == "foregroundDeletion")
}

/// The garbage collector's service account, which identifies its requests.
const COLLECTOR: &str = "generic-garbage-collector";

impl Workload for Ownership {
    fn controller(&self) -> &'static str {
        "garbage-collector-controller"
    }

    /// A small forest of ConfigMaps, each owned by one or two of those with lower numbers.
    fn user_request(&mut self, random: &Random, state: &State) -> Option<UserRequest> {
        let number = random.of(1..=6);
        let name = format!("tree-{number}");
        if let Some(there) = state.get::<ConfigMap>(&Key::new(MAIN_NAMESPACE, &name)) {
            if there.metadata.deletion_timestamp.is_some() {
                return None;
            }
            let deletion = delete::<ConfigMap>(MAIN_NAMESPACE, &name, random);
            // An object that is recreated at once under an owner's name is a different object.
            let anew = || create::<ConfigMap>(MAIN_NAMESPACE, json!({"metadata": {"name": name}}));
            return Some(if random.chance(300) { deletion.then(anew()) } else { deletion });
        }
        let owners = (1..number).filter(|_| random.chance(500)).filter_map(|number| {
            let owner = state.get::<ConfigMap>(&Key::new(MAIN_NAMESPACE, &format!("tree-{number}")))?;
            Some(json!({"apiVersion": "v1", "kind": "ConfigMap", "name": owner.metadata.name,
                "uid": owner.metadata.uid, "blockOwnerDeletion": random.chance(500)}))
        });
        let owners: Vec<_> = owners.take(2).collect();
        Some(create::<ConfigMap>(
            MAIN_NAMESPACE,
            json!({"metadata": {"name": name, "ownerReferences": owners}}),
        ))
    }

    fn check(&mut self, change: &Change, context: &CheckContext<'_>) -> Result<(), String> {
        // Marked as deleted, or gone at once.
        let (Some(old), deleted) = (&change.old, change.new.as_ref().map(|new| &new.meta.deletion_timestamp))
        else {
            return Ok(());
        };
        if waits(&old.meta) && change.new.as_ref().is_some_and(|new| !waits(&new.meta)) {
            self.relented.insert(uid(&old.meta).to_owned());
        }
        if old.meta.deletion_timestamp.is_some() || deleted.is_some_and(Option::is_none) {
            return Ok(());
        }
        if !context.request_log.deleters(change).any(|who| who.contains(COLLECTOR)) {
            return Ok(());
        }
        // An owner in foreground deletion does not keep its dependents.
        let keeps = |owner: &str| {
            !self.relented.contains(owner)
                && context.state.everything().any(|(_, _, meta)| uid(meta) == owner && !waits(meta))
        };
        let owners = old.meta.owner_references.as_deref().unwrap_or_default();
        if owners.is_empty() || owners.iter().any(|owner| keeps(&owner.uid)) {
            return Err(format!("{} {} was collected while it had an owner", change.plural, change.key));
        }
        Ok(())
    }

    fn divergence(&self, state: &State, _now: Timestamp) -> Option<String> {
        state.everything().find_map(|(plural, key, meta)| {
            let owners = meta.owner_references.as_deref().unwrap_or_default();
            let owned = owners.is_empty() || owners.iter().any(|owner| state.has(&owner.uid));
            let why = match (&meta.deletion_timestamp, owned) {
                (Some(_), _) => "is still being deleted",
                (None, false) => "has outlived its owners",
                _ => return None,
            };
            Some(format!("{plural} {key} {why}"))
        })
    }
}
