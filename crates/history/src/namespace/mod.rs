//! Brings back a deleted namespace with its objects.
//!
//! `deletion` reads their last states from the history, and `backups` finds the Secrets and the volumes' data, which
//! the history lacks. `plan` decides where each object comes from, and `apply` creates them.
//!
//! **Invariants.** An object that exists stays as it is, so an undo that was cut off can be run again. A claim gets
//! an empty volume only if the user asks for that, and until it exists, nothing is created that would create it.

mod apply;
mod backups;
mod deletion;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use client::{ApiResource, Client, Gvr, ListParams};
use ordered::CollectOrdered;
use serde::Serialize;
use tree::{Value, json};

use self::deletion::Deletion;
use self::plan::{Inventory, Item};
use crate::Error;
use crate::namespace_plan::{name, text};
use crate::undo::{Revisions, cannot, get};

/// The revision of the deletion. It is on the namespace until its undo ends, and on an object until that has its
/// owners again.
pub const UNDO_IN_PROGRESS: &str = "corten.dev/undo-in-progress";
const CLAIM: &str = "PersistentVolumeClaim";

/// What comes back, and what does not. Objects are named as for kubectl: `deployment/web`.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NamespaceUndo {
    /// Of the namespace's deletion.
    pub revision: String,
    /// When the deletion began, in RFC 3339.
    pub deleted: String,
    /// For each source, such as "from the history", the names of the objects of each kind.
    pub sources: BTreeMap<String, BTreeMap<String, Vec<String>>>,
    /// How many objects exist already.
    pub existing: usize,
    /// What cannot come back, each with the reason.
    pub missing: Vec<String>,
    /// Whether the data of a claim is nowhere, so that only an empty volume can take its place.
    pub has_lost_volumes: bool,
    pub warnings: Vec<String>,
    /// Whether an earlier attempt has left something to write, even if all objects exist.
    pub is_unfinished: bool,
    #[serde(skip)]
    namespace: String,
    /// In the order of their creation.
    #[serde(skip)]
    items: Vec<Item>,
}

#[derive(Debug, Default, Serialize)]
pub struct NamespaceOutcome {
    pub created: usize,
    /// What has not come back, each with the reason.
    pub missing: Vec<String>,
}

impl NamespaceUndo {
    pub fn has_work(&self) -> bool {
        self.is_unfinished || !self.sources.is_empty()
    }
}

/// Plans the return of a namespace with its objects. Writes nothing.
///
/// `None` if this is an undo of the Namespace object alone, for [`crate::plan_undo`]: the revisions name another
/// change than its deletion, or the user is no cluster administrator.
pub async fn plan_namespace_undo(
    client: &Client,
    namespace: &str,
    revisions: Revisions<'_>,
    empty_volumes: bool,
) -> Result<Option<NamespaceUndo>, Error> {
    revisions.validate()?;
    let live = get(client, &core("namespaces"), "", namespace).await?;
    if !live["metadata"]["deletionTimestamp"].is_null() {
        return Err(cannot(format!(
            "the namespace is still being deleted, which cannot be stopped; bring it back once it is gone. \
             `kubectl describe namespace {namespace}` shows what it waits for"
        )));
    }
    if revisions.to.is_some() || !is_administrator(client).await? {
        return Ok(None);
    }
    let Some(deletion) = deletion::read(client, namespace, &live, revisions).await? else { return Ok(None) };
    let inventory = inventory(client, &deletion, live).await?;
    let backups = backups::find(client, &deletion, &inventory).await?;
    plan::plan(&deletion, &inventory, &backups, empty_volumes).map(Some)
}

/// To any other user, the history would show only a part of the objects, and not say so.
async fn is_administrator(client: &Client) -> Result<bool, Error> {
    let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": {"verb": "*", "group": "*", "resource": "*"}}});
    let reviews = client.dynamic(&Gvr::new("authorization.k8s.io", "v1", "selfsubjectaccessreviews"));
    Ok(reviews.create("", &review).await?["status"]["allowed"] == true)
}

async fn inventory(client: &Client, deletion: &Deletion, live: Value) -> Result<Inventory, Error> {
    let resources = client.discover().await?;
    let (mut objects, all) = (BTreeMap::new(), ListParams::default());
    let used = deletion.objects.iter().filter_map(|object| resource_of(&resources, object));
    let mut used = ordered::btree_map(used.map(|resource| (resource.gvr.clone(), resource.kind.as_str())));
    used.extend([(core("secrets"), "Secret"), (core("persistentvolumeclaims"), CLAIM)]);
    used.retain(|_, kind| !live.is_null() && *kind != "Namespace");
    for (gvr, kind) in used {
        for listed in client.dynamic(&gvr).list_metadata(name(&deletion.namespace), &all).await?.items {
            let metadata = tree::to_value(listed.metadata).map_err(client::Error::request)?;
            let object = json!({"metadata": metadata});
            objects.insert((gvr.group.to_string(), kind.to_owned(), name(&object).to_owned()), object);
        }
    }
    if !live.is_null() {
        objects.insert(id(&deletion.namespace), live);
    }
    let names = ordered::btree_set(deletion.objects.iter().map(|object| text(object, "/spec/volumeName")));
    let volumes = client.dynamic(&core("persistentvolumes")).list("", &all).await?.items;
    let volumes = volumes.into_iter().filter(|volume| names.contains(name(volume)));
    let volumes = volumes.map(|volume| (name(&volume).to_owned(), volume)).collect_map();
    Ok(Inventory { resources, objects, volumes })
}

fn core(resource: &str) -> Gvr {
    Gvr::new("", "v1", resource)
}

/// An object's group, kind and name.
type Id = (String, String, String);

fn group_and_version(object: &Value) -> (&str, &str) {
    let api_version = text(object, "/apiVersion");
    api_version.rsplit_once('/').unwrap_or(("", api_version))
}

fn id(object: &Value) -> Id {
    (group_and_version(object).0.to_owned(), text(object, "/kind").to_owned(), name(object).to_owned())
}

fn core_id(kind: &str, name: &str) -> Id {
    (String::new(), kind.to_owned(), name.to_owned())
}

/// For an object or a reference to one.
fn resource_of<'a>(resources: &'a [ApiResource], object: &Value) -> Option<&'a ApiResource> {
    let ((group, version), kind) = (group_and_version(object), text(object, "/kind"));
    resources.iter().find(|it| it.kind == kind && it.gvr.group == group && it.gvr.version == version)
}

fn describe(object: &Value) -> String {
    format!("{}/{}", text(object, "/kind").to_lowercase(), name(object))
}
