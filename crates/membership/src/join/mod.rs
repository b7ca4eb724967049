//! The joining machine's side: gets its credentials for a token, and saves them.

mod enrollment;
mod former_node;
mod server;

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use machine::certificates::succession::retired_cas;
use machine::certificates::worker::{self, own_certificates};
use machine::ip::node_ips;
use machine::node_address;
use machine::node_settings::NodeSettings;
use machine::preflight::{self, require_root};
use machine::resolve::join_options::NO_TOKEN;
use machine::resolve::joining::Joining;
use machine::resolve::up_flags::Flags;
use machine::resolve::{self, join_flags};
use node_link::discovery::{self, Unavailable, VerifiedServer};
use pki::file::write_file;
use pki::issue::CertKeyPair;
use pki::plan::parse_certificate;
use process::environment::is_detached;
use process::world::World;
use settings::data_dir::known_servers::KnownServers;
use settings::data_dir::node_conf::{self, JoinedNode, NodeConf};
use settings::join_token::JoinToken;
use settings::tokens::{Token, names_ca};
use settings::{Directory, Role, Settings};

use crate::chosen_token;
use server::ServerMembership;

pub use former_node::FormerNode;
pub use node_link::discovery::server_url;

/// What a join saves in the data directory.
pub enum Membership {
    Worker(Box<WorkerMembership>),
    Server(Box<ServerMembership>),
}

/// The files and settings that make a data directory a worker's.
pub struct WorkerMembership {
    node_conf: String,
    authority: String,
    serving_certificate: CertKeyPair,
    kept: Option<Settings>,
    settings: Settings,
}

/// The first step of `corten join`, after which it goes on as `corten up`. Returns no membership if the machine has
/// one, or if its start is to get it, waiting for the server if need be.
pub fn prepare(flags: join_flags::Flags) -> Result<(Flags, Option<Membership>)> {
    let (directory, joins_at_once) = (flags.which.directory()?, flags.joins_at_once());
    let flags = flags.for_machine();
    let is_left_to_start = directory.is_new() && !joins_at_once && flags.join.server.is_some();
    // The parent of a detached process has done it.
    let membership = if is_left_to_start || is_detached() { None } else { attempt(&flags)? };
    Ok((flags, membership))
}

/// Checks the flags and gets the credentials, unless the machine has valid ones. Writes nothing but a new node's key:
/// a refused join must not replace the node's own files.
pub fn attempt(flags: &Flags) -> Result<Option<Membership>> {
    let directory = flags.which.directory()?;
    let (kept, role) = (directory.settings()?, flags.join.role());
    if role.runs_pods() && !flags.is_agentless(kept.as_ref()) {
        machine::cgroups::check_new_node(&directory)?;
    }
    let root = directory.root.display();
    match (kept.as_ref().map(|kept| (kept.role(), kept.is_replicated())), role) {
        (Some((Role::Server, false)), _) => {
            bail!("{root} holds a cluster of its own; give another --data-dir")
        }
        (Some((Role::Server | Role::Witness, _)), Role::Worker) => {
            bail!("{root} is a server's or a witness's: corten up starts it")
        }
        (Some((Role::Worker, _)), Role::Server | Role::Witness) => bail!(
            "{root} is a worker's: run corten node remove on a server and corten down --purge here, then join again"
        ),
        _ => {}
    }
    let Some(token) = flags.join.own_token()? else {
        match (&kept, flags.join.unread_files.first()) {
            (Some(_), _) => {
                eprintln!("no token is given; this machine has joined a cluster before, and starts as it is")
            }
            (None, Some((_, error))) => bail!("{error}"),
            (None, None) => bail!(NO_TOKEN),
        }
        return Ok(None);
    };
    let url = flags.join.server.as_ref().or(kept.as_ref().and_then(|kept| kept.server.as_ref()));
    let url = server_url(url.context("give the URL of a server, as an argument or as the setting server")?)?;
    require_root("corten join")?;
    if let Token::Generated(token) = &token {
        refuse_another_cluster(&directory, kept.as_ref(), token)?;
    }
    Ok(match role {
        Role::Worker => {
            as_worker(flags, &directory, kept, (&url, &token))?.map(Box::new).map(Membership::Worker)
        }
        Role::Server | Role::Witness => server::prepare(flags.clone(), &directory, kept, (&url, &token))?
            .map(Box::new)
            .map(Membership::Server),
    })
}

