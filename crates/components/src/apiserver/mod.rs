//! `corten kube-apiserver`: the standalone API server, on the built-in store or an external etcd.

mod access;
mod admission;
pub(crate) mod audit;
pub mod in_process;
mod keys;
mod peers;
mod tls;
mod unsupported_flags;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use apimachinery::field;
use apiserver::allocator::Cidr;
use apiserver::authentication::request_header;
use apiserver::authorization::{AuthorizerEntry, Mode};
use apiserver::browser_headers;
use apiserver::connection::egress::{self, Egress};
use apiserver::metrics::{Metrics, Reloads};
use apiserver::runtime_config::ServedResources;
use apiserver::server::{ApiServer, Config};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use futures::future::BoxFuture;
use pki::identity::{CaBundle, Identity};
use pki::issue::{CertKeyPair, Subject};
use process::text::read;
use process::world::World;
use settings::etcd_flags::EtcdFlags;
use settings::flag_values::{duration, positive_duration};
use tasks::Tasks;

use crate::flags::parsed::{ParsedFlags, WithParsedFlags};
use crate::flags::request_header::RequestHeaderFlags;
use crate::program::{CommonFlags, execute};
use crate::reload::{FileReloader, follow, follow_with_retry};
use crate::{api_server, datastore};
use access::AccessFlags;
use admission::AdmissionFlags;
use audit::AuditFlags;
use keys::KeyFlags;
use peers::PeerFlags;
use tls::{SniResolver, TlsFlags};
use unsupported_flags::UnsupportedApiServerFlags;

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    common: CommonFlags,
    /// The directory of the built-in store
    #[arg(long, value_name = "D", default_value = "/var/lib/corten/store")]
    data_dir: PathBuf,
    #[command(flatten)]
    etcd: EtcdFlags,
    /// An EncryptionConfiguration: which resources are encrypted at rest, and by which providers
    #[arg(long, value_name = "FILE")]
    encryption_provider_config: Option<PathBuf>,
    /// Reload --encryption-provider-config when it changes
    #[arg(long, value_name = "BOOL", default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    encryption_provider_config_automatic_reload: bool,
    /// The IP address to listen on
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0")]
    bind_address: IpAddr,
    /// The HTTPS port
    #[arg(long, value_name = "P", default_value_t = 6443, value_parser = clap::value_parser!(u16).range(1..))]
    secure_port: u16,
    /// The IP address at which the cluster reaches this server [default: the bind address, or the address of
    /// the default route]
    #[arg(long, value_name = "ADDRESS")]
    advertise_address: Option<IpAddr>,
    /// The host name in external URLs, such as that of OpenID discovery [default: the advertised address]
    #[arg(long, value_name = "NAME")]
    external_hostname: Option<String>,
    #[command(flatten)]
    tls: TlsFlags,
    /// Allow privileged containers
    #[arg(long, value_name = "BOOL", default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    allow_privileged: bool,
    /// Regular expressions of the origins that CORS allows
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',')]
    cors_allowed_origins: Vec<String>,
    /// Directives of the Strict-Transport-Security header: max-age=SECONDS, includeSubDomains, preload
    #[arg(long, value_name = "DIRECTIVES", value_delimiter = ',')]
    strict_transport_security_directives: Vec<String>,
    #[command(flatten)]
    admission: AdmissionFlags,
    /// API versions and resources to turn on or off: api/all, api/ga, api/beta, api/alpha, group/version,
    /// group/version/resource
    #[arg(long, value_name = "KEY=BOOL,...", default_value = "")]
    runtime_config: Vec<String>,
    #[command(flatten)]
    features: crate::flags::emulation::EmulationFlags,
    /// With CoordinatedLeaderElection: the duration of the Lease of the API server that coordinates elections
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration)]
    coordinated_leadership_lease_duration: Duration,
    /// How long the coordinating API server tries to renew its Lease before it stops leading
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    coordinated_leadership_renew_deadline: Duration,
    /// The interval between attempts to acquire or renew the coordinator's Lease
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration)]
    coordinated_leadership_retry_period: Duration,
    #[command(flatten)]
    authentication: AuthenticationFlags,
    /// Send requests for aggregated APIs to the Service's endpoints instead of its cluster IP
    #[arg(long, value_name = "BOOL", default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    enable_aggregator_routing: bool,
    /// Reject redirects from aggregated API servers instead of forwarding them to the client
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    aggregator_reject_forwarding_redirect: bool,
    /// An EgressSelectorConfiguration: the proxies for connections to nodes, aggregated API servers and
    /// webhooks
    #[arg(long, value_name = "FILE")]
    egress_selector_config_file: Option<PathBuf>,
    #[command(flatten)]
    peers: PeerFlags,
    #[command(flatten)]
    load: LoadFlags,
    /// The Service CIDR, or one IPv4 and one IPv6 CIDR with a comma between them
    #[arg(long, value_name = "RANGE", default_value = "10.96.0.0/12")]
    service_cluster_ip_range: String,
    /// The port range of NodePort Services
    #[arg(long, value_name = "RANGE", default_value = "30000-32767", value_parser = ports)]
    service_node_port_range: (u16, u16),
    #[command(flatten)]
    kubelet: KubeletFlags,
    /// How the endpoints of the kubernetes Service are maintained: from the leases of all API servers, or not
    /// at all
    #[arg(long, value_name = "TYPE", default_value = "lease", value_parser = ["lease", "none"])]
    endpoint_reconciler_type: String,
    #[command(flatten)]
    audit: AuditFlags,
    #[command(flatten)]
    other: UnsupportedApiServerFlags,
}

