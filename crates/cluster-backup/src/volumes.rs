//! Copies the volumes of all nodes into a backup: first while their pods run, then what has changed until they are
//! frozen. A node that fails makes the backup partial. Only the repository can make it fail.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use api::core::v1::Pod;
use backup::manifest::Volume;
use backup::{Agent, OpenVolume, Writer, plan};
use client::ListParams;

use super::cluster::Cluster;

/// Each pass takes less than the one before, unless the pods write faster than the backup reads.
const MAX_LIVE_PASSES: usize = 4;
/// This much is left to the last pass over a volume; see [`Writer::unstored_cost`].
const LAST_PASS_BYTES: u64 = 16 << 20;
/// A pod may start during the last pass, and is frozen in the next.
const MAX_LAST_PASSES: usize = 3;

struct VolumeCopy {
    volume: Volume,
    open: OpenVolume,
    /// Why it is missing.
    failure: Option<anyhow::Error>,
    /// What is wrong with it otherwise.
    problems: Vec<String>,
}

#[derive(Default)]
pub struct CopiedVolumes {
    pub volumes: Vec<Volume>,
    pub lists: Vec<OpenVolume>,
    pub problems: Vec<String>,
}

pub fn copy(
    cluster: &Cluster,
    writer: &mut Writer,
    volumes: Vec<Volume>,
    timeout: Duration,
) -> Result<CopiedVolumes> {
    let (mut copied, mut copies) = (CopiedVolumes::default(), Vec::new());
    let mut agents = BTreeMap::<String, Result<Agent, String>>::new();
    for volume in volumes {
        let describe = |error| format!("{error:#}");
        let agent = agents
            .entry(volume.node.clone())
            .or_insert_with(|| cluster.agent(&volume.node).map_err(describe));
        match agent.clone().and_then(|agent| agent.open(&volume).map_err(describe)) {
            Ok(open) => copies.push(VolumeCopy { volume, open, failure: None, problems: Vec::new() }),
            Err(reason) => copied.problems.push(format!("{volume} is missing: {reason}")),
        }
    }
    copy_while_running(writer, &mut copies)?;
    for (node, agent) in agents.iter().filter_map(|(node, agent)| Some((node, agent.as_ref().ok()?))) {
        let is_here = |copy: &&mut VolumeCopy| copy.volume.node == *node && copy.failure.is_none();
        let mut here = Vec::from_iter(copies.iter_mut().filter(is_here));
        LastPass { cluster, agent, node, timeout }.run(writer, &mut here)?;
    }
    store(writer, &mut Vec::from_iter(copies.iter_mut().filter(|copy| copy.failure.is_none())))?;
    for VolumeCopy { mut volume, open, failure, problems } in copies {
        if let Some(error) = failure {
            copied.problems.push(format!("{volume} is missing: node {}: {error:#}", volume.node));
            continue;
        }
        copied.problems.extend(problems.iter().map(|problem| format!("{volume} {problem}")));
        (volume.bytes, volume.is_partial) = (open.bytes(), !problems.is_empty());
        // A restore puts this node's volumes back where they are.
        if volume.node == cluster.own_node() {
            volume.path.clone_from(&open.path);
        }
        println!("copied {volume} from {}", volume.node);
        copied.volumes.push(volume);
        copied.lists.push(open);
    }
    Ok(copied)
}

/// Ends with a scan of each volume, from which the last pass starts.
fn copy_while_running(writer: &mut Writer, copies: &mut [VolumeCopy]) -> Result<()> {
    let mut last_costs = vec![u64::MAX; copies.len()];
    for pass in 1..=MAX_LIVE_PASSES {
        let mut behind = Vec::new();
        for (copy, last_cost) in
            copies.iter_mut().zip(&mut last_costs).filter(|(copy, _)| copy.failure.is_none())
        {
            copy.failure = copy.open.scan().err();
            let cost = writer.unstored_cost(&copy.open);
            if copy.failure.is_none() && cost > LAST_PASS_BYTES && cost <= *last_cost / 2 {
                *last_cost = cost;
                behind.push(&copy.open);
            }
        }
        if behind.is_empty() || pass == MAX_LIVE_PASSES {
            break;
        }
        println!("copying {} of {} volumes while their pods run", behind.len(), last_costs.len());
        // What cannot be read now is left to the last pass.
        writer.store(&behind)?;
    }
    Ok(())
}

