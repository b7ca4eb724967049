//! Reads the PersistentVolumes, whose reclaim policies decide which local volumes `--purge` may delete.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use api::core::v1::PersistentVolume;
use client::{Client, HttpTransport, ListParams};
use components::datastore;
use kinds::volume_binding::PROVISIONER_FINALIZER;
use process::world::World;
use settings::data_dir::pid_file;
use settings::{Directory, Role, Settings};

use crate::admin_kubeconfig;
use crate::certificates::worker;

/// On a PersistentVolume: the path that it had before `corten import`.
pub const FORMER_PATH: &str = "corten.dev/imported-from";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// What is known of the volumes, by name. A volume of which nothing is known is kept.
#[derive(Default)]
pub struct Policies {
    /// Those that would be deleted with their claims.
    disposable: BTreeSet<String>,
    /// As `NAMESPACE/NAME`.
    claims: BTreeMap<String, String>,
}

impl Policies {
    pub fn read(directory: &Directory, settings: &Settings) -> Policies {
        let volumes = persistent_volumes(directory, settings);
        let warn =
            |error: &anyhow::Error| eprintln!("warning: reading the volumes' reclaim policies: {error:#}");
        Policies::of(&volumes.inspect_err(warn).unwrap_or_default())
    }

    pub fn of(volumes: &[PersistentVolume]) -> Policies {
        let (mut policies, mut in_use) = (Policies::default(), BTreeSet::new());
        for volume in volumes {
            let Some((name, spec)) = volume.metadata.name.as_ref().zip(volume.spec.as_ref()) else {
                continue;
            };
            if let Some(claim) = &spec.claim_ref {
                let [namespace, claim] =
                    [&claim.namespace, &claim.name].map(|it| it.clone().unwrap_or_default());
                policies.claims.insert(name.clone(), format!("{namespace}/{claim}"));
            }
            // A user who removes the finalizer wants to keep the directory.
            let is_held =
                volume.metadata.finalizers.iter().flatten().any(|name| name == PROVISIONER_FINALIZER);
            // A purge comes before a second import, by when the original may have been moved or uninstalled.
            let is_imported =
                volume.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(FORMER_PATH));
            if is_held && !is_imported && spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete") {
                policies.disposable.insert(name.clone());
            } else {
                // A static volume may name the directory of a provisioned one.
                let paths =
                    spec.local.iter().map(|it| &it.path).chain(spec.host_path.iter().map(|it| &it.path));
                in_use.extend(paths.flat_map(|path| path.split('/')));
            }
        }
        policies.disposable.retain(|name| !in_use.contains(name.as_str()));
        policies
    }

    /// Keeps each volume that `earlier` keeps.
    pub fn no_laxer_than(mut self, earlier: &Policies) -> Policies {
        self.disposable.retain(|name| earlier.disposable.contains(name));
        self
    }

    pub fn is_disposable(&self, volume: &Path) -> bool {
        volume.file_name().and_then(|name| name.to_str()).is_some_and(|name| self.disposable.contains(name))
    }

    pub fn describe(&self, volume: &Path) -> String {
        match volume.file_name().and_then(|name| self.claims.get(name.to_str()?)) {
            Some(claim) => format!("the volume of the claim {claim}"),
            None => "a volume".to_owned(),
        }
    }
}

/// A stopped member's store may lag behind a change of policy, and is not read.
fn persistent_volumes(directory: &Directory, settings: &Settings) -> Result<Vec<PersistentVolume>> {
    if !super::inventory::has_volumes(directory) {
        return Ok(Vec::new());
    }
    if settings.role() != Role::Worker && pid_file::running(&directory.pid_file())?.is_none() {
        let read = |store: &etcd::Store| datastore::objects(store, "/registry/persistentvolumes/");
        return datastore::read_stopped(&directory.store(), read)?.context("the server is not running");
    }
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let access = match settings.role() {
            Role::Worker => worker::access(directory, settings, &World::real())?,
            Role::Server | Role::Witness => admin_kubeconfig::access(directory)?,
        };
        let (client, all) =
            (Client::new(Arc::new(HttpTransport::new(access)?), "corten"), ListParams::default());
        let list = tokio::time::timeout(REQUEST_TIMEOUT, client.list::<PersistentVolume>("", &all));
        Ok(list.await.context("the API server does not respond")??.items)
    })
}
