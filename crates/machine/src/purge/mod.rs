//! `--purge` and `--purge-all`: delete a stopped cluster's data.
//!
//! **Invariants.** `--purge` deletes a volume only if it has read that the volume's policy allows that. Neither
//! follows a symlink, deletes through a mount, or touches an entry that is not in [`contents`]. An interrupted
//! purge can be repeated.

mod inventory;
mod policies;
#[cfg(test)]
mod tests;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use process::world::World;
use settings::data_dir::contents;
use settings::data_dir::kept::{KeptFolder, entries};
use settings::{Directory, Settings};

use crate::{kubelet_root, pod_logs};
use inventory::{Action, Item};
use policies::Policies;

pub use policies::FORMER_PATH;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Cluster,
    Everything,
}

/// A restore on a new machine leaves a store and the pid file, but no settings. The next start would run it.
pub fn has_cluster(directory: &Directory, settings: Option<&Settings>) -> bool {
    let has_store = directory.store().exists() || directory.restored_store().exists();
    settings.is_some() || directory.is_joining() || (has_store && directory.pid_file().exists())
}

/// A purge that the user has agreed to.
pub struct Purge {
    directory: Directory,
    /// `None` if no cluster has been started in the directory.
    settings: Option<Settings>,
    scope: Scope,
    policies: Policies,
}

impl Purge {
    /// Reads the reclaim policies, and with `ask` lists what will go and puts the question.
    pub fn confirm(
        directory: Directory,
        settings: Option<&Settings>,
        scope: Scope,
        ask: Option<fn(&str) -> Result<bool>>,
    ) -> Result<Purge> {
        let read = || settings.map(|settings| Policies::read(&directory, settings)).unwrap_or_default();
        let mut policies =
            if ask.is_some() || scope == Scope::Cluster { read() } else { Policies::default() };
        if let Some(ask) = ask {
            let items = inventory::list(&directory, settings, scope, &policies)?;
            let has_cluster = has_cluster(&directory, settings);
            if has_cluster || items.iter().any(|item| item.action == Action::Delete) {
                eprint!("{}", question(&directory, has_cluster, &items));
                if !ask("Continue?")? {
                    bail!("nothing was stopped or deleted");
                }
            }
            if scope == Scope::Cluster {
                // A policy may have changed while the question was open. What the list showed as kept stays so.
                policies = read().no_laxer_than(&policies);
            }
        }
        Ok(Purge { directory, settings: settings.cloned(), scope, policies })
    }

    /// Call it after the pods have stopped.
    pub fn run(&self) -> Result<()> {
        let root = &self.directory.root;
        if !has_cluster(&self.directory, self.settings.as_ref()) && !self.directory.kept().exists() {
            return Ok(());
        }
        self.delete().with_context(|| format!("purging {}", root.display()))?;
        if !root.exists() {
            println!("deleted {}", root.display());
        } else if self.directory.kept().exists() {
            let (kept, flag) = (self.directory.kept(), self.directory.as_flag());
            println!(
                "corten down --purge-all{flag} deletes {}, and the volumes and snapshots that were kept",
                kept.display()
            );
        } else {
            println!(
                "deleted the cluster; {} stays, since other files are in it or it is a mount",
                root.display()
            );
        }
        Ok(())
    }

    fn delete(&self) -> Result<()> {
        let (directory, root) = (&self.directory, self.directory.root.as_path());
        // A trailing slash would hide a symlink.
        if root.components().as_path().is_symlink() {
            let real = root.canonicalize()?;
            bail!("it is a link: give --data-dir {} to delete that; nothing was deleted", real.display());
        }
        nothing_mounted_in(root)?;
        let items = inventory::list(directory, self.settings.as_ref(), self.scope, &self.policies)?;
        // In the inventory's order: data in other directories goes before the records of where it is.
        for item in items.iter().filter(|item| item.action == Action::Delete) {
            remove(&item.path)?;
        }
        let has_cluster = has_cluster(directory, self.settings.as_ref());
        if has_cluster {
            // On a full disk, this makes room for the folder in `corten.kept`.
            [directory.reserve(), directory.history(), directory.usage(), directory.logs()]
                .iter()
                .try_for_each(|it| remove(it))?;
        }
        set_aside(directory, &items)?;
        print!("{}", section("left in place:", &items, Action::Leave));
        // Both are removed only if they are empty.
        let _ = [directory.kept(), directory.manifests()].map(std::fs::remove_dir);
        if has_cluster {
            pod_logs::purge(directory)?;
            kubelet_root::remove_link(directory)?;
            for file in remove_all_but_the_last(directory)? {
                std::fs::remove_file(file)?;
            }
        }
        match std::fs::remove_dir(root) {
            Err(error) if matches!(error.kind(), ErrorKind::DirectoryNotEmpty | ErrorKind::ResourceBusy) => {
                Ok(())
            }
            removed => Ok(removed?),
        }
    }
}

