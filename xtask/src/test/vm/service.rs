//! Steps with the package and the running service.

use anyhow::{Result, ensure};

use super::cluster::{self, Containers, DATA, LIST_PROCESSES, UNIT};
use super::guest::{FILES, Guest, eventually};
use super::{Scenario, shutdown};
use crate::packaging::COMPONENTS;

/// What `machine-state` printed before the first cluster.
pub const BASELINE: &str = "/root/baseline";

pub const CRASH: &str = "systemctl kill --kill-whom=main --signal=KILL corten";

pub fn run_installer(guest: &Guest) -> Result<String> {
    guest.sh(&format!("sh {FILES}/packages/install.sh {FILES}/packages"))
}

pub fn install_package(Scenario { guest, .. }: &Scenario) -> Result<()> {
    let printed = run_installer(guest)?;
    if guest.sh(&format!("test -e {BASELINE}")).is_ok() {
        return Ok(());
    }
    ensure!(printed.contains("sudo corten install"), "the package does not name the next step:\n{printed}");
    guest.sh(&format!(
        "if pgrep -x 'corten|corten-traffic' || ls -d {UNIT} || ls -d {DATA}; then exit 1; fi"
    ))?;
    guest.expect("corten version", "corten")?;
    for name in COMPONENTS {
        let help = guest.sh(&format!("/usr/lib/corten/bin/{name} --help 2>&1"))?;
        ensure!(!help.contains("Kubernetes in one binary"), "the link {name} runs corten itself:\n{help}");
    }
    guest
        .expect("bash -c '. /usr/share/bash-completion/completions/corten; complete -p corten'", "_corten")?;
    // The machine's own containerd writes a file when it is first asked.
    guest.sh(&format!("ctr version; {FILES}/machine-state >{BASELINE}")).map(drop)
}

pub fn guestbook(Scenario { guest, .. }: &Scenario) -> Result<()> {
    cluster::ensure_running(guest)?;
    guest.expect("systemctl is-enabled corten", "enabled")?;
    guest.expect("systemctl show corten --property Type", "Type=notify")?;
    guest.guestbook(&["--data", "entry=hello+from+outside"])?;
    ensure!(guest.guestbook(&[])?.contains("hello from outside"), "the guestbook has lost an entry");
    // The machine's own.
    guest.sh("systemctl is-active containerd; ctr version").map(drop)
}

pub fn status_and_logs(Scenario { guest, .. }: &Scenario) -> Result<()> {
    cluster::ensure_running(guest)?;
    let status = guest.sh("corten status")?;
    ensure!(status.contains("Ready"), "status names no Ready node:\n{status}");
    for file in status.split_whitespace().filter(|word| word.starts_with('/')) {
        guest.sh(&format!("ls -d {}", file.trim_end_matches([',', ';', ')'])))?;
    }
    guest.sh("corten check")?;
    let line = guest.sh("journalctl --quiet --output cat --lines 1 _SYSTEMD_UNIT=corten.service")?;
    ensure!(!line.is_empty(), "the service has logged nothing");
    guest.expect("corten logs", &line)?;
    // Only `timeout` ends it, with its status 124.
    guest.expect("timeout 30 corten logs -f || echo status $?", "status 124")?;
    guest.expect("cat /var/log/containers/web-*", "guestbook on port 8080")
}

pub fn limits(Scenario { guest, .. }: &Scenario) -> Result<()> {
    cluster::ensure_driver(guest, "systemd")?;
    ensure_limits(guest)
}

pub fn delete_hogs(guest: &Guest) -> Result<()> {
    guest.kubectl(&["delete", "--ignore-not-found", "-f", "tests/vm/limits.yaml"]).map(drop)
}

pub fn create_hogs(guest: &Guest) -> Result<()> {
    delete_hogs(guest)?;
    guest.kubectl(&["create", "--validate=false", "-f", "tests/vm/limits.yaml"]).map(drop)
}

pub fn ensure_limits(guest: &Guest) -> Result<()> {
    create_hogs(guest)?;
    let ended = eventually("the memory hog has ended", || {
        let path = "jsonpath={.status.containerStatuses[0].state.terminated['exitCode','reason']}";
        let ended = guest.kubectl(&["get", "pod", "memory-hog", "-o", path])?;
        ensure!(!ended.is_empty(), "it has not");
        Ok(ended)
    })?;
    ensure!(ended == "137 OOMKilled", "the memory hog ended with {ended}");
    let cgroup = eventually("the CPU hog is throttled", || {
        guest.sh("cd /sys/fs/cgroup$(cut -d: -f3 /proc/$(pgrep -xf 'sh -c while.*')/cgroup)
                  # crun has a cgroup of its own inside the scope.
                  [ ${PWD##*/} != container ] || cd ..
                  grep -qs '^nr_throttled [1-9]' cpu.stat container/cpu.stat; pwd")
    })?;
    // The container's cgroup is the runtime's work, and the pod's above it the kubelet's.
    for directory in [cgroup.clone(), format!("{cgroup}/..")] {
        guest.expect(&format!("cd {directory}; cat cpu.max memory.max"), "25000 100000\n67108864")?;
    }
    eventually("its usage is reported", || guest.kubectl(&["top", "pod", "cpu-hog"]))?;
    delete_hogs(guest)
}

pub fn restart(Scenario { guest, .. }: &Scenario) -> Result<()> {
    cluster::ensure_running(guest)?;
    let upgrade = format!("sh {FILES}/packages/install.sh {FILES}/packages");
    ensure_restarts_keep_containers(guest, &["corten restart", CRASH, &upgrade])
}

fn ensure_restarts_keep_containers(guest: &Guest, scripts: &[&str]) -> Result<()> {
    cluster::ensure_one_shim_per_pod(guest)?;
    let containers = Containers::of(guest)?;
    for script in scripts {
        replace_main_process(guest, script)?;
        containers.ensure_unchanged(guest, &format!("`{script}`"))?;
    }
    Ok(())
}

/// Runs a script that ends the service's process, and waits until another is ready.
pub fn replace_main_process(guest: &Guest, script: &str) -> Result<()> {
    let main_process = || guest.sh("systemctl is-active --quiet corten; systemctl show corten -P MainPID");
    let old = main_process()?;
    guest.sh(script)?;
    eventually(&format!("`{script}` has led to a new process"), || {
        ensure!(main_process()? != old, "it is still process {old}");
        Ok(())
    })
}

pub fn stop(Scenario { guest, .. }: &Scenario) -> Result<()> {
    cluster::ensure_running(guest)?;
    cluster::ensure_one_shim_per_pod(guest)?;
    let containers = Containers::of(guest)?;
    guest.expect("corten stop; systemctl show corten --property SubState", "SubState=dead")?;
    ensure!(guest.sh("corten status").is_err(), "status succeeds while the service is stopped");
    guest.expect(LIST_PROCESSES, &containers.processes)?;
    guest.sh("systemctl start corten")?;
    containers.ensure_unchanged(guest, "`corten stop`")
}

pub fn cgroupfs(scenario @ Scenario { guest, .. }: &Scenario) -> Result<()> {
    cluster::ensure_driver(guest, "cgroupfs")?;
    ensure_limits(guest)?;
    ensure_restarts_keep_containers(guest, &["systemctl restart corten"])?;
    shutdown::reboot(scenario)?;
    ensure!(cluster::cgroup_driver(guest)? == "cgroupfs", "the reboot has changed the driver");
    Ok(())
}
