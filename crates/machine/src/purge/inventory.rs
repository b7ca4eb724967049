//! Sorts what may be the only copy of something into what a purge deletes, sets aside and leaves in place. It reads
//! directories, and changes nothing. The cluster's other entries always go.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kubelet::local_path::Locations;
use settings::data_dir::kept::entries;
use settings::{Directory, Role, Settings, stored};

use super::Scope;
use super::policies::Policies;
use crate::snapshots;

/// The entries that a purge sets aside if they have content.
const VALUABLES: [(&str, &str); 7] = [
    ("snapshots", "snapshots"),
    ("admin.conf", "the kubeconfig, with any credentials that you have added"),
    ("s3-secrets.json", "the credentials for S3"),
    ("store.before-restore", "a state that a restore has replaced"),
    ("images", "your image archives"),
    ("containerd/config.d", "your containerd drop-ins"),
    ("containerd/certs.d", "containerd's registry settings"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Delete,
    SetAside,
    Leave,
}

#[derive(Debug)]
pub struct Item {
    pub action: Action,
    pub path: PathBuf,
    pub description: String,
}

pub fn has_volumes(directory: &Directory) -> bool {
    has_content(&directory.volumes()) || has_content(&directory.root.join(Locations::RECORDS))
}

fn has_content(path: &Path) -> bool {
    path.is_symlink() || path.is_file() || path.read_dir().is_ok_and(|mut all| all.next().is_some())
}

struct Inventory<'a> {
    directory: &'a Directory,
    scope: Scope,
    policies: &'a Policies,
    items: Vec<Item>,
}

/// Without a cluster, only what earlier commands have kept counts.
pub fn list(
    directory: &Directory,
    settings: Option<&Settings>,
    scope: Scope,
    policies: &Policies,
) -> Result<Vec<Item>> {
    let mut inventory = Inventory { directory, scope, policies, items: Vec::new() };
    if super::has_cluster(directory, settings) {
        inventory.own_entries(settings)?;
        inventory.outside(&directory.root, settings)?;
    }
    for folder in entries(&directory.kept())? {
        if scope == Scope::Everything {
            let saved = std::fs::read(folder.join("cluster.json")).unwrap_or_default();
            // In a copy of the data directory, these are the original's.
            let is_own = |settings: &Settings| {
                settings.data_dir.as_ref().is_some_and(|root| Directory { root: root.into() }.is(directory))
            };
            inventory.outside(&folder, stored::parse(&saved).ok().filter(is_own).as_ref())?;
        }
        inventory.add(inventory.unless_all(Action::Leave), folder, "set aside earlier");
    }
    if has_content(&directory.manifests()) {
        inventory.add(Action::Leave, directory.manifests(), "your manifests, which a new cluster applies");
    }
    Ok(inventory.items)
}

impl Inventory<'_> {
    fn add(&mut self, action: Action, path: PathBuf, description: &str) {
        if action == Action::Delete
            && let Ok(target) = path.read_link()
        {
            self.add(Action::Leave, path.with_file_name(target), "the target of a link");
        }
        self.items.push(Item { action, path, description: description.to_owned() });
    }

    fn unless_all(&self, action: Action) -> Action {
        if self.scope == Scope::Everything { Action::Delete } else { action }
    }

    fn own_entries(&mut self, settings: Option<&Settings>) -> Result<()> {
        let (directory, keep) = (self.directory, self.unless_all(Action::SetAside));
        if directory.volumes().is_symlink() {
            self.add(keep, directory.volumes(), "the link to the volumes on another disk");
        } else {
            for volume in entries(&directory.volumes())? {
                let action = if self.policies.is_disposable(&volume) { Action::Delete } else { keep };
                self.add(action, volume.clone(), &self.policies.describe(&volume));
            }
        }
        let mut valuables = VALUABLES.to_vec();
        // Also without a snapshot here: `corten snapshot save FILE` may have put one anywhere.
        if settings.is_none_or(|settings| settings.role() == Role::Server) {
            valuables.push(("pki", "the keys, without which no snapshot restores this cluster"));
        }
        if self.scope == Scope::Cluster {
            valuables.push((Locations::RECORDS, "the list of volumes in other directories"));
        }
        for (name, description) in valuables {
            let path = directory.root.join(name);
            // Behind a link it is outside the data directory, and stays there.
            let is_behind_link = path.parent().is_some_and(|it| it != directory.root && it.is_symlink());
            if has_content(&path) && !is_behind_link {
                self.add(keep, path, description);
            }
        }
        Ok(())
    }

    /// The volumes and snapshots that the cluster whose records are in `root` has in other directories.
    fn outside(&mut self, root: &Path, settings: Option<&Settings>) -> Result<()> {
        let keep = self.unless_all(Action::Leave);
        let locations = Locations::new(&self.directory.root).with_records_in(root);
        for (volume, is_own) in locations.recorded().context("finding the cluster's volumes")? {
            match is_own {
                true => self.add(keep, volume.clone(), &self.policies.describe(&volume)),
                false => self.add(Action::Leave, volume, "a volume last used from another data directory"),
            }
        }
        let Some(settings) = settings else { return Ok(()) };
        if let Some(folder) =
            settings.snapshot_dir.as_ref().filter(|it| **it != self.directory.snapshots(None))
        {
            let mark = snapshots::mark(settings);
            // Without the ID, a cluster that this one has replaced had the same mark.
            let (action, description) = match settings.cluster_id {
                Some(_) => (keep, "a snapshot"),
                None => (Action::Leave, "a snapshot whose name does not show its cluster"),
            };
            // A share that is gone must not block the purge.
            let mut names = snapshots::list(folder).unwrap_or_default();
            for name in names.extract_if(.., |name| snapshots::plan::taken(name, &mark).is_some()) {
                self.add(action, folder.join(name), description);
            }
            if names.iter().any(|name| snapshots::plan::is_snapshot(name)) {
                self.add(
                    Action::Leave,
                    folder.join("snapshot-*.db"),
                    "the snapshots without this server's ID",
                );
            }
        }
        if let Some(bucket) = settings.s3.etcd_s3_bucket.as_ref().filter(|_| settings.s3.is_on()) {
            self.add(Action::Leave, format!("s3://{bucket}").into(), "snapshots");
        }
        Ok(())
    }
}
