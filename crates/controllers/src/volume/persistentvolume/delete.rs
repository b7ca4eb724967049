//! The `Delete` reclaim policy. External provisioners delete their own volumes. This controller deletes only
//! `hostPath` volumes below `/tmp`, on the machine where it runs, as upstream does.

use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use api::core::v1::PersistentVolume;
use api::meta::v1::DeleteOptions;
use client::{Key, key_of};
use kinds::volume_binding::{PROVISIONED_BY, annotation, volume_class};

use super::{Controller, Item, RETRY_DELAY, migration, volume};
use crate::Result;
use crate::context::{name, uid};
use crate::error::ErrorContext;

const FAILED: &str = "VolumeFailedDelete";
const NO_DELETER: &str = "no deletable volume plugin matched";

#[derive(Debug, PartialEq)]
pub(super) enum Deleter {
    External,
    HostPath(PathBuf),
}

/// # Errors
/// Nothing can delete the volume. The messages are upstream's.
pub(super) fn plan(volume: &PersistentVolume) -> Result<Deleter, String> {
    let spec = volume.spec.as_ref();
    let host_path = spec.and_then(|spec| spec.host_path.as_ref());
    match annotation(&volume.metadata, PROVISIONED_BY).filter(|by| !by.is_empty()) {
        Some(by) if !by.starts_with("kubernetes.io/") || migration::driver(by).is_some() => {
            return Ok(Deleter::External);
        }
        Some("kubernetes.io/host-path") if host_path.is_some() => {}
        Some(
            "kubernetes.io/host-path" | "kubernetes.io/nfs" | "kubernetes.io/fc" | "kubernetes.io/iscsi",
        ) => {
            return Err(NO_DELETER.into());
        }
        Some(by) => return Err(format!("no volume plugin matched name: {by}")),
        None => {}
    }
    if spec.is_some_and(|spec| spec.csi.is_some()) {
        return Ok(Deleter::External);
    }
    if let Some(source) = host_path {
        return match is_below_tmp(Path::new(&source.path)) {
            true => Ok(Deleter::HostPath(source.path.clone().into())),
            false => {
                Err(format!("host_path deleter only supports /tmp/.+ but received provided {}", source.path))
            }
        };
    }
    let known = spec.is_some_and(|spec| spec.nfs.is_some() || spec.fc.is_some() || spec.iscsi.is_some());
    let why = if known { NO_DELETER } else { "no volume plugin matched" };
    Err(format!("error getting deleter volume plugin for volume {:?}: {why}", name(volume)))
}

/// Upstream's pattern is not anchored, and so also accepts `/home/a/tmp/b` and `/tmp/.`.
fn is_below_tmp(path: &Path) -> bool {
    path.strip_prefix("/tmp").is_ok_and(|rest| {
        rest.file_name().is_some() && rest.components().all(|part| matches!(part, Component::Normal(_)))
    })
}

impl Controller {
    pub(super) async fn delete(&self, volume: &Arc<PersistentVolume>) -> Result<()> {
        let start_timer = |plugin: &str| self.operations.start(Item::Volume(key_of(&**volume)), plugin);
        match plan(volume) {
            Ok(Deleter::External) => {
                let class = self.classes.get("", volume_class(volume));
                start_timer(class.as_ref().map_or("N/A", |class| &class.provisioner));
            }
            Ok(Deleter::HostPath(_)) => {
                start_timer("kubernetes.io/host-path");
                self.deletions.add(key_of(&**volume));
            }
            Err(why) => self.fail(volume, FAILED, why).await?,
        }
        Ok(())
    }

    /// Runs in a worker of its own, so that a large tree holds up no binding. The deletion is irreversible,
    /// so the volume and its claim are read from the API server.
    pub(super) async fn delete_host_path(&self, key: &Key) -> Result<()> {
        let doing = || format!("deleting volume {}", key.name);
        let volume = match self.client.get::<PersistentVolume>("", &key.name).await {
            Err(error) if error.is_not_found() => return Ok(()),
            result => Arc::new(result.doing(doing)?),
        };
        let claim = self.claim_for(&volume).await?;
        let is_released = matches!(volume::plan(&volume, claim.as_deref()), volume::Plan::Reclaim);
        let (true, "Delete", Ok(Deleter::HostPath(path))) =
            (is_released, volume::policy(&volume), plan(&volume))
        else {
            return Ok(());
        };
        let Some(remove) = self.remove_host_path else {
            return self.fail(&volume, FAILED, NO_DELETER.into()).await;
        };
        if let Err(error) = remove(path.clone()).await {
            self.deletions.add_after(key.clone(), RETRY_DELAY);
            return self.fail(&volume, FAILED, format!("removing {}: {error}", path.display())).await;
        }
        // The deletion comes first: `migration::adjust` gives the finalizer back to a volume that stays.
        let options = client::with_uid(DeleteOptions::default(), uid(&*volume));
        if volume.metadata.deletion_timestamp.is_none() {
            match self.client.delete::<PersistentVolume>("", &key.name, &options).await {
                Err(error) if error.is_not_found() => return Ok(()),
                result => result.doing(doing)?,
            }
        }
        let mut updated = match self.client.get::<PersistentVolume>("", &key.name).await {
            Err(error) if error.is_not_found() => return Ok(()),
            result => result.doing(doing)?,
        };
        let is_same = uid(&updated) == uid(&*volume);
        let finalizers = updated.metadata.finalizers.get_or_insert_default();
        if is_same && finalizers.extract_if(.., |name| name == migration::IN_TREE_FINALIZER).count() > 0 {
            self.client.update(&updated).await.doing(doing)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;

    #[test]
    fn who_deletes() {
        let check = |spec: Value, by: &str, expect: Result<Deleter, &str>| {
            let volume =
                json!({"metadata": {"name": "v", "annotations": {PROVISIONED_BY: by}}, "spec": spec});
            assert_eq!(
                plan(&tree::from_value(volume.clone()).unwrap()),
                expect.map_err(str::to_owned),
                "{volume}"
            );
        };
        check(json!({}), "example.com/x", Ok(Deleter::External));
        check(json!({}), "kubernetes.io/gce-pd", Ok(Deleter::External));
        check(
            json!({}),
            "kubernetes.io/glusterfs",
            Err("no volume plugin matched name: kubernetes.io/glusterfs"),
        );
        check(json!({"csi": {"driver": "d", "volumeHandle": "h"}}), "", Ok(Deleter::External));
        let no_deleter = "error getting deleter volume plugin for volume \"v\": no volume plugin matched";
        check(json!({"local": {"path": "/a"}}), "", Err(no_deleter));
        let no_deleter =
            "error getting deleter volume plugin for volume \"v\": no deletable volume plugin matched";
        check(json!({"nfs": {"path": "/a", "server": "s"}}), "", Err(no_deleter));

        let host_path = |path: &str| json!({"hostPath": {"path": path}});
        check(host_path("/tmp/a"), "", Ok(Deleter::HostPath("/tmp/a".into())));
        check(host_path("/tmp/a/b/"), "kubernetes.io/host-path", Ok(Deleter::HostPath("/tmp/a/b".into())));
        check(host_path("/tmp/a"), "rancher.io/local-path", Ok(Deleter::External));
        for path in ["/data", "/tmp", "/tmp//", "/tmp/.", "/tmp/../etc", "/tmpx/a", "/home/a/tmp/b", "tmp/a"]
        {
            let refusal = format!("host_path deleter only supports /tmp/.+ but received provided {path}");
            check(host_path(path), "", Err(&refusal));
        }
    }
}
