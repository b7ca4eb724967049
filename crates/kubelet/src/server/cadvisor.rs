//! `/metrics/cadvisor`: processor, memory and network under cAdvisor's names and labels, by which dashboards and alerts ask.

use exposition::Samples;
use linux::cgroup::Stats;
use linux::traffic::{self, Traffic};

use super::Shared;
use super::usage::{self, ContainerUsage, PodUsage, Usage};
use crate::pod::spec;

/// The name behind `container_`, its help, and its value. That of a name with `seconds` is in nanoseconds.
type Family<T> = (&'static str, &'static str, fn(&T) -> u64);

const OF_GROUPS: &[Family<Stats>] = &[
    ("cpu_usage_seconds_total", "Processor time so far.", |s| s.cpu_ns),
    ("memory_cache", "Bytes of the page cache.", |s| s.memory_cache),
    ("memory_rss", "Bytes of anonymous memory.", |s| s.memory_rss),
    ("memory_usage_bytes", "All memory.", |s| s.memory_usage),
    ("memory_working_set_bytes", "Memory without idle pages of files.", |s| s.memory_working_set),
    ("oom_events_total", "Processes killed for want of memory.", |s| s.oom_kills),
    ("spec_memory_limit_bytes", "The limit, or 0.", |s| s.memory_limit.unwrap_or_default()),
    ("threads", "Threads.", |s| s.pids),
];

const OF_QUOTAS: &[Family<Stats>] = &[
    ("cpu_cfs_periods_total", "Periods in which it ran.", |s| s.cpu_periods),
    ("cpu_cfs_throttled_periods_total", "Periods in which it met its limit.", |s| s.cpu_throttled_periods),
    ("cpu_cfs_throttled_seconds_total", "Time that it waited then.", |s| s.cpu_throttled_ns),
];

const OF_INTERFACES: &[Family<Traffic>] = &[
    ("network_receive_bytes_total", "Bytes in.", |t| t.received.bytes),
    ("network_receive_errors_total", "Errors on the way in.", |t| t.received.errors),
    ("network_receive_packets_dropped_total", "Packets lost on the way in.", |t| t.received.dropped),
    ("network_receive_packets_total", "Packets in.", |t| t.received.packets),
    ("network_transmit_bytes_total", "Bytes out.", |t| t.sent.bytes),
    ("network_transmit_errors_total", "Errors on the way out.", |t| t.sent.errors),
    ("network_transmit_packets_dropped_total", "Packets lost on the way out.", |t| t.sent.dropped),
    ("network_transmit_packets_total", "Packets out.", |t| t.sent.packets),
];

pub fn page(shared: &Shared) -> String {
    let (seen, context) = (usage::read(shared), &shared.context);
    let node = labels(&seen.node, None, None, "");
    let mut interfaces = Vec::from_iter(interfaces_of(std::process::id(), &node));
    let mut groups = vec![(node, seen.node.stats)];
    for pod in &seen.pods {
        groups.push((labels(&pod.usage, Some(pod), None, ""), pod.usage.stats));
        groups.extend(
            pod.containers.iter().map(|c| (labels(&c.usage, Some(pod), Some(c), &c.name), c.usage.stats)),
        );
        // Upstream counts it for the sandbox, which has an image and no name in the pod. Queries select by both.
        if let Some((first, cgroups)) = pod.containers.first().zip(context.cgroups.files())
            && let Some(pid) = cgroups.pids(&pod.usage.group).unwrap_or_default().first()
        {
            interfaces
                .extend(interfaces_of(pid.unsigned_abs(), &labels(&pod.usage, Some(pod), Some(first), "")));
        }
    }
    // Such a group has just gone, and a zero would be taken for a counter that begins anew.
    groups.retain(|(_, stats)| *stats != Stats::default());
    let mut page = String::new();
    write(&mut page, OF_GROUPS, &groups);
    groups.retain(|(_, stats)| stats.cpu_periods > 0);
    write(&mut page, OF_QUOTAS, &groups);
    write(&mut page, OF_INTERFACES, &interfaces);
    for (name, help, value) in [
        ("container_scrape_error", "Whether something could not be read.", i64::from(seen.incomplete)),
        ("machine_cpu_cores", "Logical processors.", context.machine.milli_cpu / 1000),
        ("machine_memory_bytes", "The machine's memory.", context.machine.memory),
    ] {
        Samples::gauge(&mut page, name, help).sample(&[], value);
    }
    page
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
