//! The training workload for profile-guided optimization, in stages from the most common use to the least.
//! The functions that a stage runs first are placed together in the binary.

use std::path::Path;

use anyhow::Result;

use super::counts::ProfileCollector;
use crate::bench::{etcd, idle, testbed::Testbed, traffic};
use crate::run::step;

pub fn train(program: &Path, counts: &mut ProfileCollector) -> Result<()> {
    let bed = Testbed::new(program.to_owned())?;
    let trained = [rest, pods, traffic::train, requests, fleet].iter().try_for_each(|stage| {
        stage(&bed)?;
        bed.stop()?;
        bed.stop_traffic()?;
        counts.end_stage()
    });
    bed.clear().and(trained)?;
    etcd::train(program)?;
    counts.end_stage()
}

fn rest(bed: &Testbed) -> Result<()> {
    bed.up()?;
    idle()
}

/// A start with stored objects, and real containers.
fn pods(bed: &Testbed) -> Result<()> {
    bed.up()?;
    bed.load(&["hold", "--image", bed.import_image()?])?;
    idle()
}

fn requests(bed: &Testbed) -> Result<()> {
    const SERVER: &[&[&str]] = &[
        &["get", "--operations", "20000"],
        &["get", "--operations", "20000", "--form", "protobuf"],
        &["writes", "--clients", "16", "--operations", "5000"],
        &["apply", "--clients", "16", "--operations", "1000"],
        &["list", "--repeat", "10"],
        &["list", "--repeat", "10", "--form", "protobuf"],
        &["list", "--repeat", "10", "--form", "metadata"],
        &["list", "--repeat", "10", "--form", "table"],
        &["watch", "--events", "50"],
        &["definitions", "--count", "50"],
        &["rules", "--clients", "16", "--operations", "2000"],
        &["policy", "--clients", "16", "--operations", "2000"],
    ];
    bed.renew()?;
    bed.load(&["fill"])?;
    SERVER.iter().try_for_each(|workload| work(bed, workload))
}

/// Rollouts, a lost node and a namespace deletion. Each workload creates its own nodes.
fn fleet(bed: &Testbed) -> Result<()> {
    ["rollout", "lost", "lost", "lost", "namespace"].iter().try_for_each(|workload| {
        bed.renew()?;
        work(bed, &[workload])
    })
}

fn work(bed: &Testbed, workload: &[&str]) -> Result<()> {
    let pid = bed.cluster_pid()?.to_string();
    step(&workload.join(" "), || bed.load(&[workload, &["--pid", &pid]].concat())).map(drop)
}
