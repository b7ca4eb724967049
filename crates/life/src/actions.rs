//! What operators do, with the commands and in the order that the manual gives.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::cluster::{Cluster, kubeconfig};
use crate::health;
use crate::history::{Cause, lock};
use crate::machine::WORK;
use crate::schedule::{MachineId, Setting};
use crate::shell;
use crate::signed_source::SigningKey;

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

/// The cluster restarts its machines in turn, at times that the command does not show.
fn roll_out(cluster: &Cluster, server: MachineId, command: &str) -> Result<()> {
    let run = || cluster.machine(server).run_long(command).map(drop);
    cluster.recorder.during_all(Cause::Restart, &cluster.members(), run)
}

pub fn set_config(cluster: &Cluster, server: MachineId, Setting { key, value, .. }: &Setting) -> Result<()> {
    roll_out(cluster, server, &format!("corten config set {key}={value}"))
}

pub fn roll_out_upgrade(cluster: &Cluster, server: MachineId, program: &Path) -> Result<()> {
    let (key, source) = (SigningKey::generate()?, tempfile::tempdir_in(WORK)?);
    cluster.write_setting(&Setting { key: "upgrade-key", value: key.public(), is_for_workers_too: true })?;
    key.write_source(program, &format!("{:?}", cluster.recorder.now()), source.path())?;
    roll_out(cluster, server, &format!("corten upgrade {}", source.path().display()))
}

/// It lies on no client's path.
pub fn rotate(cluster: &Cluster, server: MachineId, flag: &str) -> Result<()> {
    let copy = format!("cp /var/lib/corten/admin.conf {0}.new; mv {0}.new {0}", kubeconfig().display());
    // The clients take each new `admin.conf`, as they would on the server itself.
    let script = format!(
        "corten certificate rotate {flag} --grace-period 3s & rotation=$!
         while kill -0 $rotation 2> /dev/null; do {copy}; sleep 0.1; done
         wait $rotation; {copy}; corten certificate ls"
    );
    cluster.machine(server).run_long(&script).map(drop)
}

pub fn add_and_remove_user(cluster: &Cluster, id: MachineId) -> Result<()> {
    let (server, file) = (cluster.machine(id), format!("{WORK}/user.conf"));
    let list_pods = |through: MachineId| {
        let url = format!("https://{}:6443", cluster.machine(through).address());
        format!("corten kubectl --kubeconfig {file} --server {url} get pods")
    };
    server.run(&format!("corten user add reader --role view --namespace default > {file}"))?;
    cluster.servers().into_iter().try_for_each(|through| server.run(&list_pods(through)).map(drop))?;
    server.run("corten user remove reader")?;
    for through in cluster.servers() {
        let stderr = server.output(&list_pods(through), shell::TIMEOUT)?.stderr;
        ensure!(stderr.contains("Unauthorized"), "{through} has not refused the removed user: {stderr}");
    }
    Ok(())
}
