//! The endpoints `/metrics`, `/metrics/cadvisor`, `/metrics/probes`, `/metrics/resource`, `/stats/summary` and
//! `/stats/volumes/NAME`.

use std::collections::BTreeMap;

use api::core::v1::Pod;
use exposition::Samples;
use http::{Response, StatusCode};
use jiff::Timestamp;
use linux::cgroup::Swap;
use ordered::CollectOrdered;
use tree::{List, Value, json};

use super::{Body, ServerState, full, json_of, query, text};
use crate::pod::runtime_state::State;
use crate::pod::{labels, spec};
use crate::stats::usage::{self, Snapshot, Usage};
use crate::stats::{cadvisor, contention};
use crate::{local_path, metrics, volumes};

pub const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

pub async fn respond(shared: &ServerState) -> Response<Body> {
    let context = &shared.context;
    let (volumes, mut out) = tokio::join!(volumes::stats::read(context), context.more_metrics.read());
    let pods = context.runtime.last_states();
    Samples::gauge(&mut out, "kubelet_running_pods", "Number of pods that have a running sandbox.")
        .sample(&[], pods.iter().filter(|pod| pod.sandboxes.iter().any(|sandbox| sandbox.ready)).count());
    let mut containers =
        Samples::gauge(&mut out, "kubelet_running_containers", "Number of containers, by state.");
    for (name, state) in [
        ("created", State::Created),
        ("exited", State::Exited),
        ("running", State::Running),
        ("unknown", State::Unknown),
    ] {
        let all = pods.iter().flat_map(|pod| &pod.containers);
        containers.sample(&[("container_state", name)], all.filter(|it| it.state == state).count());
    }
    Samples::gauge(&mut out, "kubelet_node_name", "1, with the node's name as a label.")
        .sample(&[("node", &context.config.node_name)], 1);
    if let Some(expiry) = shared.tls.expiry() {
        let help = "Seconds until the serving certificate expires; negative if it has expired.";
        Samples::gauge(&mut out, "kubelet_certificate_manager_server_ttl_seconds", help)
            .sample(&[], expiry - context.clock.now().as_second());
    }
    context.terminations.write(&mut out);
    context.metrics.write(&mut out);
    context.pod_certificates.write_metrics(&mut out);
    context.tasks.registry().write_metrics(&mut out);
    context.cgroups.durations.write(&mut out);
    metrics::volumes::write(&mut out, &volumes);
    full(StatusCode::OK, TEXT, out)
}

/// Reads several files of every cgroup, so it runs on a blocking thread.
pub async fn cadvisor(shared: &ServerState) -> Response<Body> {
    let (context, pods) = (shared.context.clone(), shared.pods.clone());
    full(StatusCode::OK, TEXT, linux::run_blocking(move || cadvisor::render(&context, &pods)).await)
}

pub fn probes(shared: &ServerState) -> Response<Body> {
    full(StatusCode::OK, TEXT, shared.context.probes.counts.render())
}

/// `/metrics/resource`, which metrics-server scrapes.
pub fn resource(shared: &ServerState) -> Response<Body> {
    // Without swap, reading its files would only make each scrape slower.
    let has_swap = linux::sysinfo::memory().is_ok_and(|memory| memory.swap_total > 0);
    let cgroups = shared.context.cgroups.files().filter(|_| has_swap);
    let swap = |usage: &Usage| cgroups.and_then(|it| contention::swap(it, &usage.group)).unwrap_or_default();
    full(StatusCode::OK, TEXT, resources(&usage::read(&shared.context, &shared.pods), swap))
}

/// Values by their labels.
type Values = Vec<(String, f64)>;

