//! The joining machine's side: gets its credentials, for a token or from an invitation file, and saves them.

mod enrollment;
mod server;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use components::environment::is_detached;
use components::world::World;
use kubeadm::token::{self, JoinToken};
use machine::certificates::succession::retired_cas;
use machine::certificates::worker::{self, own_certificates};
use machine::data_dir::invitation::{self, Invitation, InvitedNode};
use machine::ip::node_ips;
use machine::preflight::{self, require_root};
use machine::resolve::join_flags::Flags;
use machine::resolve::{self, up_flags};
use machine::{Directory, Role, Settings, node_address};
use pki::bundle::{has_key_of, has_signed};
use pki::file::write_file;
use pki::issue::CertKeyPair;
use pki::plan::parse_certificate;

use crate::discovery;
use server::ServerMembership;

/// What a join saves in the data directory.
pub enum Membership {
    Worker(Box<WorkerMembership>),
    /// `None` if it is saved already.
    Server(Option<Box<ServerMembership>>),
}

/// The files and settings that make a data directory a worker's.
pub struct WorkerMembership {
    invitation: String,
    authority: String,
    /// `None` if the node has one, or the invitation's certificate is one.
    serving_certificate: Option<CertKeyPair>,
    kept: Option<Settings>,
    settings: Settings,
}

/// Checks the flags and gets the credentials. Writes nothing but a new node's key: a refused join must not
/// replace the node's own files.
pub fn prepare(flags: Flags) -> Result<(up_flags::Flags, Membership)> {
    let directory = flags.which.directory()?;
    let kept = directory.settings()?;
    let role = flags.role();
    if role.runs_pods() {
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
        (_, Role::Server | Role::Witness) => return as_server(flags, &directory, kept),
        (_, Role::Worker) => {}
    }
    // The process that `--detach` starts has no token, and a pipe can be read only once.
    if is_detached() {
        return with_invitation(flags, &directory, kept, &directory.node_conf());
    }
    let target = flags.target.clone();
    match flags.token()? {
        Some(_) if target.is_file() => {
            bail!("an invitation file needs no token; give a URL, or omit the token")
        }
        Some(token) => with_token(flags, &directory, kept, &token),
        None if ["://", "@sha256:"].iter().any(|part| target.to_string_lossy().contains(part)) => {
            bail!("expected URL --token TOKEN; corten token create on the server prints the whole command")
        }
        None => with_invitation(flags, &directory, kept, &target),
    }
}

fn as_server(
    flags: Flags,
    directory: &Directory,
    kept: Option<Settings>,
) -> Result<(up_flags::Flags, Membership)> {
    if is_detached() {
        return Ok((flags.for_machine(), Membership::Server(None)));
    }
    let token = flags
        .token()?
        .context("a server needs --token; corten token create --control-plane prints the whole command")?;
    if kept.is_some() && !has_ca_of(&all_cas(directory)?, &token) {
        bail!(
            "{} is a server of another cluster than the token's; nothing was changed",
            directory.root.display()
        );
    }
    let (url, role) = (flags.target.to_string_lossy().into_owned(), flags.role());
    let (flags, membership) = server::prepare(flags.for_machine(), directory, kept, (&url, &token), role)?;
    Ok((flags, Membership::Server(membership.map(Box::new))))
}

/// With those that a rotation has replaced, so that the command of the first join still starts the machine.
fn all_cas(directory: &Directory) -> Result<String> {
    Ok(format!("{}\n{}", components::text::read(&directory.authority())?, retired_cas(&directory.pki())))
}

fn has_ca_of(ca: &str, token: &JoinToken) -> bool {
    let all = pki::identity::certificates(ca).unwrap_or_default();
    all.iter().any(|der| token::ca_hash(der).as_ref() == Some(&token.ca_hash))
}

