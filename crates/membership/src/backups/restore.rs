//! `corten backup restore`: extracts everything beside its place first, and moves it there only then. The store comes
//! last. Until it does, `corten up` refuses to start, and the restore can be run again.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use backup::Reader;
use backup::manifest::{self, Manifest, Volume};
use components::world::World;
use kubelet::local_path::{self, Locations};
use machine::data_dir::pid_file;
use machine::{Directory, Settings, node_address};

use super::{FILES_FOLDER, PLAIN_ENTRIES, SNAPSHOT_FILE, Scratch, files};
use crate::restore::KeyFlags;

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

pub fn restore(directory: &Directory, reader: &Reader, manifest: &Manifest) -> Result<()> {
    check_bare(directory)?;
    directory.create()?;
    let claim = pid_file::claim(&directory.pid_file())?.ok().context("a cluster has started meanwhile")?;
    let _lock = super::lock(directory)?;
    // In another data directory, the original cluster may still be on this machine.
    let is_in_place = directory.root == manifest.data_dir;

    let staging = Scratch::new(directory.state().join("restore"))?;
    reader.extract(manifest::CLUSTER.as_ref(), &staging.0)?;
    let staged = Directory { root: staging.0.clone() };
    let saved = staged.settings()?.context("the backup has no settings")?;
    let mut volumes = Vec::new();
    for volume in &manifest.volumes {
        let original = volume.path.parent().filter(|parent| is_in_place && parent.is_dir());
        let parent = original.map_or_else(|| directory.volumes(), Path::to_owned);
        local_path::directory::make_parent(&parent)
            .with_context(|| format!("creating {}", parent.display()))?;
        let draft = Scratch::new(parent.join(format!(".restore-{}", volume.name)))?;
        reader.extract(&volume.path_in_backup(), &draft.0)?;
        println!("read {volume}");
        volumes.push((volume, parent, draft));
    }

    fs::create_dir_all(directory.restored_store()).context("marking the restore as begun")?;
    let suffix = format!("before-restore-{}", World::real().clock.now().strftime("%Y-%m-%dT%H%M%SZ"));
    for (volume, parent, draft) in &volumes {
        let placed = place_volume(directory, volume, parent, &draft.0, &suffix);
        placed.with_context(|| format!("moving {volume} to {}", parent.display()))?;
    }
    place_files(directory, &staged, &saved, manifest, &suffix)?;
    let had_peers = saved.is_replicated();
    directory.save(&settings_here(directory, saved, is_in_place))?;
    drop(claim);
    crate::restore::restore(
        directory,
        &staging.0.join(SNAPSHOT_FILE),
        &KeyFlags::default().or_from(staged.pki()),
    )?;
    if had_peers {
        println!("this is now the only server: stop the others, and join them again or remove them");
    }
    Ok(())
}

fn place_volume(
    directory: &Directory,
    volume: &Volume,
    parent: &Path,
    draft: &Path,
    suffix: &str,
) -> Result<()> {
    let path = parent.join(&volume.name);
    if path.symlink_metadata().is_ok() {
        files::set_aside(&path, suffix)?;
    }
    // This records where it is. The draft replaces the empty directory.
    let recorded = Locations::new(&directory.root).create(&volume.name, parent)?;
    linux::file::rename_durably(draft, &recorded.join(&volume.name))?;
    if path != volume.path {
        println!("{volume} is now in {}", parent.display());
    }
    Ok(())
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
            "the node IP changes from {old} to {new}: clients and nodes that know only {old} cannot connect"
        );
        (settings.advertise_address, settings.secondary_address, settings.address_given) = (new, None, false);
    }
    settings
}
