//! `corten join --control-plane` and `--witness`: gets the CAs and the cluster's settings for a token, and saves
//! them. The start that follows makes the store a member.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use apiserver::server::JoinHandler;
use client::{Access, Client, HttpTransport, Secret};
use etcd::disk::RealDisk;
use etcd::raft::Replica;
use http_body_util::BodyExt as _;
use machine::certificates::API_SERVER_NAME;
use machine::node_address::{self, is_nat_guest};
use machine::resolve::joining::{self, Joining};
use machine::resolve::{self, up_flags};
use node_link::discovery::{Unavailable, VerifiedServer};
use pki::file::write_file;
use process::world::World;
use replication::admission::{JoinRequest, JoinResponse, PEER_FILES, ROTATED_FILES, SERVER_FILES, TRY_AGAIN};
use replication::token;
use settings::data_dir::kept::KeptFolder;
use settings::options::NodeOptions;
use settings::tokens::Token;
use settings::{Directory, Replication, Role, Settings, stored};
use tokio::time::Instant;

/// The first server takes a snapshot and restarts meanwhile.
const TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The files and settings that make a data directory one of several servers.
pub struct ServerMembership {
    ca: String,
    response: JoinResponse,
    pub settings: Settings,
}

/// `flags` have what the user gave for this machine. Writes nothing but the claim on the token. Returns no
/// membership if the directory has one, and the cluster gives no new one.
pub fn prepare(
    mut flags: up_flags::Flags,
    directory: &Directory,
    kept: Option<Settings>,
    (url, token): (&str, &Token),
) -> Result<Option<ServerMembership>> {
    let role = flags.join.role();
    if kept.as_ref().is_some_and(|kept| kept.role() != role) {
        bail!(
            "a server and a witness cannot change roles: remove this machine, purge its data, and join again"
        );
    }
    joining::check_store(&flags)?;
    let (runtime, witness) = (&flags.runtime, role == Role::Witness);
    let has_runtime_flags = runtime.container_runtime_endpoint.is_some()
        || !runtime.registry_mirror.is_empty()
        || !runtime.allowed_unsafe_sysctls.is_empty();
    let for_witness = NodeOptions { upgrade_key: flags.node.upgrade_key.clone(), ..NodeOptions::default() };
    if witness && (flags.node != for_witness || has_runtime_flags || !flags.eviction.is_empty()) {
        bail!(
            "a witness runs no pods, so it takes none of a node's settings except --node-name, --node-ip and --upgrade-key"
        );
    }
    if !witness && !flags.is_agentless(kept.as_ref()) {
        let endpoint = runtime.container_runtime_endpoint.as_deref();
        let own = machine::container_runtime::expected(directory, kept.as_ref(), &flags.node, endpoint);
        machine::preflight::check(true, own)?;
    }
    let name =
        resolve::node_name(flags.node_name.as_deref().or(kept.as_ref().map(|kept| kept.node_name.as_str())))?;
    let is_ipv4 = flags.cluster_cidr.is_none_or(|cidrs| cidrs.primary.address.is_ipv4());
    let implied = node_address::implied(&flags.node.k3s, is_ipv4, None);
    let given_address = flags.node_ip.or(implied).or(kept.as_ref().map(Settings::node_ips));
    let result = tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let (server, token) = super::verify_server(url, token, role).await?;
        super::refuse_another_cluster(directory, kept.as_ref(), &token)?;
        let other = || node_address::detect(true, None, None).filter(|_| is_nat_guest(server.local_address));
        let address = given_address.map(|ips| ips.primary).or_else(other).unwrap_or(server.local_address);
        check_address(address)?;
        let request = JoinRequest {
            token_id: token.id.clone(),
            token_secret: token.secret.clone(),
            claim: claim(directory)?,
            name: name.clone(),
            address,
            all_addresses: node_address::of_machine(),
            witness,
            settings_format: stored::FORMAT,
        };
        anyhow::Ok((ask(&server, &request).await?, server.ca, address))
    });
    let (response, ca, address) = match result {
        Err(error) if kept.is_some() => {
            eprintln!("this machine has joined the cluster before, and starts as it is ({error:#})");
            return Ok(None);
        }
        result => result?,
    };
    let cluster = stored::decode(&response.settings)
        .context("reading the server's settings: install its version of Corten here")?;
    joining::check_agreement(&flags, &cluster)?;
    if !witness {
        node_address::refuse_second_node(directory, cluster.ranges)?;
    }
    (flags.node_name, flags.joined_ip) = (Some(name), given_address.or(Some(address.into())));
    (flags.cluster_cidr, flags.service_cluster_ip_range) =
        (Some(cluster.ranges.pods), Some(cluster.ranges.services));
    flags.cluster_domain = Some(cluster.cluster_domain.clone());
    let replication = Replication { peers: response.members.values().flatten().cloned().collect(), witness };
    flags.joining = Some(Joining::Member { cluster: Box::new(cluster), replication });
    let settings = resolve::resolve(directory, kept.as_ref(), &flags)
        .context("the cluster's settings do not work on this machine")?;
    Ok(Some(ServerMembership { ca, response, settings }))
}

