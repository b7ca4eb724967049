//! The kubelet's HTTPS server: logs, exec, attach, port-forward, pod lists and metrics.
//!
//! Every request is authenticated and authorized before it is handled. The paths are upstream's.

mod auth;
mod logs;
mod metrics;
mod recording;
mod stream;
mod system_logs;
mod tls;
pub mod volume_stream;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::Read as _;
use api::core::v1::Pod;
use apimachinery::percent;
use bytes::Bytes;
use client::Client;
use component_base::endpoints::TlsSource;
use futures::FutureExt as _;
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::pki_types::CertificateDer;
use shedding::{Pool, Share, Stream};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tree::{Value, json};

use crate::config::Config;
use crate::context::Context;
use crate::pods::Pods;
use crate::stats::usage;
use auth::Auth;
pub use logs::options as log_options;
pub use tls::TlsError;

pub type Body = UnsyncBoxBody<Bytes, std::io::Error>;

/// The idle timeout of an HTTP/1 connection (upstream's `IdleTimeout`), and the maximum lifetime of a
/// connection without an authorized request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// A server that is ready to run.
pub struct Server {
    listener: TcpListener,
    tls: Arc<tls::Tls>,
    auth: Auth,
}

struct ServerState {
    context: Arc<Context>,
    pods: Pods,
    tls: Arc<tls::Tls>,
    auth: Auth,
    rates: tokio::sync::Mutex<usage::Rates>,
}

fn full(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let body = Full::new(body.into()).map_err(|never| match never {}).boxed_unsync();
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static(content_type));
    response
}

/// A plain text response.
fn text(status: StatusCode, body: impl Into<String>) -> Response<Body> {
    full(status, "text/plain; charset=utf-8", body.into())
}

fn method_not_allowed() -> Response<Body> {
    text(StatusCode::METHOD_NOT_ALLOWED, "405: Method Not Allowed")
}

fn json_of(value: &Value) -> Response<Body> {
    full(StatusCode::OK, "application/json", value.to_string())
}

impl Server {
    pub fn build(config: &Config, listener: TcpListener, client: Client) -> Result<Server, TlsError> {
        Ok(Server { listener, tls: Arc::new(tls::Tls::build(config)?), auth: Auth::new(config, client) })
    }

    pub fn tls(&self) -> TlsSource {
        let tls = self.tls.clone();
        Arc::new(move || tls.config())
    }

    pub fn address(&self) -> SocketAddr {
        self.listener.local_addr().unwrap_or_else(|_| SocketAddr::from(([0, 0, 0, 0], 0)))
    }

    /// Serves until `shutdown`.
    pub async fn run(self, context: Arc<Context>, pods: Pods, shutdown: CancellationToken) {
        let Server { listener, tls, auth } = self;
        let shared = Arc::new(ServerState { context, pods, tls, auth, rates: Default::default() });
        let pool = Pool::new(Share::KUBELET.capacity());
        while let Some(stream) = shutdown.run_until_cancelled(pool.accept(&listener)).await {
            let serve = stream.usage().until_shed(connection(stream, shared.clone()));
            tokio::spawn(shutdown.clone().run_until_cancelled_owned(serve));
        }
    }
}

async fn connection(stream: Stream, shared: Arc<ServerState>) {
    let usage = stream.usage();
    let tls = shared.tls.config();
    let handshake = tokio::time::timeout(Duration::from_secs(10), ::tls::accept(&tls, stream));
    let Ok(Ok(stream)) = handshake.await else { return };
    let chain = Arc::new(stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec());
    let is_known = Arc::new(AtomicBool::new(false));
    let service = service_fn(|request| {
        let (shared, chain, is_known) = (shared.clone(), chain.clone(), is_known.clone());
        let (head, in_use) = (http_plumbing::server::Head::of(&request), usage.request());
        async move {
            let response = respond(request, &shared, &chain, &is_known).await;
            Ok::<_, Infallible>(in_use.until_sent(head.fit(response)))
        }
    });
    let mut builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT);
    let served = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    let unauthorized_timeout = async {
        tokio::time::sleep(IDLE_TIMEOUT).await;
        if is_known.load(Ordering::Relaxed) {
            std::future::pending().await
        }
    };
    tokio::select! {
        biased;
        ended = served => drop(ended.inspect_err(|error| tracing::debug!("connection closed: {error}"))),
        () = unauthorized_timeout => {}
    }
}

