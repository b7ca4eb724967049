//! Decides where each object of a deleted namespace comes from, and what cannot come back. Pure.

use std::collections::{BTreeMap, BTreeSet};

use client::{ApiResource, Gvr};
use ordered::CollectOrdered;
use tree::{Value, json};

use super::backups::{Backup, Backups};
use super::deletion::Deletion;
use super::{CLAIM, Id, NamespaceUndo, UNDO_IN_PROGRESS, core_id, describe, id, resource_of};
use crate::Error;
use crate::namespace_plan::{RESTORED_FROM, built_in_kind, items, name, refusal, select, text};
use crate::undo::cannot;

/// The Job controller removes it from a pod that has finished.
const JOB_TRACKING: &str = "batch.kubernetes.io/job-tracking";
/// The fields with which a pod names an object, by the pointer to its name.
const REFERENCES: [(&str, &str); 8] = [
    ("/configMap/name", "ConfigMap"),
    ("/configMapKeyRef/name", "ConfigMap"),
    ("/configMapRef/name", "ConfigMap"),
    ("/persistentVolumeClaim/claimName", CLAIM),
    ("/secret/secretName", "Secret"),
    ("/secretKeyRef/name", "Secret"),
    ("/secretRef/name", "Secret"),
    ("/serviceAccountName", "ServiceAccount"),
];

/// What the cluster has today.
#[derive(Default)]
pub struct Inventory {
    pub resources: Vec<ApiResource>,
    /// The metadata of the namespace and of its objects.
    pub objects: BTreeMap<Id, Value>,
    /// The PersistentVolumes of the deleted claims that are still there, by name.
    pub volumes: BTreeMap<String, Value>,
}

#[derive(Clone, Debug)]
pub enum Source {
    /// With its metadata.
    Existing(Value),
    History,
    /// A claim for this PersistentVolume, whose data is newer than any backup's.
    RetainedVolume(Value),
    EmptyVolume,
    /// With its ID.
    Backup(String),
}

#[derive(Debug)]
pub struct Item {
    pub state: Value,
    pub gvr: Gvr,
    pub source: Source,
    /// The claims that its controller would create, empty, if they were missing.
    pub claims: BTreeSet<String>,
}

pub fn plan(
    deletion: &Deletion,
    inventory: &Inventory,
    backups: &Backups,
    empty_volumes: bool,
) -> Result<NamespaceUndo, Error> {
    if let Some(error) = backups.error.as_ref().filter(|_| empty_volumes && backups.is_unreadable) {
        return Err(cannot(format!("no empty volume is created while a backup may have the data: {error}")));
    }
    let undo = NamespaceUndo {
        revision: deletion.revision.clone(),
        deleted: deletion.began().to_owned(),
        namespace: name(&deletion.namespace).to_owned(),
        missing: deletion.unreadable.clone(),
        warnings: deletion.warnings.clone(),
        ..NamespaceUndo::default()
    };
    let mut planner = Planner {
        inventory,
        backups,
        empty_volumes,
        lost_claims: BTreeSet::new(),
        awaits_secret: false,
        undo,
    };
    let mut all = [std::slice::from_ref(&deletion.namespace), &deletion.objects].concat();
    crate::remove(&mut all[0], "/metadata", &["deletionTimestamp"]);
    if deletion.is_incomplete {
        planner.add_expired(&mut all);
    }
    let (mut claims, running_jobs) = (claims_by_creator(&all), running_jobs(&all));
    let mut finished = Vec::new();
    for object in select(&all, name(&deletion.namespace)) {
        if may_have_finished(object, &running_jobs) && !inventory.objects.contains_key(&id(object)) {
            finished.push(describe(object));
        } else {
            planner.add(object, claims.remove(text(object, "/metadata/uid")).unwrap_or_default());
        }
    }
    let mut undo = planner.undo;
    if let Some(live) = inventory.objects.get(&id(&deletion.namespace))
        && live["metadata"]["annotations"][UNDO_IN_PROGRESS].is_null()
        && !undo.sources.is_empty()
    {
        undo.warnings.push(format!(
            "the namespace was created again at {}: it keeps its present labels, and its present users get these objects",
            text(live, "/metadata/creationTimestamp")
        ));
    }
    undo.warnings.extend(backups.error.clone().filter(|_| !undo.missing.is_empty()));
    if !finished.is_empty() {
        undo.warnings.push(format!(
            "these may have finished, and do not run again unless you undo each one's deletion: {}",
            finished.join(", ")
        ));
    }
    Ok(undo)
}

struct Planner<'a> {
    inventory: &'a Inventory,
    backups: &'a Backups,
    empty_volumes: bool,
    lost_claims: BTreeSet<String>,
    /// Whether a Secret is missing that a later attempt may find in a backup.
    awaits_secret: bool,
    undo: NamespaceUndo,
}

