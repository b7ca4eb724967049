//! The `/metrics/cadvisor` endpoint: CPU, memory, disk and network metrics with cAdvisor's names and labels,
//! which dashboards and alerts query.

use std::collections::HashMap;

use exposition::Samples;
use linux::cgroup::{Cgroups, Pressure, Stats};
use linux::traffic::{self, Traffic};

use super::contention;
use super::io::{self, DeviceIo};
use super::usage::{self, ContainerUsage, PodUsage, Usage};
use crate::context::Context;
use crate::pod::spec;
use crate::pods::Pods;

/// A metric's name without `container_`, its help text, and its value. If the name contains `seconds`, the
/// value is in nanoseconds.
type Family<'a, T> = (&'a str, &'static str, fn(&T) -> u64);

const CGROUP_METRICS: &[Family<Stats>] = &[
    ("cpu_usage_seconds_total", "Cumulative CPU time consumed, in seconds.", |s| s.cpu_ns),
    ("memory_cache", "Page cache memory in bytes.", |s| s.memory_cache),
    ("memory_rss", "Anonymous memory (RSS) in bytes.", |s| s.memory_rss),
    ("memory_usage_bytes", "Memory usage in bytes, including the page cache.", |s| s.memory_usage),
    ("memory_working_set_bytes", "Working set in bytes: memory usage without inactive file pages.", |s| {
        s.memory_working_set
    }),
    ("oom_events_total", "Cumulative number of OOM kills.", |s| s.oom_kills),
    ("spec_memory_limit_bytes", "Memory limit in bytes, or 0 if there is none.", |s| {
        s.memory_limit.unwrap_or_default()
    }),
    ("threads", "Number of threads.", |s| s.pids),
];

const QUOTA_METRICS: &[Family<Stats>] = &[
    ("cpu_cfs_periods_total", "Number of elapsed CFS enforcement periods.", |s| s.cpu_periods),
    ("cpu_cfs_throttled_periods_total", "Number of throttled CFS periods.", |s| s.cpu_throttled_periods),
    ("cpu_cfs_throttled_seconds_total", "Total throttled time in seconds.", |s| s.cpu_throttled_ns),
];

const SWAP_METRICS: &[Family<u64>] = &[("memory_swap", "Swap usage in bytes.", |bytes| *bytes)];

const IO_METRICS: &[Family<DeviceIo>] = &[
    ("fs_reads_bytes_total", "Cumulative bytes read.", |io| io.read_bytes),
    ("fs_reads_total", "Cumulative number of reads.", |io| io.reads),
    ("fs_writes_bytes_total", "Cumulative bytes written.", |io| io.written_bytes),
    ("fs_writes_total", "Cumulative number of writes.", |io| io.writes),
];

const FILE_SYSTEM_METRICS: &[Family<linux::mount::Usage>] = &[
    ("fs_inodes_free", "Number of free inodes of the file system.", |fs| fs.inodes_free),
    ("fs_inodes_total", "Number of inodes of the file system.", |fs| fs.inodes),
    ("fs_limit_bytes", "Size of the file system in bytes.", |fs| fs.capacity),
    ("fs_usage_bytes", "Used bytes of the file system.", |fs| fs.used),
];

const NETWORK_METRICS: &[Family<Traffic>] = &[
    ("network_receive_bytes_total", "Cumulative bytes received.", |t| t.received.bytes),
    ("network_receive_errors_total", "Cumulative receive errors.", |t| t.received.errors),
    ("network_receive_packets_dropped_total", "Cumulative packets dropped while receiving.", |t| {
        t.received.dropped
    }),
    ("network_receive_packets_total", "Cumulative packets received.", |t| t.received.packets),
    ("network_transmit_bytes_total", "Cumulative bytes transmitted.", |t| t.sent.bytes),
    ("network_transmit_errors_total", "Cumulative transmit errors.", |t| t.sent.errors),
    ("network_transmit_packets_dropped_total", "Cumulative packets dropped while transmitting.", |t| {
        t.sent.dropped
    }),
    ("network_transmit_packets_total", "Cumulative packets transmitted.", |t| t.sent.packets),
];

