//! The running cluster of this server, as its administrator reaches it: the API, and the volumes of each node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use api::coordination::v1::Lease;
use api::core::v1::{Namespace, Node, Taint};
use backup::plan::Objects;
use backup::{Agent, Connection};
use bytes::Bytes;
use client::{Client, HttpTransport, Kind, ListParams, Patch, Secret, optional};
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};
use hyper_util::rt::TokioIo;
use kubelet::local_path::PROVISIONER;
use pki::issue::CertKeyPair;
use settings::data_dir::pid_file;
use settings::{Directory, Role, Settings};
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tree::json;

use super::admin_proof;
use super::host::NodeHost;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_ERROR_BYTES: usize = 4096;
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

/// The settings of a server that is running.
pub fn check_source(directory: &Directory) -> Result<Settings> {
    let root = directory.root.display();
    let settings = directory.settings()?.with_context(|| format!("no cluster in {root}"))?;
    ensure!(settings.role() == Role::Server, "this machine is not a server: run the command on one");
    ensure!(pid_file::running(&directory.pid_file())?.is_some(), "the cluster in {root} is not running");
    Ok(settings)
}

/// Polls until `check` returns `true`. Its errors count only once the time is up.
pub fn wait_until(what: &str, timeout: Duration, mut check: impl FnMut() -> Result<bool>) -> Result<()> {
    let begin = Instant::now();
    loop {
        match check() {
            Ok(true) => return Ok(()),
            Ok(false) if begin.elapsed() > timeout => bail!("waiting until {what}: {timeout:?} have passed"),
            Err(error) if begin.elapsed() > timeout => {
                return Err(error.context(format!("waiting until {what}")));
            }
            _ => std::thread::sleep((begin.elapsed() / 10).clamp(MAX_POLL_INTERVAL / 25, MAX_POLL_INTERVAL)),
        }
    }
}

pub fn is_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

pub fn kubelet_address(node: &Node) -> Option<SocketAddr> {
    let status = node.status.as_ref()?;
    let ip = status.addresses.as_ref()?.iter().find(|address| address.type_ == "InternalIP")?;
    let port = status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port;
    Some(SocketAddr::new(ip.address.parse().ok()?, port.try_into().ok()?))
}

/// All methods block.
pub struct Cluster {
    pub(super) host: NodeHost,
    pub(super) client: Client,
    transport: Arc<HttpTransport>,
    credentials: (Option<Secret>, Option<Secret>),
    /// Its thread keeps the connections going between calls.
    runtime: Runtime,
}

impl Cluster {
    /// `guard_command` calls [`backup::pause::run_guard`].
    pub fn connect(directory: &Directory, guard_command: fn() -> Command) -> Result<Cluster> {
        let host = NodeHost::new(directory, check_source(directory)?, guard_command);
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let access = machine::admin_kubeconfig::access(directory)?;
        let credentials = (access.client_certificate.clone(), access.client_key.clone());
        let transport = Arc::new(runtime.block_on(async { HttpTransport::for_downloads(access) })?);
        let client = Client::new(transport.clone(), "corten-backup");
        Ok(Cluster { host, client, transport, credentials, runtime })
    }

    /// From now on, this process outlasts Ctrl-C and the loss of its terminal. tokio never removes its handlers.
    pub(super) fn ignore_terminal_signals(&self) -> Result<()> {
        let _context = self.runtime.enter();
        [SignalKind::interrupt(), SignalKind::hangup()]
            .into_iter()
            .try_for_each(|kind| signal(kind).map(drop))
            .context("handling signals")
    }

    pub(super) fn own_node(&self) -> &str {
        &self.host.settings.node_name
    }

    pub(super) fn call<T>(
        &self,
        request: impl Future<Output = Result<T, client::Error>>,
    ) -> Result<T, client::Error> {
        let response = self.runtime.block_on(async { tokio::time::timeout(REQUEST_TIMEOUT, request).await });
        response.unwrap_or_else(|_| Err(client::Error::request("the API server does not respond")))
    }

    pub(super) fn get<K: Kind>(&self, namespace: &str, name: &str) -> Result<Option<K>> {
        optional(self.call(self.client.get(namespace, name)))
            .with_context(|| format!("reading {} {name}", K::KIND))
    }

    pub(super) fn list<K: Kind>(&self, namespace: &str, params: &ListParams) -> Result<Vec<K>> {
        let list = self.call(self.client.list(namespace, params));
        Ok(list.with_context(|| format!("listing each {}", K::KIND))?.items)
    }

    /// What a repository knows the cluster by. Unlike the cluster's ID, it stays the same after a restore.
    pub(super) fn identity(&self) -> Result<String> {
        let system = self.get::<Namespace>("", "kube-system")?;
        system.and_then(|system| system.metadata.uid).context("there is no namespace kube-system")
    }

