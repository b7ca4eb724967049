//! Pods without limits that take all the memory of a small node.

use anyhow::{Context, Result, ensure};

use super::guest::eventually;
use super::small_machines::Node;

/// `tail` holds a line in memory until it ends.
const SLOW: &str = "while :; do head -c 2097152 /dev/zero; sleep 0.5; done | tail";
const SUDDEN: &str = "exec tail /dev/zero";
const CROWD: usize = 6;

pub fn check(node: &Node) -> Result<()> {
    let protection =
        node.guest.sh("cd /sys/fs/cgroup/system.slice; cat memory.min corten.service/memory.min")?;
    ensure!(protection.lines().all(|bytes| bytes != "0"), "the service's memory.min is {protection:?}");
    overload(node, "slow", 1, SLOW, &["Evicted"])?;
    overload(node, "sudden", 1, SUDDEN, &["Evicted", "OOMKilled"])?;
    // Together they ask for all of the machine's memory.
    let total: usize = node.guest.sh("awk '/^MemTotal/ { print $2 }' /proc/meminfo")?.parse()?;
    let script = format!("(head -c {} /dev/zero; sleep 1000000) | tail", (total << 10) / CROWD);
    overload(node, "crowd", CROWD, &script, &["Evicted", "OOMKilled"])
}

pub fn check_with_zram(node: &Node) -> Result<()> {
    node.guest
        .sh("modprobe zram; awk '/^MemTotal/ { print $2 * 512 }' /proc/meminfo >/sys/block/zram0/disksize
        mkswap /dev/zram0; swapon /dev/zram0")?;
    check(node)
}

/// Runs the pods until one has ended, for one of these reasons. The API server must respond to every request meanwhile.
fn overload(node: &Node, name: &str, count: usize, script: &str, reasons: &[&str]) -> Result<()> {
    node.create_pods(name, count, node.pod_spec(script))?;
    let states = eventually(&format!("a pod {name} has ended"), || {
        let states = node.states(name);
        if let Ok(states) = &states {
            let has_settled =
                states.iter().any(|it| it != "Running") && states.iter().all(|it| it != "Pending");
            ensure!(has_settled, "they are {states:?}");
        }
        Ok(states)
    })?;
    let states = states.context("the API server has failed a request")?;
    println!("    {name}: {}", states.join(", "));
    ensure!(states.iter().all(|it| it == "Running" || reasons.contains(&&**it)), "expected {reasons:?}");
    node.delete_pods(name)
}
