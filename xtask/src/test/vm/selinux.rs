//! Containers' labels, in a guest of its own in which Debian's SELinux policy is enforced.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

use super::bare_cluster as bare;
use super::cluster::DATA;
use super::guest::{FILES, Guest, eventually};
use super::{Scenario, service};
use crate::packages;
use crate::run::{command, run, step, target};
use crate::test::previous_release;

/// The label of each container's first process, by the number that it sleeps for.
type Labels = BTreeMap<String, String>;

pub fn labels(scenario: &Scenario) -> Result<()> {
    let guest = &start_guest(scenario)?;
    step("a pod of the previous release runs on", || upgrade(guest, scenario))?;
    step("the built-in runtime", || check_pods(guest))?;
    step("a restart", || check_restart(guest))?;
    step("another pod takes a volume over", || check_takeover(guest))?;
    step("containerd", || {
        bare::start(guest, "corten install --runtime containerd")?;
        check_pods(guest)?;
        guest.sh("pgrep containerd-shim").map(drop)
    })?;
    step("the module goes with the package", || {
        bare::remove(guest)?;
        guest.sh("dpkg --remove corten; semodule --list-modules >modules; ! grep -x corten modules")
    })?;
    guest.delete()
}

/// A guest that a failure has left is used again, since it has compiled the policy.
fn start_guest(scenario: &Scenario) -> Result<Guest> {
    let work = target().join("vm-test");
    let guest =
        Guest::other("corten-selinux", 30, &work).with("TESTVM_APPEND", "security=selinux enforcing=1");
    if guest.sh("true").is_err() {
        guest.delete()?;
        run(command("tests/vm/selinux-image", &[]).env("TESTVMS", &guest.machines))?;
        run(&mut guest.testvm(&["up", &guest.name, "30", "selinux"]))?;
    }
    guest.expect("getenforce", "Enforcing")?;

    let files = work.join("files-selinux");
    super::unless_installed(&guest, &scenario.program, &files, || {
        super::write_package(&scenario.program, &files)?;
        std::fs::create_dir(files.join("images"))?;
        let busybox = oci::Image::new("test.local/busybox:1").busybox(&packages::find("busybox")?)?;
        busybox.write_to(&files.join("images/busybox.tar"))?;
        guest.put(&files, FILES)?;
        service::run_installer(&guest).map(drop)
    })?;
    guest.sh("mkdir -p /root/private; echo private >/root/private/file; restorecon -R /root/private")?;
    Ok(guest)
}

/// The upgrade also turns the labels on, so it meets a container, layers and a volume that have none.
fn upgrade(guest: &Guest, Scenario { previous, .. }: &Scenario) -> Result<()> {
    const WITNESS: &str = "deployment/witness";
    let process = || guest.sh("pid=$(pgrep -xf 'sleep 1000000'); echo $pid; ps -o label= $pid");
    guest.put(&previous.clone().map_or_else(previous_release::build, Ok)?, "/root/corten")?;
    bare::start(guest, "/root/corten up --detach --selinux=false")?;
    bare::create(guest, "witness.yaml", &[])?;
    eventually("the witness runs", || bare::exec(guest, WITNESS, "echo earlier >/data/file"))?;
    let before = process()?;
    ensure!(!before.contains("container_t"), "the previous release has labelled it: {before}");

    guest.sh("corten install --selinux=true")?;
    guest.expect("corten check || true", "ok: SELinux: enforcing")?;
    guest.expect(&format!("stat -c %C {DATA}/cluster.json"), "container_var_lib_t")?;
    guest.expect(&format!("stat -c %C {DATA}/snapshots"), "container_var_lib_t")?;
    eventually("the old layers have their label", || {
        let label = format!("stat -c %C {DATA}/corten.runtime/images/layers/*/fs/bin/busybox");
        guest.expect(&label, "container_ro_file_t")
    })?;
    eventually("exec works", || bare::expect(guest, WITNESS, "cat /data/file", "earlier"))?;
    ensure!(process()? == before, "the container was replaced");

    guest.kubectl(&["delete", "pods", "-l", "app=witness", "--grace-period=1"])?;
    eventually("its successor can use the volume", || {
        bare::expect(guest, WITNESS, "echo later >>/data/file; head -n 2 /data/file", "earlier\nlater")
    })?;
    ensure!(process()?.contains(":container_t:s0:c"), "its successor has no label");
    guest.kubectl(&["delete", "deployment", "witness"]).map(drop)
}

fn process_labels(guest: &Guest) -> Result<Labels> {
    let list = guest.sh("ps -eo label:99,args")?;
    let entry = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
        [label, "sleep", number] => Some((number.strip_prefix("100000")?.to_owned(), label.to_owned())),
        _ => None,
    };
    Ok(list.lines().filter_map(entry).filter(|(number, _)| number != "0").collect())
}

fn level(label: &str) -> Result<&str> {
    let level =
        label.strip_prefix("system_u:system_r:container_t:").filter(|level| level.starts_with("s0:c"));
    level.with_context(|| format!("{label} is not the label of a confined container"))
}

fn expect_in(guest: &Guest, pod: &str, container: &str, script: &str, text: &str) -> Result<()> {
    let printed = guest.kubectl(&["exec", pod, "-c", container, "--", "sh", "-ec", script])?;
    ensure!(printed == text, "in {container} of {pod}, `{script}` printed {printed:?} and not {text:?}");
    Ok(())
}

