//! Closed-loop load on an API server: each client waits for its response before the next request. Clients
//! create, read, update and delete single ConfigMaps, and apply Deployments.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use http::Method;
use tokio::task::JoinSet;
use tree::{Value, json};

use crate::connection::{ApiRequest, Connection, Form, Target};
use crate::usage::{cpu_time, micros, quantile};

/// The timeout of a run.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The collection that the GET and LIST measurements read.
pub const FILLED_COLLECTION: &str = "/api/v1/namespaces/default/configmaps";
/// Unmeasured operations that warm up client and server.
const WARM_UP: usize = 500;
const VALUE: &str = "0123456789abcdefghijklmnopqrstuv";

/// A ConfigMap with 256 bytes of data.
pub fn config_map(name: &str) -> Bytes {
    let object = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": name},
        "data": {"value": VALUE.repeat(8)},
    });
    Bytes::from(object.to_string())
}

/// Builds the n-th request.
type Operation = Arc<dyn Fn(usize) -> ApiRequest + Send + Sync>;

/// The number of clients and operations.
#[derive(Clone, Copy, clap::Args)]
pub struct Load {
    /// Server process whose CPU time is measured
    #[arg(long)]
    pub pid: u32,
    /// Number of clients; each has its own connection
    #[arg(long, default_value_t = 64)]
    pub clients: usize,
    #[arg(long, default_value_t = 20_000)]
    pub operations: usize,
}

/// Creates the objects that GET and LIST read.
pub async fn fill(target: &Target, collection: &str, count: usize) -> Result<Value> {
    let collection = collection.to_owned();
    let operation = move |n| ApiRequest::new(Method::POST, &*collection, config_map(&format!("filled-{n}")));
    work(target, Arc::new(operation), 16, count).await
}

/// Runs `operations` requests of one kind without measuring them.
pub(crate) async fn work(
    target: &Target,
    operation: Operation,
    clients: usize,
    operations: usize,
) -> Result<Value> {
    closed_loop(target, operation, clients, 0..0, operations, None).await
}

/// Creates ConfigMaps.
pub async fn create(target: &Target, load: Load) -> Result<Value> {
    target.connect().await?.namespace("bench").await?;
    let tag = std::process::id();
    let operation = move |n| {
        let body = config_map(&format!("created-{tag}-{n}"));
        ApiRequest::new(Method::POST, "/api/v1/namespaces/bench/configmaps", body)
    };
    measured(target, Arc::new(operation), load).await
}

/// Reads single ConfigMaps out of `among`, with a stride that visits every one in scattered order.
pub async fn get(target: &Target, load: Load, among: usize, form: Form) -> Result<Value> {
    let operation = move |n: usize| {
        let chosen = n.wrapping_mul(7919) % among.max(1);
        ApiRequest {
            accept: form.accept(),
            ..ApiRequest::get(format!("{FILLED_COLLECTION}/filled-{chosen}"))
        }
    };
    measured(target, Arc::new(operation), load).await
}

/// Creates ConfigMaps, then replaces each without a resourceVersion, patches it (JSON merge), and deletes it.
pub async fn writes(target: &Target, load: Load) -> Result<Value> {
    target.connect().await?.namespace("bench").await?;
    let tag = std::process::id();
    let path = move |n: usize| format!("/api/v1/namespaces/bench/configmaps/written-{tag}-{n}");
    let replaced = move |n: usize| {
        let name = format!("written-{tag}-{n}");
        let value = VALUE.to_uppercase().repeat(8);
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"value": value}})
    };
    let create = move |n| {
        let body = config_map(&format!("written-{tag}-{n}"));
        ApiRequest::new(Method::POST, "/api/v1/namespaces/bench/configmaps", body)
    };
    let put = move |n| ApiRequest::new(Method::PUT, path(n), replaced(n).to_string());
    let patch = move |n| ApiRequest {
        content_type: "application/merge-patch+json",
        ..ApiRequest::new(Method::PATCH, path(n), json!({"data": {"value": VALUE}}).to_string())
    };
    let delete = move |n| ApiRequest::new(Method::DELETE, path(n), Bytes::new());
    let mut results = tree::Map::new();
    let all: [(&str, Operation); 4] = [
        ("create", Arc::new(create)),
        ("put", Arc::new(put)),
        ("patch", Arc::new(patch)),
        ("delete", Arc::new(delete)),
    ];
    for (name, operation) in all {
        results.insert(name.into(), measured(target, operation, load).await?);
    }
    Ok(results.into())
}

