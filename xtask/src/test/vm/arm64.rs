//! `cargo xtask test --vm --arch arm64`: the package on the CPU and the 16 KiB pages of a Raspberry Pi 5.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::cluster::{self, Marker};
use super::guest::{FILES, Guest, eventually};
use super::{Scenario, Step, bare_cluster as bare, registry, service, shutdown};
use crate::packaging::{Debian, Program};
use crate::run::target;
use crate::test::build;
use crate::{cross, packages, sample};

pub const STEPS: &[Step] = &[
    ("guestbook", "`corten install` starts a service, and the sample answers", service::guestbook),
    ("pages", "the program runs with pages of 16 KiB, and is built for 64", page_sizes),
    ("status", "`status` and `logs` work under the service", service::status_and_logs),
    ("limits", "memory and CPU limits are enforced with the systemd driver", service::limits),
    ("reboot", "preStop runs, and systemd neither waits for a container nor kills one", shutdown::reboot),
    ("board", "a boot without a real-time clock and without the memory cgroup", raspberry_pi_os),
    ("mixed", "an x86-64 server and an arm64 worker pull their own images of an index", mixed_cluster),
];

/// The firmware of a Raspberry Pi adds the first. The second leaves the emulator's real-time clock without a driver.
const LIKE_RASPBERRY_PI_OS: &str = "cgroup_disable=memory initcall_blacklist=pl031_driver_init";

pub fn guest(work: &Path) -> Guest {
    Guest::other("corten-arm64", 13, work).with("TESTVM_ARCH", "arm64")
}

fn debian() -> Result<Debian> {
    Debian::cached("aarch64", "sample", &["redis-server", "busybox-static"])
}

fn busybox(name: &str) -> Result<oci::Image> {
    let debian = debian()?;
    let mut files = debian.select();
    let image = files.busybox(oci::Image::new(name))?;
    files.add_to(image)
}

/// The sample's images and busybox, of Debian's programs for arm64.
pub fn write_images(directory: &Path) -> Result<()> {
    let debian = debian()?;
    let (mut web, mut redis) = (debian.select(), debian.select());
    web.own_program(&cross::build(cross::ARM64, "ci", "guestbook")?, sample::WEB_PROGRAM)?;
    sample::REDIS_PROGRAMS.iter().try_for_each(|path| redis.program(path, path))?;
    web.add_to(sample::web_image())?.write_to(&directory.join("web.tar"))?;
    redis.add_to(sample::redis_image())?.write_to(&directory.join("redis.tar"))?;
    Ok(busybox("test.local/busybox:1")?.write_to(&directory.join("busybox.tar"))?)
}

/// jemalloc aborts before `main` if the kernel's pages are larger than those that it was built for.
fn page_sizes(Scenario { guest, .. }: &Scenario) -> Result<()> {
    guest.expect("_RJEM_MALLOC_CONF=stats_print:true corten version 2>&1", "Page size: 65536")?;
    guest.expect("getconf PAGESIZE", "16384")?;
    cluster::ensure_running(guest)?;
    let metrics = guest.kubectl(&["get", "--raw", "/metrics"])?;
    let sample = metrics.lines().find_map(|line| line.strip_prefix("process_resident_memory_bytes "));
    let reported: f64 = sample.context("/metrics lacks the resident memory")?.parse()?;
    let kib: f64 = guest.sh("ps -o rss= $(systemctl show corten -P MainPID)")?.parse()?;
    let ratio = reported / 1024.0 / kib;
    ensure!((0.5..2.0).contains(&ratio), "/metrics has {reported} resident bytes, and ps {kib} KiB");
    Ok(())
}

/// The clock starts in the past, as after a power cut, and is set later, as by NTP.
fn raspberry_pi_os(Scenario { guest, .. }: &Scenario) -> Result<()> {
    let boot_with = |arguments: &str| {
        guest.cut_power()?;
        guest.clone().with("TESTVM_APPEND", arguments).start()
    };
    cluster::ensure_running(guest)?;
    let marker = Marker::write(guest)?;
    boot_with(LIKE_RASPBERRY_PI_OS)?;
    let findings = guest.sh("test ! -e /dev/rtc0; corten check 2>&1 || true")?;
    for remedy in ["cgroup_enable=memory", "/boot/firmware/cmdline.txt", "timedatectl set-ntp true"] {
        ensure!(findings.contains(remedy), "`corten check` does not mention {remedy}:\n{findings}");
    }
    shutdown::wait_for_the_service(guest)?;
    guest.sh(&format!("date --set @{}", std::time::UNIX_EPOCH.elapsed()?.as_secs()))?;
    // The witness has no memory limit, so it starts.
    eventually("the cluster works with the right time", || {
        guest.fetch_kubeconfig()?;
        marker.ensure_in_cluster(guest)
    })?;
    boot_with("")?;
    shutdown::wait_for_the_service(guest)?;
    cluster::wait_for_pods(guest)?;
    marker.ensure_in_cluster(guest)
}

