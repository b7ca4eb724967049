//! Creates the objects of a planned undo, and gives them their owners again.
//!
//! Objects are created without owners, and before them: an operator that found no children would create new ones.

use std::collections::{BTreeMap, BTreeSet};

use client::{Client, ListParams, Patch};
use futures::{StreamExt as _, TryStreamExt as _};
use tree::{Value, json};

use super::plan::{Item, Source, would_start_empty};
use super::{CLAIM, NamespaceOutcome, NamespaceUndo, UNDO_IN_PROGRESS, backups, core, describe, resource_of};
use crate::namespace_plan::{RESTORED_FROM, built_in_kind, items, key, name, text};
use crate::undo::{create, get};
use crate::{Error, remove, restore};

const CONCURRENT_WRITES: usize = 16;

impl NamespaceUndo {
    /// Creates what is missing. An object that is refused is listed, and the others are still created.
    /// `progress` is called at each step, and regularly during a restore from a backup.
    ///
    /// # Errors
    /// If the cluster cannot be reached, or the namespace or the backup cannot be restored. A new plan goes on from there.
    pub async fn apply(
        &self,
        client: &Client,
        progress: &(dyn Fn(&str) + Sync),
    ) -> Result<NamespaceOutcome, Error> {
        let outcome = NamespaceOutcome { created: 0, missing: self.missing.clone() };
        let mut run = Run {
            client,
            undo: self,
            progress,
            uids: BTreeMap::new(),
            failed_claims: BTreeSet::new(),
            outcome,
        };
        // A Secret with a token needs its account, and a workload its Secrets and claims.
        let is_first = |item: &&Item| matches!(built_in_kind(&item.state), "Namespace" | "ServiceAccount");
        let (first, rest): (Vec<&Item>, Vec<&Item>) = self.items.iter().partition(is_first);
        run.create_all(&first).await?;
        run.restore_from_backups().await?;
        run.create_all(&rest).await?;
        run.set_owners().await?;
        let done = Patch::Merge(json!({"metadata": {"annotations": {UNDO_IN_PROGRESS: null}}}));
        client.dynamic(&core("namespaces")).patch_metadata("", &self.namespace, &done).await?;
        Ok(run.outcome)
    }
}

struct Run<'a> {
    client: &'a Client,
    undo: &'a NamespaceUndo,
    progress: &'a (dyn Fn(&str) + Sync),
    /// The metadata of each object that exists, by the uid that it had.
    uids: BTreeMap<&'a str, Value>,
    failed_claims: BTreeSet<&'a str>,
    outcome: NamespaceOutcome,
}

impl<'a> Run<'a> {
    /// One kind at a time, in the plan's order.
    async fn create_all(&mut self, items: &[&'a Item]) -> Result<(), Error> {
        for batch in items.chunk_by(|one, next| one.gvr == next.gvr).flat_map(|kind| kind.chunks(500)) {
            let mut writes = Vec::new();
            for &item in batch {
                let failed_claim =
                    item.claims.iter().find(|claim| self.failed_claims.contains(claim.as_str()));
                match (&item.source, failed_claim) {
                    (Source::Backup(_), _) => {}
                    (Source::Existing(live), _) if !is_default_account(&item.state) => {
                        self.note(item, Ok(live.clone()))
                    }
                    (_, Some(claim)) => self.note(item, Err(would_start_empty(claim))),
                    _ => writes.push(write(self.client, self.undo, item)),
                }
            }
            if !writes.is_empty() {
                (self.progress)(&format!("creating {}", batch[0].gvr.resource));
            }
            let results: Vec<_> =
                futures::stream::iter(writes).buffered(CONCURRENT_WRITES).try_collect().await?;
            for (item, result) in results {
                self.outcome.created +=
                    usize::from(result.is_ok() && !matches!(item.source, Source::Existing(_)));
                self.note(item, result);
            }
        }
        Ok(())
    }

    fn note(&mut self, item: &'a Item, result: Result<Value, String>) {
        match result {
            Ok(live) => drop(self.uids.insert(text(&item.state, "/metadata/uid"), live["metadata"].clone())),
            Err(why) => {
                self.failed_claims.extend((built_in_kind(&item.state) == CLAIM).then(|| name(&item.state)));
                self.outcome.missing.push(format!("{}: {why}", describe(&item.state)));
            }
        }
    }

    async fn restore_from_backups(&mut self) -> Result<(), Error> {
        let (undo, mut by_backup) = (self.undo, BTreeMap::<&str, Vec<&Item>>::new());
        for item in &undo.items {
            if let Source::Backup(backup) = &item.source {
                by_backup.entry(backup).or_default().push(item);
            }
        }
        for (backup, items) in by_backup {
            let keys = Vec::from_iter(items.iter().map(|item| key(&item.state)));
            let problems =
                backups::restore(self.client, (backup, &undo.namespace), &keys, self.progress).await?;
            self.outcome.missing.extend(problems);
            for kind in items.chunk_by(|one, next| one.gvr == next.gvr) {
                let api = self.client.dynamic(&kind[0].gvr);
                let listed = api.list_metadata(&undo.namespace, &ListParams::default()).await?.items;
                let live =
                    ordered::btree_map(listed.iter().map(|it| (it.metadata.name.as_deref(), &it.metadata)));
                for &item in kind {
                    let metadata = live.get(&Some(name(&item.state))).and_then(|it| tree::to_value(it).ok());
                    self.outcome.created += usize::from(metadata.is_some());
                    let live = metadata.map(|metadata| json!({"metadata": metadata}));
                    self.note(item, live.ok_or_else(|| "the backup has not restored it".to_owned()));
                }
            }
        }
        Ok(())
    }

    /// An owner that has not come back is left out, or the garbage collector would delete the object.
    async fn set_owners(&mut self) -> Result<(), Error> {
        let (client, undo) = (self.client, self.undo);
        let (resources, mut outside, mut patches) = (client.discover().await?, BTreeMap::new(), Vec::new());
        for item in undo.items.iter().filter(|item| has_owners(&item.state)) {
            let Some(live) = self.uids.get(text(&item.state, "/metadata/uid")) else { continue };
            let is_own =
                [UNDO_IN_PROGRESS, RESTORED_FROM].iter().any(|name| !live["annotations"][*name].is_null());
            if !is_own {
                continue;
            }
            let mut owners = Vec::new();
            for owner in items(&item.state, "/metadata/ownerReferences") {
                let uid = text(owner, "/uid");
                if let Some(resource) = resource_of(&resources, owner).filter(|it| !it.namespaced)
                    && !outside.contains_key(uid)
                {
                    let found = get(client, &resource.gvr, "", text(owner, "/name")).await?;
                    outside.insert(uid, (found["metadata"]["uid"] == uid).then(|| found["metadata"].clone()));
                }
                if let Some(metadata) = self.uids.get(uid).or(outside.get(uid).and_then(Option::as_ref)) {
                    let mut owner = owner.clone();
                    owner["uid"] = metadata["uid"].clone();
                    owners.push(owner);
                }
            }
            // The annotation stays until then, for the attempt that brings back the owner.
            if !owners.is_empty() {
                let metadata = json!({"ownerReferences": owners, "annotations": {UNDO_IN_PROGRESS: null}});
                patches.push(patch(client, undo, item, json!({"metadata": metadata})));
            }
        }
        let results: Vec<_> =
            futures::stream::iter(patches).buffered(CONCURRENT_WRITES).try_collect().await?;
        for (item, why) in results.into_iter().filter_map(|(item, result)| Some((item, result.err()?))) {
            self.outcome.missing.push(format!("the owners of {}: {why}", describe(&item.state)));
        }
        Ok(())
    }
}

/// The live object, or why the API server has refused it.
type WriteResult<'a> = (&'a Item, Result<Value, String>);

