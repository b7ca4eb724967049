//! Reads the machine, and decides all that an import will do.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use machine::{preflight, resolve};
use settings::{Directory, Settings};

use crate::draft::{Draft, Role, Survey};
use crate::images::Images;
use crate::journal::{Journal, Transfer};
use crate::options::Source;
use crate::report::{bullets, mebibytes};
use crate::space::Needs;
use crate::volumes::{Volume, Work, leftovers};
use crate::{files, host, k3s, kubeadm, old_kubelet, validation};

pub struct Plan {
    pub(crate) source: &'static str,
    pub(crate) draft: Draft,
    pub(crate) survey: Survey,
    pub(crate) journal: Journal,
    pub(crate) volumes: Vec<(Volume, Transfer)>,
    pub(crate) images: Images,
    pub(crate) old_kubelet: Option<PathBuf>,
    pub(crate) sets_kubelet_dir_aside: bool,
}

fn refuse_existing_cluster(directory: &Directory) -> Result<()> {
    let flag = directory.as_flag();
    ensure!(
        !directory.settings_path().exists() && !directory.has_store(),
        "{} holds a cluster already, which corten up{flag} starts. To import again, delete it first with corten \
         uninstall --purge{flag}; nothing was changed",
        directory.root.display()
    );
    Ok(())
}

impl Plan {
    /// Changes nothing.
    ///
    /// # Errors
    /// If the old files cannot be read. What the user can correct is left to [`Plan::check`].
    pub fn of(source: &Source) -> Result<Plan> {
        preflight::require_root("corten import")?;
        let (options, directory) = (source.options(), source.options().which.directory()?);
        let journal = match Journal::read(&directory)? {
            Some(journal) => journal,
            None => refuse_existing_cluster(&directory).map(|()| Journal::new(source.name()))?,
        };
        let mut draft = Draft::new(directory)?;
        let (survey, transfer) = match source {
            Source::K3s { from, move_volumes, default_local_storage_path: storage, .. } => (
                k3s::survey(&mut draft, options, from.as_deref(), storage.as_deref())?,
                if *move_volumes { Transfer::Move } else { Transfer::Copy },
            ),
            Source::Kubeadm { .. } => (kubeadm::survey(&mut draft, options)?, Transfer::Copy),
        };
        let old_kubelet = old_kubelet::take_over(&mut draft)?;
        let (source, volumes, images) = (source.name(), Vec::new(), Images::default());
        let mut plan = Plan {
            source,
            draft,
            survey,
            journal,
            volumes,
            images,
            old_kubelet,
            sets_kubelet_dir_aside: false,
        };
        let mut needs = Needs::default();
        plan.add_volumes(transfer, &mut needs)?;
        plan.add_images(&mut needs)?;
        plan.add_configuration(&options.without)?;
        plan.add_host_changes()?;
        needs.check(&mut plan.draft.report)?;
        Ok(plan)
    }

    fn add_volumes(&mut self, transfer: Transfer, needs: &mut Needs) -> Result<()> {
        let node = self.draft.config.get("node-name").unwrap_or_default();
        let of = |volume| Volume::of(volume, node, |old| self.draft.volume_parent(old));
        let volumes: Vec<Volume> = match &self.survey.role {
            Role::FirstServer(objects) => objects.below("persistentvolumes/").filter_map(of).collect(),
            Role::Joining(joiner) => joiner.volumes.iter().filter_map(of).collect(),
        };
        let report = &mut self.draft.report;
        let sources = Vec::from_iter(volumes.iter().map(|volume| volume.from.clone()));
        for volume in volumes {
            let (claim, path) = (&volume.claim, volume.path());
            match volume.work(&self.journal, transfer) {
                Ok(Work::Copy(bytes)) => {
                    needs.add_copy(&volume.from, &path, bytes)?;
                    report.step(format!(
                        "copy the volume of {claim} ({}) to {}",
                        mebibytes(bytes),
                        path.display()
                    ));
                }
                Ok(Work::Move) => report.step(format!("move the volume of {claim} to {}", path.display())),
                Ok(Work::Done | Work::Missing) => continue,
                Err(error) => report.refuse(format!("{error:#}")),
            }
            self.volumes.push((volume, transfer));
        }
        let is_unknown = matches!(&self.survey.role, Role::Joining(joiner) if !joiner.has_reached_server());
        // A link to another disk goes without what is there.
        let storage = self.survey.storage.as_deref().map(files::resolve);
        if let Some(storage) = storage.filter(|path| !is_unknown && self.draft.files.is_doomed(path)) {
            let text = "these directories are not copied, and uninstalling k3s DELETES them";
            report.differs_for(text, leftovers(&storage, &sources)?.iter().map(|path| path.display()));
        }
        Ok(())
    }

