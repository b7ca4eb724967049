//! What the fleet's user does in each phase, and when that is finished.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::Method;
use serde::Deserialize;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tree::{Value, json};

use super::calls::{BACKOFF, Client, Reply, Request, decode};
use super::connection::Connection;
use super::credentials::{NODES_GROUP, node_token, node_user};
use super::kubelet::{self, Conditions};
use super::statistics::{Latency, Progress};
use super::watch::{Event, Watch};
use super::{Context, workload};

/// Its users are not exempt from priority and fairness, as those of `system:masters` are.
const USERS_GROUP: &str = "fleet-users";
/// For the pods that are not part of the workload.
const PROBE_NAMESPACE: &str = "fleet-probes";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const JOINS_IN_FLIGHT: usize = 128;
const WRITES_IN_FLIGHT: usize = 16;
/// How many nodes also watch all EndpointSlices, as their Service proxies would.
const PROXIES: usize = 50;
/// They are created over half a Lease interval.
const LATENCY_PODS: u32 = 100;
const FLOOD_CONNECTIONS: usize = 4;
const FLOOD_LISTS_IN_FLIGHT: usize = 100;
const FLOOD_PAGE_SIZE: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Phase {
    /// The nodes register, until all can get pods.
    Join,
    /// Each node renews its Lease once.
    Idle,
    /// Deployments and Services are created, until all pods run.
    Deploy,
    /// ClusterLoader2's latency pods: each from its creation until a watch sees it ready.
    Start,
    /// All nodes, all pods and the pods of a namespace are listed.
    List,
    /// Every tenth Deployment gets a new template, until its old pods are gone.
    Roll,
    /// One user lists as fast as the server allows.
    Flood,
    /// After the caller has restarted a server: until all watches are open, all Leases have been renewed, and a new
    /// Deployment runs.
    Restart,
    /// The namespaces are deleted, until they are gone.
    Delete,
}

pub struct Scenario {
    context: Arc<Context>,
    user: Client,
    apps: Vec<workload::App>,
}

async fn for_each<T, F: Future<Output = Result<()>>>(
    items: impl IntoIterator<Item = T>,
    in_flight: usize,
    action: impl FnMut(T) -> F,
) -> Result<()> {
    stream::iter(items).map(action).buffer_unordered(in_flight).try_collect().await
}

fn connect(
    context: &Arc<Context>,
    runtime: &Handle,
    user: &str,
    group: &str,
    server: usize,
) -> Result<Client> {
    let tls = context.credentials.of_user(user, &[group])?;
    Ok(Client::new(Connection::new(context, runtime, tls, server)))
}

fn deployments(namespace: &str) -> String {
    format!("/apis/apps/v1/namespaces/{namespace}/deployments")
}

impl Scenario {
    pub fn new(context: &Arc<Context>) -> Result<Scenario> {
        let user = connect(context, &context.network, "operator", USERS_GROUP, 0)?;
        let apps = workload::apps(context.config.nodes * context.config.pods_per_node);
        Ok(Scenario { context: context.clone(), user, apps })
    }

    pub async fn grant_permissions(&self) -> Result<()> {
        let root = connect(&self.context, &self.context.network, "root", "system:masters", 0)?;
        let path = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings".into();
        root.create("POST clusterrolebindings", path, &workload::role_binding(USERS_GROUP)).await?;
        self.create_namespace(PROBE_NAMESPACE).await
    }

    pub async fn run(&self, phase: Phase) -> Result<Value> {
        let units = match phase {
            Phase::Join => self.join().await?,
            Phase::Idle => {
                sleep(self.context.config.lease_interval).await;
                self.context.config.nodes
            }
            Phase::Deploy => self.deploy().await?,
            Phase::Start => self.start_latency_pods().await?,
            Phase::List => self.list().await?,
            Phase::Roll => self.roll().await?,
            Phase::Flood => return self.flood().await,
            Phase::Restart => return self.recover().await,
            Phase::Delete => self.delete().await?,
        };
        Ok(json!({"units": units}))
    }

    fn progress(&self) -> Progress {
        *self.context.statistics.progress()
    }

