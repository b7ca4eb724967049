//! Gives each component of the machine its own metrics endpoint, on upstream's port, while something asks for it
//! (docs/decisions/0044-monitoring.md).
//!
//! ```text
//! the node annotates its Node with its endpoints
//! the endpoint controllers add them to the Services that select the components
//! the node opens each port that an EndpointSlice lists
//! ```

mod access;
mod nodeless;
mod plan;
mod witness;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::core::v1::Node;
use api::discovery::v1::EndpointSlice;
use arc_swap::ArcSwap;
use client::{Client, Event, Informer, Object as _, Patch, SharedInformers};
use component_base::endpoints::{self, Peer, Reply, Scheme, Service, TlsSource};
use controllers::built_in_components::{ANNOTATION, Component, NAMESPACE};
use http::{Method, Request, StatusCode, header};
use machine::configs::monitoring::MonitoringConfig;
use settings::problems::{Problem, Problems};
use tasks::Tasks;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::DropGuard;
use traffic::Traffic;

use crate::control_plane::Admin;
use access::Access;
use plan::Port;

pub use witness::start as start_on_witness;

const RETRY: Duration = Duration::from_secs(3);
const API_TIMEOUT: Duration = Duration::from_secs(15);
const SUBJECT: &str = "metrics ports";

/// What the kubelet lends to these ports. A server without one has the same credentials.
pub struct NodeIdentity {
    pub name: String,
    pub client: Client,
    pub tls: TlsSource,
}

/// Where the metrics come from.
pub struct Sources {
    /// Only on a server.
    pub admin: Option<Admin>,
    /// Only on a node.
    pub node: Option<NodeSources>,
}

pub struct NodeSources {
    pub proxy: components::proxy::health::ProxyMetrics,
    /// Where the proxy serves its metrics itself.
    pub proxy_port: Option<SocketAddr>,
    pub traffic: Traffic,
}

impl Sources {
    /// `None` while the component does not run.
    async fn page(&self, component: Component) -> Option<String> {
        let (control_plane, node) = (self.admin.as_ref().map(|admin| &admin.metrics), self.node.as_ref());
        match component {
            Component::Etcd => Some(control_plane?.store.get()?.page()),
            Component::ControllerManager => Some(control_plane?.controllers.page("kube-controller-manager")),
            Component::Scheduler => Some(control_plane?.scheduler.page("kube-scheduler")),
            Component::Proxy => Some(node?.proxy.page()),
            Component::Dns => {
                let page = exposition::filter_families(&node?.traffic.metrics().await, is_of_dns_port);
                Some(page).filter(|page| !page.is_empty())
            }
        }
    }

    /// `None` on a worker, with an external etcd, and until the store is open.
    fn store(&self) -> Option<&etcd::Store> {
        Some(&self.admin.as_ref()?.metrics.store.get()?.store)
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
    /// For the components with a listed port on the node IP, this node's address in the pod network.
    redirects: ArcSwap<BTreeMap<Component, IpAddr>>,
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
    if let Some(admin) = &sources.admin {
        nodeless::start(&config, &node.name, admin, informers, tasks);
    }
    let access = Access::new(node.client.clone());
    let this = Arc::new(Monitoring {
        config,
        node,
        sources,
        access,
        problems,
        nodes,
        slices,
        redirects: ArcSwap::default(),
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
            if let Some(node) = self.own_node().filter(|_| self.config.is_node)
                && let Some(address) = plan::address(&self.config, Some(&*node))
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
        let address = plan::address(&self.config, self.own_node().as_deref());
        let mut ports = plan::listed(&self.config, address, &self.slices.store().list_namespace(NAMESPACE));
        let in_pod_network = || match self.config.has_bridge {
            true => address,
            false => machine::node_address::within(self.config.pod_cidr),
        };
        let masqueraded = plan::masqueraded(&self.config, &ports).into_iter();
        let redirects = ordered::btree_map(masqueraded.filter_map(|it| Some((it, in_pod_network()?))));
        ports.extend(redirects.clone());
        self.redirects.store(Arc::new(redirects));
        if let Some(Admin { metrics, .. }) = &self.sources.admin {
            let is_listed = ports.iter().any(|(component, _)| *component == Component::Scheduler);
            metrics.is_scheduler_listed.store(is_listed, Ordering::Relaxed);
        }
        ports.extend(&self.config.always_open);
        let is_open_already = |(component, ip): &Port| {
            let covers = |it: SocketAddr| {
                it.port() == component.port() && (it.ip().is_unspecified() || it.ip() == *ip)
            };
            self.sources.node.as_ref().and_then(|node| node.proxy_port).is_some_and(covers)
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
                report(&self.problems, &failures);
                reported = failures;
            }
            tokio::select! {
                () = self.ports_changed.notified() => {}
                () = sleep(RETRY), if open.len() < desired.len() => {}
            }
        }
    }

    fn service(self: &Arc<Self>, port: Port) -> Service {
        let this = self.clone();
        Arc::new(move |request, peer| {
            let this = this.clone();
            Box::pin(async move { this.respond(port, request, peer).await.unwrap_or_else(Reply::error) })
        })
    }

    async fn respond(&self, port: Port, request: Request<()>, peer: Peer) -> Result<Reply, StatusCode> {
        check_path(&request)?;
        let (component, client) = (port.0, peer.address.ip().to_canonical());
        if request.headers().contains_key(header::AUTHORIZATION) {
            self.access.check_token(&request, &peer).await?;
        } else if !component.is_scraped_without_token() {
            return Err(StatusCode::UNAUTHORIZED);
        } else if let Some(endpoint) = self.redirect(port, client) {
            return Ok(Reply::metrics_at(endpoint));
        } else if let Err(status) = self.access.check_address(client).await {
            // Without a pod network, a machine cannot tell one masqueraded pod from another.
            let store = self.sources.store().filter(|_| !self.config.is_node);
            return store.map(witness::health).ok_or(status);
        }
        self.sources.page(component).await.map(Reply::metrics).ok_or(StatusCode::SERVICE_UNAVAILABLE)
    }

    /// A pod reaches the IP of another node with the address of its own node. At the result, it has its own.
    fn redirect(&self, (component, ip): Port, client: IpAddr) -> Option<SocketAddr> {
        let is_its_node = |node: &Arc<Node>| node.name() != self.node.name && plan::has_address(node, client);
        if !self.config.node_ips.contains(&ip) || !self.nodes.store().list().iter().any(is_its_node) {
            return None;
        }
        let address = self.redirects.load().get(&component).copied();
        if address.is_none() {
            // Another CNI plugin may have added its address meanwhile.
            self.ports_changed.notify_one();
        }
        Some(SocketAddr::new(address?, component.port()))
    }
}

fn check_path(request: &Request<()>) -> Result<(), StatusCode> {
    if request.uri().path() != "/metrics" {
        return Err(StatusCode::NOT_FOUND);
    }
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    if is_read { Ok(()) } else { Err(StatusCode::METHOD_NOT_ALLOWED) }
}

/// Reports the ports that cannot be opened, or clears the report.
fn report(problems: &Problems, failures: &[String]) {
    if failures.is_empty() {
        return problems.clear(SUBJECT);
    }
    let remedy = "stop the program that has the port; until then, Prometheus does not get these metrics";
    problems.report(&Problem::warning(SUBJECT, failures.join("; "), remedy));
}