fn namespace_of<'a>(undo: &'a NamespaceUndo, item: &Item) -> &'a str {
    if built_in_kind(&item.state) == "Namespace" { "" } else { &undo.namespace }
}

/// Nothing can follow a refused namespace, or a lost connection.
fn classify(item: &Item, result: client::Result<Value>) -> Result<WriteResult<'_>, Error> {
    match result {
        Err(error) if error.status().is_none() || error.is_namespace_terminating() => {
            Err(Error::Request(error))
        }
        Err(error) if built_in_kind(&item.state) == "Namespace" => Err(error.into()),
        result => Ok((item, result.map_err(|error| error.to_string()))),
    }
}

async fn patch<'a>(
    client: &Client,
    undo: &NamespaceUndo,
    item: &'a Item,
    fields: Value,
) -> Result<WriteResult<'a>, Error> {
    let api = client.dynamic(&item.gvr);
    classify(item, api.patch(namespace_of(undo, item), name(&item.state), &Patch::Merge(fields), "").await)
}

async fn write<'a>(client: &Client, undo: &NamespaceUndo, item: &'a Item) -> Result<WriteResult<'a>, Error> {
    let (api, namespace) = (client.dynamic(&item.gvr), namespace_of(undo, item));
    let mut object = restore::recreated(&item.state);
    remove(&mut object, "/metadata", &["ownerReferences"]);
    if has_owners(&item.state) || namespace.is_empty() {
        object["metadata"]["annotations"][UNDO_IN_PROGRESS] = undo.revision.as_str().into();
    }
    match &item.source {
        Source::RetainedVolume(volume) => {
            object["spec"]["volumeName"] = name(volume).into();
            let holder =
                json!({"namespace": namespace, "name": name(&object), "uid": null, "resourceVersion": null});
            let version = &volume["metadata"]["resourceVersion"];
            let reserve =
                Patch::Merge(json!({"metadata": {"resourceVersion": version}, "spec": {"claimRef": holder}}));
            if let Err(error) =
                client.dynamic(&core("persistentvolumes")).patch("", name(volume), &reserve, "").await
            {
                return classify(item, Err(error));
            }
        }
        Source::EmptyVolume => {
            remove(&mut object, "/spec", &["volumeName"]);
            remove(&mut object, "/metadata/annotations", &[RESTORED_FROM]);
        }
        _ => {}
    }
    let created = match create(&api, namespace, &object).await {
        Err(error) if error.is_already_exists() => api.get(namespace, name(&object)).await,
        created => return classify(item, created),
    };
    // A controller creates this one in each new namespace, without the pull secrets that it had.
    let is_plain = |account: &Value| {
        account["imagePullSecrets"].is_null() && account["metadata"]["annotations"].is_null()
    };
    if is_default_account(&object) && created.as_ref().is_ok_and(is_plain) {
        return patch(client, undo, item, object).await;
    }
    classify(item, created)
}

fn has_owners(object: &Value) -> bool {
    items(object, "/metadata/ownerReferences").next().is_some()
}

fn is_default_account(object: &Value) -> bool {
    (built_in_kind(object), name(object)) == ("ServiceAccount", "default")
}