/// Whether a failed [`attempt`] may succeed later as it is.
pub fn is_temporary(error: &anyhow::Error) -> bool {
    let is_no_refusal = |error: &client::Error| {
        matches!(error, client::Error::Transport(_)) || matches!(error.code(), 429 | 500..)
    };
    error.is::<Unavailable>() || error.chain().filter_map(|cause| cause.downcast_ref()).any(is_no_refusal)
}

/// Also returns the generated token that the server takes.
async fn verify_server(url: &str, token: &Token, role: Role) -> Result<(VerifiedServer, JoinToken)> {
    match token {
        Token::Generated(token) => Ok((discovery::verify_server(url, &token.ca_hash).await?, token.clone())),
        Token::Chosen(token) => chosen_token::client::redeem(url, token, role != Role::Worker).await,
    }
}

/// Lets a worker try the URL of its `server` setting when its server fails, if that has changed since it joined.
/// Returns whether it differs. Only a server of the worker's own cluster is ever used.
pub fn add_server(directory: &Directory, joined: &str, setting: &str) -> Result<bool> {
    let (url, mut known) = (server_url(setting)?, KnownServers::load(directory, joined));
    let differs = url != joined;
    if differs && !known.learned.contains(&url) {
        known.learned.insert(0, url);
        known.save(directory)?;
    }
    Ok(differs)
}

fn as_worker(
    flags: &Flags,
    directory: &Directory,
    kept: Option<Settings>,
    (url, given): (&str, &Token),
) -> Result<Option<WorkerMembership>> {
    // The same command starts the node again, also after the token has expired, or while the server is down.
    let saved = kept.as_ref().and_then(|kept| valid_membership(directory, kept));
    if saved.is_some_and(|saved| saved.server == url && is_for(flags, &saved.node)) {
        eprintln!("this machine has joined the cluster before; the token is not needed");
        return Ok(None);
    }

    let (server, token) = enrollment::block_on(verify_server(url, given, Role::Worker))?;
    refuse_another_cluster(directory, kept.as_ref(), &token)?;
    let shared = enrollment::block_on(enrollment::node_settings(&server, &token));
    let shared = match given {
        Token::Generated(_) => shared?,
        // Behind a load balancer, this server may not have heard of the new token yet.
        Token::Chosen(_) => {
            shared.with_context(|| Unavailable(format!("{url} is not ready for this machine")))?
        }
    };
    let connect = |server: &VerifiedServer| enrollment::connect_with_token(server, &token);
    enroll(flags, directory, kept, (server, shared), connect).map(Some)
}

