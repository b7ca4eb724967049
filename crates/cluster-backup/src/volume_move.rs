//! `corten volume move`: decides what moves, and copies it from its node or from a backup. `relocation` has the states.
//!
//! **Invariant.** The source is deleted only after the copy is verified and its PersistentVolume exists.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use api::core::v1::Node;
use backup::manifest::Volume;
use backup::plan::{self, Objects};
use backup::{Backup, Mirror, Reader, Repository};
use kinds::pod::scheduling::{accepts_node, untolerated};
use rustix::io::Errno;
use settings::data_dir::pid_file::{self, MachineLock};
use sha2::{Digest as _, Sha256};

use super::cluster::{Cluster, is_ready};
use super::namespace::is_backup_of;
use super::print_or_drop;
use super::relocation::{Phase, Relocation, belongs_to_node, fill_draft};

const MAX_LIVE_PASSES: usize = 5;
/// After a pass of this time, the last will be no longer.
const SHORT_PASS: Duration = Duration::from_secs(1);
/// A kubelet renews its Lease every 10 s.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(25);

/// A move's volumes as a backup has them, in the same order. One that was restored from it has another name there.
pub struct BackupData {
    reader: Reader,
    volumes: Vec<Volume>,
}

pub struct VolumeMove<'a> {
    cluster: &'a Cluster,
    relocation: Relocation,
    /// The pods that it stops, as `NAMESPACE/NAME`.
    pub pods: Vec<String>,
    _lock: MachineLock,
}

/// Keeps a second command on this server from taking a running move over. Volumes that move together have one namespace.
fn lock(cluster: &Cluster, claim: &str) -> Result<MachineLock> {
    let namespace = claim.split('/').next().unwrap_or_default();
    let name = format!("move-{}.lock", hex::encode(&Sha256::digest(namespace)[..8]));
    let lock = pid_file::turn(cluster.host.directory.state().join(name), Duration::ZERO);
    lock.with_context(|| format!("another move in namespace {namespace} is running on this server"))
}

/// The claim's volume, and those that share a pod with it, which could not run on two nodes.
fn volumes_to_move(objects: &Objects, claim: &str) -> Result<Vec<Volume>> {
    let found = objects.claims.iter().find(|it| plan::full_name(&it.metadata) == claim);
    let name = found
        .with_context(|| format!("there is no claim {claim}"))?
        .spec
        .as_ref()
        .and_then(|it| it.volume_name.clone());
    let object = objects.volumes.iter().find(|object| name.is_some() && object.metadata.name == name);
    let volume = objects.local_volume(object.with_context(|| format!("{claim} has no volume"))?);
    let volume =
        volume.map_err(anyhow::Error::msg)?.with_context(|| format!("{claim} has no local volume"))?;
    let is_bound = |other: &Volume| {
        let mut claims =
            objects.claims.iter().filter(|it| Some(plan::full_name(&it.metadata)) == other.claim);
        claims.any(|it| it.spec.as_ref().and_then(|spec| spec.volume_name.as_ref()) == Some(&other.name))
    };
    let all = objects.volumes.iter().filter_map(|object| objects.local_volume(object).ok()?);
    let neighbours = Vec::from_iter(all.filter(|other| other.node == volume.node && is_bound(other)));
    let mut groups =
        plan::groups(&neighbours, &objects.pods).into_iter().filter(|group| !group.pods.is_empty());
    let group = groups.find(|group| group.volumes.iter().any(|index| neighbours[*index] == volume));
    Ok(group
        .map_or(vec![volume], |group| group.volumes.iter().map(|index| neighbours[*index].clone()).collect()))
}