async fn respond(
    request: Request<Incoming>,
    shared: &ServerState,
    chain: &[CertificateDer<'static>],
    is_known: &AtomicBool,
) -> Response<Body> {
    let node = &shared.context.config.node_name;
    let certificate = shared.tls.judge(chain, shared.context.clock.now());
    match shared.auth.check(&request, certificate, node).await {
        Ok(()) => {
            is_known.store(true, Ordering::Relaxed);
            route(request, shared).await
        }
        Err(refusal) => text(refusal.status, refusal.text),
    }
}

async fn route(request: Request<Incoming>, shared: &ServerState) -> Response<Body> {
    let path = request.uri().path().to_owned();
    let mut parts = path.split('/').skip(1);
    let first = parts.next().unwrap_or_default();
    let rest: Vec<&str> = parts.filter(|p| !p.is_empty()).collect();
    let get = request.method() == Method::GET;
    match (first, rest.as_slice()) {
        ("healthz", _) if get => healthz(&shared.context),
        ("pods", []) if get => pods(shared),
        ("runningpods", []) if get => running_pods(shared).await,
        ("containerLogs", [namespace, pod, container]) if get => {
            logs::respond(&request, shared, namespace, pod, container).await
        }
        ("containerLogs" | "pods" | "runningpods", _) if !get => method_not_allowed(),
        ("logs" | "exec" | "attach" | "portForward", _) if !get && request.method() != Method::POST => {
            method_not_allowed()
        }
        ("logs", _) => system_logs::respond(shared.context.config.system_log_dir.as_deref(), &path),
        // Upstream ignores the UID for exec.
        ("exec", [namespace, pod, container] | [namespace, pod, _, container]) => {
            stream::exec(request, shared, namespace, pod, container).await
        }
        ("attach", [namespace, pod, container]) => {
            stream::attach(request, shared, namespace, pod, None, container).await
        }
        ("attach", [namespace, pod, uid, container]) => {
            stream::attach(request, shared, namespace, pod, Some(uid), container).await
        }
        ("portForward", [namespace, pod]) => {
            stream::port_forward(request, shared, namespace, pod, None).await
        }
        ("portForward", [namespace, pod, uid]) => {
            stream::port_forward(request, shared, namespace, pod, Some(uid)).await
        }
        _ if path == volume_stream::PATH => volume_stream::respond(request, &shared.context),
        ("metrics", []) if get => metrics::respond(shared).await,
        ("metrics", ["cadvisor"]) if get => metrics::cadvisor(shared).await,
        ("metrics", ["slis"]) if get => {
            full(StatusCode::OK, metrics::TEXT, shared.context.metrics.render_slis())
        }
        ("metrics", ["probes"]) if get => metrics::probes(shared),
        ("metrics", ["resource"]) if get => metrics::resource(shared),
        ("stats", ["summary"]) if get => {
            let query = query(request.uri());
            let is_set = |name: &str| query.iter().any(|(key, value)| key == name && value == "true");
            match is_set("for_recording") {
                true => recording::respond(shared).await,
                false => metrics::summary(shared, is_set("only_cpu_and_memory")).await,
            }
        }
        ("stats", ["volumes", name]) if get => metrics::local_volume(shared, name, request.uri()).await,
        ("configz", []) if get => configz(shared),
        _ => text(StatusCode::NOT_FOUND, "404 page not found\n"),
    }
}

fn list(pods: Vec<Pod>) -> Response<Body> {
    let item = |pod: Pod| {
        let mut value = pod.to_tree().unwrap_or_default();
        if let Some(object) = value.as_object_mut() {
            // List items have no `kind` and `apiVersion`.
            object.remove("apiVersion");
            object.remove("kind");
        }
        value
    };
    let items: Vec<_> = pods.into_iter().map(item).collect();
    json_of(&json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items}))
}

/// `/pods`: the pods bound to this node, with the kubelet's current status.
fn pods(shared: &ServerState) -> Response<Body> {
    list(shared.pods.list().iter().map(crate::worker::Handle::pod_with_status).collect())
}