/// The flags for authentication and authorization.
#[derive(Args)]
struct AuthenticationFlags {
    /// The CA of client certificates
    #[arg(long, value_name = "FILE")]
    client_ca_file: Option<PathBuf>,
    /// A CSV file of static bearer tokens: token,user,uid,"group1,group2"
    #[arg(long, value_name = "FILE")]
    token_auth_file: Option<PathBuf>,
    /// Accept bootstrap tokens, which are Secrets of type bootstrap.kubernetes.io/token in kube-system
    #[arg(long, value_name = "BOOL", default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    enable_bootstrap_token_auth: bool,
    #[command(flatten)]
    access: AccessFlags,
    /// The issuer of service account tokens. May be repeated: new tokens get the first, and all are accepted
    #[arg(long, value_name = "URL", default_value = api_server::ISSUER, value_parser = NonEmptyStringValueParser::new())]
    service_account_issuer: Vec<String>,
    #[command(flatten)]
    keys: KeyFlags,
    /// The JWKS URI in the OpenID discovery document [default: this server's]
    #[arg(long, value_name = "URL")]
    service_account_jwks_uri: Option<String>,
    /// Reject a token whose service account, pod, node or Secret no longer exists
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    service_account_lookup: bool,
    /// The maximum lifetime of a service account token, unless it is extended; 0s for no limit except an
    /// external signer's
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    service_account_max_token_expiration: Duration,
    /// Extend the lifetime of projected tokens to a year, for clients that do not reload them
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    service_account_extend_token_expiration: bool,
    /// The audiences that tokens must be issued for [default: the issuers]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    api_audiences: Vec<String>,
    #[command(flatten)]
    proxies: RequestHeaderFlags,
    /// The client certificate for requests to aggregated API servers
    #[arg(long, value_name = "FILE", requires = "proxy_client_key_file")]
    proxy_client_cert_file: Option<PathBuf>,
    /// The private key of --proxy-client-cert-file
    #[arg(long, value_name = "FILE", requires = "proxy_client_cert_file")]
    proxy_client_key_file: Option<PathBuf>,
}

impl AuthenticationFlags {
    /// The maximum lifetime of a token in seconds, if there is a limit.
    fn longest_token(&self) -> Result<Option<i64>> {
        let longest = self.service_account_max_token_expiration.as_secs();
        if longest != 0 && !(3600..=1 << 32).contains(&longest) {
            bail!("--service-account-max-token-expiration must be set to a value longer or equal to 1 hour");
        }
        Ok((longest != 0).then_some(longest as i64))
    }

    /// The audiences that tokens must be issued for.
    fn audiences(&self) -> Vec<String> {
        if self.api_audiences.is_empty() {
            self.service_account_issuer.clone()
        } else {
            self.api_audiences.clone()
        }
    }
}