fn with_invitation(
    flags: Flags,
    directory: &Directory,
    kept: Option<Settings>,
    file: &Path,
) -> Result<(up_flags::Flags, Membership)> {
    let text = components::text::read(file)?;
    let invited = invitation::read(&text).with_context(|| format!("reading {}", file.display()))?;
    let is_signer = |ca: &str| has_signed(ca, &invited.kubelet.certificate);
    if file != directory.node_conf() && kept.is_some() && is_signer(&retired_cas(&directory.pki())) {
        eprintln!(
            "the invitation is from before the CA was replaced; the node starts with its present certificates"
        );
        return with_invitation(flags, directory, kept, &directory.node_conf());
    }
    refuse_another_cluster(directory, kept.as_ref(), "invitation", is_signer)?;
    let Invitation { server, node, authority, .. } = invited;
    // The node's own copy may have been renewed since.
    let end = |ca: &str| parse_certificate(ca).map(|facts| facts.not_after);
    let own = components::text::read(&directory.authority()).ok();
    let authority =
        own.filter(|own| has_key_of(own, &authority) && end(own) >= end(&authority)).unwrap_or(authority);
    if !is_for(&flags, &node) {
        let InvitedNode { name, address, .. } = node;
        bail!(
            "the invitation is for node {name} at {address}: omit --node-name and --node-ip, or get another"
        );
    }
    let mut flags = flags.for_node(&server, &node);
    if kept.is_some() && file == directory.node_conf() {
        // The node may have moved since it joined.
        flags.joined_ip = None;
    } else {
        node_address::refuse_second_node(directory, node.ranges)?;
        flags.node_ip = flags.joined_ip;
    }
    let settings = resolve::resolve(directory, kept.as_ref(), &flags)?;
    Ok((
        flags,
        Membership::Worker(Box::new(WorkerMembership {
            invitation: text,
            authority,
            serving_certificate: None,
            kept,
            settings,
        })),
    ))
}

fn with_token(
    flags: Flags,
    directory: &Directory,
    kept: Option<Settings>,
    token: &JoinToken,
) -> Result<(up_flags::Flags, Membership)> {
    let url = discovery::server_url(&flags.target.to_string_lossy())?;
    require_root("corten join")?;
    refuse_another_cluster(directory, kept.as_ref(), "token", |ca| has_ca_of(ca, token))?;
    // The same command starts the node again, also after the token has expired, or while the server is down.
    let saved = kept.as_ref().and_then(|kept| valid_membership(directory, kept));
    if saved.is_some_and(|saved| saved.server == url && is_for(&flags, &saved.node)) {
        eprintln!("this machine has joined the cluster before; the token is not needed");
        return with_invitation(flags, directory, kept, &directory.node_conf());
    }

    let server = enrollment::block_on(discovery::verify_server(&url, &token.ca_hash))?;
    let shared = enrollment::block_on(enrollment::node_settings(&server, token))?;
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
    let node = InvitedNode {
        name: resolve::node_name(name)?,
        address: node_ips::arrange(given, shared.ranges, detect)?,
        ranges: shared.ranges,
        cluster_domain: shared.cluster_domain,
        pod_network: shared
            .pod_network
            .context("the servers do not publish their --pod-network: upgrade them")?,
    };
    let flags = flags.for_node(&url, &node);
    let settings = resolve::resolve(directory, kept.as_ref(), &flags)?;
    // Before the cluster gives the name away.
    preflight::check_machine(&settings)?;
    let [client, serving] = enrollment::block_on(enrollment::certificates(&server, token, directory, &node))?;
    let invitation = invitation::render(&url, &node, &server.ca, &client);
    Ok((
        flags,
        Membership::Worker(Box::new(WorkerMembership {
            invitation,
            authority: server.ca,
            serving_certificate: Some(serving),
            kept,
            settings,
        })),
    ))
}

/// Whether `--node-name` and `--node-ip` agree with this node.
fn is_for(flags: &Flags, node: &InvitedNode) -> bool {
    flags.node_name.as_ref().is_none_or(|name| *name == node.name)
        && flags
            .node_ip
            .is_none_or(|ips| ips.iter().all(|ip| node.address.of_family(ip.is_ipv4()) == Some(ip)))
}

/// What an earlier join has saved, if the cluster does not refuse it. A node
/// renews an expired certificate by itself.
fn valid_membership(directory: &Directory, kept: &Settings) -> Option<Invitation> {
    let world = World::real();
    let saved = invitation::read(&std::fs::read_to_string(directory.node_conf()).ok()?).ok()?;
    let is_readable =
        |file: PathBuf| std::fs::read_to_string(file).is_ok_and(|pem| parse_certificate(&pem).is_some());
    let files = own_certificates(directory, kept, &world).map(|certificate| certificate.current());
    let is_refused =
        || enrollment::block_on(enrollment::is_refused(worker::access(directory, kept, &world)?));
    let is_complete = directory.authority().exists() && files.into_iter().all(is_readable);
    (is_complete && !is_refused().ok()?).then_some(saved)
}

/// Clusters are compared by CA key, since addresses change and the CA certificate is renewed.
fn refuse_another_cluster(
    directory: &Directory,
    kept: Option<&Settings>,
    credential: &str,
    is_its_ca: impl Fn(&str) -> bool,
) -> Result<()> {
    let authority = directory.authority();
    if let Some(server) = kept.map(Settings::api_server_url)
        && authority.exists()
        && !is_its_ca(&all_cas(directory)?)
    {
        bail!(
            "{} is a node of the cluster at {server}, and the {credential} is another cluster's: corten \
             down --purge leaves the old one; if it is the same \
             cluster with a new CA, remove {}; nothing was changed",
            directory.root.display(),
            authority.display()
        );
    }
    Ok(())
}

