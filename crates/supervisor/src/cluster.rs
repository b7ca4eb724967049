//! Starts and stops everything that `up` runs in this process, in order: a control plane with its node, a worker
//! alone, or a witness.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use addons::storage_class;
use anyhow::{Context, Result, bail};
use apiserver::authentication::request_header;
use client::Client;
use components::apiserver::{Credentials, in_process as apiserver_args};
use components::certificates::authority_files;
use components::parts::Parts;
use components::world::World;
use components::{api_server, datastore};
use controllers::RootCa;
use machine::certificates::rotate::{self, Bundle, CertificateSpec, Identities};
use machine::configs::{self, component_options};
use machine::kubeconfigs::Kubeconfigs;
use machine::resolve::validation;
use machine::settings::options::Feature;
use machine::snapshots::{self, Snapshots, State};
use machine::{Directory, Settings, cluster_record, encryption_file, pod_logs};
use membership::joined_nodes;
use membership::replication::admission::Admission;
use membership::replication::encryption_config::SharedConfig;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::progress::Progress;
use crate::{
    add_ons, control_plane, leases, network, network_status, node, node_metadata, node_ready, runtime, store,
    transport,
};

/// A running cluster. [`Cluster::run`] waits for shutdown, and stops its parts in order.
pub struct Cluster {
    /// `None` on a worker and on a witness.
    server: Option<api_server::ServerHandle>,
    /// `None` on a worker.
    store: Option<datastore::Datastore>,
    /// All tasks that use the API server. The shutdown token ends them.
    parts: TaskTracker,
    failed: tokio::sync::mpsc::Receiver<anyhow::Error>,
}

/// Starts all parts, and waits until the node is Ready or until `shutdown`. If one fails to start, the others
/// are stopped.
pub async fn start(
    directory: &Directory,
    settings: &Settings,
    progress: &Progress,
    shutdown: &CancellationToken,
) -> Result<Cluster> {
    if !settings.is_witness() {
        machine::cgroups::prepare(settings)?;
    }
    let parts = TaskTracker::new();
    let started = match &settings.server {
        None if settings.is_witness() => witness(directory, settings, progress, &parts, shutdown).await,
        None => begin(directory, settings, progress, &parts, shutdown).await,
        Some(server) => join(directory, settings, server, progress, &parts, shutdown).await,
    };
    if started.is_err() {
        shutdown.cancel();
        parts.close();
        parts.wait().await;
    }
    started
}