/// Measures server-side apply. Deployments of 10 KiB get one changed value, the same in YAML, and no change.
/// ConfigMaps with one value of that size show the cost of the bytes alone. Finally, so many Deployments get
/// a new image that none is in the server's caches.
pub async fn apply(target: &Target, load: Load) -> Result<Value> {
    const OBJECTS: usize = 128;
    const UNCACHED_OBJECTS: usize = 2_000;
    target.connect().await?.namespace("applied").await?;
    target.connect().await?.namespace("rested").await?;
    // Fill in a text template: building an object per request would cost the generator more than the server.
    let applies = |collection: &'static str, objects: usize, text: String, round: usize| -> Operation {
        Arc::new(move |n| {
            let name = format!("applied-{}", n % objects);
            let body = text.replace("NAME", &name).replace("ROUND", &format!("v{}", round + n / objects));
            let path = format!("{collection}/{name}?fieldManager=load");
            ApiRequest {
                content_type: "application/apply-patch+yaml",
                ..ApiRequest::new(Method::PATCH, path, body)
            }
        })
    };
    let object = deployment("NAME", "ROUND");
    let operation = |yaml: bool, round: usize| {
        let text = if yaml { apimachinery::codec::yaml::to_string(&object) } else { object.to_string() };
        applies("/apis/apps/v1/namespaces/applied/deployments", OBJECTS, text, round)
    };
    let rounds = (WARM_UP + load.operations) / OBJECTS + 1;
    let json = measured(target, operation(false, 0), load).await?;
    let yaml = measured(target, operation(true, rounds), load).await?;
    let last: Operation = {
        let same = operation(false, 2 * rounds);
        Arc::new(move |n| same(n % OBJECTS))
    };
    work(target, last.clone(), 1, OBJECTS).await?;
    let unchanged = measured(target, last, load).await?;
    let bytes = deployment("applied-0", "v0").to_string().len();
    let data = json!({"value": VALUE.repeat(bytes / VALUE.len()), "version": "ROUND"});
    let flat = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "NAME"}, "data": data});
    let flat = applies("/api/v1/namespaces/applied/configmaps", OBJECTS, flat.to_string(), 0);
    let flat = measured(target, flat, load).await?;
    let mut object = deployment("NAME", "v0");
    object["spec"]["template"]["spec"]["containers"][0]["image"] =
        "registry.example.org/some/image:ROUND".into();
    let rested = |round| {
        applies("/apis/apps/v1/namespaces/rested/deployments", UNCACHED_OBJECTS, object.to_string(), round)
    };
    work(target, rested(0), load.clients, UNCACHED_OBJECTS).await?;
    let rested = measured(target, rested(1), load).await?;
    Ok(
        json!({"json": json, "yaml": yaml, "unchanged": unchanged, "flat": flat, "rested": rested, "bytes": bytes}),
    )
}