/// The flags for concurrency limits, timeouts and shutdown.
#[derive(Args)]
struct LoadFlags {
    /// The maximum number of non-mutating requests in flight
    #[arg(long, value_name = "N", default_value_t = 400)]
    max_requests_inflight: u32,
    /// The maximum number of mutating requests in flight
    #[arg(long, value_name = "N", default_value_t = 200)]
    max_mutating_requests_inflight: u32,
    /// Divide the in-flight limit among clients with API Priority and Fairness
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    enable_priority_and_fairness: bool,
    /// The fraction of requests after which an HTTP/2 client gets a GOAWAY and reconnects, from 0 to 0.02
    #[arg(long, value_name = "PART", default_value_t = 0.0)]
    goaway_chance: f64,
    /// How long after startup /livez succeeds although startup steps are unfinished
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    livez_grace_period: Duration,
    /// How long to keep serving after a termination signal, while /readyz fails
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    shutdown_delay_duration: Duration,
    /// After the shutdown delay, close watches gradually within this time, at least 200 per second; 0s closes
    /// all at once
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    shutdown_watch_termination_grace_period: Duration,
    /// After the shutdown delay, keep listening until in-flight requests finish, and reject new ones with 429
    #[arg(long, value_name = "BOOL", default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    shutdown_send_retry_after: bool,
    /// The timeout of requests, except for watches and other long-running ones
    #[arg(long, value_name = "DURATION", default_value = "1m0s", value_parser = positive_duration)]
    request_timeout: Duration,
    /// Watches time out after between this many seconds and twice as many; 0 for no limit
    #[arg(long, value_name = "SECONDS", default_value_t = 1800)]
    min_request_timeout: u64,
    /// How long events are kept
    #[arg(long, value_name = "DURATION", default_value = "1h0m0s", value_parser = duration)]
    event_ttl: Duration,
    /// The compaction interval: the minimum history kept for watches and paginated lists; 0s disables
    /// compaction
    #[arg(long, value_name = "DURATION", default_value = "5m0s", value_parser = duration)]
    etcd_compaction_interval: Duration,
}

/// The flags for connections to kubelets.
#[derive(Args)]
struct KubeletFlags {
    /// The CA of kubelets' serving certificates [default: they are not verified]
    #[arg(long, value_name = "FILE")]
    kubelet_certificate_authority: Option<PathBuf>,
    /// The client certificate for requests to kubelets
    #[arg(long, value_name = "FILE", requires = "kubelet_client_key")]
    kubelet_client_certificate: Option<PathBuf>,
    /// The private key of --kubelet-client-certificate
    #[arg(long, value_name = "FILE", requires = "kubelet_client_certificate")]
    kubelet_client_key: Option<PathBuf>,
    /// The kubelet port of nodes that report none
    #[arg(long, value_name = "P", default_value_t = 10250)]
    kubelet_port: u16,
    /// The node address types used to reach kubelets, in order of preference
    #[arg(long, value_name = "TYPES", value_delimiter = ',', value_parser = ["Hostname", "InternalDNS", "InternalIP", "ExternalDNS", "ExternalIP"])]
    kubelet_preferred_address_types: Vec<String>,
}

/// Parses `30000-32767` or `30000+2767`.
fn ports(text: &str) -> Result<(u16, u16)> {
    let invalid = || anyhow::anyhow!("{text:?} is not a port range");
    let number = |part: &str| part.trim().parse::<u16>().map_err(|_| invalid());
    let (first, last) = match (text.split_once('-'), text.split_once('+')) {
        (Some((first, last)), _) => (number(first)?, number(last)?),
        (None, Some((first, more))) => {
            let first = number(first)?;
            (first, first.checked_add(number(more)?).ok_or_else(invalid)?)
        }
        (None, None) => (number(text)?, number(text)?),
    };
    if first == 0 || last < first { Err(invalid()) } else { Ok((first, last)) }
}

/// Further components in the API server's process.
pub trait Companion: Send + Sync {
    /// Called after the flags are applied.
    fn configure(&self, config: &mut Config);
    /// Clients on the network wait until this has finished.
    fn start(self: Box<Self>, server: Arc<ApiServer>, tasks: Tasks) -> BoxFuture<'static, Result<()>>;
}

pub fn run(
    WithParsedFlags(flags, given): WithParsedFlags<Flags>,
    companion: Option<Box<dyn Companion>>,
) -> Result<ExitCode> {
    execute(&flags.common.clone(), |world, tasks| async move {
        process::executor::start_urgent_runtime(&tasks)?;
        flags.other.warn_of_ignored();
        let shown = ClientCredentials::read(&flags)?;
        let advertised = advertise_address(&flags).await?;
        let options =
            tasks.shutdown().run_until_cancelled(options(&flags, advertised, &shown, &world, &tasks)).await;
        let Some(options) = options.transpose()? else { return Ok(()) };
        flags.tls.provide(&subject(&flags, advertised), world.clock.now())?;
        let [certificate, key] = flags.tls.files();
        let pair = CertKeyPair { certificate: read(&certificate)?, key: read(&key)? };
        let identity = Identity::new(&pair).with_context(|| certificate.display().to_string())?;
        let opened = match crate::datastore::mirror_config(&flags.etcd) {
            Some(config) => datastore::connect(config).await?,
            None => datastore::open(&flags.data_dir, &world)?,
        };
        opened.supervise(&tasks);
        let serving = serve((&flags, &given), options, &opened, (identity, shown), companion, &world, &tasks);
        let served = opened.during(serving).await;
        opened.close();
        served
    })
}

