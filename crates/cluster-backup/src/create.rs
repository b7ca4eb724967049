//! `corten backup create`: the objects first, then the volumes that they name, then the manifest.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use api::core::v1::Node;
use backup::manifest::{self, Manifest, Volume};
use backup::plan::Objects;
use backup::{Backup, Repository, Writer};
use client::ListParams;
use machine::service::Service;
use ordered::CollectOrdered;
use settings::{Directory, Settings};

use super::cluster::{Cluster, kubelet_address};
use super::{FILES_FOLDER, PLAIN_ENTRIES, SNAPSHOT_FILE, Scratch, create_private, files, volumes};

const STAGING_ATTEMPTS: usize = 5;

pub struct Options {
    /// The longest that a pod is frozen.
    pub freeze_timeout: Duration,
    /// The command that calls [`backup::pause::run_guard`].
    pub guard_command: fn() -> Command,
    /// Sets [`Backup::schedule`].
    pub schedule: Option<String>,
}

/// The backup is partial if the manifest has problems.
pub fn create(
    directory: &Directory,
    repository: &Repository,
    options: &Options,
) -> Result<(Backup, Manifest)> {
    let cluster = Cluster::connect(directory, options.guard_command)?;
    let settings = &cluster.host.settings;
    let _lock = super::lock(directory)?;
    let mut writer = Writer::begin(repository, &cluster.identity()?, &settings.node_name)?;
    options.schedule.iter().for_each(|owner| writer.set_schedule(owner));

    let (staging, files, objects) = stage_between_moves(&cluster)?;
    let (coverage, kubelets) = {
        let address = |node: &Node| Some((node.metadata.name.clone()?, kubelet_address(node)?));
        (objects.coverage(), objects.nodes.iter().filter_map(address).collect_map())
    };
    drop(objects);
    let mut copied = volumes::copy(&cluster, &mut writer, coverage.volumes, options.freeze_timeout)?;

    let manifest = Manifest {
        data_dir: directory.root.clone(),
        has_service: Service::of(directory).is_some(),
        files: files.into_iter().collect(),
        volumes: copied.volumes,
        kubelets,
        problems: [coverage.problems, copied.problems].concat(),
        omissions: coverage.omissions,
    };
    pki::file::write_file(&staging.0.join(manifest::FILE_NAME), &manifest.encode()?, 0o600)?;
    let folder = Volume { path: staging.0.clone(), is_static: true, ..Volume::default() };
    let mut staged = cluster.agent(&settings.node_name)?.open(&folder)?;
    staged.path_in_backup = manifest::CLUSTER.into();
    staged.scan()?;
    let problems = [staged.problems.clone(), writer.store(&[&staged])?.concat()].concat();
    ensure!(problems.is_empty(), "reading {}", problems.join("; "));
    copied.lists.push(staged);
    Ok((writer.commit(copied.lists, !manifest.problems.is_empty())?, manifest))
}

/// Whether a volume has been replaced by one of the same name, as a move does.
fn has_moved(before: &Objects, after: &Objects) -> bool {
    let uids = |objects: &Objects| {
        ordered::btree_map(
            objects.volumes.iter().map(|it| (it.metadata.name.clone(), it.metadata.uid.clone())),
        )
    };
    let (old, new) = (uids(before), uids(after));
    let mut bound =
        before.claims.iter().map(|claim| claim.spec.as_ref().and_then(|it| it.volume_name.clone()));
    bound.any(|name| new.contains_key(&name) && new.get(&name) != old.get(&name))
}

/// The snapshot and the manifest must agree on the node of each volume.
fn stage_between_moves(cluster: &Cluster) -> Result<(Scratch, BTreeSet<PathBuf>, Objects)> {
    let (directory, all) = (&cluster.host.directory, &ListParams::default());
    for _ in 0..STAGING_ATTEMPTS {
        let before =
            Objects { claims: cluster.list("", all)?, volumes: cluster.list("", all)?, ..Objects::default() };
        let staging = Scratch::new(directory.state().join("backup"))?;
        let files = stage(directory, &cluster.host.settings, &staging.0)?;
        let objects = cluster.objects()?;
        if !has_moved(&before, &objects) {
            return Ok((staging, files, objects));
        }
    }
    bail!("volumes keep moving to other nodes: back up when that has ended")
}

/// Copies all but the volumes into `staging`. Returns the files that are from outside the data directory.
fn stage(directory: &Directory, settings: &Settings, staging: &Path) -> Result<BTreeSet<PathBuf>> {
    let outside = staging.join(FILES_FOLDER);
    create_private(&outside)?;
    replication::snapshot::save(directory, Some(staging.join(SNAPSHOT_FILE)))?;
    Directory { root: staging.to_owned() }.save(settings)?;
    let mut own = BTreeSet::new();
    for entry in PLAIN_ENTRIES.into_iter().chain(["pki"]) {
        files::collect(&directory.root.join(entry), &mut own)?;
    }
    own.iter()
        .try_for_each(|file| files::copy(&directory.root, staging, file.strip_prefix(&directory.root)?))?;
    let configuration = files::configuration(directory, settings)?;
    configuration.iter().try_for_each(|file| files::copy(Path::new("/"), &outside, file))?;
    Ok(configuration)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_a_move_repeats_the_snapshot() {
        let objects = |volumes: &[(&str, &str)]| Objects {
            claims: from_value(json!([{"spec": {"volumeName": "a"}}, {"spec": {}}])).unwrap(),
            volumes: Vec::from_iter(
                volumes
                    .iter()
                    .map(|(name, uid)| from_value(json!({"metadata": {"name": name, "uid": uid}})).unwrap()),
            ),
            ..Objects::default()
        };
        let (first, second) = (&[("a", "1")][..], &[("a", "2")][..]);
        for (before, after, expected) in [
            (first, first, false),
            (first, &[("a", "1"), ("new", "3")], false),
            (first, &[], false),
            (first, second, true),
            (&[], second, true),
        ] {
            assert_eq!(has_moved(&objects(before), &objects(after)), expected, "{before:?} {after:?}");
        }
    }
}
