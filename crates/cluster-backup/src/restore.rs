//! `corten backup restore`: extracts everything beside its place first, and moves it there only then. The store comes
//! last. Until it does, `corten up` refuses to start, and the restore can be run again.
//! `other_nodes` then continues in the running cluster.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use backup::manifest::{self, Manifest, Volume};
use backup::{Agent, Backup, Host as _, Reader};
use kubelet::local_path::directory::make_parent;
use machine::node_address;
use replication::restore::KeyFlags;
use serde::{Deserialize, Serialize};
use settings::data_dir::kept::entries;
use settings::data_dir::pid_file;
use settings::{Directory, Settings};

use super::cluster::Cluster;
use super::host::NodeHost;
use super::other_nodes::{OtherNodes, running_nodes};
use super::relocation::commit;
use super::{FILES_FOLDER, PLAIN_ENTRIES, SNAPSHOT_FILE, Scratch, create_private, files};

const FORMAT: u32 = 1;
const NOTHING_RESTORED: &str = "nothing was restored";
/// Where a static volume is assembled, within its own directory, which may be a mount point.
const STATIC_DRAFT: &str = ".corten-restore";

/// A file that exists from when the data is put in place until the other nodes are settled.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct RestoreRecord {
    format: u32,
    backup: String,
    /// The volumes of other nodes that have complete drafts here.
    drafts: BTreeSet<String>,
}

impl RestoreRecord {
    fn path(directory: &Directory) -> PathBuf {
        directory.state().join("restore.json")
    }

    fn read(directory: &Directory) -> Option<RestoreRecord> {
        let record: RestoreRecord = serde_json::from_slice(&fs::read(Self::path(directory)).ok()?).ok()?;
        (record.format == FORMAT).then_some(record)
    }
}

/// The ID of the backup whose restore has got as far as [`finish_restore`], and has not finished.
pub fn unfinished_restore(directory: &Directory) -> Option<String> {
    RestoreRecord::read(directory).filter(|_| directory.has_store()).map(|record| record.backup)
}

pub fn read_manifest(reader: &Reader) -> Result<Manifest> {
    Manifest::decode(&reader.read(&Path::new(manifest::CLUSTER).join(manifest::FILE_NAME))?)
}

fn check_bare(directory: &Directory) -> Result<()> {
    let was_cut_off = directory.restored_store().exists();
    let has_cluster = directory.has_store() || (directory.settings_path().exists() && !was_cut_off);
    ensure!(
        !has_cluster && pid_file::running(&directory.pid_file())?.is_none(),
        "{} has a cluster: run corten down --purge{} first, or give another --data-dir; nothing was changed",
        directory.root.display(),
        directory.as_flag()
    );
    Ok(())
}

/// Makes a bare machine the cluster's only server, which is not started yet.
pub fn restore(directory: &Directory, reader: &Reader, backup: &Backup, manifest: &Manifest) -> Result<()> {
    check_bare(directory)?;
    directory.create()?;
    let claim = pid_file::claim(&directory.pid_file())?.ok().context("a cluster has started meanwhile")?;
    let _lock = super::lock(directory)?;
    // In another data directory, the original cluster may still be on this machine.
    let is_in_place = directory.root == manifest.data_dir;

    let staging = Scratch::new(directory.state().join("restore"))?;
    create_private(&staging.0)?;
    reader.extract(manifest::CLUSTER.as_ref(), &staging.0).context(NOTHING_RESTORED)?;
    let staged = Directory { root: staging.0.clone() };
    let saved = staged.settings()?.context("the backup has no settings")?;
    let host = NodeHost::new(directory, saved.clone(), || Command::new("false"));
    let own_host = NodeHost { owns_unrecorded: true, ..host.clone() };
    let (own, others): (Vec<_>, Vec<_>) = manifest.volumes.iter().partition(|it| it.node == saved.node_name);
    let mut own_drafts = Vec::new();
    for volume in own {
        let original = volume.path.parent().filter(|parent| is_in_place && parent.is_dir());
        let parent = original.map_or_else(|| directory.volumes(), Path::to_owned);
        let volume = Volume { class_directory: Some(parent), ..volume.clone() };
        let draft =
            if volume.is_static { static_draft(&volume)? } else { Some(empty_draft(&own_host, &volume)?) };
        let Some(draft) = draft else { continue };
        reader.extract(&volume.path_in_backup(), &draft.0).context(NOTHING_RESTORED)?;
        println!("read {volume}");
        own_drafts.push((volume, draft));
    }
    let other_drafts = read_other_volumes(&host, reader, manifest, &others).context(NOTHING_RESTORED)?;

    fs::create_dir_all(directory.restored_store()).context("marking the restore as begun")?;
    let own_agent = Agent::local(own_host)?;
    for (volume, draft) in &own_drafts {
        let path = match volume.is_static {
            true => fill_static(volume, &draft.0).with_context(|| format!("putting {volume} in place"))?,
            false => commit(&own_agent, volume, &saved.node_name)?,
        };
        if path != volume.path {
            println!("{volume} is now in {}", path.display());
        }
    }
    place_files(directory, &staged, &saved, manifest, &files::set_aside_suffix())?;
    let had_peers = saved.is_replicated();
    directory.save(&settings_here(directory, saved, is_in_place))?;
    let (drafts, kept): (_, Vec<Scratch>) = other_drafts.into_iter().unzip();
    kept.into_iter().for_each(std::mem::forget);
    let record = RestoreRecord { format: FORMAT, backup: backup.id.clone(), drafts };
    linux::file::replace(&RestoreRecord::path(directory), &serde_json::to_vec(&record)?, 0o600)?;
    drop(claim);
    replication::restore::restore(
        directory,
        &staging.0.join(SNAPSHOT_FILE),
        &KeyFlags::default().or_from(staged.pki()),
    )?;
    if had_peers {
        println!("this is now the only server: stop the others, and join them again or remove them");
    }
    Ok(())
}

