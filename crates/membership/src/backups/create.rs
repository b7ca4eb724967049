//! `corten backup create`: the objects first, then the volumes that they name, then the manifest.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim, Pod};
use backup::manifest::{self, Manifest};
use backup::{Backup, Repository, Timestamp, Walk, Writer, plan};
use client::{Client, HttpTransport, ListParams};
use kubelet::local_path::PROVISIONER;
use machine::data_dir::pid_file;
use machine::service::Service;
use machine::{Directory, Role, Settings};

use super::volumes::VolumeCopy;
use super::{FILES_FOLDER, PLAIN_ENTRIES, SNAPSHOT_FILE, Scratch, create_private, files};

pub struct Options {
    /// The longest that a pod is frozen.
    pub freeze_timeout: Duration,
    /// The command that calls [`backup::pause::run_guard`].
    pub guard_command: fn() -> Command,
}

/// The settings of a server that can make a backup now.
pub fn check_source(directory: &Directory) -> Result<Settings> {
    let root = directory.root.display();
    let settings = directory.settings()?.with_context(|| format!("no cluster in {root}"))?;
    ensure!(settings.role() == Role::Server, "this machine is not a server: run corten backup create on one");
    ensure!(pid_file::running(&directory.pid_file())?.is_some(), "the cluster in {root} is not running");
    Ok(settings)
}

/// The backup is partial if the manifest has problems.
pub fn create(
    directory: &Directory,
    repository: &Repository,
    options: &Options,
) -> Result<(Backup, Manifest)> {
    let settings = check_source(directory)?;
    let _lock = super::lock(directory)?;
    super::thaw_abandoned(directory);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let client = runtime.block_on(connect(directory))?;
    // Unlike the cluster's ID, it stays the same after a restore.
    let system =
        runtime.block_on(client.get::<Namespace>("", "kube-system")).context("reading kube-system")?;
    let mut writer =
        Writer::begin(repository, &system.metadata.uid.unwrap_or_default(), &settings.node_name)?;

    let staging = Scratch::new(directory.state().join("backup"))?;
    let files = stage(directory, &settings, &staging.0)?;
    let all = ListParams::default();
    let volumes = runtime.block_on(client.list::<PersistentVolume>("", &all)).context("listing volumes")?;
    let claims =
        runtime.block_on(client.list::<PersistentVolumeClaim>("", &all)).context("listing claims")?;
    let coverage = plan::coverage(&volumes.items, &claims.items, &settings.node_name, PROVISIONER);

    let mut copy = VolumeCopy::new(directory, &settings, options, coverage.volumes);
    copy.prefill(&mut writer)?;
    // Nothing has kept the first connection alive.
    let client = runtime.block_on(connect(directory))?;
    let here = ListParams::fields(format!("spec.nodeName={}", settings.node_name));
    let pods = runtime.block_on(client.list::<Pod>("", &here)).context("listing pods")?;
    let (volumes, problems) = copy.finish(&mut writer, &pods.items)?;

    let manifest = Manifest {
        data_dir: directory.root.clone(),
        has_service: Service::of(directory).is_some(),
        files: files.into_iter().collect(),
        volumes,
        problems: [coverage.problems, problems].concat(),
        omissions: coverage.omissions,
    };
    pki::file::write_file(&staging.0.join(manifest::FILE_NAME), &manifest.encode()?, 0o600)?;
    let (walk, findings) = Walk::new(&staging.0, manifest::CLUSTER.as_ref(), Timestamp::MIN);
    writer.add(walk, ())?;
    ensure!(findings.problems().is_empty(), "reading {}", findings.problems().join("; "));
    Ok((writer.commit(!manifest.problems.is_empty())?, manifest))
}

async fn connect(directory: &Directory) -> Result<Client> {
    let transport = HttpTransport::new(machine::admin_kubeconfig::access(directory)?)?;
    Ok(Client::new(Arc::new(transport), "corten-backup"))
}

/// Copies all but the volumes into `staging`. Returns the files that are from outside the data directory.
fn stage(directory: &Directory, settings: &Settings, staging: &Path) -> Result<BTreeSet<PathBuf>> {
    let outside = staging.join(FILES_FOLDER);
    create_private(&outside)?;
    crate::snapshot::save(directory, Some(staging.join(SNAPSHOT_FILE)))?;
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
