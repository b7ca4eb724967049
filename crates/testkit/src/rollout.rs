//! Load on the controllers and the scheduler: thousands of pods on nodes without kubelets, and namespace
//! deletion.

use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::process::Command;
use tree::{Value, json};

use crate::connection::{ApiRequest, Target};
use crate::nodes::{self, merge};
use crate::requests::{config_map, work};
use crate::usage::cpu_time;

const TIMEOUT: Duration = Duration::from_secs(120);
/// The default pod capacity of a node.
const PODS_PER_NODE: usize = 110;
const POLL: Duration = Duration::from_millis(5);

/// A watch of pods that become bound.
struct BindingWatch {
    body: Incoming,
    rest: Vec<u8>,
}

impl BindingWatch {
    /// Starts watching all namespaces. Only metadata is sent, to keep the watch cheap.
    async fn watch(target: &Target) -> Result<BindingWatch> {
        const SELECTED: &str = "fieldSelector=spec.nodeName!%3D";
        let mut connection = target.connect().await?;
        let listed = connection.json(Method::GET, "/api/v1/pods?limit=1", Bytes::new()).await?;
        let revision = listed.pointer("/metadata/resourceVersion").and_then(Value::as_str);
        let revision = revision.context("no resourceVersion")?;
        let path =
            format!("/api/v1/pods?watch=true&{SELECTED}&resourceVersion={revision}&timeoutSeconds=600");
        let accept = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
        let body = connection.send(ApiRequest { accept, ..ApiRequest::get(path) }).await?.into_body();
        Ok(BindingWatch { body, rest: Vec::new() })
    }

    /// Waits until `count` more pods are bound.
    async fn wait(&mut self, count: usize) -> Result<()> {
        let all = async {
            let mut seen = 0;
            while seen < count {
                let frame = self.body.frame().await.context("the watch has ended")??;
                self.rest.extend_from_slice(frame.data_ref().map_or(&[][..], |data| &data[..]));
                let whole = self.rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
                let lines = self.rest.drain(..whole).collect::<Vec<u8>>();
                let added = |line: &&[u8]| line.starts_with(b"{\"type\":\"ADDED\"");
                seen += lines.split(|byte| *byte == b'\n').filter(added).count();
            }
            Ok(())
        };
        tokio::time::timeout(TIMEOUT, all).await.context("not all pods were bound in time")?
    }
}

/// Waits until the processes are nearly idle. They may still be writing Events for earlier objects, for
/// example.
async fn rest(pids: &[u32]) -> Result<()> {
    const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
    const IDLE: Duration = Duration::from_millis(10);
    let quiet = async {
        loop {
            let before = used(pids)?;
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            if used(pids)?.saturating_sub(before) < IDLE {
                return Ok(());
            }
        }
    };
    tokio::time::timeout(TIMEOUT, quiet).await.context("the processes did not become idle")?
}

/// Measures the CPU time of processes from its creation.
struct Meter<'a> {
    pids: &'a [u32],
    used: Duration,
    begin: Instant,
}

impl Meter<'_> {
    fn start(pids: &[u32]) -> Result<Meter<'_>> {
        Ok(Meter { pids, used: used(pids)?, begin: Instant::now() })
    }

    fn stop(&self, operations: usize) -> Result<Value> {
        let (seconds, now) = (self.begin.elapsed().as_secs_f64(), used(self.pids)?);
        let cpu_time = now.saturating_sub(self.used).as_secs_f64();
        Ok(json!({
            "seconds": seconds,
            "processorSeconds": cpu_time,
            "processorMillisEach": cpu_time * 1e3 / operations.max(1) as f64,
        }))
    }
}

fn used(pids: &[u32]) -> Result<Duration> {
    pids.iter().map(|pid| cpu_time(*pid)).sum()
}

/// A Deployment of small pods.
fn deployment(name: &str, replicas: usize) -> Bytes {
    let container = json!({
        "name": "main",
        "image": "registry.example.org/some/image:v1.2.3",
        "ports": [{"name": "http", "containerPort": 8080}],
        "resources": {"requests": {"cpu": "10m", "memory": "10Mi"}},
    });
    let object = json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": name},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": {"app": name}},
            "template": {
                "metadata": {"labels": {"app": name}},
                "spec": {"containers": [container]},
            },
        },
    });
    Bytes::from(object.to_string())
}

/// A small pod that waits for a node.
pub(crate) fn pod(name: &str) -> Value {
    let container = json!({
        "name": "main",
        "image": "registry.example.org/some/image:v1.2.3",
        "resources": {"requests": {"cpu": "10m", "memory": "10Mi"}},
    });
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "labels": {"app": "waiting"}},
        "spec": {"containers": [container]},
    })
}