/// Settles the other nodes, once the cluster runs. Returns what is not restored.
pub fn finish_restore(
    cluster: &Cluster,
    reader: &Reader,
    (backup, manifest): (&Backup, &Manifest),
    timeout: Duration,
) -> Result<Vec<String>> {
    let directory = &cluster.host.directory;
    let _lock = super::lock(directory)?;
    let RestoreRecord { drafts, .. } = &RestoreRecord::read(directory).context("no restore is under way")?;
    let problems = OtherNodes { cluster, reader, manifest, backup, drafts }.settle(timeout)?;
    fs::remove_file(RestoreRecord::path(directory))?;
    Ok(problems)
}

fn empty_draft(host: &NodeHost, volume: &Volume) -> Result<Scratch> {
    host.discard_draft(volume)?;
    host.create_draft(volume).map(Scratch)
}

/// Reads the volumes of the nodes that may be lost, so that damage shows before anything is changed. Those that fit
/// are kept as drafts, by name.
fn read_other_volumes(
    host: &NodeHost,
    reader: &Reader,
    manifest: &Manifest,
    volumes: &[&Volume],
) -> Result<Vec<(String, Scratch)>> {
    let running = if volumes.is_empty() { BTreeSet::new() } else { running_nodes(manifest) };
    let mut drafts = Vec::new();
    for volume in volumes.iter().filter(|volume| !running.contains(&volume.node)) {
        let draft = empty_draft(host, volume)?;
        let disk = rustix::fs::statvfs(&draft.0)?;
        // The node may yet return, and the cluster needs space to start.
        if volume.bytes < disk.f_bavail.saturating_mul(disk.f_frsize) / 4 * 3 {
            reader.extract(&volume.path_in_backup(), &draft.0)?;
            drafts.push((volume.name.clone(), draft));
        } else {
            reader.check(&volume.path_in_backup())?;
        }
        println!("read {volume}");
    }
    Ok(drafts)
}

/// `None` if the volume's directory has files: it is the user's, and its disk has survived.
fn static_draft(volume: &Volume) -> Result<Option<Scratch>> {
    let (path, draft) = (&volume.path, volume.path.join(STATIC_DRAFT));
    let created = path.parent().map_or(Ok(()), make_parent).and_then(|()| fs::create_dir_all(path));
    created.with_context(|| format!("creating {}", path.display()))?;
    if !draft.exists() && entries(path)?.iter().any(|entry| !entry.ends_with("lost+found")) {
        println!("{volume} keeps its present data in {}", path.display());
        return Ok(None);
    }
    let draft = Scratch::new(draft)?;
    create_private(&draft.0).map(|()| Some(draft))
}

