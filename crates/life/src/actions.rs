//! What operators do, with the commands and in the order that the manual gives.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use crate::cluster::Cluster;
use crate::health;
use crate::history::{Cause, Rollback, lock};
use crate::schedule::{MachineId, Setting};

pub fn restart(cluster: &Cluster, machine: MachineId) -> Result<()> {
    cluster
        .recorder
        .during(Cause::Restart, machine, || cluster.machine(machine).run("corten restart"))
        .map(drop)
}

fn restart_in_turn(cluster: &Cluster, includes_workers: bool) -> Result<()> {
    for machine in cluster.members().into_iter().filter(|it| it.is_server() || includes_workers) {
        restart(cluster, machine)?;
        if machine.is_server() {
            health::wait_for_servers(cluster, machine)?;
        }
    }
    Ok(())
}

pub fn upgrade(cluster: &Cluster, program: &Path) -> Result<()> {
    cluster.install(program)?;
    restart_in_turn(cluster, true)
}

pub fn change_setting(cluster: &Cluster, setting: &Setting) -> Result<()> {
    cluster.write_setting(setting)?;
    restart_in_turn(cluster, setting.is_for_workers_too)
}

pub fn remove(cluster: &Cluster, id: MachineId) -> Result<()> {
    let (machine, server) = (cluster.machine(id), cluster.server_other_than(&[id])?);
    let leave = || server.run(&format!("corten node remove {id}"));
    let purge = || {
        machine.save_logs(&format!("removed-at-{}s", cluster.recorder.now().as_secs()));
        machine.run("corten down --purge-all")
    };
    cluster.recorder.during(Cause::Membership, id, || {
        server.run(&format!("corten kubectl drain {id} --ignore-daemonsets"))?;
        *lock(&cluster.removed) = Some((id, cluster.recorder.begin(Cause::Absence, id)));
        match id.is_server() {
            true => leave().and_then(|_| purge()).map(drop),
            false => purge().and_then(|_| leave()).map(drop),
        }
    })
}

pub fn join(cluster: &Cluster, id: MachineId) -> Result<()> {
    let server = cluster.server_other_than(&[id])?;
    cluster.recorder.during(Cause::Membership, id, || cluster.join(id, server))?;
    if let Some((_, absence)) = lock(&cluster.removed).take() {
        cluster.recorder.end(absence);
    }
    Ok(())
}

pub fn restore(cluster: &Cluster, id: MachineId) -> Result<()> {
    let (recorder, server) = (&cluster.recorder, cluster.machine(id));
    let snapshot = recorder.now();
    server.run("corten snapshot save /var/lib/backup.db")?;
    // The clients write what the restore will discard.
    std::thread::sleep(Duration::from_secs(2));

    let servers = Vec::from_iter(cluster.members().into_iter().filter(|it| it.is_server()));
    let disturbances = Vec::from_iter(servers.iter().map(|it| recorder.begin(Cause::Restore, *it)));
    let mut others = servers.iter().filter(|it| **it != id);
    others.clone().try_for_each(|other| cluster.machine(*other).run("corten stop").map(drop))?;
    server.run("corten down; corten snapshot restore /var/lib/backup.db")?;
    let rollback = Rollback { snapshot, restored: recorder.now() };
    recorder.history().rollbacks.push(rollback);
    server.run("corten restart")?;
    others.try_for_each(|other| cluster.join(*other, server))?;
    disturbances.into_iter().for_each(|disturbance| recorder.end(disturbance));
    Ok(())
}