fn question(directory: &Directory, has_cluster: bool, items: &[Item]) -> String {
    let root = directory.root.display();
    let cluster =
        format!("This stops the pods, and deletes the objects, history, images and logs in {root}.\n");
    let heading = format!("To be set aside in {}:", directory.kept().display());
    [
        if has_cluster { cluster } else { String::new() },
        section("To be deleted:", items, Action::Delete),
        section(&heading, items, Action::SetAside),
        section("To be left in place:", items, Action::Leave),
    ]
    .concat()
}

/// The items with one action under a heading; empty if there are none.
fn section(heading: &str, items: &[Item], action: Action) -> String {
    let line = |item: &Item| format!("  {}: {}\n", item.path.display(), item.description);
    let lines: String = items.iter().filter(|item| item.action == action).map(line).collect();
    if lines.is_empty() { lines } else { format!("{heading}\n{lines}") }
}

fn set_aside(directory: &Directory, items: &[Item]) -> Result<()> {
    let is_moved = |item: &&Item| item.action == Action::SetAside;
    if !items.iter().any(|item| is_moved(&item)) {
        return Ok(());
    }
    let kept = KeptFolder::create(directory, "purge", World::real().clock.now())?;
    let moved = section(&format!("set aside in {}:", kept.path.display()), items, Action::SetAside);
    // Only this list still tells whose each volume was.
    let list = moved.clone() + &section("left in place:", items, Action::Leave);
    pki::file::write_file(&kept.path.join("contents.txt"), list.as_bytes(), 0o600)?;
    if directory.settings_path().exists() {
        let settings = std::fs::read(directory.settings_path())?;
        pki::file::write_file(&kept.path.join("cluster.json"), &settings, 0o600)?;
    }
    items.iter().filter(is_moved).try_for_each(|item| kept.take(&item.path))?;
    print!("{moved}");
    Ok(())
}

/// Removes a file, a link or a tree, if it exists.
fn remove(path: &Path) -> Result<()> {
    let removed = match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        // Containers can nest directories in volumes to any depth.
        Ok(found) if found.is_dir() => match linux::mount::mounts_below(path)?.first() {
            Some(mount) => bail!("{} is a mount: unmount it first", mount.display()),
            None => kubelet::volumes::remove::tree(path),
        },
        _ => std::fs::remove_file(path),
    };
    removed.with_context(|| format!("removing {}", path.display()))
}

/// Returns the files that remain to be removed, in order. Without the settings, an interrupted purge could
/// not be repeated; without the locked pid file, a cluster could start in the directory meanwhile.
fn remove_all_but_the_last(directory: &Directory) -> Result<Vec<PathBuf>> {
    let last = [directory.settings_path(), directory.pid_file()];
    for entry in entries(&directory.root)? {
        if entry.file_name().is_some_and(contents::is_own)
            && entry != directory.kept()
            && !last.contains(&entry)
        {
            remove(&entry)?;
        }
    }
    Ok(last.into_iter().filter(|file| file.exists()).collect())
}

/// The cluster's own mounts are gone by now. Any other is a user's disk or share, which a purge would empty.
fn nothing_mounted_in(root: &Path) -> Result<()> {
    let real = root.canonicalize()?;
    match linux::mount::mounts_below(&real)?.iter().find(|mount| **mount != real) {
        Some(mount) => bail!("{} is a mount: unmount it first; nothing was deleted", mount.display()),
        None => Ok(()),
    }
}
