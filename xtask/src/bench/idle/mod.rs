//! `cargo xtask bench idle`: what idle machines write to their disks, and how often they wake.
//!
//! All machines of both programs idle at the same time. Each has a disk and a network namespace of its own, and all
//! figures are counts of the kernel's for those, so other work on this machine does not enter them.

mod disk;
mod wake_ups;

use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use super::servers::lan::{Lan, address};
use super::servers::{join_server, wait_for_voters};
use super::testbed;
use crate::packages;
use crate::run::step;
use disk::{Disk, Writes};
use wake_ups::WakeUps;

/// The first three machines are the servers of the worker's cluster.
const WORKER: usize = 3;
const LONE_SERVER: usize = 4;
/// Longer than the longest period of a write, which is that of a Node's status.
const DEFAULT_MINUTES: u64 = 61;
/// Until the store has compacted the changes of the start, and has written its snapshot without them.
const SETTLE_TIME: Duration = Duration::from_mins(11);
/// Shorter than the life of an idle thread of Tokio's.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The default schedule's. They are taken by hand, so that the time of the run does not matter.
const SNAPSHOTS_PER_DAY: f64 = 2.0;

const ROLES: [&str; 4] = ["server alone", "leader of three", "follower of three", "worker"];
const MEASURES: [&str; 3] = ["MB written a day", "syncs a day", "wake-ups a second"];
type Figures = [[f64; MEASURES.len()]; ROLES.len()];

pub fn run(words: &[String]) -> Result<()> {
    let (mut program, mut baseline, mut minutes) = (None, None, DEFAULT_MINUTES);
    for pair in words.chunks(2) {
        match pair {
            [flag, value] if flag == "--program" => program = Some(PathBuf::from(value)),
            [flag, value] if flag == "--baseline" => baseline = Some(PathBuf::from(value)),
            [flag, value] if flag == "--minutes" => {
                minutes = value.parse::<NonZeroU64>().context("--minutes")?.get();
            }
            _ => bail!("bench idle takes --program FILE, --baseline FILE and --minutes N"),
        }
    }
    let program = program.map_or_else(|| super::program_or_build("idle", &[]), Ok)?;
    step("packages", || packages::install(&[packages::CLUSTER, packages::IDLE]))?;
    let start = |program: &PathBuf| {
        step(&format!("start five machines with {}", program.display()), || Side::start(program))
    };
    let sides =
        [Some(&program), baseline.as_ref()].into_iter().flatten().map(start).collect::<Result<Vec<_>>>()?;
    let figures = step(&format!("idle for {minutes} minutes"), || measure(&sides, minutes))?;
    print!("{}", table(&figures[0], figures.get(1)));
    println!("{}", testbed::machine()?);
    Ok(())
}

/// The machines of one program.
struct Side {
    lan: Lan,
    disks: Vec<Disk>,
}

impl Side {
    fn start(program: &Path) -> Result<Side> {
        let lan = Lan::with_hosts(&std::path::absolute(program)?, LONE_SERVER + 1)?;
        let disks =
            (0..=LONE_SERVER).map(|host| Disk::mount(lan.path(host, "").as_ref())).collect::<Result<_>>()?;
        let side = Side { lan, disks };
        let lan = &side.lan;
        for host in [0, LONE_SERVER] {
            let name = format!("--node-name=s{host}");
            lan.corten(
                host,
                &["up", "--detach", &name, "--node-ip", &address(host), "--snapshot-schedule="],
            )?;
        }
        (1..WORKER).try_for_each(|host| join_server(lan, host, &[]))?;
        wait_for_voters(lan)?;
        let line = lan.corten(0, &["token", "create"])?;
        lan.corten(
            WORKER,
            &Vec::from_iter(line.split_whitespace().skip(1).chain(["--detach", "--node-name=w"])),
        )?;
        Ok(side)
    }