/// The subject of the self-signed serving certificate, with the same names as upstream's.
fn subject(flags: &Flags, advertised: Option<IpAddr>) -> Subject {
    let names = ["kubernetes.default.svc", "kubernetes.default", "kubernetes", "localhost"];
    // An invalid CIDR is rejected later.
    let services = api_server::service_ranges(&flags.service_cluster_ip_range).unwrap_or_default();
    let bound =
        if flags.bind_address.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { flags.bind_address };
    let addresses = [advertised, services.first().map(Cidr::first), Some(bound)];
    Subject::server(
        "kube-apiserver",
        names.map(str::to_owned).into(),
        addresses.into_iter().flatten().collect(),
    )
}

async fn serve(
    (flags, given): (&Flags, &ParsedFlags),
    options: api_server::Options,
    opened: &datastore::Datastore,
    (identity, shown): (Arc<Identity>, ClientCredentials),
    companion: Option<Box<dyn Companion>>,
    world: &World,
    tasks: &Tasks,
) -> Result<()> {
    let egress = egress_of(flags).context("--egress-selector-config-file")?;
    let auditor = flags.audit.start(&egress.control_plane, tasks)?;
    let file = flags.encryption_provider_config.as_deref();
    let reloads = flags.encryption_provider_config_automatic_reload;
    if reloads && file.is_none() {
        bail!("--encryption-provider-config-automatic-reload needs --encryption-provider-config");
    }
    let encryption = api_server::encryption(file, reloads, Some(&flags.etcd), &opened.store, world).await?;
    // Read before the server reads it, so that no change is missed.
    let initial = flags.authentication.access.files().0.and_then(|file| read(file).ok());
    let server = api_server::build_with(options, opened.store.clone(), world, |config| {
        config.encryption = encryption;
        config.egress = egress;
        config.tasks = Some(tasks.clone());
        config.auditor = auditor.clone();
        config.flags = given.by_name::<Flags>();
        config.aggregator.identity = shown.extensions.as_ref().map(|(_, identity)| identity.clone() as _);
        tune(flags, config)?;
        companion.iter().for_each(|companion| companion.configure(config));
        Ok(())
    })?;
    // As in Go, 0.0.0.0 stands for both families; here only if the cluster has IPv6.
    let is_for_both = flags.bind_address.is_unspecified() && flags.service_cluster_ip_range.contains(':');
    let bound = if is_for_both { Ipv6Addr::UNSPECIFIED.into() } else { flags.bind_address };
    let address = SocketAddr::new(bound, flags.secure_port);
    let (certificates, agreement) = (flags.tls.certificates(identity.clone())?, flags.tls.agreement()?);
    follow(watched(flags, &server, &identity, &shown, &certificates), tasks);
    follow_authentication(flags, initial, &server, tasks);
    let first = companion.map(|companion| companion.start(server.clone(), tasks.clone()));
    let serving =
        api_server::start_after(first, server, &[address], certificates, &agreement, auditor, tasks).await?;
    tracing::info!(address = %serving.address, "serving");
    tasks.shutdown().cancelled().await;
    serving.stop_after(flags.load.shutdown_delay_duration).await;
    Ok(())
}

/// The files that are reloaded while the server runs.
fn watched(
    flags: &Flags,
    server: &Arc<ApiServer>,
    identity: &Arc<Identity>,
    shown: &ClientCredentials,
    certificates: &SniResolver,
) -> Vec<FileReloader> {
    let mut all = vec![FileReloader::pair(flags.tls.files(), identity.clone())];
    all.extend(
        certificates.named().map(|(files, identity)| FileReloader::pair(files.clone(), identity.clone())),
    );
    all.extend(shown.all().map(|(files, identity)| FileReloader::pair(files.clone(), identity.clone())));
    if let Some((file, authorities)) =
        flags.kubelet.kubelet_certificate_authority.clone().zip(shown.of_kubelets.clone())
    {
        all.push(FileReloader::new(vec![file], move |texts| authorities.set(&texts.concat())));
    }
    all.extend(flags.peers.watched(server));
    let who = &flags.authentication;
    if let Some(file) = &who.client_ca_file {
        let server = server.clone();
        all.push(FileReloader::new(vec![file.clone()], move |texts| {
            Ok(server.authenticator.trust_clients_of(texts.concat().as_bytes())?)
        }));
    }
    if let Some(file) = &who.proxies.requestheader_client_ca_file {
        let server = server.clone();
        all.push(FileReloader::new(vec![file.clone()], move |texts| {
            Ok(server.authenticator.trust_proxies_of(texts.concat().as_bytes())?)
        }));
    }
    all.extend(watched_authorization(flags, server));
    all
}