pub fn render(context: &Context, pods: &Pods) -> String {
    let seen = usage::read(context, pods);
    let node = labels(&seen.node, None, None, "");
    let mut interfaces = Vec::from_iter(interfaces_of(std::process::id(), &node));
    let file_system = root_file_system(context, &node);
    let mut groups = vec![(node, &seen.node)];
    for pod in &seen.pods {
        groups.push((labels(&pod.usage, Some(pod), None, ""), &pod.usage));
        groups
            .extend(pod.containers.iter().map(|c| (labels(&c.usage, Some(pod), Some(c), &c.name), &c.usage)));
        // Upstream reports network traffic for the sandbox, which has an image but no container name. Queries
        // select on both labels.
        if let Some((first, cgroups)) = pod.containers.first().zip(context.cgroups.files())
            && let Some(pid) = any_pid(cgroups, pod)
        {
            interfaces.extend(interfaces_of(pid, &labels(&pod.usage, Some(pod), Some(first), "")));
        }
    }
    // These cgroups have just been removed, and a zero would look like a counter reset.
    groups.retain(|(_, usage)| usage.stats != Stats::default());
    let mut page = String::new();
    if let Some(cgroups) = context.cgroups.files() {
        write_swap_and_io(&mut page, cgroups, &groups);
        write_pressure(&mut page, cgroups, &groups);
    }
    write(&mut page, FILE_SYSTEM_METRICS, file_system.as_slice());
    let mut groups = Vec::from_iter(groups.into_iter().map(|(labels, usage)| (labels, usage.stats)));
    write(&mut page, CGROUP_METRICS, &groups);
    groups.retain(|(_, stats)| stats.cpu_periods > 0);
    write(&mut page, QUOTA_METRICS, &groups);
    write(&mut page, NETWORK_METRICS, &interfaces);
    for (name, help, value) in [
        (
            "container_scrape_error",
            "1 if some container metrics could not be read, 0 otherwise.",
            i64::from(seen.incomplete),
        ),
        ("machine_cpu_cores", "Number of logical CPU cores.", context.machine.milli_cpu / 1000),
        ("machine_memory_bytes", "Memory of the machine in bytes.", context.machine.memory),
    ] {
        Samples::gauge(&mut page, name, help).sample(&[], value);
    }
    page
}

fn write_swap_and_io(page: &mut String, cgroups: &Cgroups, groups: &[(String, &Usage)]) {
    let (mut swap, mut disks, mut paths) = (Vec::new(), Vec::new(), HashMap::new());
    for (labels, usage) in groups {
        swap.push((labels.clone(), cgroups.swap(&usage.group).unwrap_or_default().usage));
        for (number, counts) in io::block_io(cgroups, &usage.group) {
            if let Some(path) = paths.entry(number).or_insert_with_key(|number| io::device_path(number)) {
                disks.push((with_device(labels, path), counts));
            }
        }
    }
    write(page, SWAP_METRICS, &swap);
    write(page, IO_METRICS, &disks);
}

fn write_pressure(page: &mut String, cgroups: &Cgroups, groups: &[(String, &Usage)]) {
    for resource in contention::RESOURCES {
        let read = |(labels, usage): &(String, &Usage)| {
            Some((labels.clone(), cgroups.pressure(&usage.group, resource)?))
        };
        let series = Vec::from_iter(groups.iter().filter_map(read));
        let [stalled, waiting] =
            ["stalled", "waiting"].map(|it| format!("pressure_{resource}_{it}_seconds_total"));
        let families: [Family<Pressure>; 2] = [
            (&stalled, "Total time in which no task could run for lack of this resource.", |it| {
                it.full.total_us * 1000
            }),
            (&waiting, "Total time in which a task waited for this resource.", |it| it.some.total_us * 1000),
        ];
        if !series.is_empty() {
            write(page, &families, &series);
        }
    }
}