    /// The machine that has each of [`ROLES`].
    fn roles(&self) -> Result<[usize; ROLES.len()]> {
        let status: Value = serde_json::from_str(&self.lan.corten(0, &["status", "-o", "json"])?)?;
        let mut servers = status["servers"].as_array().into_iter().flatten();
        let name = servers.find(|server| server["leader"] == true).and_then(|server| server["name"].as_str());
        let leader: usize = name.context("the servers have no leader")?.trim_start_matches('s').parse()?;
        Ok([LONE_SERVER, leader, (leader + 1) % WORKER, WORKER])
    }

    fn snapshot_cost(&self, host: usize) -> Result<Writes> {
        let before = self.disks[host].sync()?;
        self.lan.corten(host, &["snapshot", "save"])?;
        Ok(self.disks[host].sync()?.since(before))
    }
}

impl Drop for Side {
    /// Before the disks go.
    fn drop(&mut self) {
        self.lan.stop_all();
        self.disks.clear();
    }
}

fn measure(sides: &[Side], minutes: u64) -> Result<Vec<Figures>> {
    // Any program on this machine that calls `sync` flushes all disks. This one counts those flushes.
    let directory = tempfile::tempdir()?;
    let unused = Disk::mount(directory.path())?;
    std::thread::sleep(SETTLE_TIME);
    let roles = sides.iter().map(Side::roles).collect::<Result<Vec<_>>>()?;
    let machines =
        Vec::from_iter(sides.iter().zip(&roles).flat_map(|(side, hosts)| hosts.map(|host| (side, host))));
    let before = machines.iter().map(|(side, host)| side.disks[*host].sync()).collect::<Result<Vec<_>>>()?;
    let unused_before = unused.sync()?;
    let count = |(side, host): &(&Side, usize)| WakeUps::start(&side.lan.namespace_file(*host));
    let mut wake_ups = machines.iter().map(count).collect::<Result<Vec<_>>>()?;
    let start = Instant::now();
    while start.elapsed() < Duration::from_mins(minutes) {
        std::thread::sleep(SAMPLE_INTERVAL);
        wake_ups.iter_mut().try_for_each(WakeUps::sample)?;
    }
    let seconds = start.elapsed().as_secs_f64();
    let after = machines.iter().map(|(side, host)| side.disks[*host].writes()).collect::<Result<Vec<_>>>()?;
    let foreign_flushes = unused.writes()?.since(unused_before).flushes;
    for (side, hosts) in sides.iter().zip(&roles) {
        if side.roles()? != *hosts {
            println!("    the servers have elected another leader meanwhile, and the figures include that");
        }
    }
    let mut rows = Vec::new();
    for (index, (side, host)) in machines.into_iter().enumerate() {
        let idle = after[index].since(before[index]);
        let snapshot = if host == WORKER { Writes::default() } else { side.snapshot_cost(host)? };
        let per_day =
            |idle: u64, snapshot: u64| idle as f64 * 86_400.0 / seconds + snapshot as f64 * SNAPSHOTS_PER_DAY;
        let megabytes = per_day(idle.bytes, snapshot.bytes) / 1e6;
        rows.push([
            megabytes,
            per_day(idle.flushes.saturating_sub(foreign_flushes), snapshot.flushes),
            wake_ups[index].count() as f64 / seconds,
        ]);
    }
    Ok(rows.as_chunks().0.to_vec())
}

fn table(ours: &Figures, baseline: Option<&Figures>) -> String {
    let mut text =
        "| machine | measure | program | baseline | ratio |\n| --- | --- | --- | --- | --- |\n".to_owned();
    for (row, role) in ROLES.iter().enumerate() {
        for (column, measure) in MEASURES.iter().enumerate() {
            let (ours, theirs) = (ours[row][column], baseline.map(|figures| figures[row][column]));
            let ratio = theirs.filter(|theirs| *theirs > 0.0).map(|theirs| format!("{:.3}", ours / theirs));
            let theirs = theirs.map(|theirs| format!("{theirs:.1}"));
            let [theirs, ratio] = [theirs, ratio].map(Option::unwrap_or_default);
            text += &format!("| {role} | {measure} | {ours:.1} | {theirs} | {ratio} |\n");
        }
    }
    text
}