impl Membership {
    pub fn save(&self, directory: &Directory) -> Result<()> {
        match self {
            Membership::Worker(worker) => worker.save(directory),
            Membership::Server(server) => server.as_ref().map_or(Ok(()), |server| server.save(directory)),
        }
    }

    /// The settings that [`Membership::save`] writes, if any.
    pub fn settings(&self) -> Option<&Settings> {
        match self {
            Membership::Worker(worker) => Some(&worker.settings),
            Membership::Server(server) => server.as_ref().map(|server| &server.settings),
        }
    }
}

impl WorkerMembership {
    fn save(&self, directory: &Directory) -> Result<()> {
        machine::data_dir::reserve::release_if_disk_is_full(directory);
        directory.create()?;
        resolve::save_if_changed(directory, self.kept.as_ref(), &self.settings)?;
        std::fs::create_dir_all(directory.pki()).context("creating the certificate directory")?;
        let [client, serving] = own_certificates(directory, &self.settings, &World::real());
        // After a join by token, the node must not prefer a revoked certificate that lasts longer.
        if self.serving_certificate.is_some() && client.current().is_symlink() {
            std::fs::remove_file(client.current()).context("removing the node's former certificate")?;
        }
        serving.offer(self.serving_certificate.as_ref())?;
        write_file(&directory.node_conf(), self.invitation.as_bytes(), 0o600)?;
        write_file(&directory.authority(), self.authority.as_bytes(), 0o644)
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use machine::resolve::data_dir_flag::DataDirFlag;
    use pki::issue::{CertificateAuthority, Subject};

    use super::*;

    fn authority(key: Option<&str>) -> CertificateAuthority {
        CertificateAuthority::new("kubernetes", key, now()).unwrap()
    }

    fn now() -> jiff::Timestamp {
        "2026-12-22T12:00:00Z".parse().unwrap()
    }

    /// The error with which node `a` of the cluster `own` rejects an invitation for `name`. Asserts that
    /// nothing has changed.
    fn refusal(own: &CertificateAuthority, inviting: &CertificateAuthority, name: &str) -> String {
        let temporary = tempfile::tempdir().unwrap();
        let which = DataDirFlag { data_dir: Some(temporary.path().to_owned()) };
        let directory = which.directory().unwrap();
        let settings =
            Settings { server: Some("https://192.0.2.9:6443".into()), ..machine::settings::example() };
        let (ranges, pod_network) = (settings.ranges, settings.pod_network());
        directory.save(&settings).unwrap();
        std::fs::write(directory.node_conf(), "own").unwrap();
        std::fs::create_dir(directory.pki()).unwrap();
        std::fs::write(directory.pki().join("ca.crt"), &own.pair.certificate).unwrap();

        let (address, cluster_domain) = (settings.node_ips(), settings.cluster_domain.clone());
        let node =
            invitation::InvitedNode { name: name.into(), address, ranges, cluster_domain, pod_network };
        let pair = inviting.sign(&Subject::client(name, &[]), now()).unwrap();
        let file = temporary.path().join("b.conf");
        std::fs::write(
            &file,
            invitation::render("https://192.0.2.9:6443", &node, &inviting.pair.certificate, &pair),
        )
        .unwrap();
        let flags = Flags { which, target: file, ..Flags::default() };
        let message = prepare(flags).err().unwrap().to_string();
        assert_eq!(std::fs::read_to_string(directory.node_conf()).unwrap(), "own");
        message
    }

    #[test]
    fn the_invitation_of_another_node_changes_nothing() {
        let own = authority(None);
        // A renewed CA still identifies the same cluster.
        let renewed = authority(Some(own.pair.key.as_str()));
        assert!(refusal(&own, &renewed, "b").starts_with("--node-name"));
    }

    #[test]
    fn the_invitation_of_another_cluster_changes_nothing() {
        let message = refusal(&authority(None), &authority(None), "a");
        assert!(message.contains("is another cluster's") && message.contains("pki/ca.crt"), "{message}");
    }

    #[test]
    fn the_service_gets_no_token() {
        let temporary = tempfile::tempdir().unwrap();
        let data_dir = format!("--data-dir={}", temporary.path().display());
        let words = ["https://server", "--token", "abcdef.0123456789abcdef", "--node-name=b", &data_dir];
        let flags = Flags::parse(&words.map(OsString::from)).unwrap();
        assert_eq!(flags.sources.command_line(), [data_dir.as_str(), "--node-name=b"]);
    }
}
