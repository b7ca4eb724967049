//! A cluster without the guestbook, for steps that need settings of their own and only a few pods.

use anyhow::{Result, ensure};

use super::cluster::{self, DATA};
use super::guest::{FILES, Guest, eventually};

/// Replaces the guest's cluster with the one that `command` starts.
pub fn start(guest: &Guest, command: &str) -> Result<()> {
    remove(guest)?;
    guest.sh(&format!("mkdir -p {DATA}/images; cp {FILES}/images/busybox.tar {DATA}/images; {command}"))?;
    guest.fetch_kubeconfig()?;
    eventually("pods can be created", || guest.kubectl(&["get", "serviceaccount", "default"])).map(drop)
}

/// Kills the pods, which ignore SIGTERM, and deletes the cluster.
pub fn remove(guest: &Guest) -> Result<()> {
    guest.sh("corten down --purge-all --yes --grace-period 0")?;
    cluster::purge(guest)
}

/// Creates the objects of a file in `tests/vm`, and waits for these pods.
pub fn create(guest: &Guest, file: &str, pods: &[&str]) -> Result<()> {
    guest.kubectl(&["create", "--validate=false", "-f", &format!("tests/vm/{file}")])?;
    pods.iter().try_for_each(|pod| wait_for_pod(guest, pod))
}

/// After a boot the API has the status from before it, so the container itself is asked.
pub fn wait_for_pod(guest: &Guest, pod: &str) -> Result<()> {
    eventually(&format!("the pod {pod} runs"), || {
        let state = field(guest, &format!("pod/{pod}"), "{.status.containerStatuses[0].state}")?;
        ensure!(state.contains("running"), "it is {state}\n{}", events(guest, pod)?);
        exec(guest, pod, "true").map(drop)
    })
}

pub fn exec(guest: &Guest, pod: &str, script: &str) -> Result<String> {
    guest.kubectl(&["exec", pod, "--", "sh", "-ec", script])
}

/// Fails unless the script prints exactly this text in the pod.
pub fn expect(guest: &Guest, pod: &str, script: &str, text: &str) -> Result<()> {
    let printed = exec(guest, pod, script)?;
    ensure!(printed == text, "in {pod}, `{script}` printed {printed:?} and not {text:?}");
    Ok(())
}

pub fn field(guest: &Guest, object: &str, path: &str) -> Result<String> {
    guest.kubectl(&["get", object, "-o", &format!("jsonpath={path}")])
}

/// The messages of an object's events.
pub fn events(guest: &Guest, name: &str) -> Result<String> {
    let selector = format!("--field-selector=involvedObject.name={name}");
    guest.kubectl(&["get", "events", &selector, "-o", "jsonpath={.items[*].message}"])
}
