//! Copies this node's volumes into a backup: first while their pods run, then what has changed while they are frozen.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use api::core::v1::Pod;
use backup::manifest::{self, Volume};
use backup::pause::{Pause, PausePlan, PausedPod};
use backup::plan::{self, Group, Phase};
use backup::{Entry, Findings, Timestamp, Walk, Writer};
use kubelet::local_path::{Location, Locations};
use machine::{Directory, Settings, cgroups};

use super::Options;

/// Each pass takes less than the one before, unless the pods write faster than the backup.
const MAX_LIVE_PASSES: usize = 3;

pub struct VolumeCopy<'a> {
    directory: &'a Directory,
    settings: &'a Settings,
    options: &'a Options,
    /// With the paths at which they are now.
    volumes: Vec<Volume>,
    problems: Vec<String>,
    /// See [`backup::settle`].
    settled: Timestamp,
}

fn locate(directory: &Directory, volume: &Volume) -> Result<Volume, String> {
    let path = match Locations::new(&directory.root).locate(&volume.name, &volume.path) {
        Ok(Location::Own(parent)) => parent.join(&volume.name),
        Ok(Location::Unrecorded) => volume.path.clone(),
        Ok(Location::Foreign(owner)) => {
            return Err(format!("it belongs to the cluster in {}", owner.display()));
        }
        Err(error) => return Err(error.to_string()),
    };
    path.read_dir().map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(Volume { path, ..volume.clone() })
}

impl<'a> VolumeCopy<'a> {
    pub fn new(
        directory: &'a Directory,
        settings: &'a Settings,
        options: &'a Options,
        all: Vec<Volume>,
    ) -> Self {
        let (mut volumes, mut problems) = (Vec::new(), Vec::new());
        for volume in all {
            match locate(directory, &volume) {
                Ok(volume) => volumes.push(volume),
                Err(reason) => problems.push(format!("{volume} is missing: {reason}")),
            }
        }
        VolumeCopy { directory, settings, options, volumes, problems, settled: Timestamp::MIN }
    }

    /// The entries of these volumes, which must be in order, and the findings for each.
    fn walk(
        &self,
        indexes: impl Iterator<Item = usize>,
    ) -> (impl Iterator<Item = Entry> + Send + 'static, Vec<Findings>) {
        let walk = |volume: &Volume| Walk::new(&volume.path, &volume.path_in_backup(), self.settled);
        let (walks, findings): (Vec<Walk>, Vec<Findings>) =
            indexes.map(|index| walk(&self.volumes[index])).unzip();
        (
            std::iter::once(Entry::folder(Path::new(manifest::VOLUMES))).chain(walks.into_iter().flatten()),
            findings,
        )
    }

    pub fn prefill(&mut self, writer: &mut Writer) -> Result<()> {
        for _ in 0..if self.volumes.is_empty() { 0 } else { MAX_LIVE_PASSES } {
            println!("copying the volumes while their pods run");
            self.settled = backup::settle(self.volumes.iter().map(|volume| volume.path.as_path()));
            let begin = Instant::now();
            writer.prefill(self.walk(0..self.volumes.len()).0).context("copying the volumes")?;
            if begin.elapsed() < self.options.freeze_timeout / 4 {
                break;
            }
        }
        Ok(())
    }

    /// Returns the volumes that are in the backup, and what is wrong with them or others.
    pub fn finish(mut self, writer: &mut Writer, pods: &[Pod]) -> Result<(Vec<Volume>, Vec<String>)> {
        for group in plan::groups(&self.volumes, pods) {
            let names =
                Vec::from_iter(group.volumes.iter().map(|index| self.volumes[*index].to_string())).join(", ");
            let problems =
                self.last_pass(writer, &group, pods).with_context(|| format!("copying {names}"))?;
            self.problems.extend(problems);
            println!("copied {names}");
        }
        Ok((self.volumes, self.problems))
    }

    fn last_pass(&self, writer: &mut Writer, group: &Group, pods: &[Pod]) -> Result<Vec<String>> {
        let mut problems = Vec::new();
        let pods = group.pods.iter().filter_map(|index| self.paused_pod(&pods[*index], &mut problems));
        let plan = PausePlan {
            pods: pods.collect(),
            timeout: self.options.freeze_timeout,
            runtime: self.directory.runtime_endpoint(self.settings),
            record: super::freeze_record(self.directory),
        };
        let started = (!plan.pods.is_empty()).then(|| Pause::start((self.options.guard_command)(), &plan));
        let (pause, thaw_on_drop) = started.transpose()?.unzip();
        let (frozen_at, (entries, findings)) = (Timestamp::now(), self.walk(group.volumes.iter().copied()));
        let added = writer.add(entries, thaw_on_drop);
        problems.extend(pause.into_iter().flat_map(Pause::finish));
        added?;
        for (index, findings) in group.volumes.iter().zip(findings) {
            let volume = &self.volumes[*index];
            problems.extend(findings.problems().iter().map(|problem| format!("{volume} lacks {problem}")));
            if findings.has_changed_since(frozen_at) {
                problems
                    .push(format!("{volume} is not from one point in time: it changed during the last pass"));
            }
        }
        Ok(problems)
    }

    fn paused_pod(&self, pod: &Pod, problems: &mut Vec<String>) -> Option<PausedPod> {
        let name = plan::full_name(&pod.metadata);
        let [pre_hook, post_hook] = [(Phase::Pre, "pre"), (Phase::Post, "post")].map(|(phase, word)| {
            let note = |error: &String| problems.push(format!("the {word} hook of pod {name}: {error}"));
            plan::hook(pod, phase).inspect_err(note).ok().flatten()
        });
        let cgroup = cgroups::pod_freezer(self.settings, pod);
        let cgroup =
            cgroup.inspect_err(|error| problems.push(format!("freezing pod {name}: {error:#}"))).ok()?;
        let probe_pause_file =
            kubelet::probe_pause_file(&self.directory.kubelet(), pod.metadata.uid.as_deref()?);
        Some(PausedPod { name, cgroup, probe_pause_file, pre_hook, post_hook })
    }
}
