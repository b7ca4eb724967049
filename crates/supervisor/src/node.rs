//! Starts the node's parts: the kubelet, the volume provisioner and the network, with their credentials.

use std::sync::Arc;

use anyhow::{Context, Result};
use client::Client;
use components::certificates::metrics::RenewalMetrics;
use components::client_metrics;
use components::kubelet::metrics::build_kubelet;
use machine::certificates::worker::{access_as_joined, own_certificates};
use membership::key_rotation::node::NodeKeys;
use node_link::ca_refresh;
use node_link::saved_state::SavedState;
use process::world::World;
use settings::data_dir::{node_conf, reserve};
use settings::{Directory, Role, Settings};
use tasks::Tasks;

use crate::control_plane::Admin;
use crate::monitoring::NodeIdentity;
use crate::runtime::{self, Runtime};
use crate::volumes;

/// The API clients of the node's parts.
pub struct Clients {
    pub kubelet: Client,
    /// Of the kubelet's certificates.
    pub renewals: RenewalMetrics,
    pub proxy: Client,
    /// For the local volume provisioner.
    pub volumes: Client,
    /// Only a server has it.
    pub admin: Option<Admin>,
    /// Only a worker has it.
    pub servers: Option<crate::tunnel::Servers>,
    /// A server has none if its store needs no other machine.
    pub saved_state: Option<SavedState>,
}

impl Clients {
    /// The clients of a joined node, which all authenticate as the kubelet. Also starts renewing its
    /// certificates.
    pub fn of_worker(
        directory: &Directory,
        settings: &Settings,
        world: &World,
        tasks: &Tasks,
    ) -> Result<Clients> {
        let [own, serving] = own_certificates(directory, settings, world);
        let text = std::fs::read_to_string(directory.node_conf())
            .with_context(|| format!("reading {}", directory.node_conf().display()))?;
        let saved = node_conf::read(&text)?;
        serving.offer(Some(&saved.kubelet))?;
        let access = access_as_joined(directory, settings, world)?;
        let (sender, listed) = tokio::sync::watch::channel(Vec::new());
        let way = node_link::failover::start(directory, settings, access.clone(), sender, world, tasks)?;
        let saved_state = SavedState::new(way, directory, &settings.node_name);
        let client = |agent: &str| Client::new(Arc::new(saved_state.clone()), agent);
        let renewals = RenewalMetrics::default();
        for certificate in [own, serving] {
            certificate.start_rotation(client("kubelet"), renewals.clone(), tasks);
        }
        let own = (directory.clone(), access.server.clone(), client("kubelet"), world.clock.clone());
        tasks.restarting("ca-refresh", move |tasks| {
            let (directory, joined, client, clock) = own.clone();
            ca_refresh::follow(directory, joined, client, clock, tasks.shutdown().clone())
        });
        Ok(Clients {
            kubelet: client("kubelet"),
            renewals,
            proxy: client("kube-proxy"),
            volumes: client("local-path-provisioner"),
            admin: None,
            servers: Some(crate::tunnel::Servers { access, listed }),
            saved_state: Some(saved_state),
        })
    }
}

/// Starts everything on the node that uses the API server.
pub async fn start(
    directory: &Directory,
    settings: &Settings,
    clients: Clients,
    (runtime, edge): (Runtime, crate::edge::Edge),
    world: &World,
    tasks: &Tasks,
) -> Result<()> {
    let endpoint = runtime.endpoint();
    // Before the kubelet: after a reboot it starts pods at once.
    runtime::import_images(directory, settings, &runtime).await?;
    let mut config = machine::configs::kubelet::config(directory, settings, &endpoint)?;
    config.in_process_runtime = runtime.in_process();
    let other_runtime =
        config.in_process_runtime.is_none().then(|| cri::Client::lazy(&endpoint)).transpose()?;
    machine::cgroups::configure(&mut config, settings).await?;
    if settings.role() == Role::Worker {
        let [_, serving] = own_certificates(directory, settings, world);
        (config.tls_cert_file, config.tls_private_key_file) = (serving.current(), serving.current());
    }
    let address = (config.address, config.port).into();
    let server = settings.server.as_deref().unwrap_or(client_metrics::IN_PROCESS);
    let proxy = clients.proxy.with_metrics(&client::Metrics::default(), client_metrics::host_of(server));
    let node_client = clients.kubelet.clone();
    let for_keys = clients.admin.as_ref().map_or(&clients.kubelet, |admin| &admin.client).clone();
    let kubelet = build_kubelet(config, clients.kubelet, server, clients.renewals, world, tasks)
        .await
        .context("starting the kubelet")?;
    kubelet.probe_search_domains(Box::new(|server, name| {
        Box::pin(async move {
            let server =
                ::network::dns::parse_name_server(&server).ok_or(std::io::ErrorKind::InvalidInput)?;
            ::network::dns::look_up(server, &name).await
        })
    }));
    kubelet.serve_volume_streams(volumes::stream_program(directory));
    let keys = Arc::new(NodeKeys {
        directory: directory.clone(),
        node_name: settings.node_name.clone(),
        client: for_keys,
        tokens: kubelet.token_renewal(),
        certificates: (settings.role() == Role::Worker).then(|| own_certificates(directory, settings, world)),
        world: world.clone(),
    });
    tasks.restarting("key-rotation/node", move |tasks| keys.clone().follow(tasks.shutdown().clone()));
    let handles = (kubelet.sandboxes(), kubelet.metrics_sources());
    crate::metrics::add_node(&handles.1, directory);
    if let Some(admin) = &clients.admin {
        crate::metrics::add_server(
            &handles.1,
            directory,
            settings,
            &admin.metrics,
            admin.snapshots.clone(),
            world,
        );
        crate::backups::add_metrics(&handles.1, &admin.client, world);
    }
    let admin = clients.admin.as_ref();
    crate::network::guard_pods(directory, settings, &kubelet, other_runtime, tasks).await;
    if let Some(state) = clients.saved_state {
        crate::saved_state::start(directory, settings, state, &kubelet, tasks);
    }
    let policies = crate::network_policy::start(directory, settings, &proxy, admin, &kubelet, world, tasks);
    let identity =
        NodeIdentity { name: settings.node_name.clone(), client: node_client, tls: kubelet.serving_tls() };
    let handles = (handles.0, handles.1, policies, edge, identity);
    tasks.graceful().vital("kubelet", kubelet.run(tasks.shutdown().clone()));
    if let Some(servers) = clients.servers {
        crate::tunnel::start(directory, servers, address, tasks);
    }
    volumes::provision(directory, settings, clients.volumes, world, tasks);

    tasks.job("disk-reserve", reserve::allocate(directory.clone()));
    crate::network::start(directory, settings, proxy, clients.admin, handles, world, tasks).await
}