/// Refuses a move after which a pod could not run.
fn plan_move(objects: &Objects, claim: &str, to: &str, is_from_backup: bool) -> Result<Relocation> {
    let volumes = volumes_to_move(objects, claim)?;
    let from = volumes[0].node.clone();
    let relocation = Relocation { from, to: to.to_owned(), is_from_backup, volumes, ..Relocation::default() };
    let node = objects.node(to).with_context(|| format!("there is no node {to}"))?;
    if relocation.from == to && !is_from_backup {
        return Ok(relocation);
    }
    ensure!(is_ready(node), "node {to} is not ready");
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    for pod in objects.pods.iter().filter(|pod| relocation.uses_volumes(pod)) {
        let (name, spec) = (plan::full_name(&pod.metadata), pod.spec.clone().unwrap_or_default());
        let is_ephemeral = spec.volumes.iter().flatten().any(|volume| {
            let claim = format!("{name}-{}", volume.name);
            volume.ephemeral.is_some()
                && relocation.volumes.iter().any(|it| it.claim.as_ref() == Some(&claim))
        });
        ensure!(!is_ephemeral, "pod {name} has an ephemeral volume, which is deleted when it stops");
        ensure!(
            !belongs_to_node(pod) && accepts_node(&spec, node.metadata.labels.as_ref(), to),
            "pod {name} cannot run on {to}: change its node selector or affinity first"
        );
        let tolerations = spec.tolerations.as_deref().unwrap_or_default();
        if let Some(taint) = untolerated(taints, tolerations, &["NoSchedule", "NoExecute"]) {
            bail!("pod {name} does not tolerate the taint {} of {to}", taint.key);
        }
    }
    Ok(relocation)
}

impl<'a> VolumeMove<'a> {
    /// Continues a move of this claim that was cut off. `None` if the volume is on that node, which also cancels one.
    pub fn prepare(
        cluster: &'a Cluster,
        claim: &str,
        to: &str,
        is_from_backup: bool,
    ) -> Result<Option<Self>> {
        let _lock = lock(cluster, claim)?;
        let has_claim =
            |it: &Relocation| it.volumes.iter().any(|volume| volume.claim.as_deref() == Some(claim));
        let mut earlier = Relocation::list(cluster)?.into_iter().find(has_claim);
        let is_same = |it: &Relocation| it.to == to && it.is_from_backup == is_from_backup;
        if let Some(relocation) = earlier.take_if(|it| is_same(it) && it.phase != Phase::Copying) {
            return Ok(Some(VolumeMove { cluster, relocation, pods: Vec::new(), _lock }));
        }
        if let Some(earlier) = earlier.as_mut().filter(|it| !is_same(it)) {
            ensure!(earlier.from == to || cluster.get::<Node>("", to)?.is_some(), "there is no node {to}");
            cancel(cluster, earlier)?;
        }
        let objects = cluster.objects()?;
        let mut relocation = plan_move(&objects, claim, to, is_from_backup)?;
        if relocation.from == to && !is_from_backup {
            return Ok(None);
        }
        match earlier.filter(is_same) {
            Some(earlier) if earlier.record_name() == relocation.record_name() => {
                relocation.revision = earlier.revision
            }
            Some(earlier) => earlier.forget(cluster)?,
            None => {}
        }
        let pods = objects.pods.iter().filter(|pod| relocation.uses_volumes(pod));
        let pods = pods.map(|pod| plan::full_name(&pod.metadata)).collect();
        Ok(Some(VolumeMove { cluster, relocation, pods, _lock }))
    }

    pub fn volumes(&self) -> &[Volume] {
        &self.relocation.volumes
    }

    pub fn source(&self) -> &str {
        &self.relocation.from
    }

    /// Whether it continues a move whose pods are stopped already.
    pub fn has_begun(&self) -> bool {
        self.relocation.phase != Phase::Copying
    }