/// Gets a worker's settings and certificates. `connect` gives a client that may ask for its client certificate.
fn enroll(
    flags: &Flags,
    directory: &Directory,
    kept: Option<Settings>,
    (server, shared): (VerifiedServer, NodeSettings),
    connect: impl FnOnce(&VerifiedServer) -> Result<client::Client>,
) -> Result<WorkerMembership> {
    let url = &server.url;
    node_address::refuse_second_node(directory, shared.ranges)?;
    let name = flags.node_name.as_deref().or(kept.as_ref().map(|kept| kept.node_name.as_str()));
    let kept_address = kept.as_ref().filter(|kept| !node_address::is_missing(kept)).map(Settings::node_ips);
    // The server may be behind a tunnel or proxy on this machine.
    let local_address = Some(server.local_address)
        .filter(|address| !address.is_loopback() && !node_address::is_nat_guest(*address));
    // With IPv6, the server may be reached over a family that the pods lack.
    let local_address = local_address.filter(|address| {
        !shared.ranges.has_ipv6() || shared.ranges.pods.of_family(address.is_ipv4()).is_some()
    });
    let detected = || local_address.unwrap_or_else(|| node_address::first(shared.ranges)).into();
    let implied = node_address::implied(&flags.node.k3s, shared.ranges.is_primarily_ipv4(), None);
    let given = flags.node_ip.or(implied).or(kept_address).unwrap_or_else(detected);
    let detect = |is_ipv4| node_address::detect(is_ipv4, None, Some(given.primary));
    let node = JoinedNode {
        name: resolve::node_name(name)?,
        address: node_ips::arrange(given, shared.ranges, detect)?,
        ranges: shared.ranges,
        cluster_domain: shared.cluster_domain,
        pod_network: shared
            .pod_network
            .context("the servers do not publish their --pod-network: upgrade them")?,
    };
    let flags = Flags {
        node_name: Some(node.name.clone()),
        joined_ip: Some(node.address),
        cluster_cidr: Some(node.ranges.pods),
        service_cluster_ip_range: Some(node.ranges.services),
        cluster_dns: node.ranges.dns.map(Into::into),
        cluster_domain: Some(node.cluster_domain.clone()),
        // Nothing listens there: the API server is elsewhere.
        secure_port: Some(0),
        joining: Some(Joining::Worker { server: url.to_owned(), pod_network: node.pod_network }),
        ..flags.clone()
    };
    let settings = resolve::resolve(directory, kept.as_ref(), &flags)?;
    // Before the cluster gives the name away.
    preflight::check_machine(&settings)?;
    let [client, serving_certificate] =
        enrollment::block_on(enrollment::certificates(&server, connect, directory, &node))?;
    let node_conf = node_conf::render(url, &node, &server.ca, &client);
    Ok(WorkerMembership { node_conf, authority: server.ca, serving_certificate, kept, settings })
}

/// Whether `--node-name` and `--node-ip` agree with this node.
fn is_for(flags: &Flags, node: &JoinedNode) -> bool {
    flags.node_name.as_ref().is_none_or(|name| *name == node.name)
        && flags
            .node_ip
            .is_none_or(|ips| ips.iter().all(|ip| node.address.of_family(ip.is_ipv4()) == Some(ip)))
}

/// What an earlier join has saved, if the cluster does not refuse it. A node
/// renews an expired certificate by itself.
fn valid_membership(directory: &Directory, kept: &Settings) -> Option<NodeConf> {
    let world = World::real();
    let saved = node_conf::read(&std::fs::read_to_string(directory.node_conf()).ok()?).ok()?;
    let is_readable =
        |file: PathBuf| std::fs::read_to_string(file).is_ok_and(|pem| parse_certificate(&pem).is_some());
    let files = own_certificates(directory, kept, &world).map(|certificate| certificate.current());
    let is_refused =
        || enrollment::block_on(enrollment::is_refused(worker::access(directory, kept, &world)?));
    let is_complete = directory.authority().exists() && files.into_iter().all(is_readable);
    (is_complete && !is_refused().ok()?).then_some(saved)
}

/// Clusters are compared by CA key, since addresses change and the CA certificate is renewed. The CAs that a rotation
/// has replaced count too, so that the command of the first join still starts the machine.
fn refuse_another_cluster(directory: &Directory, kept: Option<&Settings>, token: &JoinToken) -> Result<()> {
    let (root, authority) = (directory.root.display(), directory.authority());
    let Some(kept) = kept.filter(|_| authority.exists()) else { return Ok(()) };
    let all = format!("{}\n{}", process::text::read(&authority)?, retired_cas(&directory.pki()));
    if pki::identity::certificates(&all).unwrap_or_default().iter().any(|der| names_ca(&token.ca_hash, der)) {
        return Ok(());
    }
    let Some(server) = &kept.server else {
        bail!("{root} is a server of another cluster than the token's; nothing was changed");
    };
    bail!(
        "{root} is a node of the cluster at {server}, and the token is another cluster's: corten down --purge leaves \
         the old one; if it is the same cluster with a new CA, remove {}; nothing was changed",
        authority.display()
    )
}

