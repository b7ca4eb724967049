//! `corten install` and the configuration file, on the test's own machine.
//!
//! A script stands in for `systemctl`. `cargo xtask test --vm` runs the same commands under systemd.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::cluster::{CORTEN, Cluster, CommandOutput, IMAGE, eventually, run, step};

const UNIT: &str = "/etc/systemd/system/corten.service";

/// Runs the unit's command, and notes each call.
pub const SYSTEMCTL: &str = r#"#!/bin/sh
here=$(dirname "$0"); echo "$*" >> "$here/calls"
case $1 in
start)
    export NOTIFY_SOCKET="$here/notify" $(sed -n 's/^Environment=//p' /etc/systemd/system/corten.service)
    setsid $(sed -n 's/^ExecStart=//p' /etc/systemd/system/corten.service) >> "$here/journal" 2>&1 &
    echo $! > "$here/pid" ;;
stop)
    pid=$(cat "$here/pid") && rm "$here/pid" && kill "$pid"
    while [ -n "$pid" ] && [ -e "/proc/$pid/exe" ]; do sleep 0.1; done ;;
esac
"#;

/// The machine has no network, and looks as if systemd had booted it.
const SET_UP: &str = "rm -rf /etc/corten /etc/systemd/system/corten.service
mkdir -p /run/systemd/system /etc/systemd/system /etc/corten/config.yaml.d
ip link delete eth0";

struct Machine {
    home: PathBuf,
}

impl Machine {
    fn new(home: PathBuf) -> Machine {
        assert!(life::own_machine::enter(CORTEN), "this would change the host");
        let systemctl = home.join("systemctl");
        fs::write(&systemctl, SYSTEMCTL).unwrap();
        fs::set_permissions(&systemctl, fs::Permissions::from_mode(0o755)).unwrap();
        run(Command::new("sh").args(["-ec", SET_UP]), "").ok();
        Machine { home }
    }

    fn run(&self, program: &str, line: &str) -> CommandOutput {
        let path = format!("{}:{}", self.home.display(), std::env::var("PATH").unwrap());
        let mut command = Command::new(program);
        command.env_clear().env("PATH", path).env("HOME", &self.home);
        run(command.args(line.split_whitespace()), "")
    }

    fn corten(&self, line: &str) -> CommandOutput {
        self.run(CORTEN, line)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(self.home.join("journal")).unwrap_or_default());
            self.corten("uninstall --purge-all --grace-period=0");
        }
    }
}