async fn begin(
    directory: &Directory,
    settings: &Settings,
    progress: &Progress,
    parts: &TaskTracker,
    shutdown: &CancellationToken,
) -> Result<Cluster> {
    let world = World::real();
    let (failure, failed) = tokio::sync::mpsc::channel(8);
    let node_parts = Parts { tracker: parts.clone(), failed: failure, shutdown: shutdown.clone() };

    // containerd takes longest, so it begins first.
    let runtime = runtime::start(directory, settings, &node_parts).await?;

    let mut pki = pki::store::Store::open(&directory.pki())?;
    if let Some(seconds) = settings.certificate_validity {
        pki = pki.with_validity(seconds);
    }
    let wanted = wanted(settings)?;
    let bundle = rotate::ensure(&pki, &wanted, world.clock.now())?;
    let identities = Identities::new(&bundle)?;
    let of_kubelets = pki::identity::CaBundle::new(&bundle.authority.certificate)?;
    let mut kubeconfigs = Kubeconfigs::start(directory, settings, &bundle)?;
    let signing = authority_files(&pki.certificate_path("ca"), &pki.key_path("ca"));

    let opened = store::open(directory, settings, &world, progress, &node_parts).await?;
    cluster_record::refuse_empty_etcd(directory, settings, &opened.store)?;
    if settings.replication.is_some() {
        let shared = SharedConfig::start(directory, settings, &opened.store, &bundle.authority.key).await?;
        let shutdown = shutdown.clone();
        node_parts.spawn_vital("encryption", async move {
            shutdown.run_until_cancelled(shared.run()).await.unwrap_or(Ok(()))
        });
    }
    let admission = Admission::new(directory, settings, &opened.store, node_parts.failed.clone());
    let credentials = Credentials {
        client_authority: Some(bundle.authority.certificate.clone()),
        request_header: Some(front_proxy(&bundle)?),
        token_keys: api_server::TokenKeys::Own {
            signing: bundle.service_account_key.clone(),
            verifying: vec![bundle.service_account_public_key.clone()],
        },
        kubelets: api_server::Kubelets {
            authority: Some(of_kubelets.clone()),
            identity: Some(identities.api_server_kubelet_client.clone()),
        },
    };
    let file = encryption_file::file(directory, settings);
    let encryption =
        api_server::encryption(file.as_deref(), true, settings.etcd.as_ref(), &opened.store, &world).await?;
    let history = crate::history::config(directory, settings)?;
    let built = configs::configure(directory, &apiserver_args::COMPONENT, || {
        let (arguments, identity) = (
            apiserver_args::Arguments::parse(&component_options::api_server(settings))?,
            identities.api_server.clone(),
        );
        arguments.build(credentials, identity, opened.store.clone(), &world, shutdown, |config| {
            config.encryption = encryption;
            config.history = history;
            config.whole = true;
            config.join_handler = Some(admission.handler());
            config.node_tunnels = true;
            config.metrics_api = settings.is_enabled(Feature::Metrics);
            config.aggregator.identity = Some(identities.front_proxy_client.clone());
        })
    });
    let apiserver_args::Server { server, certificates, agreement, auditor } = built?;
    let root_ca = RootCa::new(&bundle.authority.certificate);
    let (trusting, published) = (server.clone(), root_ca.clone());
    let renewed = move |bundle: &Bundle| {
        // The CAs are renewed too, and an expired one verifies nothing.
        trusting.authenticator.trust_clients_of(bundle.authority.certificate.as_bytes())?;
        trusting.authenticator.trust_proxies_of(bundle.front_proxy_authority.certificate.as_bytes())?;
        of_kubelets.set(&bundle.authority.certificate)?;
        published.set(&bundle.authority.certificate);
        kubeconfigs.write(bundle)
    };
    parts.spawn(rotate::rotate(
        pki,
        wanted,
        identities.clone(),
        world.clock.clone(),
        renewed,
        shutdown.clone(),
    ));
    let address = SocketAddr::new(settings.ranges.wildcard_address(), settings.secure_port);
    let serving = api_server::start(server.clone(), address, certificates, &agreement, auditor);
    let serving = opened.during(serving).await?;
    progress.say(&format!("API server on port {}", settings.secure_port));
    crate::history::start(directory, &server, &node_parts);
    let settings =
        &cluster_record::establish(directory, settings, &opened.store, &bundle.authority.certificate).await;

    let state = match snapshots::external_etcd(settings)? {
        Some(etcd) => State::Elsewhere(etcd),
        None => {
            parts.spawn(datastore::serve(&opened.store, &directory.etcd_socket(), shutdown.clone())?);
            State::Here(opened.store.clone())
        }
    };
    if let Some(snapshots) = Snapshots::new(directory, settings)? {
        parts.spawn(snapshots.run(state, world.clock.clone(), shutdown.clone()));
    }
    control_plane::start_controllers(
        directory,
        settings,
        &server,
        (&bundle, signing, root_ca),
        &world,
        &node_parts,
    )?;
    let scheduler = control_plane::start_scheduler(directory, settings, &server, &world, &node_parts)?;
    let node_user = format!("system:node:{}", settings.node_name);
    let admin = transport::client(&server, "system:admin", &["system:masters"], "corten");
    let _ = admission.admin.set(admin.clone());
    let leads = leases::leadership(settings, &admin, &world, &node_parts);
    storage_class::prepare(directory, settings, &admin).await?;
    add_ons::start(directory, settings, &admin, leads.clone(), &world, &node_parts).await?;
    parts.spawn(joined_nodes::run(
        directory.clone(),
        settings.clone(),
        admin.clone(),
        world.clone(),
        shutdown.clone(),
    ));
    let clients = node::Clients {
        kubelet: transport::client(&server, &node_user, &["system:nodes"], "kubelet"),
        renewals: Default::default(),
        proxy: transport::client(&server, "system:kube-proxy", &[], "kube-proxy"),
        // It provisions volumes as upstream's binder does with in-tree plugins, so it uses that account.
        volumes: transport::client(
            &server,
            "system:serviceaccount:kube-system:persistent-volume-binder",
            &["system:serviceaccounts", "system:serviceaccounts:kube-system"],
            "local-path-provisioner",
        ),
        admin: Some(control_plane::Admin { client: admin.clone(), leads, scheduler }),
        servers: None,
    };
    let cluster = Cluster { server: Some(serving), store: Some(opened), parts: parts.clone(), failed };
    start_node(directory, settings, clients, runtime, &world, &node_parts, progress).await?;
    progress.say("controllers, scheduler, kubelet, proxy and DNS");
    cluster.ready(admin, directory, settings, &world, progress, &node_parts).await
}

