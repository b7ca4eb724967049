//! `corten backup restore --namespace`: creates the objects of one namespace through the API, each claim with a new
//! volume that has the backup's data.
//!
//! **Invariant.** An object or a volume that exists stays as it is. So a restore that was cut off can be run again.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use api::Read as _;
use api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim};
use apiserver::store_format::{codec, scan};
use backup::manifest::{self, Manifest, Volume};
use backup::{Backup, Reader, Repository};
use client::{ApiResource, Dynamic, Patch};
use components::datastore;
use etcd::bbolt::{Contents, Restore};
use etcd::disk::{RealDisk, read_only};
use history::namespace_plan::{self as plan, RESTORED_FROM, built_in_kind, items, name, text};
use machine::encryption_file;
use ordered::CollectOrdered;
use process::world::World;
use settings::Directory;
use sha2::{Digest as _, Sha256};
use tree::{Value, json};

use super::cluster::{Cluster, is_ready, wait_until};
use super::relocation::{commit, fill_draft, pinned};
use super::{FILES_FOLDER, SNAPSHOT_FILE, Scratch, create_private};

const CRD_TIMEOUT: Duration = Duration::from_secs(30);
/// How many volumes that were restored from one saved volume are traced back to it, if all of them are retained.
const MAX_NAMESAKES: u32 = 100;
/// The cluster-scoped objects that a namespace needs.
const SHARED_KINDS: [&str; 2] = ["PersistentVolume", "CustomResourceDefinition"];

#[derive(Default)]
pub struct NamespaceReport {
    pub created: usize,
    /// The objects that were left as they are.
    pub existing: Vec<String>,
    pub problems: Vec<String>,
}

/// A stored object, with its API version and kind.
fn decode(value: &[u8]) -> Option<Value> {
    let mut object = datastore::decode_object(value).filter(Value::is_object)?;
    if let Some((api_version, kind)) = scan::type_meta(value) {
        codec::set_type_meta(&mut object, api_version, kind);
    }
    Some(object)
}

/// The namespace's objects in the backup, and all of the [`SHARED_KINDS`].
fn read_objects(staging: PathBuf, reader: &Reader, namespace: &str) -> Result<Vec<Value>> {
    let staging = Scratch::new(staging)?;
    create_private(&staging.0)?;
    reader.extract(manifest::CLUSTER.as_ref(), &staging.0)?;
    let (staged, world) = (Directory { root: staging.0.clone() }, World::real());
    let contents = Contents::open(read_only(&staging.0.join(SNAPSHOT_FILE))?)?;
    datastore::make_directory(&staged.store())?;
    let options =
        Restore { cluster_id: datastore::new_id(&world), settings: Vec::new(), skip_revisions: None };
    contents.restore(&(Arc::new(RealDisk::new(staged.store())) as _), options)?;
    let in_backup = |file: PathBuf| match file.starts_with(&staged.root) {
        true => file,
        false => staging.0.join(FILES_FOLDER).join(file.strip_prefix("/").unwrap_or(&file)),
    };
    let settings = staged.settings()?.context("the backup has no settings")?;
    let file = encryption_file::file(&staged, &settings).map(in_backup);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let opened = datastore::open(&staged.store(), &world)?;
    let read = || {
        let pki = staged.pki();
        let with_rotated_keys = move |file: &Path| machine::encryption_keys::read_with_added(&pki, file);
        let encryption = components::api_server::encryption_read_by(
            with_rotated_keys,
            file.as_deref(),
            false,
            None,
            &opened.store,
            &world,
        );
        let encryption = runtime.block_on(encryption)?;
        let store = encryption.as_ref().map_or_else(|| opened.store.clone(), |it| it.store());
        let (mut objects, within) = (Vec::new(), format!("/{namespace}/"));
        for stored in store.range(&etcd::Range::prefix("/"))?.kvs {
            let key = String::from_utf8_lossy(&stored.key);
            if let Some(reason) =
                apiserver::encryption::why_unreadable(&stored.value).filter(|_| key.contains(&within))
            {
                bail!("{key} cannot be decrypted: {reason}");
            }
            let is_needed = |object: &Value| match built_in_kind(object) {
                "Namespace" => name(object) == namespace,
                kind => SHARED_KINDS.contains(&kind) || text(object, "/metadata/namespace") == namespace,
            };
            objects.extend(decode(&stored.value).filter(is_needed));
        }
        Ok(objects)
    };
    let objects = read();
    opened.close();
    objects
}

fn has_namespace(selected: &[&Value]) -> bool {
    selected.first().is_some_and(|first| built_in_kind(first) == "Namespace")
}

/// By `KIND/NAME`, the UID of each Secret, and of each claim whose data is in the backup.
pub type NamespaceContents = BTreeMap<String, String>;

