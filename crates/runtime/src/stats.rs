//! Resource usage, read from the cgroups when it is asked for.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use cri::v1;
use linux::cgroup::{Cgroups, Stall, Stats};
use linux::run_blocking;
use tokio::time::{Instant, timeout};

use crate::container::Container;
use crate::lock;
use crate::node::Node;
use crate::sandbox::Sandbox;
use crate::spec::cgroup;

/// Measuring a writable layer walks all its files.
const DISK_SAMPLE_LIFETIME: Duration = Duration::from_secs(10);
/// After this the last measurement is reported.
const DISK_TIMEOUT: Duration = Duration::from_secs(1);
const MIN_CPU_INTERVAL_NS: i64 = 1_000_000_000;
const DEFAULT_INTERFACE: &str = "eth0";

/// The time of the last reading, the CPU time then, and the rate up to then.
#[derive(Default)]
pub struct CpuSample(Mutex<Option<(i64, u64, Option<u64>)>>);

/// When the last measurement began, and the last result.
#[derive(Default)]
pub struct DiskSample(Mutex<(Option<Instant>, image_store::Usage)>);

impl CpuSample {
    /// Nanocores since the last reading that is at least a second old.
    fn rate(&self, now: i64, total: u64) -> Option<u64> {
        let mut last = lock(&self.0);
        let rate = match *last {
            Some((then, _, rate)) if (0..MIN_CPU_INTERVAL_NS).contains(&(now - then)) => return rate,
            Some((then, before, _)) if now > then => {
                Some((total.saturating_sub(before) as f64 * 1e9 / (now - then) as f64) as u64)
            }
            _ => None,
        };
        *last = Some((now, total, rate));
        rate
    }
}

fn value(value: u64) -> Option<v1::UInt64Value> {
    Some(v1::UInt64Value { value })
}

/// One reading of a cgroup.
struct Reading<'a> {
    cgroups: &'a Cgroups,
    group: &'a str,
    stats: Stats,
    timestamp: i64,
}

impl<'a> Reading<'a> {
    fn new(cgroups: &'a Cgroups, group: &'a str) -> Option<Reading<'a>> {
        Some(Reading { cgroups, group, stats: cgroups.stats(group).ok()?, timestamp: crate::now() })
    }

    fn pressure(&self, resource: &str) -> Option<v1::PsiStats> {
        // The CRI counts nanoseconds.
        let data = |Stall { total_us, averages: [avg10, avg60, avg300] }| {
            Some(v1::PsiData { total: total_us.saturating_mul(1000), avg10, avg60, avg300 })
        };
        let pressure = self.cgroups.pressure(self.group, resource)?;
        Some(v1::PsiStats { full: data(pressure.full), some: data(pressure.some) })
    }

    fn cpu(&self, sample: &CpuSample) -> v1::CpuUsage {
        v1::CpuUsage {
            timestamp: self.timestamp,
            usage_core_nano_seconds: value(self.stats.cpu_ns),
            usage_nano_cores: sample.rate(self.timestamp, self.stats.cpu_ns).and_then(value),
            psi: self.pressure("cpu"),
        }
    }

    fn memory(&self) -> v1::MemoryUsage {
        let stats = &self.stats;
        v1::MemoryUsage {
            timestamp: self.timestamp,
            working_set_bytes: value(stats.memory_working_set),
            available_bytes: value(stats.memory_limit.unwrap_or(0).saturating_sub(stats.memory_working_set)),
            usage_bytes: value(stats.memory_usage),
            rss_bytes: value(stats.memory_rss),
            page_faults: value(stats.page_faults),
            major_page_faults: value(stats.major_page_faults),
            psi: self.pressure("memory"),
        }
    }

    fn swap(&self) -> Option<v1::SwapUsage> {
        let swap = self.cgroups.swap(self.group)?;
        Some(v1::SwapUsage {
            timestamp: self.timestamp,
            swap_available_bytes: swap.available().and_then(value),
            swap_usage_bytes: value(swap.usage),
        })
    }

    fn io(&self) -> Option<v1::IoUsage> {
        Some(v1::IoUsage { timestamp: self.timestamp, psi: Some(self.pressure("io")?) })
    }
}

pub async fn of_containers(node: &Arc<Node>, containers: Vec<Arc<Container>>) -> Vec<v1::ContainerStats> {
    let mut stale = containers.clone();
    stale.retain(|container| {
        let began = &mut lock(&container.disk_sample.0).0;
        let is_stale = began.is_none_or(|began| began.elapsed() > DISK_SAMPLE_LIFETIME);
        *began = if is_stale { Some(Instant::now()) } else { *began };
        is_stale
    });
    let images = node.images.clone();
    let measure = tokio::spawn(async move {
        for container in stale {
            if let Ok(usage) = images.rootfs_usage(&container.task.id).await {
                *lock(&container.disk_sample.0) = (Some(Instant::now()), usage);
            }
        }
    });
    let _ = timeout(DISK_TIMEOUT, measure).await;
    let node = node.clone();
    run_blocking(move || containers.iter().map(|container| of_container(&node, container)).collect()).await
}