#[test]
fn a_service_is_installed_configured_restarted_and_removed() {
    // An external etcd is unreachable from a machine of its own.
    let Some(c) = Cluster::prepare(&[]).filter(|_| prerequisites::has_builtin_store()) else { return };
    let machine = Machine::new(c.home.clone());
    let notifications = UnixDatagram::bind(c.home.join("notify")).unwrap();
    let (sender, notified) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let mut message = [0; 4096];
        while let Ok(length) = notifications.recv(&mut message) {
            let _ = sender.send(String::from_utf8_lossy(&message[..length]).into_owned());
        }
    });
    let kubectl =
        |line: &str| machine.run("kubectl", &format!("--kubeconfig {} {line}", c.kubeconfig().display()));
    let configure = |text: &str| fs::write("/etc/corten/config.yaml.d/10-site.yaml", text).unwrap();

    step("a mistake in the configuration installs nothing");
    let from_windows =
        format!("\u{feff}data-dir: {}\r\ncgroup-driver: cgroupfs\r\nnode-name: box\r\n", c.dir.display());
    let utf16: Vec<u8> = from_windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write("/etc/corten/config.yaml", utf16).unwrap();
    configure("secure-prot: 7443\n");
    machine
        .corten("install")
        .fails()
        .has(&["10-site.yaml:1: unknown key", "nearest known key is secure-port"]);
    assert!(!Path::new(UNIT).exists());

    step("a unit of the user's own is left alone");
    configure("secure-port: 7443\nsnapshot-retention: 9\n");
    fs::write(UNIT, "[Service]\n").unwrap();
    machine.corten("install").fails().has(&["was not written by corten install"]);
    fs::remove_file(UNIT).unwrap();

    step("install");
    machine.corten("install --snapshot-retention 2").ok().has(&[
        UNIT,
        "API server on port 7443",
        "box is Ready",
    ]);
    assert!(fs::read_to_string(UNIT).unwrap().contains("\nType=notify\n"));
    assert!(fs::read_to_string(c.home.join("calls")).unwrap().contains("enable corten.service"));
    eventually("systemd is told", || {
        notified.try_iter().find(|message| message == "READY=1").ok_or("not yet")
    });
    let shown = machine.corten("config show -o json").ok().json();
    for (key, value, source) in [
        ("snapshot-retention", "2", "flag of the service"),
        ("secure-port", "7443", "/etc/corten/config.yaml.d/10-site.yaml:1"),
        ("cluster-cidr", "10.244.0.0/16", "data directory"),
        ("max-pods", "110", "default"),
    ] {
        let row = shown.as_array().unwrap().iter().find(|row| row["key"] == key).unwrap();
        assert_eq!((row["values"][0].as_str(), row["source"].as_str()), (Some(value), Some(source)));
    }
    machine.corten("snapshot save").ok();
    machine.corten("status").ok().has(&[
        "Kubernetes v1.37",
        UNIT,
        "store       healthy",
        "snapshots/snapshot-",
    ]);
    kubectl(&format!("run p --image={IMAGE} -- sleep 100000")).ok();
    let container = || {
        kubectl("wait pod/p --for=condition=Ready --timeout=110s").ok();
        kubectl("get pod p -o jsonpath={..containerID}").ok().out
    };
    let first = container();

    step("a restart with a mistake leaves the cluster running");
    let pid = c.pid();
    configure("secure-port: many\n");
    machine.corten("restart").fails().has(&["invalid value 'many'", "nothing was restarted"]);
    assert_eq!(machine.corten("status -o json").ok().json()["pid"], pid);

    step("stop and restart keep the container, and a key that has gone returns to its default");
    configure("");
    machine.corten("stop").ok().has(&["containers keep running"]);
    machine.corten("status").fails().has(&["stopped; corten restart"]);
    machine
        .corten("restart")
        .ok()
        .has(&["secure-port is no longer in the configuration file", "on port 6443"]);
    assert_eq!(container(), first);
    kubectl("exec p -- true").ok();

    step("while its disk is missing, nothing creates a cluster in its place");
    machine.corten("stop").ok();
    let disk = c.dir.display();
    machine.run("mount", &format!("-t tmpfs empty {disk}")).ok();
    for command in ["up --detach", "install", "restart"] {
        machine.corten(command).fails().has(&["mount its disk"]);
    }
    assert_eq!(fs::read_dir(&c.dir).unwrap().count(), 0);
    machine.run("umount", &disk.to_string()).ok();

    step("uninstall keeps the data");
    machine.corten("uninstall --grace-period=0").ok().has(&["volumes stay"]);
    assert!(!Path::new(UNIT).exists() && c.dir.join("store").exists());

    step("without a service: restart and logs");
    machine.corten("restart").ok().has(&["box is Ready"]);
    let pid = c.pid().to_string();
    assert!(!machine.corten("logs -n 5").ok().out.is_empty());

    step("install takes a running cluster over, and a purge takes the service with it");
    machine.corten("install").ok();
    assert_ne!(c.pid().to_string(), pid);
    kubectl("get pod p").ok();
    machine.corten("down --purge-all --grace-period=0").ok().has(&["removed /etc/systemd"]);
    for left in [Path::new(UNIT), Path::new("/run/corten-start.lock"), &c.dir] {
        assert!(!left.exists(), "{left:?}");
    }
    assert!(Path::new("/etc/corten/config.yaml").exists());
}

#[test]
fn a_service_is_installed_before_its_server_is_up() {
    // It mostly waits for `install` to return.
    if !prerequisites::is_full_run() {
        return;
    }
    let Some(c) = Cluster::prepare(&[]).filter(|_| prerequisites::has_builtin_store()) else { return };
    let machine = Machine::new(c.home.clone());
    let install = format!("CORTEN_URL=https://127.0.0.1:7443 CORTEN_TOKEN=hunter2 {CORTEN} install");
    for _ in 0..2 {
        machine.run("env", &install).ok().has(&["waiting for the server", "keeps trying in the background"]);
    }
    let unit = fs::read_to_string(UNIT).unwrap();
    assert!(unit.contains("--server=https://127.0.0.1:7443") && !unit.contains("hunter2"), "{unit}");
    // Without the variables, as at a boot.
    machine.corten("restart").ok().has(&["waiting for the server"]);
    assert_eq!(machine.corten("status -o json").fails().json()["state"], "joining");
    machine.corten("uninstall --purge").ok();
    assert!(!Path::new("/var/lib/corten").exists());
}

#[test]
fn version_completions_and_man_pages() {
    let corten = |args: &[&str]| run(Command::new(CORTEN).args(args), "").ok();
    corten(&["version"]).has(&[env!("CARGO_PKG_VERSION"), "Kubernetes v1.37."]);
    assert_eq!(corten(&["version", "-o", "json"]).json()["corten"], env!("CARGO_PKG_VERSION"));
    let complete =
        "\nCOMP_WORDS=(corten up --tls); COMP_CWORD=2; _corten corten --tls up; echo ${COMPREPLY[*]}";
    let script = corten(&["completion", "bash"]).out + complete;
    assert_eq!(run(&mut Command::new("bash"), &script).ok().out, "--tls-san\n");
    let pages = tempfile::tempdir().unwrap();
    corten(&["man", pages.path().to_str().unwrap()]);
    for page in ["corten.1", "corten-up.1", "corten-kubelet.1", "corten-snapshot-save.1"] {
        assert!(pages.path().join(page).exists(), "{page}");
    }
}
