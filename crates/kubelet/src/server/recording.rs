//! `/stats/summary?for_recording=true`: what the servers record each minute. It has the summary's format, without what
//! is costly to measure, and with the Ingress's counters.

use std::collections::BTreeMap;

use http::Response;
use tree::{List, Value, json};

use super::{Body, ServerState, json_of};
use crate::pod::spec;
use crate::stats::usage::{self, Usage};
use crate::volumes::own_size::OwnSize;
use crate::volumes::stats;

pub async fn respond(shared: &ServerState) -> Response<Body> {
    let context = &shared.context;
    let (volumes, ingress) =
        tokio::join!(stats::read_with_own_sizes(context), context.more_metrics.read_ingress());
    let seen = usage::read(context, &shared.pods);
    let time = seen.at.to_string();
    // A cgroup that could not be read has no figures, as opposed to zeros.
    let figures = |Usage { stats, .. }: &Usage| match stats.cpu_ns {
        0 => json!({}),
        cpu => json!({
            "cpu": {"time": time.as_str(), "usageCoreNanoSeconds": cpu},
            "memory": {"workingSetBytes": stats.memory_working_set, "unreclaimableBytes": stats.memory_unreclaimable},
        }),
    };
    // A pod keeps its volumes while no container runs.
    let mut pods = BTreeMap::<&str, (List, List)>::new();
    for pod in &seen.pods {
        pods.entry(spec::uid(&pod.pod)).or_default().0.extend(pod.containers.iter().map(|container| {
            let mut entry = figures(&container.usage);
            entry["name"] = json!(container.name);
            entry["startTime"] = json!(container.started.map(apimachinery::time::format));
            entry
        }));
    }
    for (volume, own_size) in &volumes {
        let mut entry = crate::metrics::volumes::summary(volume);
        if let OwnSize::SharesDisk(bytes) = own_size {
            entry["usedBytes"] = json!(*bytes);
            entry["sharesDisk"] = json!(true);
        }
        pods.entry(&volume.pod_uid).or_default().1.push(entry);
    }
    let entry = |(uid, (containers, volumes)): (&str, (List, List))| -> Value {
        json!({"podRef": {"uid": uid}, "containers": containers, "volume": volumes})
    };
    let pods = List::from_iter(pods.into_iter().map(entry));
    json_of(&json!({"node": figures(&seen.node), "pods": pods, "ingressMetrics": ingress}))
}