fn of_container(node: &Node, container: &Container) -> v1::ContainerStats {
    let v1::Container { id, metadata, labels, annotations, .. } = container.summary();
    let reading = container.task.pid().and_then(|_| Reading::new(&node.cgroups, &container.task.cgroup.path));
    let disk = lock(&container.disk_sample.0).1;
    v1::ContainerStats {
        attributes: Some(v1::ContainerAttributes { id, metadata, labels, annotations }),
        cpu: reading.as_ref().map(|reading| reading.cpu(&container.cpu_sample)),
        memory: reading.as_ref().map(Reading::memory),
        swap: reading.as_ref().and_then(Reading::swap),
        io: reading.as_ref().and_then(Reading::io),
        writable_layer: Some(v1::FilesystemUsage {
            timestamp: crate::now(),
            fs_id: Some(v1::FilesystemIdentifier {
                mountpoint: node.images.root().to_string_lossy().into_owned(),
            }),
            used_bytes: value(disk.bytes),
            inodes_used: value(disk.inodes),
        }),
    }
}

pub async fn of_sandbox(node: &Arc<Node>, sandbox: Arc<Sandbox>) -> v1::PodSandboxStats {
    let mut running = node.containers_of(&sandbox);
    running.retain(|container| container.task.pid().is_some());
    let (containers, node) = (of_containers(node, running).await, node.clone());
    run_blocking(move || {
        let v1::PodSandbox { id, metadata, labels, annotations, .. } = sandbox.summary();
        let group = cgroup::parent_path(sandbox.cgroup_parent(), sandbox.record.systemd_cgroup);
        // The default parent is not this pod's alone.
        let reading = Reading::new(&node.cgroups, &group).filter(|_| !sandbox.cgroup_parent().is_empty());
        let processes = |reading: &Reading<'_>| v1::ProcessUsage {
            timestamp: reading.timestamp,
            process_count: node.cgroups.pids(&group).ok().and_then(|pids| value(pids.len() as u64)),
        };
        let linux = v1::LinuxPodSandboxStats {
            cpu: reading.as_ref().map(|reading| reading.cpu(&sandbox.cpu_sample)),
            memory: reading.as_ref().map(Reading::memory),
            io: reading.as_ref().and_then(Reading::io),
            process: reading.as_ref().map(processes),
            network: network(&sandbox),
            containers,
        };
        let attributes = v1::PodSandboxAttributes { id, metadata, labels, annotations };
        v1::PodSandboxStats { attributes: Some(attributes), linux: Some(linux) }
    })
    .await
}

fn network(sandbox: &Sandbox) -> Option<v1::NetworkUsage> {
    let namespace = linux::netns::Namespace::open(&sandbox.namespaces.network()?).ok()?;
    let interfaces =
        parse_interfaces(&namespace.run(|| std::fs::read_to_string("/proc/thread-self/net/dev")).ok()?.ok()?);
    let default_interface = interfaces.iter().find(|interface| interface.name == DEFAULT_INTERFACE).cloned();
    Some(v1::NetworkUsage { timestamp: crate::now(), default_interface, interfaces })
}

/// Parses `/proc/net/dev`, without the loopback interface.
fn parse_interfaces(text: &str) -> Vec<v1::NetworkInterfaceUsage> {
    let lines = text.lines().filter_map(|line| line.trim().split_once(':')).filter(|(name, _)| *name != "lo");
    let interface = |(name, columns): (&str, &str)| {
        let column = |index| value(columns.split_whitespace().nth(index)?.parse().ok()?);
        let (rx_bytes, rx_errors, tx_bytes, tx_errors) = (column(0), column(2), column(8), column(10));
        v1::NetworkInterfaceUsage { name: name.to_owned(), rx_bytes, rx_errors, tx_bytes, tx_errors }
    };
    lines.map(interface).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cpu_rate_spans_at_least_a_second() {
        let sample = CpuSample::default();
        let rates = [(1000, 0), (1500, 400), (3000, 500), (3100, 600)]
            .map(|(time_ms, cpu_ms)| sample.rate(time_ms * 1_000_000, cpu_ms * 1_000_000));
        assert_eq!(rates, [None, None, Some(250_000_000), Some(250_000_000)]);
    }

    #[test]
    fn kernel_files_are_parsed() {
        let devices =
            "Inter-| Receive\n face |bytes\n    lo: 1 1 0 0 0 0 0 0 1 1 0\n  eth0: 10 1 2 0 0 0 0 0 30 1 4\n";
        let [eth0] = &parse_interfaces(devices)[..] else { panic!("not one interface") };
        assert_eq!([eth0.rx_bytes, eth0.rx_errors, eth0.tx_bytes, eth0.tx_errors], [10, 2, 30, 4].map(value));
    }
}