impl Planner<'_> {
    /// Secrets and claims must be added before the objects that would create them.
    fn add(&mut self, object: &Value, claims: BTreeSet<String>) {
        let what = describe(object);
        let Some(resource) = resource_of(&self.inventory.resources, object) else {
            let api_version = text(object, "/apiVersion");
            return self.undo.missing.push(format!("{what}: the cluster does not serve it in {api_version}"));
        };
        let source = match self.inventory.objects.get(&id(object)) {
            Some(live) => Ok(self.existing(object, live)),
            None => match claims.iter().find(|claim| self.lost_claims.contains(*claim)) {
                Some(claim) => Err(would_start_empty(claim)),
                None => self.source(object),
            },
        };
        let (source, title) = match source {
            Ok(found) => found,
            Err(why) => return self.undo.missing.push(format!("{what}: {why}")),
        };
        if !title.is_empty() {
            let kinds = self.undo.sources.entry(title).or_default();
            kinds.entry(resource.kind.clone()).or_default().push(name(object).to_owned());
        }
        self.undo.items.push(Item { state: object.clone(), gvr: resource.gvr.clone(), source, claims });
    }

    fn existing(&mut self, object: &Value, live: &Value) -> (Source, String) {
        let annotations = &live["metadata"]["annotations"];
        self.undo.existing += 1;
        self.undo.is_unfinished |= !annotations[UNDO_IN_PROGRESS].is_null();
        let volume = self.inventory.volumes.get(text(object, "/spec/volumeName"));
        let has_old_volume = volume
            .is_some_and(|it| [text(live, "/metadata/uid"), ""].contains(&text(it, "/spec/claimRef/uid")));
        let lacks_data = is_bound_claim(object) && !has_old_volume && annotations[RESTORED_FROM].is_null();
        if lacks_data && !self.empty_volumes {
            self.undo.missing.push(format!(
                "{}: it exists with another volume, and lacks its data; delete it and its workload, and undo again",
                describe(object)
            ));
        }
        (Source::Existing(live.clone()), String::new())
    }

    /// With its title, or why there is none.
    fn source(&mut self, object: &Value) -> Result<(Source, String), String> {
        let from = |backup: &Backup| (Source::Backup(backup.id.clone()), format!("from {}", backup.title()));
        let backup = self.backups.all.iter().find(|backup| backup.has(object));
        if let Some(why) = refusal(object) {
            return Err(why.to_owned());
        }
        if self.awaits_secret && built_in_kind(object).is_empty() {
            return Err(
                "its operator could replace a missing Secret, and the backups cannot be read".to_owned()
            );
        }
        if built_in_kind(object) == "Secret" {
            self.awaits_secret |= backup.is_none() && self.backups.is_unreadable;
            let backup =
                backup.ok_or_else(|| format!("the history keeps no values, and {}", self.no_backup()))?;
            if self.backups.changed_secrets.contains(name(object)) {
                self.undo
                    .warnings
                    .push(format!("{} gets older values: it changed after the backup", describe(object)));
            }
            return Ok(from(backup));
        }
        if !is_bound_claim(object) {
            return Ok((Source::History, "from the history".to_owned()));
        }
        if let Some(volume) = self.retained_volume(object) {
            return Ok((Source::RetainedVolume(volume.clone()), "with their retained volumes".to_owned()));
        }
        match backup {
            Some(backup) => Ok(from(backup)),
            None if self.empty_volumes => Ok((Source::EmptyVolume, "with empty volumes".to_owned())),
            None => {
                self.lose_claim(name(object));
                Err(format!("its volume is gone, and {}", self.no_backup()))
            }
        }
    }

    fn lose_claim(&mut self, name: &str) {
        self.lost_claims.insert(name.to_owned());
        self.undo.has_lost_volumes = !self.backups.is_unreadable;
    }

    fn no_backup(&self) -> String {
        match (&self.backups.error, self.backups.all.first()) {
            (Some(_), _) if self.backups.is_unreadable => "the backups cannot be read".to_owned(),
            (_, Some(backup)) => format!("{} does not have it", backup.title()),
            _ => "there is no backup of the namespace".to_owned(),
        }
    }

    /// The claim's volume, unless it is erased, is about to be deleted, or belongs to another claim.
    fn retained_volume(&self, claim: &Value) -> Option<&Value> {
        let volume = self.inventory.volumes.get(text(claim, "/spec/volumeName"))?;
        let (holder, policy) =
            (&volume["spec"]["claimRef"], text(volume, "/spec/persistentVolumeReclaimPolicy"));
        let is_reserved =
            holder["name"] == name(claim) && holder["namespace"] == claim["metadata"]["namespace"];
        let is_free = match holder["uid"].as_str() {
            Some(uid) => uid == text(claim, "/metadata/uid") && policy == "Retain",
            None => (holder.is_null() || is_reserved) && policy != "Recycle",
        };
        (is_free && volume["metadata"]["deletionTimestamp"].is_null()).then_some(volume)
    }

    /// For a history that lacks the first deletions: adds the backup's Secrets and claims that it does not have, and
    /// lists the other objects that are known to be missing, because a workload refers to them.
    fn add_expired(&mut self, all: &mut Vec<Value>) {
        let namespace = self.undo.namespace.clone();
        let mut known = ordered::btree_set(all.iter().map(id));
        for (key, uid) in self.backups.all.first().into_iter().flat_map(|backup| &backup.contents) {
            let (kind, name) = key.split_once('/').unwrap_or_default();
            if known.insert(core_id(kind, name)) {
                let metadata = json!({"namespace": namespace, "name": name, "uid": uid});
                all.push(json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": {"volumeName": "?"}}));
            }
        }
        let mut referred = BTreeSet::new();
        for object in all.iter() {
            collect_references(&object["spec"], &mut referred);
            referred.extend(claims_of_templates(object).map(|name| core_id(CLAIM, &name)));
        }
        known.extend([core_id("ServiceAccount", "default"), core_id("ConfigMap", "kube-root-ca.crt")]);
        for absent in
            referred.iter().filter(|it| !known.contains(*it) && !self.inventory.objects.contains_key(*it))
        {
            let (_, kind, name) = absent;
            self.undo
                .missing
                .push(format!("{}/{name}: it has expired from the history", kind.to_lowercase()));
            if kind == CLAIM && !self.empty_volumes {
                self.lose_claim(name);
            }
        }
        self.undo.missing.push(format!(
            "any other object that was deleted first: the history lacks the beginning of the deletion. \
             `corten backup restore --namespace {namespace}` adds those that a backup has"
        ));
    }
}