/// Starts only the store.
async fn witness(
    directory: &Directory,
    settings: &Settings,
    progress: &Progress,
    parts: &TaskTracker,
    shutdown: &CancellationToken,
) -> Result<Cluster> {
    let (failure, failed) = tokio::sync::mpsc::channel(1);
    let own_parts = Parts { tracker: parts.clone(), failed: failure, shutdown: shutdown.clone() };
    let opened = store::open(directory, settings, &World::real(), progress, &own_parts).await?;
    parts.spawn(datastore::serve(&opened.store, &directory.etcd_socket(), shutdown.clone())?);
    Ok(Cluster { server: None, store: Some(opened), parts: parts.clone(), failed })
}

/// Starts only the node, for a control plane on another machine.
async fn join(
    directory: &Directory,
    settings: &Settings,
    server: &str,
    progress: &Progress,
    parts: &TaskTracker,
    shutdown: &CancellationToken,
) -> Result<Cluster> {
    let world = World::real();
    let (failure, failed) = tokio::sync::mpsc::channel(8);
    let node_parts = Parts { tracker: parts.clone(), failed: failure, shutdown: shutdown.clone() };
    let runtime = runtime::start(directory, settings, &node_parts).await?;
    let clients = node::Clients::invited(directory, settings, &world, &node_parts, progress)?;
    let client = clients.kubelet.clone();
    let cluster = Cluster { server: None, store: None, parts: parts.clone(), failed };
    start_node(directory, settings, clients, runtime, &world, &node_parts, progress).await?;
    progress.say(&format!("kubelet and proxy for {server}"));
    cluster.ready(client, directory, settings, &world, progress, &node_parts).await
}

async fn start_node(
    directory: &Directory,
    settings: &Settings,
    clients: node::Clients,
    runtime: runtime::Runtime,
    world: &World,
    parts: &Parts,
    progress: &Progress,
) -> Result<()> {
    let start = async {
        // Before the kubelet, which may start pods at once. The runtime comes up meanwhile.
        let lock = || "another program may hold its lock".to_owned();
        progress
            .wait_with_notices("iptables", lock, None, network::open_firewall(directory, settings))
            .await?;
        machine::kubelet_root::prepare(directory);
        pod_logs::prepare(directory, parts);
        let node = node::start(directory, settings, clients, runtime, world, parts);
        let log = || match &settings.container_runtime_endpoint {
            Some(endpoint) => format!("see the log of the runtime at {endpoint}"),
            None if settings.own_runtime() == Some(machine::settings::options::ContainerRuntime::Builtin) => {
                format!("corten logs{} shows its progress", directory.as_flag())
            }
            None => format!("its log is {}", directory.containerd().join("containerd.log").display()),
        };
        progress.wait_with_notices("the container runtime and its images", log, None, node).await?
    };
    tokio::select! {
        biased;
        () = parts.shutdown.cancelled() => bail!("stopped before the node was ready"),
        started = start => started,
    }
}

