//! Gives each component of the node its own metrics endpoint, on upstream's port, while something asks for it
//! (docs/decisions/0044-monitoring.md).
//!
//! ```text
//! the node annotates its Node with its endpoints
//! the endpoint controllers add them to the Services that select the components
//! the node opens each port that an EndpointSlice lists
//! ```

mod access;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::core::v1::Node;
use api::discovery::v1::EndpointSlice;
use client::{Client, Event, Informer, Object as _, Patch, SharedInformers};
use component_base::endpoints::{self, Peer, Reply, Scheme, Service, TlsSource};
use controllers::built_in_components::{ANNOTATION, Component, NAMESPACE};
use http::{Method, Request, StatusCode};
use machine::configs::monitoring::MonitoringConfig;
use machine::problems::{Problem, Problems};
use tasks::Tasks;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::DropGuard;
use traffic::Traffic;

use crate::component_metrics::ControlPlaneMetrics;
use access::Access;
use plan::Port;

const RETRY: Duration = Duration::from_secs(3);
const API_TIMEOUT: Duration = Duration::from_secs(15);
const SUBJECT: &str = "metrics ports";

/// What the kubelet lends to these ports.
pub struct NodeIdentity {
    pub name: String,
    pub client: Client,
    pub tls: TlsSource,
}

/// Where the metrics come from.
pub struct Sources {
    /// Only on a server.
    pub control_plane: Option<Arc<ControlPlaneMetrics>>,
    pub proxy: components::proxy::health::ProxyMetrics,
    /// Where the proxy serves its metrics itself.
    pub proxy_port: Option<SocketAddr>,
    pub traffic: Traffic,
}

impl Sources {
    /// `None` while the component does not run.
    async fn page(&self, component: Component) -> Option<String> {
        let control_plane = self.control_plane.as_deref();
        match component {
            Component::Etcd => Some(control_plane?.store.get()?.page()),
            Component::ControllerManager => Some(control_plane?.controllers.page("kube-controller-manager")),
            Component::Scheduler => Some(control_plane?.scheduler.page("kube-scheduler")),
            Component::Proxy => Some(self.proxy.page()),
            Component::Dns => {
                let page = exposition::filter_families(&self.traffic.metrics().await, is_of_dns_port);
                Some(page).filter(|page| !page.is_empty())
            }
        }
    }
}

/// Of the traffic process's families, the kubelet's `/metrics` has all others.
pub fn is_of_dns_port(family: &str) -> bool {
    family.starts_with("coredns_")
}

struct Monitoring {
    config: MonitoringConfig,
    node: NodeIdentity,
    sources: Sources,
    access: Access,
    problems: Problems,
    nodes: Informer<Node>,
    slices: Informer<EndpointSlice>,
    ports_changed: Arc<Notify>,
    node_changed: Arc<Notify>,
}

/// The caller starts the informers.
pub fn start(
    config: MonitoringConfig,
    node: NodeIdentity,
    sources: Sources,
    informers: &SharedInformers,
    problems: Problems,
    tasks: &Tasks,
) {
    let (nodes, slices) = (informers.get::<Node>(), informers.get::<EndpointSlice>());
    let (ports_changed, node_changed) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (name, both) = (node.name.clone(), [ports_changed.clone(), node_changed.clone()]);
    nodes.add_handler(move |event| {
        let is_same = matches!(event, Event::Updated { old, new }
            if old.spec == new.spec && old.metadata.annotations == new.metadata.annotations);
        if event.object().name() == name && !is_same {
            both.iter().for_each(|changed| changed.notify_one());
        }
    });
    let changed = ports_changed.clone();
    slices.add_handler(move |event| {
        let matters = |slice: &EndpointSlice| {
            slice.metadata.namespace.as_deref() == Some(NAMESPACE)
                && plan::components_of(slice).next().is_some()
        };
        if matters(event.object()) || matches!(event, Event::Updated { old, .. } if matters(old)) {
            changed.notify_one();
        }
    });
    let access = Access::new(node.client.clone());
    let this = Arc::new(Monitoring {
        config,
        node,
        sources,
        access,
        problems,
        nodes,
        slices,
        ports_changed,
        node_changed,
    });
    tasks.restarting("metrics-ports", move |tasks| {
        let this = this.clone();
        async move {
            tokio::join!(this.keep_annotation(), this.keep_ports(&tasks));
        }
    });
}