    /// Moves the volumes from a node that is running.
    pub fn run(mut self) -> Result<()> {
        let (cluster, relocation) = (self.cluster, &mut self.relocation);
        let mut stopped_at = None;
        if relocation.phase != Phase::Copying {
            cluster.ignore_terminal_signals()?;
        }
        if relocation.phase != Phase::Switching
            && let Err(error) = copy(cluster, relocation, &mut stopped_at)
        {
            let undone = if relocation.phase == Phase::Stopping { relocation.undo(cluster) } else { Ok(()) };
            undone.with_context(|| format!("{error:#}; and going back has failed, so run this again"))?;
            // That disk may be the one of the node's store and pods.
            if is_out_of_space(&error) {
                give_up(cluster, relocation)?;
            }
            bail!("{error:#}; the volume stays on {}", relocation.from);
        }
        relocation
            .switch(cluster)
            .context("the copy is complete, and running this again finishes the move")?;
        if let Some(time) = stopped_at {
            print_or_drop(&format!("the pods were held back for {:.3} s", time.elapsed().as_secs_f64()));
        }
        let source = cluster.agent(&relocation.from);
        for volume in &relocation.volumes {
            let place = format!("{} on {}", volume.path.display(), relocation.from);
            match source
                .as_ref()
                .map_err(|error| anyhow::anyhow!("{error:#}"))
                .and_then(|it| it.remove(volume))
            {
                Ok(true) => {}
                Ok(false) => print_or_drop(&format!("{place} stays, since Corten has not created it")),
                Err(error) => print_or_drop(&format!("{place} stays, and you can delete it: {error:#}")),
            }
        }
        relocation.forget(cluster)
    }

    /// The newest backup of this cluster that has all of the volumes whole, or the one with this ID.
    pub fn find_backup(&self, repository: &Repository, id: Option<&str>) -> Result<(Backup, BackupData)> {
        let (listing, identity) = (repository.list()?, self.cluster.identity()?);
        let own = listing.backups.iter().rev().filter(|backup| backup.cluster == identity);
        let candidates = if id.is_some() { vec![listing.choose(id)?] } else { own.collect() };
        let first = candidates
            .first()
            .with_context(|| format!("{} has no backup of this cluster", repository.location()))?;
        let mut reader = Reader::new(repository, first)?;
        for backup in candidates {
            reader.select(backup);
            let saved = super::read_manifest(&reader)
                .with_context(|| format!("reading backup {}", backup.short_id()))?;
            let find = |volume| {
                let mut usable = saved.volumes.iter().filter(|it| id.is_some() || !it.is_partial);
                usable.find(|it| is_backup_of(volume, backup.short_id(), it)).cloned()
            };
            if let Some(volumes) = self.volumes().iter().map(find).collect() {
                return Ok((backup.clone(), BackupData { reader, volumes }));
            }
        }
        let names = Vec::from_iter(self.volumes().iter().map(Volume::to_string)).join(", ");
        bail!("no backup in {} has {names} whole", repository.location())
    }

    /// Refuses to replace data that still exists with a backup's.
    pub fn check_source_is_lost(&self) -> Result<()> {
        let (cluster, node) = (self.cluster, self.source());
        if !cluster.get("", node)?.is_some_and(|node| is_ready(&node)) {
            return Ok(());
        }
        let error = match cluster.agent(node) {
            Ok(agent) => {
                let present = self.volumes().iter().find(|volume| agent.open(volume).is_ok());
                return present
                    .map_or(Ok(()), |it| bail!("node {node} still has {it}: leave out --from-backup"));
            }
            Err(error) => error,
        };
        println!("waiting to see whether {node} is still running");
        let alive =
            cluster.wait_for_heartbeats(&ordered::btree_map([(node.to_owned(), HEARTBEAT_TIMEOUT)]))?;
        ensure!(!alive.contains(node), "node {node} is still running, and its data is newer ({error:#})");
        cluster.mark_unreachable(node)
    }

    /// Moves the volumes with their data from a backup. That is not needed if the move [has begun](Self::has_begun).
    pub fn run_from_backup(mut self, data: Option<&BackupData>) -> Result<()> {
        let (cluster, relocation) = (self.cluster, &mut self.relocation);
        if relocation.phase == Phase::Copying {
            let data = data.context("no backup was chosen")?;
            relocation.save(cluster, Phase::Copying)?;
            for (volume, saved) in relocation.volumes.iter().zip(&data.volumes) {
                fill_draft(cluster, &data.reader, &saved.path_in_backup(), volume, &relocation.to)?;
            }
        }
        relocation.finish_from_backup(cluster)
    }

