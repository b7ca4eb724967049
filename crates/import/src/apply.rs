//! Carries a plan out. All that the old distribution would miss comes last.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use components::datastore;
use etcd::disk::{Disk, RealDisk};
use machine::resolve::{self, up_flags};
use process::world::World;
use settings::Directory;
use settings::data_dir::pid_file;

use crate::draft::Role;
use crate::journal::{Journal, Transfer};
use crate::objects::Objects;
use crate::plan::Plan;
use crate::{files, host, old_kubelet};

/// Upstream's default for events, which are nearly all that expires.
const LEASE_SECONDS: i64 = 3600;

fn remove(path: &Path) -> Result<()> {
    let removed = if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("removing {}", path.display())),
    }
}

fn write_store(directory: &Directory, objects: Objects) -> Result<()> {
    let world = World::real();
    let skipped =
        replication::restore::revisions_to_skip(objects.revision, world.clock.now().as_millisecond());
    let revision = objects.revision + skipped;
    datastore::make_directory(&directory.store())?;
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(directory.store()));
    Ok(etcd::populate(
        &disk,
        datastore::new_id(&world),
        revision,
        objects.into_keys(revision)?,
        LEASE_SECONDS,
    )?)
}

impl Plan {
    /// Leaves a data directory that is ready to start.
    pub fn apply(self) -> Result<()> {
        self.check()?;
        let directory = self.draft.directory.clone();
        directory.create()?;
        let _claim = pid_file::claim(&directory.pid_file())?
            .map_err(|pid| anyhow!("process {pid} uses {}", directory.root.display()))?;
        self.journal.write(&directory)?;
        let sets_kubelet_dir_aside = self.sets_kubelet_dir_aside;
        self.write()
            .map_err(|error| anyhow!("{error:#}\n(nothing is lost: the same command goes on from here)"))?;
        Journal::remove(&directory)?;
        // Only now: a repeated import would read it.
        if sets_kubelet_dir_aside {
            files::set_aside(host::KUBELET_DIR.as_ref())
                .context("the import is done, and corten up starts it")?;
        }
        Ok(())
    }

    fn write(self) -> Result<()> {
        let (arguments, description) = (self.arguments(), self.describe());
        let Plan { draft, survey, mut journal, volumes, images, old_kubelet, .. } = self;
        let directory = &draft.directory;
        // What an earlier attempt has left. The store's directory may be a mount.
        let stored = settings::data_dir::kept::entries(&directory.store())?;
        stored.iter().chain([&directory.settings_path()]).try_for_each(|path| remove(path))?;
        // With its usual mode, and not that of a folder of keys.
        std::fs::create_dir_all(directory.kubelet()).context("creating the kubelet's directory")?;
        draft.files.write()?;
        // For the day when the user uninstalls the old distribution.
        files::Content::File(format!("{description}\n").into(), 0o600)
            .write(&directory.logs().join("import.log"))?;
        let mut flags = up_flags::Flags::parse(&arguments)?;
        // The pods must fit as they did.
        flags.node.scale_reservations.get_or_insert(false);
        let settings = match survey.role {
            Role::FirstServer(objects) => {
                // Before there is a store, which this would read.
                let settings = resolve::resolve_and_save(directory, &flags)?;
                write_store(directory, objects).context("writing the store")?;
                settings
            }
            Role::Joining(joiner) => joiner.join(directory, &flags)?,
        };
        if images.count() > 0 {
            println!("copying the images");
            draft.runtime.block_on(images.copy(directory, &settings))?;
        }
        let mut transfer = |requested: Transfer| {
            volumes.iter().filter(|(_, transfer)| *transfer == requested).try_for_each(|(volume, _)| {
                let verb = if requested == Transfer::Move { "moving" } else { "copying" };
                let doing = format!("{verb} the volume of {}", volume.claim);
                println!("{doing}");
                volume.transfer(directory, &mut journal, requested).context(doing)
            })
        };
        transfer(Transfer::Copy)?;
        // Before anything is renamed, so that no boot starts it without its volumes.
        survey.services.iter().try_for_each(|service| host::disable(service))?;
        if let Some(root) = &old_kubelet {
            components::mounts::unmount_or_detach(&old_kubelet::volume_mounts(root)?)?;
        }
        transfer(Transfer::Move)?;
        if survey.has_proxy_rules {
            remove_proxy_rules()?;
        }
        Ok(())
    }
}

/// kube-proxy's rules outlive it, and would send Services to the pods' former addresses.
fn remove_proxy_rules() -> Result<()> {
    let mut command = std::process::Command::new(process::environment::own_program());
    let output = command.args(["kube-proxy", "--cleanup"]).output().context("running corten kube-proxy")?;
    anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
