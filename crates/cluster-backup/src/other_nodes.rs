//! The last step of a restore, in the running cluster: a node that has survived keeps its volumes, and those of a lost
//! node come to this server, with its pods.
//!
//! **Invariant.** No data on another node is replaced or deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result};
use api::core::v1::Node;
use backup::manifest::{Manifest, Volume};
use backup::{Agent, Backup, Host as _, Reader};
use network::policy::CONTROL_PLANE_LABEL;
use ordered::CollectOrdered;

use super::cluster::{Cluster, wait_until};
use super::relocation::{Relocation, fill_draft};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A worker that is known to be running gets this many times as long to connect.
const RUNNING_NODE_FACTOR: u32 = 4;
/// A node's tunnel follows its first heartbeat.
const STREAM_TIMEOUT: Duration = Duration::from_secs(30);

/// The other nodes whose kubelet's port accepts a connection. This machine may have the address of one that is lost.
pub fn running_nodes(manifest: &Manifest) -> BTreeSet<String> {
    let accepts = |address: &SocketAddr| {
        linux::tcp::is_foreign(address.ip()) && TcpStream::connect_timeout(address, PROBE_TIMEOUT).is_ok()
    };
    std::thread::scope(|scope| {
        let probes =
            manifest.kubelets.iter().map(|(node, at)| scope.spawn(move || accepts(at).then(|| node.clone())));
        Vec::from_iter(probes).into_iter().filter_map(|probe| probe.join().ok()?).collect_set()
    })
}

fn is_server(node: &Node) -> bool {
    node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(CONTROL_PLANE_LABEL))
}

pub struct OtherNodes<'a> {
    pub cluster: &'a Cluster,
    pub reader: &'a Reader,
    pub manifest: &'a Manifest,
    pub backup: &'a Backup,
    /// The names of the volumes that have been extracted to drafts on this machine.
    pub drafts: &'a BTreeSet<String>,
}