fn store(writer: &mut Writer, copies: &mut [&mut VolumeCopy]) -> Result<()> {
    let unreadable = writer.store(&Vec::from_iter(copies.iter().map(|copy| &copy.open)))?;
    for (copy, files) in copies.iter_mut().zip(unreadable) {
        if let Some(first) = files.first().filter(|_| copy.open.agent().is_broken()) {
            copy.failure = Some(anyhow::anyhow!("reading {first}"));
        }
        let lacks = files.iter().map(|file| format!("lacks {file}"));
        let new = Vec::from_iter(lacks.filter(|problem| !copy.problems.contains(problem)));
        copy.problems.extend(new);
    }
    Ok(())
}

struct LastPass<'a> {
    cluster: &'a Cluster,
    agent: &'a Agent,
    node: &'a str,
    timeout: Duration,
}

impl LastPass<'_> {
    fn run(&self, writer: &mut Writer, copies: &mut Vec<&mut VolumeCopy>) -> Result<()> {
        for _ in 0..MAX_LAST_PASSES {
            if copies.is_empty() {
                break;
            }
            let pods =
                self.cluster.list::<Pod>("", &ListParams::fields(format!("spec.nodeName={}", self.node)))?;
            let volumes = Vec::from_iter(copies.iter().map(|copy| copy.volume.clone()));
            let mut left = Vec::from_iter(copies.drain(..).map(Some));
            for group in plan::groups(&volumes, &pods) {
                let mut members =
                    Vec::from_iter(group.volumes.iter().filter_map(|index| left[*index].take()));
                let pods = group.pods.iter().map(|index| pods[*index].clone()).collect();
                if self.capture(writer, &mut members, pods)? {
                    copies.extend(members);
                }
            }
        }
        Ok(())
    }

    /// Returns whether another attempt could be better.
    fn capture(&self, writer: &mut Writer, copies: &mut [&mut VolumeCopy], pods: Vec<Pod>) -> Result<bool> {
        let names = Vec::from_iter(pods.iter().map(|pod| plan::full_name(&pod.metadata))).join(", ");
        let mut opened = Vec::from_iter(copies.iter_mut().map(|copy| &mut copy.open));
        let captured = self.agent.capture(&mut opened, |open| writer.unstored(open), pods, self.timeout);
        let fail = |copies: &mut [&mut VolumeCopy], error: anyhow::Error| {
            copies.iter_mut().for_each(|copy| copy.failure = Some(anyhow::anyhow!("{error:#}")));
            Ok(false)
        };
        let captured = match captured {
            Ok(captured) => captured,
            Err(error) => return fail(copies, error),
        };
        for (copy, scan) in copies.iter_mut().zip(captured.scans) {
            copy.failure = scan.err();
            copy.problems = copy.open.problems.iter().map(|problem| format!("lacks {problem}")).collect();
        }
        if captured.stays_frozen {
            store(writer, copies)?;
        }
        let (frozen_for, problems) = match self.agent.thaw() {
            Ok(report) => report,
            Err(error) => return fail(copies, error),
        };
        frozen_for.iter().for_each(|time| println!("froze {names} for {:.3} s", time.as_secs_f64()));
        for copy in copies.iter_mut() {
            copy.problems.extend(problems.iter().map(|problem| format!("may be inconsistent: {problem}")));
            if copy.open.has_changed {
                copy.problems
                    .push("is not from one point in time: it changed during the last pass".to_owned());
            }
        }
        let is_intact = problems.is_empty() && copies.iter().all(|copy| copy.failure.is_none());
        Ok(is_intact && copies.iter().any(|copy| copy.open.has_changed))
    }
}