fn contents(selected: &[&Value], manifest: &Manifest) -> NamespaceContents {
    let volumes = ordered::btree_set(manifest.volumes.iter().map(|volume| volume.name.as_str()));
    let is_listed = |object: &&&Value| match built_in_kind(object) {
        "PersistentVolumeClaim" => volumes.contains(text(object, "/spec/volumeName")),
        kind => kind == "Secret",
    };
    let entry = |object: &&Value| (plan::key(object), text(object, "/metadata/uid").to_owned());
    selected.iter().filter(is_listed).map(entry).collect_map()
}

/// The first of these backups from which the namespace can be restored. The caller runs one search at a time.
pub fn find_namespace<'a>(
    directory: &Directory,
    repository: &Repository,
    ids: &'a [String],
    namespace: &str,
) -> Result<Option<(&'a String, NamespaceContents)>> {
    let Some(first) = ids.first() else { return Ok(None) };
    let listing = repository.list()?;
    let mut reader = Reader::new(repository, listing.choose(Some(first))?)?;
    for id in ids {
        reader.select(listing.choose(Some(id))?);
        let all = read_objects(directory.state().join("backup-search"), &reader, namespace);
        let all = all.with_context(|| format!("reading backup {id}"))?;
        let selected = plan::select(&all, namespace);
        if has_namespace(&selected) {
            return Ok(Some((id, contents(&selected, &super::read_manifest(&reader)?))));
        }
    }
    Ok(None)
}

/// If `only` has any built-in `KIND` or `KIND/NAME`, nothing else is restored but the Namespace.
pub fn restore_namespace(
    cluster: &Cluster,
    reader: &Reader,
    (backup, manifest): (&Backup, &Manifest),
    namespace: &str,
    only: &[String],
) -> Result<NamespaceReport> {
    let _lock = super::lock(&cluster.host.directory)?;
    let all = read_objects(cluster.host.directory.state().join("restore"), reader, namespace)
        .context("reading the backup's objects")?;
    let mut selected = plan::select(&all, namespace);
    ensure!(has_namespace(&selected), "backup {} has no namespace {namespace:?}", backup.short_id());
    let only = ordered::btree_set(only.iter().map(String::as_str));
    selected.retain(|object| {
        let kind = built_in_kind(object);
        let is_named = || only.contains(kind) || only.contains(plan::key(object).as_str());
        only.is_empty() || kind == "Namespace" || is_named()
    });
    let is_deleted =
        cluster.get::<Namespace>("", namespace)?.is_some_and(|it| it.metadata.deletion_timestamp.is_some());
    ensure!(!is_deleted, "namespace {namespace} is still being deleted: wait until it is gone");
    let resources = cluster.call(cluster.client.discover())?;
    let (uids, report) = (BTreeMap::new(), NamespaceReport::default());
    let mut restore = NamespaceRestore {
        cluster,
        reader,
        manifest,
        backup: backup.short_id(),
        all: &all,
        resources,
        uids,
        report,
    };
    // All data is read before any object is created.
    let mut volumes = BTreeMap::new();
    for claim in selected.iter().filter(|object| built_in_kind(object) == "PersistentVolumeClaim") {
        if cluster.get::<PersistentVolumeClaim>(namespace, name(claim))?.is_none() {
            let volume =
                restore.prepare_volume(claim).with_context(|| format!("restoring claim {}", name(claim)))?;
            volumes.insert(name(claim), volume);
        }
    }
    let mut own = Vec::new();
    for object in selected {
        let volume = volumes.get(name(object)).filter(|_| built_in_kind(object) == "PersistentVolumeClaim");
        match restore.create(object, volume) {
            Ok(true) => own.push(object),
            Ok(false) => restore.report.existing.push(describe(object)),
            // Pods would start without it.
            Err(error) if volume.is_some() || built_in_kind(object) == "Namespace" => {
                return Err(error.context(format!("creating {}", describe(object))));
            }
            Err(error) => restore.report.problems.push(format!("{} is missing: {error:#}", describe(object))),
        }
    }
    for object in &own {
        restore.set_owners(object).with_context(|| format!("setting the owners of {}", describe(object)))?;
    }
    Ok(NamespaceReport { created: own.len(), ..restore.report })
}

fn describe(object: &Value) -> String {
    format!("{} {}", text(object, "/kind"), name(object)).replace(char::is_control, " ")
}

fn restored_name(backup: &str, old_name: &str, attempt: u32) -> String {
    format!("pvc-{}", hex::encode(&Sha256::digest(format!("{backup} {old_name} {attempt}"))[..16]))
}