fn mixed_cluster(scenario: &Scenario) -> Result<()> {
    let (worker, work) = (&scenario.guest, target().join("vm-test"));
    let server = Guest::other("corten-amd64", 14, &work).with("TESTVM_ARCH", "amd64");
    bare::remove(worker)?;
    server.delete()?;
    server.start()?;
    install_server(&server, scenario.server_program.clone(), &work.join("server"))?;
    push_index(&server)?;

    let mirror = format!("--registry-mirror registry.test=http://{}:{}", server.address, registry::PORT);
    server.sh(&format!("corten install {mirror}"))?;
    server.fetch_kubeconfig()?;
    let join = server.sh("corten token create")?;
    worker.sh(&format!("corten install {} {mirror}", join.trim_start_matches("corten ")))?;
    bare::create(&server, "architectures.yaml", &[])?;
    let [amd64, arm64] = ["amd64", "arm64"].map(|architecture| pod_of_architecture(&server, architecture));
    for (pod, other) in [(amd64?, "arm64"), (arm64?, "amd64")] {
        eventually(&format!("{pod} reaches the Service on the other node"), || {
            bare::expect(&server, &pod, &format!("timeout 20 wget -qO- http://which-{other}/image"), other)
        })?;
        // The default seccomp profile is in force. Without it, any user may create a user namespace.
        bare::expect(
            &server,
            &pod,
            "unshare -U true 2>/dev/null || grep ^Seccomp: /proc/1/status",
            "Seccomp:\t2",
        )?;
    }
    bare::remove(worker)?;
    server.delete()
}

fn install_server(server: &Guest, program: Option<PathBuf>, files: &Path) -> Result<()> {
    let program = Program::inspect(&program.map_or_else(|| build::all_targets()?.program("corten"), Ok)?)?;
    ensure!(program.architecture == "amd64", "{} is not for x86-64", program.path.display());
    super::write_package(&program, files)?;
    server.put(files, FILES)?;
    service::run_installer(server).map(drop)
}

/// The first entries suit a node too, but less well than its own.
fn push_index(server: &Guest) -> Result<()> {
    registry::start(server)?;
    let (amd64, arm64) = (oci::Image::new("which").busybox(&packages::find("busybox")?)?, busybox("which")?);
    let entry = |image: &oci::Image, architecture: &str, variant: &str| -> Result<Value> {
        let image = image.clone().file("/image", architecture, 0o644);
        let mut descriptor = registry::push_image(server, "which", architecture, &image)?;
        descriptor["platform"] = json!({"os": "linux", "architecture": architecture, "variant": variant});
        Ok(descriptor)
    };
    let manifests = [
        entry(&arm64, "arm", "v7")?,
        entry(&amd64, "386", "")?,
        entry(&arm64, "arm64", "v8")?,
        entry(&amd64, "amd64", "")?,
    ];
    registry::push_index(server, "which", "1", &manifests)
}

/// Waits for the pod on the node of this architecture, checks its image, and puts it behind its Service.
fn pod_of_architecture(server: &Guest, architecture: &str) -> Result<String> {
    let first = |kind: &str, selector: &str| {
        server.kubectl(&["get", kind, selector, "-o", "jsonpath={.items[0].metadata.name}"])
    };
    let pod = eventually(&format!("a node for {architecture} has a pod"), || {
        let node = first("nodes", &format!("--selector=kubernetes.io/arch={architecture}"))?;
        first("pods", &format!("--field-selector=spec.nodeName={node}"))
    })?;
    bare::wait_for_pod(server, &pod)?;
    bare::expect(server, &pod, "cat /image", architecture)?;
    server.kubectl(&["label", "pod", &pod, &format!("pulled={architecture}")])?;
    Ok(pod)
}