/// Reloads `--authorization-config`.
fn watched_authorization(flags: &Flags, server: &Arc<ApiServer>) -> Option<FileReloader> {
    let file = flags.authentication.access.files().1?;
    // The modes that watch the store must stay configured.
    let modes: Vec<Mode> = server.authorizer.modes();
    Some(configuration(
        file,
        server,
        |metrics| &metrics.authorization_config,
        move |server, text| {
            let authorizers = access::parse_authorizers(text, &modes, &server.settings.egress.control_plane)?;
            let added = authorizers.iter().find_map(|one| match one {
                AuthorizerEntry::Mode(mode)
                    if !modes.contains(mode) && matches!(mode, Mode::Node | Mode::Rbac) =>
                {
                    Some(mode)
                }
                _ => None,
            });
            if let Some(mode) = added {
                let mode = mode.name();
                bail!(
                    "authorizer type {mode} is not allowed if it was not enabled at initial server startup"
                );
            }
            server.authorizer.reconfigure(authorizers);
            Ok(())
        },
    ))
}

/// Reloads `--authentication-config`. The old configuration stays in use until the keys of every new issuer
/// have been fetched: a wrong URL or CA, or an issuer that is down, would lock its users out. `text` is the
/// file's content at startup.
fn follow_authentication(flags: &Flags, text: Option<String>, server: &Arc<ApiServer>, tasks: &Tasks) {
    let who = &flags.authentication;
    let (Some(file), _) = who.access.files() else { return };
    server.metrics.authentication_config.begin(text.as_deref().unwrap_or_default());
    let (access, own) = (who.access.clone(), who.service_account_issuer.clone());
    let (server, counting) = (server.clone(), server.clone());
    let following = follow_with_retry(
        file.into(),
        text,
        move |text| {
            let (issuers, anonymous) = access.authenticators_of_file(text, &own, &server.settings.egress)?;
            let server = server.clone();
            let take: BoxFuture<'static, Result<()>> = Box::pin(async move {
                for issuer in &issuers {
                    issuer.reach(server.clock.now()).await.map_err(anyhow::Error::msg)?;
                }
                server.authenticator.reconfigure(issuers, anonymous);
                anyhow::Ok(())
            });
            Ok(take)
        },
        move |taken| counting.metrics.authentication_config.tried(taken, counting.clock.now()),
    );
    tasks.vital("authentication-reload", following);
}

/// Watches a configuration file whose reloads are reported in `/metrics`.
fn configuration(
    file: &Path,
    server: &Arc<ApiServer>,
    reloads: fn(&Metrics) -> &Reloads,
    apply: impl Fn(&ApiServer, &str) -> Result<()> + Send + 'static,
) -> FileReloader {
    reloads(&server.metrics).begin(read(file).unwrap_or_default());
    let server = server.clone();
    FileReloader::new(vec![file.into()], move |texts| {
        let text = texts.concat();
        let taken = apply(&server, &text);
        let counted = reloads(&server.metrics);
        // As upstream, unchanged content does not count as a reload.
        if taken.is_err() || !counted.is_in_use(&text) {
            counted.tried(taken.is_ok().then_some(&text), server.clock.now());
        }
        taken
    })
}

fn egress_of(flags: &Flags) -> Result<Egress> {
    let Some(file) = &flags.egress_selector_config_file else { return Ok(Egress::default()) };
    let open = |name: &str| read(Path::new(name)).map_err(|error| format!("{error:#}"));
    egress::read(&read(file)?, &open).map_err(anyhow::Error::msg)
}