/// Renders upstream's metrics (`pkg/kubelet/metrics/collectors/resource_metrics.go`), each sample with a
/// timestamp.
fn resources(seen: &Snapshot, swap: impl Fn(&Usage) -> Swap) -> String {
    const NANO: f64 = 1e9;
    let cpu = |usage: &Usage| usage.stats.cpu_ns as f64 / NANO;
    let memory = |usage: &Usage| usage.stats.memory_working_set as f64;
    let mut container: [Values; 5] = Default::default();
    let mut pod: [Values; 3] = Default::default();
    for one in &seen.pods {
        let [namespace, name] = [("namespace", spec::namespace(&one.pod)), ("pod", spec::name(&one.pod))];
        for each in &one.containers {
            let of = exposition::labels(&[("container", &each.name), namespace, name]);
            container[0].push((of.clone(), cpu(&each.usage)));
            container[1].push((of.clone(), memory(&each.usage)));
            let swap = swap(&each.usage);
            container[3].push((of.clone(), swap.usage as f64));
            container[4].extend(swap.limit.map(|limit| (of.clone(), limit as f64)));
            container[2].extend(each.started.map(|at| (of, at.as_millisecond() as f64 / 1e3)));
        }
        let of = exposition::labels(&[namespace, name]);
        pod[0].push((of.clone(), cpu(&one.usage)));
        pod[1].push((of.clone(), memory(&one.usage)));
        pod[2].push((of, swap(&one.usage).usage as f64));
    }
    let [container_cpu, container_memory, container_start, container_swap, container_swap_limit] = container;
    let [pod_cpu, pod_memory, pod_swap] = pod;
    const SWAP: &str = "[ALPHA] Current swap usage in bytes.";
    const CPU: &str = "[STABLE] Cumulative CPU time consumed, in core-seconds.";
    const MEMORY: &str = "[STABLE] Current memory working set in bytes.";
    let families = [
        ("container_cpu_usage_seconds_total", CPU, container_cpu),
        ("container_memory_working_set_bytes", MEMORY, container_memory),
        (
            "container_start_time_seconds",
            "[STABLE] Start time of the container, in seconds since the Unix epoch.",
            container_start,
        ),
        ("container_swap_limit_bytes", "[ALPHA] Swap limit in bytes.", container_swap_limit),
        ("container_swap_usage_bytes", SWAP, container_swap),
        ("node_cpu_usage_seconds_total", CPU, vec![(String::new(), cpu(&seen.node))]),
        ("node_memory_working_set_bytes", MEMORY, vec![(String::new(), memory(&seen.node))]),
        ("node_swap_usage_bytes", SWAP, vec![(String::new(), swap(&seen.node).usage as f64)]),
        ("pod_cpu_usage_seconds_total", CPU, pod_cpu),
        ("pod_memory_working_set_bytes", MEMORY, pod_memory),
        ("pod_swap_usage_bytes", SWAP, pod_swap),
    ];
    let at = seen.at.as_millisecond();
    let mut out = String::new();
    for (name, help, values) in families.into_iter().filter(|(.., values)| !values.is_empty()) {
        let mut family = Samples::by_name(&mut out, name, help);
        values.iter().for_each(|(of, value)| family.series(of, format_args!("{value} {at}")));
    }
    // Upstream gives this metric no timestamp.
    let help = "[STABLE] 1 if some container metrics could not be read, 0 otherwise.";
    Samples::gauge(&mut out, "resource_scrape_error", help).sample(&[], u8::from(seen.incomplete));
    out
}

/// `/stats/summary`. With `?only_cpu_and_memory=true` it reports only CPU and memory.
pub async fn summary(shared: &ServerState, brief: bool) -> Response<Body> {
    let context = &shared.context;
    let seen = usage::measure(context, &shared.pods, &shared.rates).await;
    // The working set has no huge pages, and no other allocation can use them.
    let huge_pages =
        if context.config.gates.enabled("HugepageAwareEviction") { context.huge_pages.total() } else { 0 };
    let total = u64::try_from(context.machine.memory - huge_pages).unwrap_or_default();
    let (layers, mut volumes) =
        if brief { Default::default() } else { tokio::join!(layers(shared), volumes_by_pod(shared)) };
    let figures = |usage: &Usage, total: Option<u64>| {
        let mut out = figures(usage, seen.at, total);
        if let Some(cgroups) = context.cgroups.files().filter(|_| !brief) {
            contention::add_to_summary(&mut out, cgroups, &usage.group, seen.at);
        }
        out
    };
    let mut node = figures(&seen.node, Some(total));
    node["nodeName"] = json!(context.config.node_name);
    node["systemContainers"] = json!([]);
    node["startTime"] = json!(linux::sysinfo::uptime().ok().and_then(|seconds| {
        let up = jiff::SignedDuration::try_from_secs_f64(seconds).ok()?;
        seen.at.checked_sub(up).ok().map(apimachinery::time::format)
    }));
    if !brief {
        if let Ok(disk) = linux::mount::usage(&context.config.root_dir) {
            node["fs"] = json!({"time": seen.at.to_string(), "availableBytes": disk.available,
                "capacityBytes": disk.capacity, "usedBytes": disk.used, "inodes": disk.inodes,
                "inodesFree": disk.inodes_free, "inodesUsed": disk.inodes.saturating_sub(disk.inodes_free)});
        }
        node["rlimit"] = json!({"time": seen.at.to_string(), "curproc": seen.node.stats.pids});
    }
    let mut pods: Vec<Value> = seen
        .pods
        .iter()
        .map(|one| {
            let containers: List = one
                .containers
                .iter()
                .map(|each| {
                    let mut out = figures(&each.usage, None);
                    out["name"] = json!(each.name);
                    out["startTime"] = json!(each.started.map(apimachinery::time::format));
                    if let Some(layer) = layers.get(&(spec::uid(&one.pod).to_owned(), each.name.clone())) {
                        out["rootfs"] = layer.clone();
                    }
                    out
                })
                .collect();
            let mut out = figures(&one.usage, None);
            out["podRef"] = pod_reference(&one.pod);
            out["startTime"] = json!(one.started.map(apimachinery::time::format));
            out["containers"] = containers.into();
            if let Some(volumes) = volumes.remove(spec::uid(&one.pod)) {
                out["volume"] = List::from_iter(volumes).into();
            }
            if !brief {
                out["process_stats"] = json!({"process_count": one.usage.stats.pids});
            }
            out
        })
        .collect();
    // A pod keeps its volumes while no container runs, and a full volume may be why none does.
    for (uid, volumes) in volumes {
        let Some(handle) = shared.pods.get(&uid) else { continue };
        pods.push(json!({"podRef": pod_reference(&handle.pod()), "containers": [], "volume": List::from_iter(volumes),
            "startTime": handle.status().start_time}));
    }
    json_of(&json!({"node": node, "pods": List::from_iter(pods)}))
}

