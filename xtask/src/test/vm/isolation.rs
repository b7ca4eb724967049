//! What pods get only with cgroup v2, `CAP_SYS_RESOURCE` or a recent runtime.

use anyhow::{Result, ensure};

use super::Scenario;
use super::bare_cluster::{self as bare, expect};
use super::guest::Guest;

const SET_UP: &str =
    "fallocate -l 2G /var/tmp/swap; chmod 600 /var/tmp/swap; mkswap -q /var/tmp/swap; swapon /var/tmp/swap
    echo 8 >/proc/sys/vm/nr_hugepages
    echo '{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration,
           memorySwap: {swapBehavior: LimitedSwap}}' >/var/tmp/kubelet.yaml";
const CLEAN_UP: &str = "echo 0 >/proc/sys/vm/nr_hugepages; swapoff /var/tmp/swap || true; rm -f /var/tmp/swap /var/tmp/kubelet.yaml";
/// The memory request of the pod `burstable`.
const REQUEST: u64 = 60 << 20;
const PAGE: u64 = 4096;

pub fn resources(Scenario { guest, .. }: &Scenario) -> Result<()> {
    guest.sh(&format!("{CLEAN_UP}; {SET_UP}"))?;
    bare::start(guest, "corten up --detach --kubelet-arg config=/var/tmp/kubelet.yaml")?;
    bare::create(guest, "resources.yaml", &["guaranteed", "burstable"])?;
    expect(guest, "guaranteed", "cat /proc/1/oom_score_adj", "-997")?;
    let score = 1000 - 1000 * REQUEST / meminfo(guest, "MemTotal")?;
    expect(guest, "burstable", "cat /proc/1/oom_score_adj", &score.to_string())?;
    check_huge_pages(guest)?;
    check_swap(guest)?;
    bare::remove(guest)?;
    guest.sh(CLEAN_UP).map(drop)
}

/// In bytes.
fn meminfo(guest: &Guest, name: &str) -> Result<u64> {
    Ok(guest.sh(&format!("awk '/^{name}:/ {{ print $2 }}' /proc/meminfo"))?.parse::<u64>()? << 10)
}

fn check_huge_pages(guest: &Guest) -> Result<()> {
    let offered = bare::field(guest, "nodes", "{.items[0].status.allocatable.hugepages-2Mi}")?;
    ensure!(offered == "16Mi", "the node offers {offered:?} of huge pages");
    expect(guest, "guaranteed", "awk '$2 == \"/pages\" { print $3 }' /proc/mounts", "hugetlbfs")?;
    expect(guest, "burstable", "cat /sys/fs/cgroup/hugetlb.2MB.max", "0")?;
    let script = "fallocate -l 4194304 /pages/a; cat /sys/fs/cgroup/hugetlb.2MB.current
                  fallocate -l 2097152 /pages/b 2>/dev/null || echo refused";
    expect(guest, "guaranteed", script, "4194304\nrefused")
}

fn check_swap(guest: &Guest) -> Result<()> {
    expect(guest, "guaranteed", "cat /sys/fs/cgroup/memory.swap.max", "0")?;
    let share = REQUEST * meminfo(guest, "SwapTotal")? / meminfo(guest, "MemTotal")?;
    let limit: u64 = bare::exec(guest, "burstable", "cat /sys/fs/cgroup/memory.swap.max")?.parse()?;
    ensure!(
        limit.abs_diff(share) <= PAGE,
        "the Burstable pod may swap {limit} bytes, and its share is {share}"
    );
    // More than its memory limit, which it survives only by swapping.
    bare::exec(guest, "burstable", "dd if=/dev/zero of=/dev/null bs=72M count=1").map(drop)
}

pub fn user_namespaces(Scenario { guest, .. }: &Scenario) -> Result<()> {
    // Debian 13's containerd and runc cannot map the IDs of mounts.
    let path = "PATH=/opt/unstable/usr/bin:/opt/unstable/usr/sbin:$PATH";
    bare::start(guest, &format!("{path} corten up --detach --runtime containerd"))?;
    check_user_namespaces(guest)?;
    guest.sh(&format!("{path} corten down --grace-period 0"))?;
    bare::remove(guest)
}

pub fn check_user_namespaces(guest: &Guest) -> Result<()> {
    guest.sh("rm -rf /var/tmp/shared")?;
    bare::create(guest, "user-namespaces.yaml", &["first", "second"])?;
    let mut ranges = Vec::new();
    for (pod, process) in [("first", "sleep 3601"), ("second", "sleep 3602")] {
        let on_node: u32 = guest.sh(&format!("stat -c %u /proc/$(pgrep -xf '{process}')"))?.parse()?;
        expect(guest, pod, "id -u; xargs </proc/self/uid_map", &format!("0\n0 {on_node} 65536"))?;
        ranges.push(on_node);
    }
    let is_apart = ranges.iter().all(|start| *start >= 65536) && ranges[0].abs_diff(ranges[1]) >= 65536;
    ensure!(is_apart, "the pods' IDs on the node start at {ranges:?}");
    // Files have the same owner in each pod and on the node.
    bare::exec(guest, "first", "touch /shared/file; chown 1000 /shared/file")?;
    let script =
        "stat -c %u /shared/file /bin/busybox; cat /var/run/secrets/kubernetes.io/serviceaccount/namespace";
    expect(guest, "second", script, "1000\n0\ndefault")?;
    guest.expect("stat -c 'owner %u.' /var/tmp/shared/file; rm -r /var/tmp/shared", "owner 1000.")
}