/// Whether `saved`, in the backup with this short ID, is `volume` or the one from which it was restored.
pub(super) fn is_backup_of(volume: &Volume, backup: &str, saved: &Volume) -> bool {
    let is_restored = |attempt| restored_name(backup, &saved.name, attempt) == volume.name;
    saved.name == volume.name || (saved.claim == volume.claim && (0..MAX_NAMESAKES).any(is_restored))
}

/// What a new claim binds to.
enum ClaimVolume {
    /// The draft of this volume has the data. The value is its PersistentVolume in the backup.
    Draft(Volume, Value),
    /// A PersistentVolume, which is created unless it exists.
    Object(Value),
    /// Whatever the claim's class provides.
    Empty,
}

struct NamespaceRestore<'a> {
    cluster: &'a Cluster,
    reader: &'a Reader,
    manifest: &'a Manifest,
    backup: &'a str,
    all: &'a [Value],
    resources: Vec<ApiResource>,
    /// The present UID for each in the backup.
    uids: BTreeMap<String, String>,
    report: NamespaceReport,
}

impl<'a> NamespaceRestore<'a> {
    fn find(&self, kind: &str, matches: impl Fn(&Value) -> bool) -> Option<&'a Value> {
        self.all.iter().find(|object| built_in_kind(object) == kind && matches(object))
    }

    fn served(&self, object: &Value) -> Option<Dynamic> {
        let api_version = text(object, "/apiVersion");
        let (group, version) = api_version.rsplit_once('/').unwrap_or(("", api_version));
        let is_it = |it: &&ApiResource| {
            it.kind == text(object, "/kind")
                && it.gvr.group == group
                && it.gvr.version == version
                && it.can("create")
        };
        self.resources.iter().find(is_it).map(|resource| self.cluster.client.dynamic(&resource.gvr))
    }

    /// Creates the object's CRD if the cluster lacks it.
    fn resource(&mut self, object: &Value) -> Result<Dynamic> {
        let group = text(object, "/apiVersion").split('/').next();
        let defines = |crd: &Value| {
            Some(text(crd, "/spec/group")) == group && crd["spec"]["names"]["kind"] == object["kind"]
        };
        let crd = self.find("CustomResourceDefinition", defines).filter(|_| self.served(object).is_none());
        if let Some(crd) = crd
            && self.create(crd, None)?
        {
            wait_until(&format!("{} is served", name(crd)), CRD_TIMEOUT, || {
                self.resources = self.cluster.call(self.cluster.client.discover())?;
                Ok(self.served(object).is_some())
            })?;
        }
        self.served(object)
            .with_context(|| format!("the cluster does not serve {}", text(object, "/apiVersion")))
    }

    fn prepare_volume(&mut self, claim: &Value) -> Result<ClaimVolume> {
        let (cluster, old_name) = (self.cluster, text(claim, "/spec/volumeName"));
        let Some(old) = self.find("PersistentVolume", |it| name(it) == old_name) else {
            return Ok(ClaimVolume::Empty);
        };
        let Some(saved) = self.manifest.volumes.iter().find(|volume| volume.name == old_name) else {
            let is_retained = text(old, "/spec/persistentVolumeReclaimPolicy") != "Delete";
            let present = cluster.get::<PersistentVolume>("", old_name)?;
            if is_retained || present.is_some_and(|it| it.metadata.deletion_timestamp.is_none()) {
                return Ok(ClaimVolume::Object(old.clone()));
            }
            self.report
                .problems
                .push(format!("{} is empty: the backup does not have its data", describe(claim)));
            return Ok(ClaimVolume::Empty);
        };
        if saved.is_partial {
            self.report.problems.push(format!("the backup of {saved} is partial"));
        }
        // The same name in each attempt, but none that an earlier claim has used.
        let mut volume = saved.clone();
        for attempt in 0.. {
            volume.name = restored_name(self.backup, old_name, attempt);
            match cluster.get::<PersistentVolume>("", &volume.name)? {
                None => break,
                Some(it) if it.spec.as_ref().and_then(|it| it.claim_ref.as_ref()?.uid.as_ref()).is_none() => {
                    return Ok(ClaimVolume::Object(tree::to_value(it)?));
                }
                Some(_) => {}
            }
        }
        if !cluster.get::<Node>("", &saved.node)?.is_some_and(|node| is_ready(&node)) {
            cluster.own_node().clone_into(&mut volume.node);
        }
        fill_draft(cluster, self.reader, &saved.path_in_backup(), &volume, &volume.node)?;
        println!("restored {volume} on {}", volume.node);
        Ok(ClaimVolume::Draft(volume, old.clone()))
    }

    /// Returns the name of the PersistentVolume, which is then reserved for the claim.
    fn create_volume(&mut self, volume: &ClaimVolume) -> Result<Option<String>> {
        let cluster = self.cluster;
        let object = match volume {
            ClaimVolume::Empty => return Ok(None),
            ClaimVolume::Object(object) => object.clone(),
            ClaimVolume::Draft(volume, old) => {
                let path = commit(&cluster.agent(&volume.node)?, volume, &volume.node)?;
                let mut new =
                    pinned(&PersistentVolume::read_exactly(&old.to_string())?, &volume.node, &path)?;
                new.metadata.name = Some(volume.name.clone());
                tree::to_value(new)?
            }
        };
        if !self.create(&object, None)? {
            let present =
                cluster.get::<PersistentVolume>("", name(&object))?.and_then(|it| it.spec?.claim_ref);
            let former = present.filter(|it| it.uid.as_deref() == Some(text(&object, "/spec/claimRef/uid")));
            if former.is_some() {
                let patch =
                    Patch::Merge(json!({"spec": {"claimRef": {"uid": null, "resourceVersion": null}}}));
                cluster.call(cluster.client.patch::<PersistentVolume>("", name(&object), &patch))?;
            }
        }
        Ok(Some(name(&object).to_owned()))
    }

    /// Returns whether it comes from this backup, now or from an earlier attempt.
    fn create(&mut self, object: &Value, volume: Option<&ClaimVolume>) -> Result<bool> {
        let (cluster, resource) = (self.cluster, self.resource(object)?);
        let (namespace, mut new) = (text(object, "/metadata/namespace"), plan::fresh(object, self.backup));
        match volume.map(|volume| self.create_volume(volume)).transpose()? {
            Some(Some(volume)) => new["spec"]["volumeName"] = json!(volume),
            Some(None) => plan::remove(&mut new, "/spec", &["volumeName"]),
            None => {}
        }
        let mut present = client::optional(cluster.call(resource.get(namespace, name(object))))?;
        // A controller creates it in each new namespace, and the backup's may have pull secrets.
        let is_default_account = (built_in_kind(object), name(object)) == ("ServiceAccount", "default");
        present.take_if(|it| {
            is_default_account && it["imagePullSecrets"].is_null() && it["metadata"]["annotations"].is_null()
        });
        if present.is_none() {
            if let Some(why) = plan::refusal(object) {
                bail!(why);
            }
            let mut created = cluster.call(resource.create(namespace, &new));
            // Another Service may have got its addresses.
            for fallback in
                plan::without_allocations(&new).iter().filter(|_| built_in_kind(object) == "Service")
            {
                if created.as_ref().is_err_and(client::Error::is_invalid) {
                    created = cluster.call(resource.create(namespace, fallback));
                }
            }
            if created.as_ref().is_err_and(client::Error::is_already_exists) {
                let mut patch = new;
                plan::remove(&mut patch, "/metadata", &["managedFields"]);
                created = match is_default_account {
                    true => cluster.call(resource.patch(namespace, name(object), &Patch::Merge(patch), "")),
                    false => cluster.call(resource.get(namespace, name(object))),
                };
            }
            present = Some(created?);
        }
        let present = present.unwrap_or_default();
        self.uids
            .insert(text(object, "/metadata/uid").to_owned(), text(&present, "/metadata/uid").to_owned());
        Ok(present["metadata"]["annotations"][RESTORED_FROM] == self.backup)
    }

    /// An owner that is not restored is left out, or the garbage collector would delete the object.
    fn set_owners(&mut self, object: &Value) -> Result<()> {
        let with_new_uid = |owner: &Value| {
            let mut owner = owner.clone();
            owner["uid"] = json!(self.uids.get(text(&owner, "/uid"))?.as_str());
            Some(owner)
        };
        let owners = Vec::from_iter(items(object, "/metadata/ownerReferences").filter_map(with_new_uid));
        if owners.is_empty() {
            return Ok(());
        }
        let patch = Patch::Merge(json!({"metadata": {"ownerReferences": Value::from_iter(owners)}}));
        let (resource, namespace) = (self.resource(object)?, text(object, "/metadata/namespace"));
        client::optional(self.cluster.call(resource.patch(namespace, name(object), &patch, "")))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restored_volume_is_found_only_in_the_backup_that_it_came_from() {
        let volume =
            |name: &str| Volume { name: name.into(), claim: Some("shop/data".into()), ..Volume::default() };
        let (saved, restored) = (volume("pvc-old"), volume(&restored_name("first", "pvc-old", 2)));
        assert!(is_backup_of(&saved, "other", &saved) && is_backup_of(&restored, "first", &saved));
        assert!(!is_backup_of(&restored, "other", &saved));
        assert!(!is_backup_of(&volume("pvc-namesake"), "first", &saved));
    }
}