impl OtherNodes<'_> {
    /// Returns what is not restored. `timeout` is how long a worker has to connect.
    pub fn settle(&self, timeout: Duration) -> Result<Vec<String>> {
        let cluster = self.cluster;
        for mut relocation in Relocation::list(cluster)? {
            // Others were under way when the backup was made.
            if relocation.restore.as_ref() == Some(&self.backup.id) {
                relocation.finish_from_backup(cluster)?;
            }
        }
        let objects = cluster.objects()?;
        let mut by_node = BTreeMap::<String, Vec<Volume>>::new();
        by_node
            .extend(objects.nodes.iter().filter_map(|node| Some((node.metadata.name.clone()?, Vec::new()))));
        for volume in &self.manifest.volumes {
            let object =
                objects.volumes.iter().find(|object| object.metadata.name.as_ref() == Some(&volume.name));
            let is_unmoved =
                |object| objects.local_volume(object).ok().flatten().is_none_or(|it| it.node == volume.node);
            if object.is_some_and(is_unmoved) {
                by_node.entry(volume.node.clone()).or_default().push(volume.clone());
            }
        }
        by_node.remove(cluster.own_node());

        // A server cannot connect, since its store has another history.
        let running = running_nodes(self.manifest);
        let workers = by_node.keys().filter(|name| objects.node(name).is_some_and(|node| !is_server(node)));
        let factor = |name| if running.contains(name) { RUNNING_NODE_FACTOR } else { 1 };
        let timeouts =
            ordered::btree_map(workers.map(|name| (name.clone(), timeout.saturating_mul(factor(name)))));
        if !timeouts.is_empty() {
            println!("waiting for these workers: {}", Vec::from_iter(timeouts.keys().cloned()).join(", "));
        }
        let alive = cluster.wait_for_heartbeats(&timeouts)?;
        by_node
            .keys()
            .filter(|node| !alive.contains(*node))
            .try_for_each(|node| cluster.mark_unreachable(node))?;

        let mut problems = Vec::new();
        for (node, volumes) in by_node {
            if alive.contains(&node) {
                problems.extend(self.keep(&node, volumes)?);
            } else if running.contains(&node) {
                problems.extend(volumes.iter().map(|volume| {
                    format!(
                        "{volume} stays on {node}, which is running and has not connected: to keep its data, \
                         stop Corten there and join it again; to take the backup's, run corten volume move {} --to NODE --from-backup",
                        volume.claim.as_deref().unwrap_or("CLAIM")
                    )
                }));
            } else {
                self.replace(&node, volumes).with_context(|| format!("restoring the volumes of {node}"))?;
            }
        }
        self.manifest
            .volumes
            .iter()
            .filter(|it| self.drafts.contains(&it.name))
            .try_for_each(|it| cluster.host.discard_draft(it))?;
        Ok(problems)
    }

    fn relocation(&self, from: &str, to: &str, volumes: Vec<Volume>) -> Relocation {
        let (from, to, restore) = (from.to_owned(), to.to_owned(), Some(self.backup.id.clone()));
        Relocation { from, to, is_from_backup: true, restore, volumes, ..Relocation::default() }
    }

    /// Restores only the volumes that the node no longer has. Returns [`Self::newer_copies`].
    fn keep(&self, node: &str, mut volumes: Vec<Volume>) -> Result<Vec<String>> {
        println!("{node} has survived");
        // Such as a node of kubeadm, which has no volume stream.
        if volumes.is_empty() {
            return Ok(self
                .cluster
                .agent(node)
                .map(|agent| self.newer_copies(&agent, node))
                .unwrap_or_default());
        }
        let mut agent = None;
        wait_until(&format!("{node} can be reached"), STREAM_TIMEOUT, || {
            agent = Some(self.cluster.agent(node)?);
            Ok(true)
        })?;
        let agent = agent.context("there is no connection")?;
        let newer = self.newer_copies(&agent, node);
        volumes.retain(|volume| {
            agent.open(volume).inspect(|_| println!("{volume} keeps its present data on {node}")).is_err()
        });
        anyhow::ensure!(!agent.is_broken(), "the connection to {node} has closed");
        if volumes.is_empty() {
            return Ok(newer);
        }
        for volume in &volumes {
            fill_draft(self.cluster, self.reader, &volume.path_in_backup(), volume, node)?;
            println!("restored {volume} on {node}, which no longer had it");
        }
        self.relocation(node, node, volumes).finish_from_backup(self.cluster).map(|()| newer)
    }

    /// A problem for each volume that has moved to this node, and was written there, after the backup. Which copy
    /// counts is the user's choice: the restore may be meant to undo those writes.
    fn newer_copies(&self, agent: &Agent, node: &str) -> Vec<String> {
        let others = self.manifest.volumes.iter().filter(|volume| volume.node != node);
        let describe = |volume: &Volume| {
            let mut copy = agent.open(&volume.as_moved()).ok()?;
            let is_older = copy.scan().is_ok() && copy.modified().is_some_and(|time| time < self.backup.time);
            let claim = volume.claim.as_deref().unwrap_or("CLAIM");
            (!is_older).then(|| {
                format!(
                    "{volume} has the backup's data, and {node} has a newer copy in {}: to use that, run \
                     corten volume move {claim} --to {node} --existing",
                    copy.path.display()
                )
            })
        };
        others.filter_map(describe).collect()
    }

    fn replace(&self, node: &str, volumes: Vec<Volume>) -> Result<()> {
        let (cluster, own) = (self.cluster, self.cluster.own_node());
        println!("{node} is lost; to take it out of the cluster, run corten node remove {node}");
        for volume in &volumes {
            if !self.drafts.contains(&volume.name) || !cluster.host.has_draft(volume) {
                fill_draft(cluster, self.reader, &volume.path_in_backup(), volume, own)?;
            }
            println!("restored {volume} on {own}");
        }
        Relocation { takes_all_pods: true, ..self.relocation(node, own, volumes) }.finish_from_backup(cluster)
    }
}