/// A Deployment of about 10 KiB in JSON, as people write them: four containers with 36 variables each.
fn deployment(name: &str, version: &str) -> Value {
    let container = |c: usize| {
        let variables: tree::List = (0..36)
            .map(|v| json!({"name": format!("VARIABLE_{v}"), "value": format!("the value of {v} in {c}")}))
            .collect();
        json!({
            "name": format!("container-{c}"),
            "image": "registry.example.org/some/image:v1.2.3",
            "args": ["--first=1", "--second=2", "--third=3"],
            "env": variables,
            "ports": [{"name": "http", "containerPort": 8080 + c}, {"name": "metrics", "containerPort": 9090 + c}],
            "resources": {"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "100m", "memory": "128Mi"}},
            "volumeMounts": [{"name": "data", "mountPath": "/var/lib/data"}, {"name": "tmp", "mountPath": "/tmp"}],
            "livenessProbe": {"httpGet": {"path": "/healthz", "port": "http"}, "periodSeconds": 20},
        })
    };
    let labels = json!({"app": name, "tier": "backend", "team": "storage"});
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": name, "labels": labels},
        "spec": {
            "replicas": 0,
            "selector": {"matchLabels": {"app": name}},
            "template": {
                "metadata": {"labels": labels, "annotations": {"version": version}},
                "spec": {
                    "containers": (0..4).map(container).collect::<Vec<_>>(),
                    "volumes": [{"name": "data", "emptyDir": {}}, {"name": "tmp", "emptyDir": {}}],
                },
            },
        },
    })
}

/// Measures an operation after a warm-up. The numbers below [`WARM_UP`] run first, so a later operation finds
/// all objects of an earlier one.
pub(crate) async fn measured(target: &Target, operation: Operation, load: Load) -> Result<Value> {
    closed_loop(target, operation, load.clients, 0..WARM_UP, load.operations, Some(load.pid)).await
}

async fn closed_loop(
    target: &Target,
    operation: Operation,
    clients: usize,
    warm_up: std::ops::Range<usize>,
    operations: usize,
    pid: Option<u32>,
) -> Result<Value> {
    let mut connections = Vec::new();
    for _ in 0..clients.max(1) {
        connections.push(target.connect().await?);
    }
    let numbers = warm_up.end..warm_up.end + operations;
    let connections = round(connections, &operation, warm_up).await?.0;
    let used = pid.map(cpu_time).transpose()?;
    let begin = Instant::now();
    let (connections, mut taken) = round(connections, &operation, numbers).await?;
    let elapsed = begin.elapsed();
    let used = match (pid, used) {
        (Some(pid), Some(before)) => Some(cpu_time(pid)?.saturating_sub(before)),
        _ => None,
    };
    drop(connections);
    taken.sort_unstable();
    let per_operation = |used: Duration| used.as_secs_f64() * 1e6 / operations.max(1) as f64;
    Ok(json!({
        "operations": operations,
        "clients": clients,
        "perSecond": operations as f64 / elapsed.as_secs_f64(),
        "p50Micros": quantile(&taken, 0.5),
        "p99Micros": quantile(&taken, 0.99),
        "serverMicrosPerOperation": used.map(per_operation),
    }))
}

/// Runs the numbered operations, shared among all connections.
///
/// # Returns
/// The connections, and the latency of each operation in microseconds.
async fn round(
    connections: Vec<Connection>,
    operation: &Operation,
    numbers: std::ops::Range<usize>,
) -> Result<(Vec<Connection>, Vec<u32>)> {
    let next = Arc::new(AtomicUsize::new(numbers.start));
    let mut clients = JoinSet::new();
    for mut connection in connections {
        let (next, operation, end) = (next.clone(), operation.clone(), numbers.end);
        clients.spawn(async move {
            let mut taken = Vec::new();
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= end {
                    return Ok::<_, anyhow::Error>((connection, taken));
                }
                let ask = operation(number);
                let begin = Instant::now();
                connection.exchange(ask).await?;
                taken.push(micros(begin.elapsed()));
            }
        });
    }
    let all = async {
        let (mut connections, mut taken) = (Vec::new(), Vec::new());
        while let Some(client) = clients.join_next().await {
            let (connection, mut of_one) = client.context("a client")??;
            connections.push(connection);
            taken.append(&mut of_one);
        }
        Ok((connections, taken))
    };
    tokio::time::timeout(TIMEOUT, all).await.context("the load did not end in time")?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deployment_has_ten_kibibytes() {
        let length = deployment("applied-0", "v0").to_string().len();
        assert!((10_000..10_500).contains(&length), "{length}");
    }
}