/// The file system of the kubelet's root directory, which cAdvisor reports for the root cgroup.
fn root_file_system(context: &Context, labels: &str) -> Option<(String, linux::mount::Usage)> {
    use std::os::unix::fs::MetadataExt as _;

    use nix::sys::stat::{major, minor};

    let device = std::fs::metadata(&context.config.root_dir).ok()?.dev();
    let number = format!("{}:{}", major(device), minor(device));
    let path = io::device_path(&number).unwrap_or(number);
    Some((with_device(labels, &path), linux::mount::usage(&context.config.root_dir).ok()?))
}

fn with_device(labels: &str, path: &str) -> String {
    format!("{labels},{}", exposition::labels(&[("device", path)]))
}

/// A process in the pod's network namespace. One file is enough, unless a container has cgroups of its own.
fn any_pid(cgroups: &Cgroups, pod: &PodUsage) -> Option<u32> {
    let of_container = |container: &ContainerUsage| {
        let file = cgroups.directory("cpu", &container.usage.group).ok()?.join("cgroup.procs");
        std::fs::read_to_string(file).ok()?.lines().find_map(|pid| pid.parse().ok().filter(|pid| *pid > 0))
    };
    let of_pod = || cgroups.pids(&pod.usage.group).ok()?.first().map(|pid| pid.unsigned_abs());
    pod.containers.iter().find_map(of_container).or_else(of_pod)
}

fn labels(usage: &Usage, pod: Option<&PodUsage>, container: Option<&ContainerUsage>, name: &str) -> String {
    exposition::labels(&[
        ("container", name),
        ("id", &usage.group),
        ("image", container.map_or("", |it| &it.image)),
        ("name", container.map_or("", |it| &it.id)),
        ("namespace", pod.map_or("", |it| spec::namespace(&it.pod))),
        ("pod", pod.map_or("", |it| spec::name(&it.pod))),
    ])
}

fn interfaces_of(pid: u32, of: &str) -> impl Iterator<Item = (String, Traffic)> {
    let counts = |it: &Traffic| !["lo", "veth", "docker"].iter().any(|start| it.interface.starts_with(start));
    let labelled =
        move |it: Traffic| (format!("{of},{}", exposition::labels(&[("interface", &it.interface)])), it);
    traffic::of_process(pid).into_iter().filter(counts).map(labelled)
}

fn write<T>(page: &mut String, families: &[Family<T>], series: &[(String, T)]) {
    for (name, help, value) in families {
        let unit = if name.contains("seconds") { 1e9 } else { 1.0 };
        let more = if name.starts_with("cpu_usage") { ",cpu=\"total\"" } else { "" };
        let name = format!("container_{name}");
        let mut family = Samples::by_name(page, &name, help);
        series.iter().for_each(|(of, it)| family.series(&format!("{of}{more}"), value(it) as f64 / unit));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_is_in_seconds() {
        let text = "some avg10=0.00 avg60=0.00 avg300=0.00 total=1500000\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=0\n";
        let (_root, cgroups) = io::tests::cgroups_with("cgroup2", &[("cpu.pressure", text)]);
        let (mut page, usage) = (String::new(), Usage { group: "/pod".into(), ..Usage::default() });
        write_pressure(&mut page, &cgroups, &[("pod=\"a\"".to_owned(), &usage)]);
        assert_eq!(
            Vec::from_iter(page.lines().filter(|line| !line.starts_with('#'))),
            [
                "container_pressure_cpu_stalled_seconds_total{pod=\"a\"} 0",
                "container_pressure_cpu_waiting_seconds_total{pod=\"a\"} 1.5"
            ]
        );
    }
}