/// `/runningpods`: the pods that run in the runtime, desired or not.
async fn running_pods(shared: &ServerState) -> Response<Body> {
    let overview = match shared.context.runtime.overview().await {
        Ok(overview) => overview,
        Err(error) => return text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    };
    let running = overview.into_iter().filter(|(_, pod)| pod.sandboxes.values().any(|ready| *ready));
    let pod = |(uid, seen): (String, crate::runtime::Overview)| {
        let mut pod = Pod::default();
        pod.metadata.uid = Some(uid);
        pod.metadata.name = Some(seen.name);
        pod.metadata.namespace = Some(seen.namespace);
        pod.spec = Some(Default::default());
        pod
    };
    list(running.map(pod).collect())
}

/// `/configz`: the part of the configuration that clients read.
fn configz(shared: &ServerState) -> Response<Body> {
    let c = &shared.context.config;
    json_of(&json!({"kubeletconfig": {
        "kind": "KubeletConfiguration",
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "address": c.address,
        "port": c.port,
        "readOnlyPort": c.read_only_port,
        "clusterDomain": c.cluster_domain,
        "clusterDNS": c.cluster_dns,
        "maxPods": c.max_pods,
        "cgroupDriver": shared.context.cgroups.tree().driver().to_string(),
        "cgroupRoot": c.cgroup_root,
        "cgroupsPerQOS": c.cgroups_per_qos,
        "cpuCFSQuota": c.cpu_cfs_quota,
        "containerRuntimeEndpoint": c.container_runtime_endpoint,
        "staticPodPath": c.static_pod_path,
        "staticPodURL": c.static_pod_url.as_ref().map(ToString::to_string),
        "serverTLSBootstrap": c.server_tls_bootstrap,
        "kubeletCgroups": c.kubelet_cgroups,
        "systemCgroups": c.system_cgroups,
        "maxParallelImagePulls": c.max_parallel_image_pulls,
        "resolvConf": c.resolver_config,
        "serializeImagePulls": c.serialize_image_pulls,
        "nodeLeaseDurationSeconds": c.node_lease_duration.as_secs(),
        "seccompDefault": c.seccomp_default,
        "podLogsDir": c.pod_logs_dir,
        "memoryThrottlingFactor": c.memory_qos.throttling_factor,
        "memoryReservationPolicy": if c.memory_qos.reserves_requests { "TieredReservation" } else { "None" },
    }}))
}

fn healthz(context: &Context) -> Response<Body> {
    context.metrics.count_health_check();
    let reply = component_base::endpoints::Reply::health(context.tasks.registry());
    reply.response().map(|body| body.map_err(|never| match never {}).boxed_unsync())
}

/// Serves `/healthz` without TLS or authentication. It is bound to the loopback address.
pub async fn health(listener: TcpListener, context: Arc<Context>, shutdown: CancellationToken) {
    let handle = move |request: Request<Incoming>| {
        std::future::ready(Ok::<_, Infallible>(match request.uri().path() {
            "/healthz" => healthz(&context),
            _ => text(StatusCode::NOT_FOUND, "404 page not found\n"),
        }))
    };
    let pool = &component_base::endpoints::CONNECTIONS;
    while let Some(stream) = shutdown.run_until_cancelled(pool.accept(&listener)).await {
        let (http, usage) = (hyper::server::conn::http1::Builder::new(), stream.usage());
        tokio::spawn(
            usage.until_shed(http.serve_connection(TokioIo::new(stream), service_fn(handle.clone()))).boxed(),
        );
    }
}

/// The query of a request, decoded.
pub fn query(uri: &http::Uri) -> Vec<(String, String)> {
    let pairs = uri.query().unwrap_or_default().split('&').filter(|p| !p.is_empty());
    pairs
        .map(|p| {
            let (k, v) = p.split_once('=').unwrap_or((p, ""));
            (percent::decode(k, true), percent::decode(v, true))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn queries_are_decoded() {
        let uri: http::Uri =
            "/x?command=sh&command=-c&command=echo%20a%2Bb+c&tty&bad=%zz%+5".parse().expect("a uri");
        let got: Vec<String> = super::query(&uri).into_iter().map(|(k, v)| format!("{k}={v}")).collect();
        assert_eq!(got, ["command=sh", "command=-c", "command=echo a+b c", "tty=", "bad=%zz% 5"]);
    }
}
