//! The built-in runtime with systemd, cgroup v2 and AppArmor.

use anyhow::{Context, Result, ensure};

use super::bare_cluster::{self as bare, expect};
use super::guest::{Guest, eventually};
use super::{Scenario, cluster, isolation, service};

const PROFILE: &str = "profile vm-test flags=(attach_disconnected) { file, capability, signal, ptrace, mount, deny /forbidden w, }";

pub fn with_systemd_driver(Scenario { guest, .. }: &Scenario) -> Result<()> {
    check_driver(guest, "systemd")
}

pub fn with_cgroupfs_driver(Scenario { guest, .. }: &Scenario) -> Result<()> {
    check_driver(guest, "cgroupfs")
}

fn check_driver(guest: &Guest, driver: &str) -> Result<()> {
    const WITNESS: &str = "deployment/witness";
    let until_witness_runs = || eventually("the witness runs", || bare::exec(guest, WITNESS, "true"));
    let container = || {
        let path = "jsonpath={..containerStatuses[0]['containerID','restartCount']}";
        let status = guest.kubectl(&["get", "pods", "-l", "app=witness", "-o", path])?;
        anyhow::Ok((status, guest.sh("pgrep -xf 'sleep 1000000'")?))
    };
    bare::start(guest, &format!("corten install --runtime builtin --cgroup-driver {driver}"))?;
    bare::create(guest, "witness.yaml", &[])?;
    until_witness_runs()?;
    ensure!(cluster::cgroup_driver(guest)? == driver, "the pod's cgroup is not that of the {driver} driver");
    ensure!(guest.sh("pgrep containerd-shim").is_err(), "containerd runs the pod");
    service::ensure_limits(guest)?;

    let before = container()?;
    for (line, script) in ["systemctl restart corten", service::CRASH].into_iter().enumerate() {
        service::replace_main_process(guest, script)?;
        until_witness_runs()?;
        // The container's output still reaches its log.
        bare::exec(guest, WITNESS, &format!("echo line {line} >/proc/1/fd/1"))?;
        eventually("the line is logged", || {
            let log = guest.kubectl(&["logs", WITNESS])?;
            ensure!(log.ends_with(&format!("line {line}")), "the log is: {log}");
            Ok(())
        })?;
        let now = container()?;
        ensure!(now == before, "`{script}` has replaced the container {before:?} with {now:?}");
    }

    super::shutdown::reboot_with(guest, || until_witness_runs().map(drop))?;
    ensure!(cluster::cgroup_driver(guest)? == driver, "the reboot has changed the driver");
    bare::remove(guest)?;
    cluster::ensure_no_containers(guest)
}

pub fn confinement(Scenario { guest, .. }: &Scenario) -> Result<()> {
    guest.sh(&format!("echo '{PROFILE}' | apparmor_parser --replace --skip-cache"))?;
    bare::start(guest, "corten up --detach --runtime builtin")?;
    bare::create(guest, "apparmor.yaml", &["default-profile", "local-profile"])?;
    // The second profile is that of the process that `exec` has started.
    let script = "cat /proc/1/attr/current /proc/self/attr/current; mkdir /m
                  mount -t tmpfs none /m 2>/dev/null && echo mounted || echo no mount
                  touch /forbidden 2>/dev/null && echo written || echo no write";
    for (pod, profile, results) in [
        ("default-profile", "corten-default", "no mount\nwritten"),
        ("local-profile", "vm-test", "mounted\nno write"),
    ] {
        expect(guest, pod, script, &format!("{profile} (enforce)\n{profile} (enforce)\n{results}"))?;
    }
    eventually("the pod with an unknown profile is refused", || {
        let events = bare::events(guest, "missing-profile")?;
        ensure!(events.contains("profile not found"), "its events are: {events}");
        Ok(())
    })?;
    check_signals(guest)?;
    isolation::check_user_namespaces(guest)?;
    bare::remove(guest)
}

/// Signals pass between a container's first process, an exec'd one and their children, and from the node.
fn check_signals(guest: &Guest) -> Result<()> {
    const PODS: [&str; 2] = ["signals-plain", "signals-stacked"];
    const RESULTS: &str = "/run/signal-results";
    guest.sh(&format!("rm -rf {RESULTS}"))?;
    bare::create(guest, "signals.yaml", &PODS)?;
    let containers = guest.sh(&format!("ls {}/corten.runtime/run/oci/*/crun", cluster::DATA));
    ensure!(containers.is_ok_and(|ids| !ids.is_empty()), "crun does not run the pods");
    // Debian 12 has no profile for crun, so nothing is stacked there.
    let is_crun_confined = guest.sh("grep -q '^crun ' /sys/kernel/security/apparmor/profiles").is_ok();
    for pod in PODS {
        let result = format!("cat {RESULTS}/{pod}");
        eventually("its traps are set", || guest.expect(&result, "ready"))?;
        let labels = bare::exec(guest, pod, "cat /proc/1/attr/current /proc/self/attr/current")?;
        ensure!(labels.matches("corten-default").count() == 2, "{pod} has the AppArmor labels {labels:?}");
        let must_stack = is_crun_confined && pod == "signals-stacked";
        ensure!(!must_stack || labels.contains("//&"), "no label of {pod} is stacked: {labels:?}");

        let round_trip = "trap 'echo signalled; exit 0' USR2; echo $$ >/results/$HOSTNAME.pid; kill -USR1 1
                          for second in $(seq 120); do sleep 1; done";
        for (script, text) in [
            (round_trip, "signalled"),
            ("sleep 600 >/dev/null 2>&1 & kill -KILL $!; wait $! 2>/dev/null || echo $?", "137"),
            // This needs the permission to ptrace.
            ("readlink /proc/1/cwd", "/"),
        ] {
            expect(guest, pod, script, text)
                .with_context(|| format!("with the AppArmor labels {labels:?}"))?;
        }
        guest.kubectl(&["delete", "pod", pod])?;
        guest.expect(&result, "terminated")?;
    }
    Ok(())
}
