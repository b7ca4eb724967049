//! Tells other machines where a server is that has a new address: by itself, or for `corten restart --server`.
//!
//! The server connects to the kubelet port of each worker that it has not heard from. A worker without a server
//! tries its callers; see [`node_link::failover`].

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use api::coordination::v1::Lease;
use api::core::v1::Node;
use client::{Access, Backoff, Client, HttpTransport, Kind as _, ListParams, Transport as _};
use machine::certificates::{API_SERVER_NAME, worker};
use machine::configs::membership::MemberConfig;
use node_link::address_conflicts::internal_ips;
use node_link::{discovery, failover};
use ordered::CollectOrdered;
use process::world::World;
use replication::peer_tls::PeerTls;
use settings::data_dir::known_servers::KnownServers;
use settings::data_dir::learned::Learned;
use settings::{Directory, Role, Settings};
use tasks::{Finished, Tasks};
use tokio::time::{sleep, timeout};

use crate::node_approver;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long each round of calls lasts. A worker may be off for weeks.
const ROUND: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(30));

/// Does nothing unless this server has moved. The client is an administrator's.
pub fn call_workers(directory: &Directory, settings: &Settings, client: &Client, tasks: &Tasks) {
    let Some(former) = settings.former_address else { return };
    let own = (directory.clone(), SocketAddr::new(former, settings.secure_port), client.clone());
    tasks.restarting("call-workers", move |_| {
        let (directory, former, client) = own.clone();
        async move {
            let mut round = ROUND;
            let mut first_leases = None;
            // While a server responds there, the workers have one, and this machine may only be a copy of it.
            while check_api_server(machine::admin_kubeconfig::access(&directory)?, &url(former))
                .await
                .is_err()
            {
                let kubelets = match silent_kubelets(&client, &mut first_leases).await {
                    Ok(kubelets) if kubelets.is_empty() => break,
                    Ok(kubelets) => kubelets,
                    Err(error) => {
                        tracing::warn!("telling the workers this server's new address: {error:#}");
                        Vec::new()
                    }
                };
                let call =
                    |kubelet: SocketAddr| timeout(CONNECT_TIMEOUT, tokio::net::TcpStream::connect(kubelet));
                let _connections = futures::future::join_all(kubelets.into_iter().map(call)).await;
                sleep(round.next_without_jitter()).await;
            }
            if let Err(error) = directory.remember(Learned::WorkersHaveFollowed) {
                tracing::warn!("saving that the workers know this server's address: {error:#}");
            }
            anyhow::Ok(Finished)
        }
    });
}

fn url(address: SocketAddr) -> String {
    format!("https://{address}")
}

/// The resourceVersions of the nodes' Leases, by name.
type Leases = BTreeMap<String, Option<String>>;

/// The kubelets of the workers that have not renewed their Leases since the first call.
async fn silent_kubelets(client: &Client, first: &mut Option<Leases>) -> Result<Vec<SocketAddr>> {
    let all = ListParams::default();
    let leases =
        client.dynamic(&Lease::gvr()).list_metadata("kube-node-lease", &all).await?.items.into_iter();
    let leases: Leases = leases
        .map(|lease| (lease.metadata.name.unwrap_or_default(), lease.metadata.resource_version))
        .collect_map();
    let first = first.get_or_insert_with(|| leases.clone());
    let mut silent = node_approver::workers(client).await?;
    silent.retain(|name| leases.get(name) == first.get(name));
    let kubelet = |node: &Node| {
        node.metadata.name.as_ref().filter(|name| silent.contains(*name))?;
        let port = node.status.as_ref()?.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port;
        Some(SocketAddr::new(internal_ips(node).next()?, u16::try_from(port).ok()?))
    };
    Ok(client.list::<Node>("", &all).await?.items.iter().filter_map(kubelet).collect())
}

/// Succeeds if an API server of this cluster responds at `url`.
async fn check_api_server(access: Access, url: &str) -> Result<()> {
    let access = Access { server: url.to_owned(), tls_server_name: API_SERVER_NAME.to_owned(), ..access };
    let (transport, request) =
        (HttpTransport::new(access)?, http::Request::get("/readyz").body(Default::default())?);
    timeout(CONNECT_TIMEOUT, transport.send(request)).await.context("it does not respond")??;
    Ok(())
}

/// A server that has proved that it belongs to this machine's cluster.
pub struct FoundServer {
    /// Of its API for a worker, and of its store for a server or a witness.
    url: String,
}

impl FoundServer {
    /// `text` is an IP address, or a URL as `corten join` takes it.
    pub async fn find(directory: &Directory, settings: &Settings, text: &str) -> Result<FoundServer> {
        let not_found = |url: &str| format!("no server of this cluster is at {url}");
        if settings.role() == Role::Worker {
            let access = worker::access_as_joined(directory, settings, &World::real())?;
            let port = failover::api_port(&KnownServers::load(directory, &access.server));
            let url = match text.parse() {
                Ok(address) => url(SocketAddr::new(address, port)),
                Err(_) => discovery::server_url(text)?,
            };
            check_api_server(access, &url).await.with_context(|| not_found(&url))?;
            return Ok(FoundServer { url });
        }
        let Some(config) = MemberConfig::of(settings).filter(|it| !it.replication.peers.is_empty()) else {
            bail!("this machine is the cluster's only server; --node-ip sets its own address");
        };
        let address: IpAddr = text.parse().ok().context("give the IP address of another server")?;
        ensure!(
            address != settings.advertise_address,
            "{address} is this machine: give that of another server"
        );
        let url = url(SocketAddr::new(address, config.peer_address.port()));
        let tls = PeerTls::load(directory, &config)?.client();
        let report = etcd::raft::probe(&url, Some(&tls)).await;
        report.map_err(|error| anyhow!("{error}")).with_context(|| not_found(&url))?;
        Ok(FoundServer { url })
    }

    /// For the next start. This machine's process is stopped.
    pub fn save(self, directory: &Directory) -> Result<()> {
        let settings = directory.settings()?.context("the settings are gone")?;
        if let Some(joined) = &settings.server {
            let mut known = KnownServers::load(directory, joined);
            known.current = self.url;
            return known.save(directory);
        }
        let mut peers = settings.replication.unwrap_or_default().peers;
        peers.retain(|peer| *peer != self.url);
        peers.insert(0, self.url);
        directory.remember(Learned::Peers(peers))
    }
}