pub fn would_start_empty(claim: &str) -> String {
    format!("it would start on an empty volume in place of persistentvolumeclaim/{claim}")
}

fn is_bound_claim(object: &Value) -> bool {
    built_in_kind(object) == CLAIM && !text(object, "/spec/volumeName").is_empty()
}

fn collect_references(value: &Value, found: &mut BTreeSet<Id>) {
    if let Some(fields) = value.as_object() {
        found.extend(
            REFERENCES.iter().filter_map(|(at, kind)| Some(core_id(kind, value.pointer(at)?.as_str()?))),
        );
        fields.values().for_each(|field| collect_references(field, found));
    }
    items(value, "").for_each(|item| collect_references(item, found));
}

/// The claims of a StatefulSet's replicas.
fn claims_of_templates(object: &Value) -> impl Iterator<Item = String> {
    /// More pods than a cluster can run.
    const MAX_REPLICAS: i64 = 10_000;
    let first = object["spec"]["ordinals"]["start"].as_i64().unwrap_or(0);
    let replicas = object["spec"]["replicas"].as_i64().unwrap_or(1).min(MAX_REPLICAS);
    let templates =
        items(object, "/spec/volumeClaimTemplates").filter(|_| built_in_kind(object) == "StatefulSet");
    templates.flat_map(move |it| {
        (first..first + replicas).map(move |n| format!("{}-{}-{n}", name(it), name(object)))
    })
}

fn owner_uids(object: &Value) -> impl Iterator<Item = &str> {
    items(object, "/metadata/ownerReferences").map(|owner| text(owner, "/uid"))
}

/// By uid, the StatefulSets and custom resources that own a claim or a pod that mounts it, however indirectly. Any
/// other workload only waits for a missing claim.
fn claims_by_creator(all: &[Value]) -> BTreeMap<&str, BTreeSet<String>> {
    let by_uid = ordered::btree_map(all.iter().map(|object| (text(object, "/metadata/uid"), object)));
    let mut creators = BTreeMap::<_, BTreeSet<_>>::new();
    for object in all {
        let mounts =
            items(object, "/spec/volumes").filter_map(|it| it["persistentVolumeClaim"]["claimName"].as_str());
        let claims = match built_in_kind(object) {
            CLAIM => vec![name(object).to_owned()],
            "Pod" => mounts.map(str::to_owned).collect(),
            _ => claims_of_templates(object).collect(),
        };
        let (mut pending, mut visited) = (vec![text(object, "/metadata/uid")], BTreeSet::new());
        while let Some(uid) = pending.pop().filter(|_| !claims.is_empty()) {
            let Some(owner) = by_uid.get(uid).filter(|_| visited.insert(uid)) else { continue };
            if matches!(built_in_kind(owner), "StatefulSet" | "") {
                creators.entry(uid).or_default().extend(claims.iter().cloned());
            }
            pending.extend(owner_uids(owner));
        }
    }
    creators
}

fn running_jobs(all: &[Value]) -> BTreeSet<&str> {
    let is_tracked = |pod: &&Value| items(pod, "/metadata/finalizers").any(|it| *it == JOB_TRACKING);
    all.iter().filter(is_tracked).flat_map(owner_uids).collect_set()
}

/// The history has no status, and a migration must not run twice.
fn may_have_finished(object: &Value, running_jobs: &BTreeSet<&str>) -> bool {
    match built_in_kind(object) {
        "Job" => object["spec"]["suspend"] != true && !running_jobs.contains(text(object, "/metadata/uid")),
        "Pod" => object["spec"]["restartPolicy"] != "Always",
        _ => false,
    }
}