    pub(super) fn objects(&self) -> Result<Objects> {
        let all = &ListParams::default();
        Ok(Objects {
            // Before the volumes, which then include that of each bound claim.
            claims: self.list("", all)?,
            volumes: self.list("", all)?,
            classes: self.list("", all)?,
            nodes: self.list("", all)?,
            pods: self.list("", all)?,
            provisioner: PROVISIONER,
        })
    }

    /// Opens a volume stream. The API server uses the node's tunnel, if there is one.
    pub(super) fn agent(&self, node: &str) -> Result<Agent> {
        if node == self.own_node() {
            return Agent::local(self.host.clone());
        }
        let connect = || {
            let opened = self
                .runtime
                .block_on(async { tokio::time::timeout(CONNECT_TIMEOUT, self.upgrade(node)).await });
            let mut connection = opened.map_err(|_| anyhow!("it does not respond"))??;
            let read = |secret: &Option<Secret>| {
                let bytes =
                    secret.as_ref().context("admin.conf has no client certificate")?.read("admin.conf")?;
                anyhow::Ok(String::from_utf8(bytes)?)
            };
            let credentials =
                CertKeyPair { certificate: read(&self.credentials.0)?, key: read(&self.credentials.1)? };
            admin_proof::prove(&mut connection, &credentials, node).map(|()| Agent::new(connection))
        };
        connect().with_context(|| format!("connecting to node {node}"))
    }

    async fn upgrade(&self, node: &str) -> Result<Connection> {
        // The name may come from a PersistentVolume, and must stay one segment of the path.
        let is_name = node.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte));
        ensure!(is_name && !node.starts_with('.'), "that is not a node's name");
        let request = Request::post(format!("/api/v1/nodes/{node}/proxy{}", kubelet::VOLUME_STREAM_PATH))
            .header(header::USER_AGENT, "corten-backup")
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, backup::PROTOCOL);
        let response = self.transport.send_upgrade(request.body(Bytes::new())?).await?;
        let status = response.status();
        if status == StatusCode::SWITCHING_PROTOCOLS {
            return Connection::through(TokioIo::new(hyper::upgrade::on(response).await?));
        }
        let body = Limited::new(response.into_body(), MAX_ERROR_BYTES).collect().await;
        let body = body.map(|body| body.to_bytes()).unwrap_or_default();
        match serde_json::from_slice::<serde_json::Value>(&body).unwrap_or_default()["message"].as_str() {
            Some(message) => bail!("{}", message.replace(char::is_control, " ")),
            None if status == StatusCode::NOT_FOUND => {
                bail!("it does not run this version of Corten: upgrade it")
            }
            None => bail!("its kubelet responds with {status}"),
        }
    }

    /// Waits for each node to renew its Lease, for at most its time. Returns those that have.
    pub(super) fn wait_for_heartbeats(
        &self,
        timeouts: &BTreeMap<String, Duration>,
    ) -> Result<BTreeSet<String>> {
        let versions = || {
            let leases = self.list::<Lease>("kube-node-lease", &ListParams::default())?.into_iter();
            anyhow::Ok(ordered::btree_map(leases.map(|it| (it.metadata.name, it.metadata.resource_version))))
        };
        let (first, begin, mut alive) = (versions()?, Instant::now(), BTreeSet::new());
        while timeouts.iter().any(|(node, timeout)| !alive.contains(node) && begin.elapsed() < *timeout) {
            std::thread::sleep(MAX_POLL_INTERVAL);
            let renewed = versions()?.into_iter().filter(|(name, version)| first.get(name) != Some(version));
            alive.extend(renewed.filter_map(|(name, _)| name));
        }
        Ok(alive)
    }

    /// Does now what the node lifecycle controller would do later, so that no pod is scheduled there meanwhile. Both
    /// are undone if the node returns.
    pub(super) fn mark_unreachable(&self, name: &str) -> Result<()> {
        wait_until(&format!("node {name} is marked unreachable"), REQUEST_TIMEOUT, || {
            if !self.get::<Node>("", name)?.is_some_and(|node| is_ready(&node)) {
                return Ok(true);
            }
            let now = apimachinery::time::format(jiff::Timestamp::now());
            let ready = json!({"type": "Ready", "status": "Unknown", "reason": "NodeStatusUnknown",
                "message": "Kubelet stopped posting node status.", "lastTransitionTime": now});
            let patch = Patch::Strategic(json!({"status": {"conditions": [ready]}}));
            Ok(self.call(self.client.patch_status::<Node>("", name, &patch)).map(|_| true)?)
        })?;
        wait_until(&format!("node {name} is tainted"), REQUEST_TIMEOUT, || {
            let Some(mut node) = self.get::<Node>("", name)?.filter(|node| !is_ready(node)) else {
                return Ok(true);
            };
            let taints = node.spec.get_or_insert_default().taints.get_or_insert_default();
            if !taints.iter().any(|taint| taint.key == UNREACHABLE && taint.effect == "NoSchedule") {
                taints.push(Taint {
                    key: UNREACHABLE.into(),
                    effect: "NoSchedule".into(),
                    ..Taint::default()
                });
                self.call(self.client.update(&node))?;
            }
            Ok(true)
        })
    }
}