/// A namespace with its service account, without which no pod is admitted.
async fn namespace(target: &Target, name: &str) -> Result<()> {
    let mut connection = target.connect().await?;
    connection.namespace(name).await?;
    let account = format!("/api/v1/namespaces/{name}/serviceaccounts/default");
    let there = async {
        while connection.json(Method::GET, &account, Bytes::new()).await.is_err() {
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(TIMEOUT, there).await.context("the default service account was not created")
}

/// Creates `deployments` Deployments with `pods` pods in total, and waits until all are bound.
async fn deploy(target: &Target, space: &str, pods: usize, deployments: usize) -> Result<()> {
    let mut bound = BindingWatch::watch(target).await?;
    let mut connection = target.connect().await?;
    let path = format!("/apis/apps/v1/namespaces/{space}/deployments");
    for number in 0..deployments {
        let replicas = pods / deployments + usize::from(number < pods % deployments);
        connection.drain(Method::POST, &path, deployment(&format!("app-{number}"), replicas)).await?;
    }
    bound.wait(pods).await
}

/// Measures one Deployment, from its creation until all its pods are bound.
///
/// # Parameters
/// - `pids`: the processes whose CPU time is measured
/// - `stay`: how long the nodes are kept alive afterwards, so that the caller can inspect the processes
pub async fn run(target: &Target, pids: &[u32], nodes: usize, pods: usize, stay: Duration) -> Result<Value> {
    let _alive = nodes::create(target, "hollow", nodes, PODS_PER_NODE).await?;
    namespace(target, "rollout").await?;
    // Wait for the work that the new nodes have triggered.
    rest(pids).await?;
    let meter = Meter::start(pids)?;
    deploy(target, "rollout", pods, 1).await?;
    let result = meter.stop(pods)?;
    tokio::time::sleep(stay).await;
    Ok(result)
}

/// Creates pending pods, starts the program, a scheduler, and stops it when all are bound.
pub async fn waiting(target: &Target, program: &[String], nodes: usize, pods: usize) -> Result<Value> {
    let [name, args @ ..] = program else { bail!("no program was named") };
    let _alive = nodes::create(target, "hollow", nodes, PODS_PER_NODE).await?;
    namespace(target, "waiting").await?;
    let make = |number: usize| {
        let pod = pod(&format!("waiting-{number}")).to_string();
        ApiRequest::new(Method::POST, "/api/v1/namespaces/waiting/pods", pod)
    };
    work(target, Arc::new(make), 16, pods).await?;
    let mut bound = BindingWatch::watch(target).await?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let begin = Instant::now();
    let mut scheduler = Command::new(name)
        .args(args)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("starting {name}"))?;
    bound.wait(pods).await?;
    let seconds = begin.elapsed().as_secs_f64();
    let used = cpu_time(scheduler.id().context("the scheduler exited unexpectedly")?)?;
    scheduler.kill().await.context("stopping the scheduler")?;
    Ok(json!({"seconds": seconds, "schedulerSeconds": used.as_secs_f64()}))
}

/// Gives an untolerated taint to a node with all pods of ten Deployments, and waits until all are bound
/// elsewhere.
pub async fn lost(target: &Target, pids: &[u32], nodes: usize, pods: usize) -> Result<Value> {
    let _first = nodes::create(target, "lost", 1, pods + PODS_PER_NODE).await?;
    namespace(target, "lost").await?;
    deploy(target, "lost", pods, 10).await?;
    let _others = nodes::create(target, "hollow", nodes, PODS_PER_NODE).await?;
    rest(pids).await?;
    let mut bound = BindingWatch::watch(target).await?;
    let meter = Meter::start(pids)?;
    let taint = json!({"spec": {"taints": [{"key": "example.org/lost", "effect": "NoExecute"}]}});
    target.connect().await?.exchange(merge("/api/v1/nodes/lost-0".into(), &taint)).await?;
    bound.wait(pods).await?;
    let mut result = meter.stop(pods)?;
    // Events are written sequentially, so the last ones are still pending.
    rest(pids).await?;
    result["processorSecondsUntilRest"] = meter.stop(pods)?["processorSeconds"].take();
    Ok(result)
}

/// Measures the deletion of a namespace with `objects` ConfigMaps and Secrets.
pub async fn namespace_deletion(target: &Target, pids: &[u32], objects: usize) -> Result<Value> {
    namespace(target, "full").await?;
    for (resource, from) in [("configmaps", 0), ("secrets", objects / 2)] {
        let path = format!("/api/v1/namespaces/full/{resource}");
        let make = move |number: usize| {
            let name = format!("object-{number}");
            let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}});
            let body = if from == 0 { config_map(&name) } else { Bytes::from(secret.to_string()) };
            ApiRequest::new(Method::POST, &*path, body)
        };
        work(target, Arc::new(make), 16, if from == 0 { objects / 2 } else { objects - from }).await?;
    }
    rest(pids).await?;
    let mut connection = target.connect().await?;
    let meter = Meter::start(pids)?;
    connection.drain(Method::DELETE, "/api/v1/namespaces/full", Bytes::new()).await?;
    let gone = async {
        while connection.drain(Method::GET, "/api/v1/namespaces/full", Bytes::new()).await.is_ok() {
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(TIMEOUT, gone).await.context("the namespace was not deleted in time")?;
    meter.stop(objects)
}