    /// Ties the volumes to the copies that the other node already has. The source stays as it is.
    pub fn run_with_existing(mut self) -> Result<()> {
        let (cluster, relocation) = (self.cluster, &mut self.relocation);
        if relocation.phase == Phase::Copying {
            let (to, agent) = (&relocation.to, cluster.agent(&relocation.to)?);
            for volume in &relocation.volumes {
                agent.open(&volume.as_moved()).with_context(|| format!("{to} has no copy of {volume}"))?;
                // A draft would take the copy's place.
                agent.discard_draft(volume)?;
            }
        }
        relocation.finish_from_backup(cluster)
    }
}

impl Relocation {
    /// Call it once the drafts are complete.
    pub fn finish_from_backup(&mut self, cluster: &Cluster) -> Result<()> {
        if self.phase != Phase::Switching {
            self.detach(cluster)?;
        }
        self.switch(cluster)?;
        for volume in self.volumes.iter().filter(|_| self.from != self.to) {
            println!(
                "any copy of {volume} that {} has stays in {}, unused",
                self.from,
                volume.path.display()
            );
        }
        self.forget(cluster)
    }
}

fn cancel(cluster: &Cluster, relocation: &mut Relocation) -> Result<()> {
    let to = relocation.to.clone();
    let flag = if relocation.is_from_backup { " --from-backup" } else { "" };
    let switched =
        if relocation.phase == Phase::Switching { relocation.new_objects(cluster)? } else { Vec::new() };
    // Pods may have written to the copy, so the source no longer counts.
    if !switched.is_empty() {
        let is_stuck = switched.len() == relocation.objects.len() && cluster.agent(&to).is_err();
        ensure!(is_stuck, "a move to {to} is nearly done: finish it first, with --to {to}{flag}");
        println!(
            "the volumes have moved to {to}, which is down; their former data stays on {}",
            relocation.from
        );
        relocation.attach(cluster, &switched)?;
        return relocation.forget(cluster);
    }
    relocation.undo(cluster)?;
    give_up(cluster, relocation)
}

/// A node's errors arrive as text.
fn is_out_of_space(error: &anyhow::Error) -> bool {
    let text = format!("{error:#}");
    [Errno::NOSPC, Errno::DQUOT].iter().any(|it| text.ends_with(&format!("(os error {})", it.raw_os_error())))
}

/// Deletes the drafts and the state of a move whose volumes are tied to the source.
fn give_up(cluster: &Cluster, relocation: &mut Relocation) -> Result<()> {
    // The drafts are not this command's if another has taken the move over.
    relocation.save(cluster, Phase::Copying)?;
    let to = &relocation.to;
    let discard = |agent: backup::Agent| relocation.volumes.iter().try_for_each(|it| agent.discard_draft(it));
    if let Err(error) = cluster.agent(to).and_then(discard) {
        println!("a part of the copy stays on {to}, in the folder .incoming beside its volumes: {error:#}");
    }
    println!("cancelled the move to {to}");
    relocation.forget(cluster)
}

