//! This machine's volumes and pods, for its end of a volume stream.

use std::fs;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use api::core::v1::Pod;
use backup::manifest::Volume;
use backup::pause::{Pause, PausePlan, PausedPod};
use backup::plan::{self, Phase};
use backup::{Connection, Host, Placement};
use kubelet::local_path::{Location, Locations, directory};
use machine::cgroups;
use settings::{Directory, Settings};

use super::{admin_proof, files};

/// The folder beside the volumes in which new copies are assembled. No volume can have this name.
const DRAFTS: &str = ".incoming";

#[derive(Clone)]
pub struct NodeHost {
    pub directory: Directory,
    pub settings: Settings,
    /// The command that calls [`backup::pause::run_guard`].
    pub guard_command: fn() -> Command,
    /// Whether a directory outside the data directory that has a volume's name, and no record, is this cluster's.
    pub owns_unrecorded: bool,
}

/// Serves the volume stream on standard input, which is a socket. The kubelet starts a process for this, so a node
/// pays nothing while no stream is open.
pub fn serve_stream(directory: &Directory, guard_command: fn() -> Command) -> Result<()> {
    let socket = std::io::stdin().as_fd().try_clone_to_owned()?;
    let mut connection = Connection::new(socket.into()).context("only a kubelet runs this")?;
    let mut admit = || {
        let settings = directory.settings()?.context("the node has no settings")?;
        let ca = process::text::read(&directory.authority())?;
        admin_proof::demand(&mut connection, &ca, &settings.node_name).map(|()| settings)
    };
    match admit() {
        Ok(settings) => backup::serve(connection, &NodeHost::new(directory, settings, guard_command)),
        Err(error) => connection.send_error(&error),
    }
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

impl NodeHost {
    pub fn new(directory: &Directory, settings: Settings, guard_command: fn() -> Command) -> NodeHost {
        NodeHost { directory: directory.clone(), settings, guard_command, owns_unrecorded: false }
    }

    fn locations(&self) -> Locations {
        Locations::new(&self.directory.root)
    }

    /// The directory that takes a new copy. The volume's path plays no part, since another node may have chosen it.
    fn parent(&self, volume: &Volume) -> Result<PathBuf> {
        if let Location::Own(parent) = self.locations().locate(&volume.name, Path::new(""))? {
            return Ok(parent);
        }
        let chosen =
            volume.class_directory.as_ref().or(self.settings.node.default_local_storage_path.as_ref());
        let is_free = |parent: &&PathBuf| self.owns_unrecorded || !exists(&parent.join(&volume.name));
        Ok(chosen.filter(is_free).cloned().unwrap_or_else(|| self.directory.volumes()))
    }

    pub fn has_draft(&self, volume: &Volume) -> bool {
        self.parent(volume).is_ok_and(|parent| exists(&parent.join(DRAFTS).join(&volume.name)))
    }

    fn paused_pod(&self, pod: &Pod, problems: &mut Vec<String>) -> Option<PausedPod> {
        let name = plan::full_name(&pod.metadata);
        let [pre_hook, post_hook] = [(Phase::Pre, "pre"), (Phase::Post, "post")].map(|(phase, word)| {
            let note = |error: &String| problems.push(format!("the {word} hook of pod {name}: {error}"));
            plan::hook(pod, phase).inspect_err(note).ok().flatten()
        });
        let cgroup = cgroups::pod_freezer(&self.settings, pod);
        let cgroup =
            cgroup.inspect_err(|error| problems.push(format!("freezing pod {name}: {error:#}"))).ok()?;
        let probe_pause_file =
            kubelet::probe_pause_file(&self.directory.kubelet(), pod.metadata.uid.as_deref()?);
        Some(PausedPod { name, cgroup, probe_pause_file, pre_hook, post_hook })
    }
}

impl Host for NodeHost {
    fn locate(&self, volume: &Volume) -> Result<PathBuf> {
        if volume.is_static {
            return Ok(volume.path.clone());
        }
        match self.locations().locate(&volume.name, &volume.path)? {
            Location::Own(parent) => Ok(parent.join(&volume.name)),
            Location::Unrecorded => Ok(volume.path.clone()),
            Location::Foreign(owner) => bail!("it belongs to the cluster in {}", owner.display()),
        }
    }

    fn create_draft(&self, volume: &Volume) -> Result<PathBuf> {
        let parent = self.parent(volume)?;
        // As the provisioner creates a volume, so that its quota applies.
        let created = self
            .locations()
            .prepare(&parent)
            .and_then(|()| directory::make(&parent.join(DRAFTS), &volume.name));
        created.with_context(|| format!("creating a directory in {}", parent.display()))?;
        Ok(parent.join(DRAFTS).join(&volume.name))
    }

    fn commit(&self, volume: &Volume) -> Result<Placement> {
        let parent = self.parent(volume)?;
        let (draft, path) = (parent.join(DRAFTS).join(&volume.name), parent.join(&volume.name));
        if !exists(&draft) {
            ensure!(exists(&path), "the copy in {} is gone", draft.display());
            return Ok(Placement { path, kept: None });
        }
        // It may be newer than the draft: the node may have been taken for lost.
        let has_data = exists(&path) && fs::remove_dir(&path).is_err();
        let kept = has_data.then(|| files::set_aside(&path, &files::set_aside_suffix())).transpose()?;
        // This records where it is. The draft replaces the empty directory.
        self.locations().create(&volume.name, &parent)?;
        linux::file::rename_durably(&draft, &path).with_context(|| format!("moving {}", draft.display()))?;
        let _ = fs::remove_dir(parent.join(DRAFTS));
        Ok(Placement { path, kept })
    }

    fn discard_draft(&self, volume: &Volume) -> Result<()> {
        let drafts = self.parent(volume)?.join(DRAFTS);
        directory::remove(&drafts, &volume.name)?;
        let _ = fs::remove_dir(drafts);
        Ok(())
    }

    fn remove(&self, volume: &Volume) -> Result<bool> {
        let Location::Own(parent) = self.locations().locate(&volume.name, &volume.path)? else {
            return Ok(!exists(&volume.path));
        };
        if volume.is_static && parent.join(&volume.name) != volume.path {
            return Ok(false);
        }
        self.locations().remove(&volume.name, &volume.path)?;
        Ok(true)
    }

    fn pause(&self, pods: &[Pod], timeout: Duration, problems: &mut Vec<String>) -> Result<Option<Pause>> {
        super::thaw_abandoned(&self.directory);
        let plan = PausePlan {
            pods: pods.iter().filter_map(|pod| self.paused_pod(pod, problems)).collect(),
            timeout,
            runtime: self.directory.runtime_endpoint(&self.settings),
            record: super::freeze_record(&self.directory),
        };
        (!plan.pods.is_empty()).then(|| Pause::start((self.guard_command)(), &plan)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_draft_ignores_the_path_in_the_volume_and_replaces_no_data() {
        let temporary = tempfile::tempdir().unwrap();
        let at = |name: &str| temporary.path().join(name);
        let host = NodeHost::new(&Directory::new(&at("d")).unwrap(), settings::example(), || unreachable!());
        let volume = Volume { name: "pvc-1".into(), path: at("manifests/pvc-1"), ..Volume::default() };
        let install = |volume: &Volume, text: &str| {
            fs::write(host.create_draft(volume).unwrap().join("file"), text).unwrap();
            let path = host.commit(volume).unwrap().path;
            assert_eq!(host.commit(volume).unwrap().path, path);
            path
        };
        assert!(host.commit(&volume).unwrap_err().to_string().contains("is gone"));
        assert_eq!(install(&volume, "newer"), at("d/volumes/pvc-1"));
        install(&volume, "restored");
        let all = settings::data_dir::kept::entries(&at("d/volumes")).unwrap();
        let texts = all.iter().map(|path| fs::read_to_string(path.join("file")).unwrap());
        assert_eq!(Vec::from_iter(texts), ["restored", "newer"]);

        // Another cluster on this machine has the first of these.
        fs::create_dir_all(at("ssd/pvc-2")).unwrap();
        for (name, expected) in [("pvc-2", "d/volumes/pvc-2"), ("pvc-3", "ssd/pvc-3")] {
            let volume = Volume { name: name.into(), class_directory: Some(at("ssd")), ..Volume::default() };
            assert_eq!(install(&volume, ""), at(expected));
            assert!(host.remove(&Volume { path: at(expected), ..volume }).unwrap() && !at(expected).exists());
        }
        let by_hand = Volume { path: at("ssd/pvc-2"), is_static: true, ..volume };
        assert!(
            !host.remove(&by_hand).unwrap() && at("ssd/pvc-2").exists() && at("d/volumes/pvc-1").exists()
        );
    }
}