    fn add_images(&mut self, needs: &mut Needs) -> Result<()> {
        let (obsolete, store_bytes) = match &self.survey.role {
            Role::FirstServer(objects) => (objects.obsolete_images(), objects.bytes()),
            Role::Joining(_) => Default::default(),
        };
        if let Some(root) = &self.survey.containerd {
            self.images = Images::find(root, &obsolete, &mut self.draft.report);
        }
        if self.images.count() > 0 {
            self.draft.report.step(format!("copy the images ({})", self.images.count()));
        }
        needs.add(&self.draft.directory.root, self.images.unpacked_bytes() + store_bytes)
    }

    fn add_configuration(&mut self, without: &[String]) -> Result<()> {
        let draft = &mut self.draft;
        for name in without {
            match draft.config.leave_out(name) {
                true => draft.report.differs(format!("the setting {name} is left out")),
                false => draft.report.refuse(format!("--without {name}: there is no such setting")),
            }
        }
        validation::add_config_file(draft, self.source)?;
        draft
            .report
            .step(format!("write the settings to {}", draft.config_dir.join(validation::FILE).display()));
        let conflicts = Vec::from_iter(draft.files.conflicts().map(|path| path.display().to_string()));
        draft.report.differs_for("these files are replaced, and kept as NAME.before-import", conflicts);
        let resolve = |flags| match &self.survey.role {
            Role::FirstServer(_) => resolve::resolve(&draft.directory, None, &flags),
            Role::Joining(joiner) => resolve::resolve(&draft.directory, None, &joiner.without_cluster(flags)),
        };
        let checked = validation::with_flags(draft, resolve);
        let checked = checked.map_err(|error| anyhow::anyhow!("{error}\n--without KEY leaves a setting out"));
        let check_machine = |settings: Settings| {
            preflight::check_machine(&settings)
                .and_then(|()| machine::cgroups::check_new_node(&draft.directory))
        };
        if let Err(error) = checked.and_then(check_machine) {
            draft.report.refuse(format!("{error:#}"));
        }
        Ok(())
    }

    fn add_host_changes(&mut self) -> Result<()> {
        let (report, kubelet) = (&mut self.draft.report, Path::new(host::KUBELET_DIR));
        for service in &self.survey.services {
            report.step(format!("disable the service {service}"));
        }
        // Corten leaves that path, and /var/log/pods, to a kubelet whose files it finds there.
        if self.draft.directory.is_default() && !settings::data_dir::kept::entries(kubelet)?.is_empty() {
            let shown = kubelet.display();
            if kubelet.is_symlink() || !linux::mount::is_mount_point(kubelet)? {
                self.sets_kubelet_dir_aside = true;
                report.step(format!("rename {shown} to {shown}.before-import"));
            } else if host::has_drivers(kubelet) {
                report
                    .refuse(format!("{shown} is a mount, and drivers need that path for Corten: unmount it"));
            } else {
                report.differs(format!("while {shown} is a mount, container logs are not in /var/log/pods"));
            }
        }
        report.step("start Corten");
        report.differs("pods start again, with new IPs and empty emptyDir volumes");
        Ok(())
    }

    /// The steps, and what will be different.
    pub fn describe(&self) -> String {
        self.draft.report.to_string()
    }

    /// # Errors
    /// With all that stands in the way.
    pub fn check(&self) -> Result<()> {
        match &self.draft.report.obstacles[..] {
            [] => Ok(()),
            all => bail!("{} cannot be imported yet; nothing was changed:{}", self.source, bullets(all)),
        }
    }

    /// The arguments of `corten up` for the new cluster.
    pub fn arguments(&self) -> Vec<OsString> {
        validation::arguments(&self.draft, &self.draft.config_dir)
    }

    /// The HTTP proxy variables that the old service had.
    pub fn proxies(&self) -> BTreeMap<String, String> {
        self.survey.proxies.clone()
    }
}