/// Ends with the pods stopped, and verified copies in the drafts.
fn copy(cluster: &Cluster, relocation: &mut Relocation, stopped_at: &mut Option<Instant>) -> Result<()> {
    let source = cluster.agent(&relocation.from);
    let source = source.map_err(|error| anyhow::anyhow!("{error:#}; if it is lost, give --from-backup"))?;
    let (destination, mut mirrors) = (cluster.agent(&relocation.to)?, Vec::new());
    for volume in &relocation.volumes {
        let open = || Mirror::new(source.open(volume)?, destination.open_draft(volume)?);
        mirrors.push((volume.clone(), open().with_context(|| format!("opening {volume}"))?));
    }
    relocation.save(cluster, relocation.phase)?;
    let report = |volume: &Volume, transfer: backup::Transfer| {
        let (files, megabytes) = (transfer.files, transfer.bytes as f64 / 1e6);
        print_or_drop(&format!("copied {files} files of {volume}: {megabytes:.1} MB"));
    };
    let mut last_time = Duration::MAX;
    for _ in 0..if relocation.phase == Phase::Copying { MAX_LIVE_PASSES } else { 0 } {
        let begin = Instant::now();
        for (volume, mirror) in &mut mirrors {
            report(volume, mirror.copy().with_context(|| format!("copying {volume}"))?);
        }
        let time = begin.elapsed();
        if time < SHORT_PASS || time > std::mem::replace(&mut last_time, time) / 2 {
            break;
        }
    }
    cluster.ignore_terminal_signals()?;
    print_or_drop("stopping the pods for the last pass; Ctrl-C no longer stops the move");
    *stopped_at = Some(Instant::now());
    relocation.detach(cluster)?;
    for (volume, mirror) in &mut mirrors {
        report(volume, mirror.finish().with_context(|| format!("copying {volume}"))?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn objects(change_pod: impl FnOnce(&mut Value)) -> Objects {
        let names = ["data", "log", "idle", "other-idle"];
        let volume = |name: &str| {
            let here = json!({"key": plan::HOSTNAME, "operator": "In", "values": ["a"]});
            json!({"metadata": {"name": name}, "spec": {
                "local": {"path": format!("/v/{name}")}, "claimRef": {"namespace": "n", "name": name},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
            }})
        };
        let claim =
            |name: &str| json!({"metadata": {"namespace": "n", "name": name}, "spec": {"volumeName": name}});
        let node = |(name, ready, taints): (&str, &str, Value)| {
            json!({"metadata": {"name": name, "labels": {plan::HOSTNAME: name}}, "spec": {"taints": taints},
                "status": {"conditions": [{"type": "Ready", "status": ready}]}})
        };
        let taints = json!([{"key": "gpu", "effect": "NoSchedule"}]);
        let nodes = [
            ("a", "True", json!([])),
            ("b", "True", json!([])),
            ("c", "False", json!([])),
            ("d", "True", taints),
        ];
        let mounts =
            ["data", "log"].map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
        let mut pod = json!({"metadata": {"namespace": "n", "name": "db"}, "spec": {"containers": [], "volumes": mounts}});
        change_pod(&mut pod);
        Objects {
            volumes: from_value(json!(names.map(volume))).unwrap(),
            claims: from_value(json!([
                claim("data"),
                claim("log"),
                claim("idle"),
                claim("other-idle"),
                claim("new")
            ]))
            .unwrap(),
            nodes: from_value(json!(nodes.map(node))).unwrap(),
            pods: vec![from_value(pod).unwrap()],
            ..Objects::default()
        }
    }

    #[test]
    fn a_full_disk_is_recognized_in_a_nodes_message() {
        for (errno, expected) in [(Errno::NOSPC, true), (Errno::DQUOT, true), (Errno::IO, false)] {
            let error = anyhow::anyhow!("writing \"(os error 28)\": {}", std::io::Error::from(errno));
            assert_eq!(is_out_of_space(&error.context("copying")), expected, "{errno}");
        }
    }

    #[test]
    fn a_pods_volumes_move_together_and_only_where_it_can_run() {
        let keep: fn(&mut Value) = |_| {};
        for (claim, to, change_pod, expected) in [
            ("n/log", "b", keep, "data log"),
            ("n/idle", "d", keep, "idle"),
            ("n/log", "b", |pod| pod["status"] = json!({"phase": "Failed"}), "log"),
            (
                "n/log",
                "b",
                |pod| pod["spec"]["nodeSelector"] = json!({plan::HOSTNAME: "a"}),
                "pod n/db cannot run on b",
            ),
            ("n/log", "c", keep, "node c is not ready"),
            ("n/log", "d", keep, "pod n/db does not tolerate the taint gpu"),
            ("n/log", "e", keep, "there is no node e"),
            ("n/new", "b", keep, "n/new has no volume"),
            ("m/log", "b", keep, "there is no claim m/log"),
        ] {
            let found = match plan_move(&objects(change_pod), claim, to, false) {
                Ok(planned) => Vec::from_iter(planned.volumes.iter().map(|it| it.name.as_str())).join(" "),
                Err(error) => error.to_string(),
            };
            assert_eq!(
                found.split([':']).next().unwrap().trim_end_matches(" of d"),
                expected,
                "{claim} {to}"
            );
        }
    }
}
