//! The `/metrics/cadvisor` endpoint: CPU, memory and network metrics with cAdvisor's names and labels, which
//! dashboards and alerts query.

use exposition::Samples;
use linux::cgroup::Stats;
use linux::traffic::{self, Traffic};

use super::usage::{self, ContainerUsage, PodUsage, Usage};
use crate::context::Context;
use crate::pod::spec;
use crate::pods::Pods;

/// A metric's name without `container_`, its help text, and its value. If the name contains `seconds`, the
/// value is in nanoseconds.
type Family<T> = (&'static str, &'static str, fn(&T) -> u64);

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
    let mut groups = vec![(node, seen.node.stats)];
    for pod in &seen.pods {
        groups.push((labels(&pod.usage, Some(pod), None, ""), pod.usage.stats));
        groups.extend(
            pod.containers.iter().map(|c| (labels(&c.usage, Some(pod), Some(c), &c.name), c.usage.stats)),
        );
        // Upstream reports network traffic for the sandbox, which has an image but no container name. Queries
        // select on both labels.
        if let Some((first, cgroups)) = pod.containers.first().zip(context.cgroups.files())
            && let Some(pid) = cgroups.pids(&pod.usage.group).unwrap_or_default().first()
        {
            interfaces
                .extend(interfaces_of(pid.unsigned_abs(), &labels(&pod.usage, Some(pod), Some(first), "")));
        }
    }
    // These cgroups have just been removed, and a zero would look like a counter reset.
    groups.retain(|(_, stats)| *stats != Stats::default());
    let mut page = String::new();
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