impl Monitoring {
    fn own_node(&self) -> Option<Arc<Node>> {
        self.nodes.store().get("", &self.node.name)
    }

    async fn keep_annotation(&self) {
        loop {
            if let Some(node) = self.own_node()
                && let Some(address) = plan::address(&self.config, &node)
                && let value = plan::annotation(&self.config, address)
                && node.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION)) != Some(&value)
            {
                let patch = Patch::Merge(tree::json!({"metadata": {"annotations": {ANNOTATION: value}}}));
                let write = self.node.client.patch_without_response::<Node>("", &self.node.name, &patch, "");
                if !matches!(timeout(API_TIMEOUT, write).await, Ok(Ok(()))) {
                    sleep(RETRY).await;
                    continue;
                }
            }
            self.node_changed.notified().await;
        }
    }

    fn desired_ports(&self) -> BTreeSet<Port> {
        let address = self.own_node().and_then(|node| plan::address(&self.config, &node));
        let mut ports = plan::listed(&self.config, address, &self.slices.store().list_namespace(NAMESPACE));
        if let Some(metrics) = &self.sources.control_plane {
            let is_listed = ports.iter().any(|(component, _)| *component == Component::Scheduler);
            metrics.is_scheduler_listed.store(is_listed, Ordering::Relaxed);
        }
        ports.extend(&self.config.always_open);
        let is_open_already = |(component, ip): &Port| {
            let covers = |it: SocketAddr| {
                it.port() == component.port() && (it.ip().is_unspecified() || it.ip() == *ip)
            };
            self.sources.proxy_port.is_some_and(covers)
        };
        ports.retain(|port| !is_open_already(port));
        ports
    }

    async fn keep_ports(self: &Arc<Self>, tasks: &Tasks) {
        let (mut open, mut reported) = (BTreeMap::<Port, DropGuard>::new(), Vec::new());
        loop {
            let (desired, mut failures) = (self.desired_ports(), Vec::new());
            open.retain(|port, _| desired.contains(port));
            for port @ (component, ip) in desired.iter().copied() {
                if open.contains_key(&port) {
                    continue;
                }
                let address = SocketAddr::new(ip, component.port());
                match linux::tcp::bind(address).await {
                    Ok(listener) => {
                        let ((tasks, guard), scheme) =
                            (tasks.scoped(), Scheme::Either(self.node.tls.clone()));
                        tasks.vital(
                            &address.to_string(),
                            endpoints::serve(listener, scheme, self.service(port)),
                        );
                        open.insert(port, guard);
                    }
                    // The bridge has yet to get its address. A lost node IP is a problem of its own.
                    Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {}
                    Err(error) => failures.push(format!("listening on {address}: {error}")),
                }
            }
            if failures != reported {
                self.report(&failures);
                reported = failures;
            }
            tokio::select! {
                () = self.ports_changed.notified() => {}
                () = sleep(RETRY), if open.len() < desired.len() => {}
            }
        }
    }

    fn report(&self, failures: &[String]) {
        if failures.is_empty() {
            return self.problems.clear(SUBJECT);
        }
        let remedy = "stop the program that has the port; until then, Prometheus does not get these metrics";
        self.problems.report(&Problem::warning(SUBJECT, failures.join("; "), remedy));
    }

    fn service(self: &Arc<Self>, port: Port) -> Service {
        let this = self.clone();
        Arc::new(move |request, peer| {
            let this = this.clone();
            Box::pin(async move {
                this.respond(port, request, peer).await.map_or_else(Reply::error, Reply::metrics)
            })
        })
    }

    async fn respond(
        &self,
        (component, ip): Port,
        request: Request<()>,
        peer: Peer,
    ) -> Result<String, StatusCode> {
        if request.uri().path() != "/metrics" {
            return Err(StatusCode::NOT_FOUND);
        }
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return Err(StatusCode::METHOD_NOT_ALLOWED);
        }
        self.access.check((component, self.config.node_ips.contains(&ip)), &request, &peer).await?;
        self.sources.page(component).await.ok_or(StatusCode::SERVICE_UNAVAILABLE)
    }
}