/// Applies the flags that are not in [`api_server::Options`].
fn tune(flags: &Flags, config: &mut Config) -> Result<()> {
    let gates = flags.features.gates()?;
    config.served =
        ServedResources::parse(&flags.runtime_config.join(","), &gates).context("--runtime-config")?;
    config.peers = flags.peers.config(&gates)?;
    config.gates = gates;
    config.coordinator.lease_duration = flags.coordinated_leadership_lease_duration;
    config.coordinator.renew_deadline = flags.coordinated_leadership_renew_deadline;
    config.coordinator.retry_period = flags.coordinated_leadership_retry_period;
    if let Some(fault) = config.coordinator.validation_error() {
        bail!("--coordinated-leadership-*: {fault}");
    }
    config.admission = flags.admission.chain(&config.gates)?;
    config.aggregator.to_endpoints = flags.enable_aggregator_routing;
    config.aggregator.forwards_redirects = !flags.aggregator_reject_forwarding_redirect;
    config.authorization = flags.authentication.access.authorizers(&config.egress.control_plane)?;
    config.allow_privileged = flags.allow_privileged;
    config.headers = browser_headers::BrowserHeaders::new(
        &flags.cors_allowed_origins,
        &flags.strict_transport_security_directives,
    )
    .map_err(anyhow::Error::msg)?;
    let who = &flags.authentication;
    who.access.authenticate(
        &mut config.authentication,
        &who.service_account_issuer,
        &who.audiences(),
        &config.egress,
    )?;
    config.node_ports = flags.service_node_port_range;
    config.kubelet_port = flags.kubelet.kubelet_port;
    config.publish_endpoints = flags.endpoint_reconciler_type == "lease";
    let load = &flags.load;
    if !(0.0..=0.02).contains(&load.goaway_chance) {
        bail!("--goaway-chance can not be less than 0 or greater than 0.02");
    }
    config.goaway_chance = load.goaway_chance;
    config.max_in_flight = (load.max_requests_inflight, load.max_mutating_requests_inflight);
    config.fair = load.enable_priority_and_fairness;
    if config.fair && config.max_in_flight == (0, 0) {
        bail!(
            "with priority and fairness, --max-requests-inflight and --max-mutating-requests-inflight cannot both be 0"
        );
    }
    config.livez_grace = load.livez_grace_period;
    config.request_timeout = load.request_timeout;
    config.min_watch = Duration::from_secs(load.min_request_timeout);
    config.watch_grace = load.shutdown_watch_termination_grace_period;
    config.sends_retry_after = load.shutdown_send_retry_after;
    config.event_ttl = load.event_ttl;
    config.compaction = load.etcd_compaction_interval;
    config.jwks_uri = jwks_uri(flags);
    Ok(())
}

/// The JWKS URI, if a flag determines it.
fn jwks_uri(flags: &Flags) -> Option<String> {
    let at = |host: &str| format!("https://{host}:{}/openid/v1/jwks", flags.secure_port);
    flags.authentication.service_account_jwks_uri.clone().or(flags.external_hostname.as_deref().map(at))
}

/// The address at which other machines reach this server: the flag, else the bind address, else (if that is
/// unspecified or loopback) the address of the default route. With `None`, the `kubernetes` Service is not
/// created.
async fn advertise_address(flags: &Flags) -> Result<Option<IpAddr>> {
    let bound = flags.bind_address;
    match flags.advertise_address {
        Some(address) => check_endpoint(address, flags).map(|()| Some(address)),
        None if !bound.is_unspecified() && !bound.is_loopback() => Ok(Some(bound)),
        None => {
            let netlink = linux::netlink::Netlink::connect()
                .context("detecting the address for --advertise-address")?;
            // It is the endpoint of the `kubernetes` Service, which has the first CIDR's family.
            let services = api_server::service_ranges(&flags.service_cluster_ip_range).unwrap_or_default();
            let is_ipv4 = services.first().is_none_or(|cidr| cidr.first().is_ipv4());
            let found = netlink.primary_address(is_ipv4).await;
            let found = found.context("detecting the address for --advertise-address")?;
            if found.is_none() {
                tracing::warn!(
                    "there is no default route to derive this server's address from, so pods cannot \
                     reach it; set --advertise-address"
                );
            }
            Ok(found)
        }
    }
}

/// The server could never write an address into the `kubernetes` Service that validation rejects.
fn check_endpoint(address: IpAddr, flags: &Flags) -> Result<()> {
    let mut errors = field::ErrorList::new();
    apimachinery::ip::endpoint(&address.to_string(), &field::Path::new("--advertise-address"), &mut errors);
    match field::aggregate(&errors).filter(|_| flags.endpoint_reconciler_type == "lease") {
        Some(why) => bail!("{why}; give an address that pods can reach, or --endpoint-reconciler-type=none"),
        None => Ok(()),
    }
}