fn check_address(address: IpAddr) -> Result<()> {
    if address.is_loopback() || linux::tcp::is_foreign(address) {
        bail!(
            "the other servers must reach this machine at {address}, which is not one of its own addresses on a network: give --node-ip"
        );
    }
    Ok(())
}

/// A random value that lets this machine, and no other, use the token again after an interruption.
fn claim(directory: &Directory) -> Result<String> {
    let path = directory.pki().join("join-claim");
    if !path.exists() {
        let mut random = [0; 32];
        World::real().entropy.fill(&mut random);
        std::fs::create_dir_all(directory.pki())
            .with_context(|| format!("creating {}", directory.pki().display()))?;
        write_file(&path, token::hash(&format!("{random:?}")).as_bytes(), 0o600)?;
    }
    process::text::read(&path)
}

async fn ask(server: &VerifiedServer, request: &JoinRequest) -> Result<JoinResponse> {
    let access = Access {
        server: server.url.clone(),
        certificate_authority: Some(Secret::Inline(server.ca.clone().into_bytes())),
        tls_server_name: API_SERVER_NAME.to_owned(),
        ..Access::default()
    };
    let client = Client::new(Arc::new(HttpTransport::new(access)?), "corten-join");
    let (body, deadline) = (bytes::Bytes::from(serde_json::to_vec(request)?), Instant::now() + TIMEOUT);
    loop {
        let exchange = async {
            let response = client.raw(http::Request::post(JoinHandler::PATH).body(body.clone())?).await?;
            let code = response.status().as_u16();
            anyhow::Ok((
                code,
                response.into_body().collect().await.map_err(anyhow::Error::from_boxed)?.to_bytes(),
            ))
        };
        let reason = match exchange.await {
            Ok((200, body)) => return serde_json::from_slice(&body).context("reading the server's response"),
            // Only a server without the handler responds with a Status.
            Ok((_, body)) if body.starts_with(b"{") => {
                bail!("{} does not admit servers: upgrade Corten there first", server.url)
            }
            Ok((TRY_AGAIN, body)) => String::from_utf8_lossy(&body).into_owned(),
            Ok((_, body)) => bail!("{}", String::from_utf8_lossy(&body).trim()),
            Err(error) => format!("{error:#}"),
        };
        if Instant::now() >= deadline {
            let (url, seconds) = (&server.url, TIMEOUT.as_secs());
            bail!(Unavailable(format!("{url} did not admit this machine within {seconds} s: {reason}")));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

impl ServerMembership {
    /// The settings come last, since they are what makes the directory a member's.
    pub fn save(&self, directory: &Directory) -> Result<()> {
        directory.create()?;
        self.set_stale_store_aside(directory)?;
        write_file(&directory.authority(), self.ca.as_bytes(), 0o644)?;
        for name in PEER_FILES.into_iter().chain(SERVER_FILES).chain(ROTATED_FILES) {
            if let Some(text) = self.response.files.get(name) {
                write_file(
                    &directory.pki().join(name),
                    text.as_bytes(),
                    if name.ends_with(".key") { 0o600 } else { 0o644 },
                )?;
            }
        }
        directory.save(&self.settings)
    }

    /// A member that was removed, or whose cluster was restored from a snapshot, starts again with no data.
    fn set_stale_store_aside(&self, directory: &Directory) -> Result<()> {
        let store = directory.store();
        let is_current = |(cluster, member)| {
            cluster == self.response.cluster_id && self.response.members.contains_key(&member)
        };
        if !directory.has_store()
            || Replica::identity(&RealDisk::new(&store)).ok().flatten().is_some_and(is_current)
        {
            return Ok(());
        }
        node_link::saved_state::remove(directory).context("removing the saved state")?;
        let kept = KeptFolder::create(directory, "join", World::real().clock.now())?;
        kept.take_store()?;
        println!("this machine's former store is kept in {}", kept.path.display());
        Ok(())
    }
}