/// What exists was put there by an attempt that was cut off.
fn fill_static(volume: &Volume, draft: &Path) -> Result<PathBuf> {
    let root = draft.metadata()?;
    for entry in entries(draft)? {
        let target = volume.path.join(entry.strip_prefix(draft)?);
        if target.symlink_metadata().is_err() {
            fs::rename(&entry, target)?;
        }
    }
    std::os::unix::fs::chown(&volume.path, Some(root.uid()), Some(root.gid()))?;
    fs::set_permissions(&volume.path, root.permissions())?;
    fs::File::open(&volume.path)?.sync_all()?;
    Ok(volume.path.clone())
}

fn place_files(
    directory: &Directory,
    staged: &Directory,
    saved: &Settings,
    manifest: &Manifest,
    suffix: &str,
) -> Result<()> {
    let mut plain = BTreeSet::<PathBuf>::new();
    PLAIN_ENTRIES.iter().try_for_each(|entry| files::collect(&staged.root.join(entry), &mut plain))?;
    for file in &plain {
        files::put_back(&staged.root, &directory.root, file.strip_prefix(&staged.root)?, true, suffix)?;
    }
    let (own, is_in_place) = (files::own_configuration(saved), directory.root == manifest.data_dir);
    // Elsewhere, the configuration file would belong to another cluster. Files that settings name are still needed.
    let named = files::named_files(saved)?;
    for file in &manifest.files {
        let is_own = own.iter().any(|path| file.starts_with(path));
        if is_in_place || !is_own || (named.contains(file) && saved.config.as_ref() != Some(file)) {
            files::put_back(
                &staged.root.join(FILES_FOLDER),
                Path::new("/"),
                file,
                is_own && is_in_place,
                suffix,
            )?;
        }
    }
    Ok(())
}

/// The saved settings, for a lone server on this machine.
fn settings_here(directory: &Directory, saved: Settings, is_in_place: bool) -> Settings {
    let data_dir = directory.root.to_str().map(str::to_owned);
    let mut settings = Settings { id: directory.id(), data_dir, replication: None, etcd: None, ..saved };
    if !is_in_place {
        // What came from the configuration file is remembered.
        (settings.config, settings.keys_from_file, settings.kubeconfig) = (None, Vec::new(), None);
    }
    if node_address::is_missing(&settings) {
        let (old, new) = (settings.advertise_address, node_address::first(settings.ranges));
        println!(
            "the node IP changes from {old} to {new}: workers follow, but kubeconfigs with {old} need the new one"
        );
        (settings.advertise_address, settings.secondary_address, settings.address_given) = (new, None, false);
        // They name the old machine's addresses.
        (settings.node.k3s.bind_address, settings.node.k3s.flannel_iface) = (None, None);
        settings.own_server.api_server_address.take_if(|address| *address == old);
        // The server then calls the workers that have survived.
        (settings.former_address, settings.address_interface, settings.replaced_address) =
            (Some(old), None, None);
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_the_first_format_is_read() {
        const GOLDEN: &str = r#"{"format":1,"backup":"5f1c","drafts":["pvc-1"]}"#;
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        directory.create().unwrap();
        for (text, expected) in [(GOLDEN, Some("5f1c")), (&GOLDEN.replacen('1', "2", 1), None)] {
            fs::write(RestoreRecord::path(&directory), text).unwrap();
            assert_eq!(RestoreRecord::read(&directory).map(|record| record.backup).as_deref(), expected);
        }
    }

    #[test]
    fn a_static_volume_is_filled_only_if_it_is_empty() {
        let temporary = tempfile::tempdir().unwrap();
        let volume = Volume { path: temporary.path().join("disk"), is_static: true, ..Volume::default() };
        fs::create_dir_all(volume.path.join("lost+found")).unwrap();
        // The first attempt is cut off after one file.
        std::mem::forget(static_draft(&volume).unwrap().unwrap());
        fs::write(volume.path.join("a"), "first").unwrap();
        let draft = static_draft(&volume).unwrap().unwrap();
        ["a", "b"].iter().for_each(|name| fs::write(draft.0.join(name), "second").unwrap());
        fill_static(&volume, &draft.0).unwrap();
        drop(draft);
        assert_eq!(
            ["a", "b"].map(|name| fs::read_to_string(volume.path.join(name)).unwrap()),
            ["first", "second"]
        );
        assert!(static_draft(&volume).unwrap().is_none());
    }
}