fn check_pods(guest: &Guest) -> Result<()> {
    bare::create(guest, "selinux.yaml", &["owner", "neighbour", "options"])?;
    let labels = eventually("all containers run, and the probe has passed", || {
        let labels = process_labels(guest)?;
        ensure!(labels.len() == 6, "only these run: {labels:?}");
        ensure!(bare::field(guest, "pod/owner", "{.status.containerStatuses[*].ready}")? == "true true");
        Ok(labels)
    })?;
    let own = level(&labels["1"])?;
    ensure!(
        labels["1"] == labels["2"] && own != level(&labels["3"])?,
        "a level is not one pod's: {labels:?}"
    );
    ensure!(labels["4"].contains(":spc_t:"), "the privileged container has {}", labels["4"]);
    ensure!(level(&labels["5"])? == "s0:c10,c20" && labels["6"].ends_with(":spc_t:s0:c10,c20"), "{labels:?}");

    // The second is that of the pause process.
    let script = "for pid in self 1; do tr -d '\\0\\n' </proc/$pid/attr/current; echo; done";
    expect_in(guest, "owner", "first", script, &format!("{0}\n{0}", labels["1"]))?;
    check_files(guest, own)?;
    check_isolation(guest)
}

fn check_files(guest: &Guest, level: &str) -> Result<()> {
    let script = "for file in /new /dev/shm/new /scratch/new /memory/new /dev/termination-log; do echo own >$file; done
                  chown 1000 /scratch/new; echo shared >/shared/file
                  cat /etc/hosts /etc/resolv.conf >/dev/null; echo $(cat /secret/key /one /two /downward/name)";
    expect_in(guest, "owner", "first", script, "secretfirstsecondowner")?;
    expect_in(guest, "owner", "second", "cat /scratch/new /dev/shm/new", "own\nown")?;
    ensure!(guest.kubectl(&["logs", "owner", "-c", "second"])? == "logged", "the log is not complete");
    ensure!(guest.kubectl(&["logs", "options", "-c", "of-pod"])? == "/dev/pts/0", "no terminal works");

    let paths = "./ new dev/shm dev/termination-log etc/hosts etc/resolv.conf scratch/new memory secret/key one two \
                 downward/name";
    let found =
        guest.sh(&format!("cd /proc/$(pgrep -xf 'sleep 1000001')/root; stat -L -c '%C %n' {paths}"))?;
    let label = format!("system_u:object_r:container_file_t:{level} ");
    ensure!(found.lines().all(|line| line.starts_with(&label)), "not all have {label}\n{found}");
    Ok(())
}

/// The privileged container has the same user and mounts, so only SELinux keeps the other from reading.
fn check_isolation(guest: &Guest) -> Result<()> {
    let uid = bare::field(guest, "pod/owner", "{.metadata.uid}")?;
    let script = format!(
        "for file in /pods/{uid}/volumes/kubernetes.io~empty-dir/scratch/new /private/file; do
           cat $file 2>/dev/null || echo denied
         done"
    );
    expect_in(guest, "neighbour", "privileged", &script, "own\nprivate")?;
    expect_in(guest, "neighbour", "confined", &script, "denied\ndenied")?;
    let of_node = guest.sh(&format!("stat -c %C /root/private /dev/shm {DATA}/kubelet/pods"))?;
    ensure!(!of_node.contains("container_file_t"), "a path of the node was relabelled:\n{of_node}");

    expect_in(
        guest,
        "neighbour",
        "confined",
        "echo too >>/shared/file; mkdir /shared/d; echo new >/shared/d/f",
        "",
    )?;
    expect_in(guest, "owner", "first", "echo $(cat /shared/file /shared/d/f)", "shared too new")
}

fn check_restart(guest: &Guest) -> Result<()> {
    let (before, first) = (process_labels(guest)?, guest.sh("pgrep -xf 'sleep 1000001'")?);
    guest.sh("systemctl restart corten")?;
    ensure!(process_labels(guest)? == before, "the restart has changed containers");
    // The new runtime has only its record of the pod.
    guest.sh(&format!("kill -KILL {first}"))?;
    eventually("the container runs again with its label", || {
        ensure!(guest.sh("pgrep -xf 'sleep 1000001'")? != first);
        ensure!(process_labels(guest)? == before, "the labels were {before:?}");
        expect_in(guest, "owner", "first", "cat /scratch/new", "own")
    })?;

    guest.kubectl(&["patch", "secret", "files", "-p", r#"{"stringData": {"key": "changed"}}"#])?;
    eventually("the Secret is updated", || expect_in(guest, "owner", "first", "cat /secret/key", "changed"))?;
    guest.expect("stat -L -c %C /proc/$(pgrep -xf 'sleep 1000001')/root/secret/key", level(&before["1"])?)
}

fn check_takeover(guest: &Guest) -> Result<()> {
    let before = process_labels(guest)?;
    guest.kubectl(&["delete", "pod", "owner"])?;
    guest.kubectl(&["apply", "--validate=false", "-f", "tests/vm/selinux.yaml"])?;
    bare::wait_for_pod(guest, "owner")?;
    ensure!(process_labels(guest)?["1"] != before["1"], "the new pod has the old level");
    expect_in(
        guest,
        "owner",
        "first",
        "echo last >>/shared/file; echo $(cat /shared/file)",
        "shared too last",
    )?;

    let unknown = r#"--overrides={"spec": {"securityContext": {"seLinuxOptions": {"type": "missing_t"}}}}"#;
    guest.kubectl(&["run", "unknown", "--image=test.local/busybox:1", unknown, "--", "true"])?;
    eventually("a type that the policy lacks is refused", || {
        let events = bare::events(guest, "unknown")?;
        ensure!(events.contains("policy does not have the label"), "its events are: {events}");
        Ok(())
    })
}