async fn options(
    flags: &Flags,
    advertise: Option<IpAddr>,
    shown: &ClientCredentials,
    world: &World,
    tasks: &Tasks,
) -> Result<api_server::Options> {
    let who = &flags.authentication;
    let (client_authority, request_header) =
        (who.client_ca_file.as_deref().map(read).transpose()?, who.proxies.verifier()?);
    if let (Some(clients), Some(proxies)) = (&client_authority, &request_header)
        && proxies.takes_for_proxies(clients.as_bytes())
    {
        bail!(
            "--client-ca-file and --requestheader-client-ca-file have a certificate in common, so any \
             client could impersonate any user: list the proxies in --requestheader-allowed-names"
        );
    }
    who.longest_token()?;
    let (token_keys, kubelets) = (who.keys.keys(world, tasks).await?, kubelets(shown));
    options_with(flags, advertise, Credentials { client_authority, request_header, token_keys, kubelets })
}

/// The CAs and keys of a server: from the files that its flags name, or from `up`.
pub struct Credentials {
    pub client_authority: Option<String>,
    pub request_header: Option<request_header::Verifier>,
    pub token_keys: api_server::TokenKeys,
    pub kubelets: api_server::Kubelets,
}

fn options_with(
    flags: &Flags,
    advertise: Option<IpAddr>,
    credentials: Credentials,
) -> Result<api_server::Options> {
    let Credentials { client_authority, request_header, token_keys, kubelets } = credentials;
    let who = &flags.authentication;
    Ok(api_server::Options {
        client_authority,
        request_header,
        issuers: who.service_account_issuer.clone(),
        audiences: who.audiences(),
        token_keys,
        service_account_lookup: who.service_account_lookup,
        longest_token: who.longest_token()?,
        extend_tokens: who.service_account_extend_token_expiration,
        token_file: who.token_auth_file.as_deref().map(read).transpose()?,
        bootstrap_tokens: who.enable_bootstrap_token_auth,
        anonymous: true,
        service_cidrs: flags.service_cluster_ip_range.clone(),
        advertise: advertise.map(|address| (address, flags.secure_port)),
        kubelets,
        kubelet_address_types: flags.kubelet.kubelet_preferred_address_types.clone(),
    })
}

/// The paths of a certificate and its key, and the identity loaded from them.
type IdentityFiles = ([PathBuf; 2], Arc<Identity>);

/// This server's client certificates, and the CA that verifies kubelets.
struct ClientCredentials {
    of_kubelets: Option<Arc<CaBundle>>,
    kubelets: Option<IdentityFiles>,
    extensions: Option<IdentityFiles>,
}

impl ClientCredentials {
    fn read(flags: &Flags) -> Result<Self> {
        let pair = |certificate: &Option<PathBuf>, key: &Option<PathBuf>| match (certificate, key) {
            (Some(certificate), Some(key)) => {
                let pair = CertKeyPair { certificate: read(certificate)?, key: read(key)? };
                let identity = Identity::new(&pair).with_context(|| certificate.display().to_string())?;
                Ok::<_, anyhow::Error>(Some(([certificate.clone(), key.clone()], identity)))
            }
            _ => Ok(None),
        };
        let (kubelet, who) = (&flags.kubelet, &flags.authentication);
        let authority = kubelet.kubelet_certificate_authority.as_deref().map(read).transpose()?;
        Ok(Self {
            of_kubelets: authority
                .as_deref()
                .map(CaBundle::new)
                .transpose()
                .context("--kubelet-certificate-authority")?,
            kubelets: pair(&kubelet.kubelet_client_certificate, &kubelet.kubelet_client_key)?,
            extensions: pair(&who.proxy_client_cert_file, &who.proxy_client_key_file)?,
        })
    }

    fn all(&self) -> impl Iterator<Item = &IdentityFiles> {
        self.kubelets.iter().chain(&self.extensions)
    }
}