impl Cluster {
    /// Waits until the node is Ready and has its labels and taints. Stops everything if that fails.
    async fn ready(
        mut self,
        client: Client,
        directory: &Directory,
        settings: &Settings,
        world: &World,
        progress: &Progress,
        parts: &Parts,
    ) -> Result<Cluster> {
        let shutdown = &parts.shutdown;
        let node = async {
            let is_ready =
                node_ready::wait(client.clone(), directory, settings, world, progress, parts).await?;
            node_metadata::reconcile(directory, settings, client.clone(), parts).await?;
            network_status::settled(directory).await;
            Ok(is_ready)
        };
        let ready = tokio::select! {
            biased;
            () = shutdown.cancelled() => Ok(false),
            error = self.failed.recv() => Err(error.unwrap_or_else(|| anyhow::anyhow!("a component exited unexpectedly"))),
            ready = node => ready,
        };
        match ready {
            Ok(is_ready) => {
                crate::network_mode::follow(directory, settings, client, world, parts);
                if is_ready {
                    progress.say(&format!("node {} is Ready", settings.node_name));
                }
                Ok(self)
            }
            Err(error) => {
                shutdown.cancel();
                self.stop().await;
                Err(error)
            }
        }
    }

    /// Waits for `shutdown` or for a vital part to fail. Then stops the API clients, the API server and the
    /// store, in that order.
    pub async fn run(mut self, shutdown: &CancellationToken) -> Result<()> {
        let store_failed = async {
            match &self.store {
                Some(store) => store.failed().await,
                None => std::future::pending().await,
            }
        };
        let ended = tokio::select! {
            biased;
            () = shutdown.cancelled() => Ok(()),
            Some(error) = self.failed.recv() => Err(error),
            error = store_failed => Err(error),
        };
        shutdown.cancel();
        self.stop().await;
        ended
    }

    async fn stop(self) {
        self.parts.close();
        self.parts.wait().await;
        if let Some(serving) = self.server {
            serving.stop().await;
        }
        if let Some(opened) = self.store {
            opened.close();
        }
    }
}

/// The front proxy settings, with which this server names the user to aggregated API servers. They read them
/// from `extension-apiserver-authentication`.
fn front_proxy(bundle: &Bundle) -> Result<request_header::Verifier> {
    let names = request_header::Names {
        username: vec!["X-Remote-User".into()],
        uid: vec!["X-Remote-Uid".into()],
        group: vec!["X-Remote-Group".into()],
        extra_prefix: vec!["X-Remote-Extra-".into()],
    };
    let authority = bundle.front_proxy_authority.certificate.as_bytes();
    let verifier = request_header::Verifier::new(names, vec![rotate::FRONT_PROXY.into()], authority);
    verifier.context("reading the front proxy CA")
}

fn wanted(settings: &Settings) -> Result<CertificateSpec> {
    let (more_names, more_addresses) =
        validation::subject_alternative_names(&settings.control_plane.tls_san)?;
    let mut addresses = vec![
        IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(std::net::Ipv6Addr::LOCALHOST),
        settings.ranges.api_server_address(),
    ];
    addresses.extend(settings.node_ips().iter());
    addresses.extend(more_addresses);
    addresses.extend(settings.node.node_external_ip);
    addresses.extend(settings.control_plane.vip.map(IpAddr::V4));
    addresses.sort();
    addresses.dedup();
    let mut names = vec!["localhost".to_owned(), settings.node_name.clone()];
    names
        .extend(["cluster.local", &settings.cluster_domain].into_iter().flat_map(pki::layout::service_names));
    names.extend(more_names);
    names.sort();
    names.dedup();
    Ok(CertificateSpec {
        api_server_names: names,
        api_server_addresses: addresses,
        node_name: settings.node_name.clone(),
        node_addresses: settings.node_ips().iter().chain([IpAddr::V4(Ipv4Addr::LOCALHOST)]).collect(),
    })
}
