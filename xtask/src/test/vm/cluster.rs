//! The cluster in the guest, with the guestbook and the witness pod of `tests/vm/witness.yaml`.

use anyhow::{Result, bail, ensure};
use serde_json::Value;

use super::guest::{FILES, Guest, eventually};

pub const DATA: &str = "/var/lib/corten";
pub const UNIT: &str = "/etc/systemd/system/corten.service";

/// Two of the web tier, redis and the witness.
const PODS: usize = 4;

/// The kernel's names of the pods' processes.
pub const LIST_PROCESSES: &str = "pgrep -lx 'guestbook|redis-server|sleep|pause' || true";

/// Installs the service unless it runs, and waits for the pods.
pub fn ensure_running(guest: &Guest) -> Result<()> {
    if guest.sh("systemctl is-active corten").is_err() {
        if guest.sh(&format!("test -e {DATA}/cluster.json")).is_err() {
            guest.sh(&format!("mkdir -p {DATA}; cp -r {FILES}/images {FILES}/manifests {DATA}"))?;
        }
        let flag = guest.runtime.as_ref().map(|name| format!("--runtime {name}")).unwrap_or_default();
        guest.sh(&format!("corten install {flag}"))?;
    }
    wait_for_pods(guest)
}

/// The driver cannot change while containers run.
pub fn ensure_driver(guest: &Guest, driver: &str) -> Result<()> {
    ensure_running(guest)?;
    if cgroup_driver(guest)? != driver {
        guest.sh(&format!("corten down --grace-period 1; corten install --cgroup-driver {driver}"))?;
        wait_for_pods(guest)?;
    }
    ensure!(cgroup_driver(guest)? == driver, "the pods' cgroups are not those of the {driver} driver");
    Ok(())
}

/// containerd gives a pod's shim 100 ms to accept a connection, which an emulated machine can miss. It then starts a second
/// one at the same address, and at its next start takes the sandbox for dead. Such pods are started anew.
pub fn ensure_one_shim_per_pod(guest: &Guest) -> Result<()> {
    for _ in 0..3 {
        // The built-in runtime has none.
        if [0, PODS].contains(&guest.sh("pgrep -cx containerd-shim || true")?.parse()?) {
            return Ok(());
        }
        println!("    containerd has started a second shim for a pod; starting the pods again");
        guest.sh("corten down --grace-period 1; corten restart")?;
        wait_for_pods(guest)?;
    }
    bail!("there are more shims than pods:\n{}", guest.sh("pgrep -ax containerd-shim")?)
}

/// As the witness's cgroup shows it.
pub fn cgroup_driver(guest: &Guest) -> Result<&'static str> {
    let cgroup = guest.sh("cat /proc/$(pgrep -xf 'sleep 1000000')/cgroup")?;
    Ok(if cgroup.contains(".scope") { "systemd" } else { "cgroupfs" })
}

/// After a boot the API has the statuses from before it, so the processes themselves are asked too.
pub fn wait_for_pods(guest: &Guest) -> Result<()> {
    guest.fetch_kubeconfig()?;
    eventually("the guestbook answers", || guest.guestbook(&[]))?;
    eventually("all pods run", || {
        let containers = ready_containers(guest)?;
        ensure!(containers.len() == PODS, "ready are only {containers:#?}");
        let cgroups = guest.sh("find /sys/fs/cgroup -type d")?;
        let has_cgroup = |line: &String| line.rsplit('/').next().is_some_and(|id| cgroups.contains(id));
        ensure!(containers.iter().all(has_cgroup), "not all of these exist: {containers:#?}");
        Ok(())
    })
}

/// A line for each, which ends with the container's ID.
fn ready_containers(guest: &Guest) -> Result<Vec<String>> {
    let pods: Value =
        serde_json::from_str(&guest.kubectl(&["get", "pods", "-A", "-l", "app", "-o", "json"])?)?;
    let describe = |pod: &Value| {
        let (metadata, container) = (&pod["metadata"], &pod["status"]["containerStatuses"][0]);
        let (name, uid, restarts) = (&metadata["name"], &metadata["uid"], &container["restartCount"]);
        let id = container["containerID"].as_str()?;
        let ready = container["ready"] == true && metadata["deletionTimestamp"].is_null();
        ready.then(|| format!("{name} {uid} {restarts} restarts {id}"))
    };
    Ok(pods["items"].as_array().into_iter().flatten().filter_map(describe).collect())
}

/// The containers as the API and the kernel see them.
#[derive(Debug, PartialEq)]
pub struct Containers {
    statuses: Vec<String>,
    pub processes: String,
}

impl Containers {
    pub fn of(guest: &Guest) -> Result<Containers> {
        Ok(Containers { statuses: ready_containers(guest)?, processes: guest.sh(LIST_PROCESSES)? })
    }

    /// First has the kubelet run a new pod to its end, so that it has had time to get the old ones wrong.
    pub fn ensure_unchanged(&self, guest: &Guest, after: &str) -> Result<()> {
        wait_for_pods(guest)?;
        guest.kubectl(&["delete", "pod", "once", "--ignore-not-found"])?;
        guest.kubectl(&["run", "once", "--restart=Never", "--image=test.local/busybox:1", "--", "true"])?;
        eventually("a new pod has run", || {
            let phase = guest.kubectl(&["get", "pod", "once", "-o", "jsonpath={.status.phase}"])?;
            ensure!(phase == "Succeeded", "its phase is {phase}");
            Ok(())
        })?;
        guest.kubectl(&["delete", "pod", "once"])?;
        eventually(&format!("the containers are as before {after}"), || {
            let now = Containers::of(guest)?;
            ensure!(*self == now, "before: {self:#?}\nnow: {now:#?}");
            Ok(())
        })
    }
}

/// Runs a shell script in the witness, whose volume is `/data`.
pub fn in_witness(guest: &Guest, script: &str) -> Result<String> {
    guest.kubectl(&["exec", "deployment/witness", "--", "sh", "-ec", script])
}

/// A random text in the witness's volume and in a ConfigMap.
pub struct Marker(String);

impl Marker {
    pub fn write(guest: &Guest) -> Result<Marker> {
        let text = guest.sh("cat /proc/sys/kernel/random/uuid")?;
        // Only the file and its directory: the store has to sync its own.
        in_witness(guest, &format!("echo {text} >/data/marker; sync /data/marker /data"))?;
        guest.kubectl(&["create", "configmap", &text])?;
        Ok(Marker(text))
    }

    pub fn ensure_in_cluster(&self, guest: &Guest) -> Result<()> {
        guest.kubectl(&["get", "configmap", &self.0])?;
        let found = in_witness(guest, "cat /data/marker")?;
        ensure!(found == self.0, "the volume has {found:?} in place of {:?}", self.0);
        Ok(())
    }

    pub fn ensure_on_disk(&self, guest: &Guest) -> Result<()> {
        guest.expect(&format!("find {DATA}/volumes -name marker -exec cat {{}} +"), &self.0)
    }
}

pub fn ensure_no_containers(guest: &Guest) -> Result<()> {
    let processes = guest.sh(LIST_PROCESSES)?;
    ensure!(processes.is_empty(), "containers still run:\n{processes}");
    Ok(())
}

/// Deletes the cluster, and the manifests, which are the user's.
pub fn purge(guest: &Guest) -> Result<()> {
    guest
        .sh(&format!(
            "corten uninstall --purge-all --yes; rm -rf {DATA}/manifests; [ ! -e {DATA} ] || rmdir {DATA}"
        ))
        .map(drop)
}