    async fn wait_until(&self, is_done: impl Fn(Progress) -> bool) {
        while !is_done(self.progress()) {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait_for_object(&self, name: &'static str, path: String, is_to_exist: bool) -> Result<()> {
        while matches!(self.user.call(name, Request::get(path.clone())).await?, Reply::Object(_))
            != is_to_exist
        {
            sleep(5 * POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// No pod is admitted before the namespace has its ServiceAccount.
    async fn create_namespace(&self, name: &str) -> Result<()> {
        self.user.create("POST namespaces", "/api/v1/namespaces".into(), &workload::namespace(name)).await?;
        let account = format!("/api/v1/namespaces/{name}/serviceaccounts/default");
        self.wait_for_object("GET serviceaccounts", account, true).await
    }

    async fn join(&self) -> Result<usize> {
        let (context, nodes) = (&self.context, self.context.config.nodes);
        let (sharing, tls) = (context.config.nodes_per_connection, &context.credentials.without_certificate);
        let shared_connection = |number| Connection::new(context, &context.network, tls.clone(), number);
        let shared: Vec<_> =
            (0..nodes.div_ceil(sharing)).filter(|_| sharing > 1).map(shared_connection).collect();
        for_each(0..nodes, JOINS_IN_FLIGHT, async |index| {
            let client = match shared.get(index / sharing) {
                Some(connection) => Client::with_token(connection.clone(), &node_token(index))?,
                None => connect(context, &context.network, &node_user(index), NODES_GROUP, index)?,
            };
            kubelet::join(client, index).await
        })
        .await?;
        for index in 0..PROXIES.min(nodes) {
            let client = connect(context, &context.work, "system:kube-proxy", "system:proxies", index)?;
            let path = "/apis/discovery.k8s.io/v1/endpointslices?".into();
            let mut watch = Watch::new(client, path, index as f64 / PROXIES as f64);
            context.work.spawn(async move {
                loop {
                    watch.next().await;
                }
            });
        }
        self.wait_until(|now| now.schedulable_nodes == nodes && now.closed_watches == 0).await;
        Ok(nodes)
    }

    async fn deploy(&self) -> Result<usize> {
        let (before, pods) = (self.progress(), self.apps.iter().map(|app| app.replicas).sum());
        for_each(&workload::namespaces(&self.apps), WRITES_IN_FLIGHT, |name| self.create_namespace(name))
            .await?;
        for_each(&self.apps, WRITES_IN_FLIGHT, async |app| {
            let (namespace, deployment) = (app.namespace(), app.deployment(self.context.config.spread));
            let services = format!("/api/v1/namespaces/{namespace}/services");
            self.user.create("POST services", services, &app.service()).await?;
            self.user.create("POST deployments", deployments(&namespace), &deployment).await
        })
        .await?;
        self.wait_until(|now| now.started_pods >= before.started_pods + pods).await;
        Ok(pods)
    }

    async fn start_latency_pods(&self) -> Result<usize> {
        #[derive(Deserialize)]
        struct Pod {
            status: Conditions,
        }
        let path = format!("/api/v1/namespaces/{PROBE_NAMESPACE}/pods");
        let mut watch = Watch::new(self.user.clone(), format!("{path}?"), 0.0);
        while !matches!(watch.next().await, Event::Listed) {}
        // Each pod's time counts from when it is due, so a slow creation does not spare the next ones.
        let (start, interval) = (Instant::now(), self.context.config.lease_interval / 2 / LATENCY_PODS);
        let due = |number| (format!("latency-{number}"), start + interval * number);
        let mut pending: BTreeMap<String, Instant> = (0..LATENCY_PODS).map(due).collect();
        let create = async |(name, due): (String, Instant)| {
            tokio::time::sleep_until(due.into()).await;
            self.user.create("POST pods", path.clone(), &workload::pod(&name)).await
        };
        let creations = try_join_all(pending.clone().into_iter().map(create));
        let observations = async {
            while !pending.is_empty() {
                if let Event::Put(metadata, object) = watch.next().await
                    && decode::<Pod>(&object)?.status.is_true("Ready")
                    && let Some(due) = pending.remove(&metadata.name)
                {
                    self.context.statistics.record(Latency::PodStart, due.elapsed());
                }
            }
            Ok(())
        };
        tokio::try_join!(creations, observations)?;
        Ok(LATENCY_PODS as usize)
    }

    /// Each is one request without pages.
    async fn list(&self) -> Result<usize> {
        let client = connect(&self.context, &self.context.work, "reader", USERS_GROUP, 0)?;
        let namespace = self.apps.first().map_or(PROBE_NAMESPACE.into(), workload::App::namespace);
        let lists = [
            ("all nodes", "/api/v1/nodes".into()),
            ("all pods", "/api/v1/pods".into()),
            ("a namespace's pods", format!("/api/v1/namespaces/{namespace}/pods")),
        ];
        for (name, path) in lists.clone() {
            let (request, start, mut backoff) = (Request::get(path), Instant::now(), BACKOFF);
            while let Err(failure) = client.drain(&request).await {
                client.back_off(&request, failure, &mut backoff).await;
            }
            self.context.statistics.record(Latency::List(name), start.elapsed());
        }
        Ok(lists.len())
    }

    async fn roll(&self) -> Result<usize> {
        let (before, apps) = (self.progress(), self.apps.iter().step_by(10));
        let pods: usize = apps.clone().map(|app| app.replicas).sum();
        let patch =
            json!({"spec": {"template": {"metadata": {"annotations": {"example.com/version": "2"}}}}});
        for_each(apps, WRITES_IN_FLIGHT, async |app| {
            let path = format!("{}/{}", deployments(&app.namespace()), app.name());
            self.user.call("PATCH deployments", Request::json(Method::PATCH, path, &patch)?).await.map(drop)
        })
        .await?;
        self.wait_until(|now| {
            now.started_pods >= before.started_pods + pods && now.removed_pods >= before.removed_pods + pods
        })
        .await;
        Ok(pods)
    }

    /// The flood's own latencies and 429s are the server's defence, so they are not in the statistics.
    async fn flood(&self) -> Result<Value> {
        let resource = if self.apps.is_empty() { "nodes" } else { "pods" };
        let client = |server| connect(&self.context, &self.context.work, "flooder", USERS_GROUP, server);
        let clients = (0..FLOOD_CONNECTIONS).map(client).collect::<Result<Vec<_>>>()?;
        let (counts, mut tasks) =
            (Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]), JoinSet::<()>::new());
        for client in clients.into_iter().cycle().take(FLOOD_LISTS_IN_FLIGHT) {
            let (request, counts) =
                (Request::get(format!("/api/v1/{resource}?limit={FLOOD_PAGE_SIZE}")), counts.clone());
            tasks.spawn(async move {
                let ([served, refused], mut backoff) = (&*counts, BACKOFF);
                loop {
                    match client.drain(&request).await {
                        Ok(()) => _ = served.fetch_add(1, Ordering::Relaxed),
                        Err(failure) if failure.is_throttled() => {
                            refused.fetch_add(1, Ordering::Relaxed);
                            failure.wait(&mut backoff).await;
                        }
                        Err(failure) => client.back_off(&request, failure, &mut backoff).await,
                    }
                }
            });
        }
        sleep(self.context.config.lease_interval).await;
        tasks.shutdown().await;
        let [served, refused] = counts.each_ref().map(|count| count.load(Ordering::Relaxed));
        Ok(json!({"units": served, "refused": refused}))
    }

    async fn recover(&self) -> Result<Value> {
        let nodes = self.context.config.nodes;
        let before = {
            let mut progress = self.context.statistics.progress();
            (progress.restarts, progress.renewed_leases) = (progress.restarts + 1, 0);
            *progress
        };
        self.wait_until(|now| now.closed_watches == 0).await;
        let reconnected_at = self.progress().reconnected_at;
        // It needs the controllers and the scheduler, whose start is part of this phase's cost.
        let probe = workload::deployment(&format!("restart-{}", before.restarts), 1, workload::pod_spec(10));
        self.user.create("POST deployments", deployments(PROBE_NAMESPACE), &probe).await?;
        self.wait_until(|now| now.started_pods > before.started_pods && now.renewed_leases == nodes).await;
        Ok(
            json!({"units": nodes, "secondsSinceReconnected": reconnected_at.map(|at| at.elapsed().as_secs_f64())}),
        )
    }

    async fn delete(&self) -> Result<usize> {
        let (namespaces, pods) =
            (workload::namespaces(&self.apps), self.apps.iter().map(|app| app.replicas).sum());
        let (before, path) = (self.progress(), |name: &String| format!("/api/v1/namespaces/{name}"));
        for_each(&namespaces, WRITES_IN_FLIGHT, async |name| {
            self.user
                .call("DELETE namespaces", Request::json(Method::DELETE, path(name), &json!({}))?)
                .await
                .map(drop)
        })
        .await?;
        self.wait_until(|now| now.removed_pods >= before.removed_pods + pods).await;
        for_each(&namespaces, 1, |name| self.wait_for_object("GET namespaces", path(name), false)).await?;
        Ok(pods)
    }
}