fn kubelets(shown: &ClientCredentials) -> api_server::Kubelets {
    if shown.of_kubelets.is_none() {
        tracing::warn!("without --kubelet-certificate-authority, kubelet certificates are not verified");
    }
    let identity = shown.kubelets.as_ref().map(|(_, identity)| identity.clone() as _);
    api_server::Kubelets { authority: shown.of_kubelets.clone(), identity }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser};

    use super::*;
    use crate::flags::go_compat::without_empty_flags;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        flags: Flags,
    }

    /// The flags of the static pod that kubeadm v1.36 writes.
    const KUBEADM: &str = "--advertise-address=192.0.2.7 --allow-privileged=true --authorization-mode=Node,RBAC \
        --client-ca-file=/pki/ca.crt --enable-admission-plugins=NodeRestriction --enable-bootstrap-token-auth=true \
        --etcd-cafile=/pki/etcd/ca.crt --etcd-certfile=/pki/apiserver-etcd-client.crt \
        --etcd-keyfile=/pki/apiserver-etcd-client.key --etcd-servers=https://127.0.0.1:2379 \
        --kubelet-client-certificate=/pki/apiserver-kubelet-client.crt \
        --kubelet-client-key=/pki/apiserver-kubelet-client.key \
        --kubelet-preferred-address-types=InternalIP,ExternalIP,Hostname \
        --proxy-client-cert-file=/pki/front-proxy-client.crt --proxy-client-key-file=/pki/front-proxy-client.key \
        --requestheader-allowed-names=front-proxy-client \
        --requestheader-client-ca-file=/pki/front-proxy-ca.crt --requestheader-extra-headers-prefix=X-Remote-Extra- \
        --requestheader-group-headers=X-Remote-Group --requestheader-username-headers=X-Remote-User \
        --runtime-config= --secure-port=6443 \
        --service-account-issuer=https://kubernetes.default.svc.cluster.local \
        --service-account-key-file=/pki/sa.pub --service-account-signing-key-file=/pki/sa.key \
        --service-cluster-ip-range=10.96.0.0/12 --tls-cert-file=/pki/apiserver.crt \
        --tls-private-key-file=/pki/apiserver.key";

    #[test]
    fn the_flags_of_kubeadm() {
        let flags =
            Program::try_parse_from(["x"].into_iter().chain(KUBEADM.split_whitespace())).unwrap().flags;
        assert_eq!(flags.authentication.access.authorizers(&Default::default()).unwrap().len(), 2);
        assert_eq!(flags.authentication.proxies.requestheader_username_headers, ["X-Remote-User"]);
        let etcd = crate::datastore::mirror_config(&flags.etcd).unwrap();
        assert_eq!(etcd.client.endpoints, ["https://127.0.0.1:2379"]);
        assert_eq!((&*etcd.prefix, &*etcd.remote_prefix), ("/registry", "/registry"));
        assert!(etcd.client.tls.ca.is_some() && etcd.client.tls.key.is_some());
    }

    #[test]
    fn kubelets_are_reached_without_a_certificate_too() {
        let authority = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&authority, rcgen::generate_simple_self_signed([]).unwrap().cert.pem()).unwrap();
        let flag = format!("--kubelet-certificate-authority={}", authority.path().display());
        // Without the flags for client certificates and keys, whose files do not exist here.
        let shows =
            |word: &&str| word.starts_with("--kubelet-client-") || word.starts_with("--proxy-client-");
        let others = KUBEADM.split_whitespace().filter(|word| !shows(word));
        let flags = Program::try_parse_from(["x", &flag].into_iter().chain(others)).unwrap().flags;
        let way = kubelets(&ClientCredentials::read(&flags).unwrap());
        assert!(way.authority.is_some() && way.identity.is_none());
    }

    #[test]
    fn an_advertised_address_must_be_a_valid_endpoint() {
        let check = |address: &str, more: &str| {
            let words = ["x"].into_iter().chain(KUBEADM.split_whitespace()).chain(more.split_whitespace());
            let flags = Program::try_parse_from(words).unwrap().flags;
            check_endpoint(address.parse().unwrap(), &flags).map_err(|error| error.to_string())
        };
        assert_eq!(check("192.0.2.7", ""), Ok(()));
        assert!(check("127.0.0.1", "").unwrap_err().contains("may not be in the loopback range"));
        assert_eq!(check("127.0.0.1", "--endpoint-reconciler-type=none"), Ok(()));
    }

    #[test]
    fn port_ranges() {
        for (text, expect) in [
            ("30000-32767", Some((30000, 32767))),
            ("30000+100", Some((30000, 30100))),
            ("80", Some((80, 80))),
            ("0-1", None),
            ("5-4", None),
            ("65535+1", None),
            ("x", None),
        ] {
            assert_eq!(ports(text).ok(), expect, "{text}");
        }
    }

    #[test]
    fn an_empty_value_is_none() {
        let parse = |more: &str| {
            let words = ["x"].into_iter().chain(KUBEADM.split_whitespace()).chain(more.split_whitespace());
            Program::try_parse_from(without_empty_flags(&Program::command(), words)).unwrap().flags
        };
        let empty = parse("--api-audiences= --external-hostname= --service-account-jwks-uri=");
        assert_eq!(empty.authentication.audiences(), ["https://kubernetes.default.svc.cluster.local"]);
        assert_eq!(jwks_uri(&empty), None);
        let named = parse("--api-audiences=a,b --external-hostname=h");
        assert_eq!(named.authentication.audiences(), ["a", "b"]);
        assert_eq!(jwks_uri(&named).as_deref(), Some("https://h:6443/openid/v1/jwks"));
    }
}