fn pod_reference(pod: &Pod) -> Value {
    json!({"name": spec::name(pod), "namespace": spec::namespace(pod), "uid": spec::uid(pod)})
}

/// `/stats/volumes/NAME?path=PATH`: the use of a local-path volume, whose PersistentVolume has that path.
pub async fn local_volume(shared: &ServerState, name: &str, uri: &http::Uri) -> Response<Body> {
    let named = query(uri).into_iter().find(|(key, _)| key == "path").unwrap_or_default().1;
    match local_path::usage::measure(&shared.context.config.root_dir, name, named.as_ref()).await {
        Ok(usage) => json_of(&json!(usage)),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

/// CPU and memory in the summary's format. Without a limit, the available memory is omitted.
fn figures(usage: &Usage, at: Timestamp, total: Option<u64>) -> Value {
    let (s, at) = (&usage.stats, at.to_string());
    let mut cpu = json!({"time": at, "usageCoreNanoSeconds": s.cpu_ns});
    if let Some(rate) = usage.rate {
        cpu["usageNanoCores"] = rate.into();
    }
    let mut memory = json!({"time": at, "usageBytes": s.memory_usage, "workingSetBytes": s.memory_working_set,
        "rssBytes": s.memory_rss, "pageFaults": s.page_faults, "majorPageFaults": s.major_page_faults});
    if let Some(limit) = s.memory_limit.or(total) {
        memory["availableBytes"] = limit.saturating_sub(s.memory_working_set).into();
    }
    json!({"cpu": cpu, "memory": memory})
}

async fn volumes_by_pod(shared: &ServerState) -> BTreeMap<String, Vec<Value>> {
    let mut pods = BTreeMap::<String, Vec<Value>>::new();
    for volume in volumes::stats::read(&shared.context).await {
        pods.entry(volume.pod_uid.clone()).or_default().push(metrics::volumes::summary(&volume));
    }
    pods
}

/// The usage of writable layers as the runtime reports it, by pod UID and container name.
async fn layers(shared: &ServerState) -> BTreeMap<(String, String), Value> {
    let all = match shared.context.runtime.client.list_container_stats().await {
        Ok(all) => all,
        Err(error) => {
            tracing::warn!(%error, "cannot get the size of writable layers from the container runtime");
            return BTreeMap::new();
        }
    };
    let layer = |stats: cri::v1::ContainerStats| {
        let (of, layer) = (stats.attributes?, stats.writable_layer?);
        let uid = of.labels.get(labels::POD_UID)?.clone();
        let at = Timestamp::from_nanosecond(i128::from(layer.timestamp)).ok()?;
        let used = json!({"time": at.to_string(), "usedBytes": layer.used_bytes.map_or(0, |v| v.value),
            "inodesUsed": layer.inodes_used.map_or(0, |v| v.value)});
        Some(((uid, of.metadata?.name), used))
    };
    all.into_iter().filter_map(layer).collect_map()
}