impl Membership {
    pub fn save(&self, directory: &Directory) -> Result<()> {
        match self {
            Membership::Worker(worker) => worker.save(directory),
            Membership::Server(server) => server.save(directory),
        }
    }

    /// The settings that [`Membership::save`] writes.
    pub fn settings(&self) -> &Settings {
        match self {
            Membership::Worker(worker) => &worker.settings,
            Membership::Server(server) => &server.settings,
        }
    }
}

impl WorkerMembership {
    /// The settings come last, since a start does not repeat the join once it finds them.
    fn save(&self, directory: &Directory) -> Result<()> {
        settings::data_dir::reserve::release_if_disk_is_full(directory);
        directory.create()?;
        std::fs::create_dir_all(directory.pki()).context("creating the certificate directory")?;
        let [client, serving] = own_certificates(directory, &self.settings, &World::real());
        // The node must not prefer a revoked certificate that lasts longer.
        if client.current().is_symlink() {
            std::fs::remove_file(client.current()).context("removing the node's former certificate")?;
        }
        serving.offer(Some(&self.serving_certificate))?;
        write_file(&directory.node_conf(), self.node_conf.as_bytes(), 0o600)?;
        write_file(&directory.authority(), self.authority.as_bytes(), 0o644)?;
        resolve::save_if_changed(directory, self.kept.as_ref(), &self.settings)
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use pki::issue::CertificateAuthority;

    use super::*;

    fn authority(key: Option<&str>) -> CertificateAuthority {
        CertificateAuthority::new("kubernetes", key, World::real().clock.now()).unwrap()
    }

    fn token_of(ca: &CertificateAuthority) -> JoinToken {
        JoinToken::generate(&ca.pair.certificate, &*World::real().entropy).unwrap()
    }

    #[test]
    fn the_token_of_another_cluster_is_refused() {
        let temporary = tempfile::tempdir().unwrap();
        let (directory, own) = (Directory::new(temporary.path()).unwrap(), authority(None));
        let kept = Settings { server: Some("https://192.0.2.9:6443".into()), ..settings::example() };
        std::fs::create_dir(directory.pki()).unwrap();
        std::fs::write(directory.authority(), &own.pair.certificate).unwrap();
        // A renewed CA still identifies the same cluster.
        refuse_another_cluster(&directory, Some(&kept), &token_of(&authority(Some(own.pair.key.as_str()))))
            .unwrap();
        let error = refuse_another_cluster(&directory, Some(&kept), &token_of(&authority(None)))
            .unwrap_err()
            .to_string();
        assert!(error.contains("is another cluster's") && error.contains("pki/ca.crt"), "{error}");
    }

    #[test]
    fn a_changed_server_setting_is_one_more_to_try() {
        let temporary = tempfile::tempdir().unwrap();
        let (directory, joined) = (Directory::new(temporary.path()).unwrap(), "https://a:6443");
        directory.create().unwrap();
        assert_eq!(
            ["a", "b", "b"].map(|url| add_server(&directory, joined, url).unwrap()),
            [false, true, true]
        );
        let known = KnownServers::load(&directory, joined);
        assert_eq!((known.current.as_str(), known.others()), (joined, vec!["https://b:6443".to_owned()]));
    }

    #[test]
    fn the_service_gets_no_token() {
        let temporary = tempfile::tempdir().unwrap();
        let data_dir = format!("--data-dir={}", temporary.path().display());
        let generated = token_of(&authority(None)).reveal();
        for (token, more) in [(generated.as_str(), None), ("chosen", Some("--server=https://server"))] {
            let words = ["https://server", "--token", token, "--node-name=b", &data_dir];
            let flags = join_flags::Flags::parse(&words.map(OsString::from)).unwrap().for_machine();
            assert_eq!(
                flags.sources.command_line(),
                Vec::from_iter([&data_dir, "--node-name=b"].into_iter().chain(more))
            );
        }
    }
}
