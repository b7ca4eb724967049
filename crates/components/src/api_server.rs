//! Builds, starts and stops an API server, for both `up` and `corten kube-apiserver`.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use apiserver::allocator::Cidr;
use apiserver::audit::Auditor;
use apiserver::authentication::signer::Signer;
use apiserver::authentication::{self, jwt, request_header, service_account, token_file, x509};
use apiserver::connection::trust;
use apiserver::encryption::{self, Encryption};
use apiserver::server::{ApiServer, Config, serve_all, tls};
use etcd::Store;
use pki::identity::CaBundle;
use process::text::read;
use process::world::World;
use rustls::client::ResolvesClientCert;
use rustls::server::ResolvesServerCert;
use settings::etcd_flags::EtcdFlags;
use tasks::Tasks;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Upstream's default issuer of service account tokens.
pub(crate) const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

/// The settings of an API server, with keys and certificates already loaded.
pub struct Options {
    pub client_authority: Option<String>,
    /// Verifies front proxies, which name the user in request headers.
    pub request_header: Option<request_header::Verifier>,
    /// The issuers of service account tokens. New tokens get the first, and all are accepted.
    pub issuers: Vec<String>,
    /// The audiences that tokens must be issued for.
    pub audiences: Vec<String>,
    pub token_keys: TokenKeys,
    /// Reject tokens whose bound objects no longer exist.
    pub service_account_lookup: bool,
    /// The maximum lifetime of a token, in seconds.
    pub longest_token: Option<i64>,
    /// Extend projected tokens to a year, for clients that do not reload them.
    pub extend_tokens: bool,
    pub token_file: Option<String>,
    pub bootstrap_tokens: bool,
    pub anonymous: bool,
    pub service_cidrs: String,
    pub advertise: Option<(IpAddr, u16)>,
    pub kubelets: Kubelets,
    /// The node address types used to reach kubelets, in order of preference; empty for the default.
    pub kubelet_address_types: Vec<String>,
}

/// The keys that sign and verify service account tokens.
pub enum TokenKeys {
    /// In PEM.
    Own {
        signing: String,
        verifying: Vec<String>,
    },
    Signer(Arc<Signer>),
}

/// The TLS settings for connections to kubelets.
pub struct Kubelets {
    /// The CA of their serving certificates. Without it they are not verified (upstream's default).
    pub authority: Option<Arc<CaBundle>>,
    /// The client certificate. Without it, only kubelets that allow anonymous requests respond.
    pub identity: Option<Arc<dyn ResolvesClientCert>>,
}

/// Builds the server on a store, without serving yet. `tune` runs last, and sets what the options do not
/// cover.
pub(crate) fn build_with(
    options: Options,
    store: Store,
    world: &World,
    tune: impl FnOnce(&mut Config) -> Result<()>,
) -> Result<Arc<ApiServer>> {
    let x509 = match &options.client_authority {
        Some(pem) => {
            let verifier = x509::Verifier::new(pem.as_bytes()).context("reading the client CA")?;
            Some(Arc::new(verifier))
        }
        None => None,
    };
    let (issuers, audiences) = (options.issuers, options.audiences);
    let name = issuers.first().cloned().context("a service account issuer is required")?;
    let (lookup, longest) = (options.service_account_lookup, options.longest_token);
    let (mut issuer, verifier) = match options.token_keys {
        TokenKeys::Own { signing, verifying } => {
            let mut keys = Vec::new();
            for pem in &verifying {
                let more = jwt::VerifyingKey::from_pem(pem.as_bytes());
                keys.extend(more.context("reading a service account key")?);
            }
            let signing = jwt::SigningKey::from_pem(signing.as_bytes())
                .context("reading the key that signs service account tokens")?;
            let mut issuer = service_account::Issuer::new(name, signing);
            issuer.longest_seconds = longest;
            (issuer, service_account::Verifier::new(issuers, audiences, keys, lookup))
        }
        TokenKeys::Signer(signer) => (
            service_account::Issuer::of_signer(name, signer.clone(), longest).map_err(anyhow::Error::msg)?,
            service_account::Verifier::of_signer(issuers, audiences, signer, lookup),
        ),
    };
    let tokens = match &options.token_file {
        Some(text) => Some(token_file::Tokens::parse(text).context("reading the token file")?),
        None => None,
    };
    let mut config = Config::new(authentication::Config {
        anonymous: options.anonymous,
        request_header: options.request_header,
        x509,
        service_accounts: Some(Arc::new(verifier)),
        token_file: tokens,
        bootstrap_tokens: options.bootstrap_tokens,
        ..authentication::Config::default()
    });
    issuer.extend = options.extend_tokens;
    config.issuer = Some(Arc::new(issuer));
    config.service_cidrs = service_ranges(&options.service_cidrs)?;
    config.advertise = options.advertise;
    config.hostname = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    if !options.kubelet_address_types.is_empty() {
        config.kubelet_address_types = options.kubelet_address_types;
    }
    config.metrics_api = options.kubelets.identity.is_some();
    config.kubelet_tls = kubelet_tls(options.kubelets)?;
    tune(&mut config)?;
    Ok(ApiServer::build(config, store, world.clock.clone(), world.entropy.clone()))
}

/// Starts encryption at rest if `--encryption-provider-config` names a file, or if the store may hold
/// encrypted data. `etcd` is the external etcd, if any.
pub async fn encryption(
    file: Option<&Path>,
    reloads: bool,
    etcd: Option<&EtcdFlags>,
    store: &Store,
    world: &World,
) -> Result<Option<Arc<Encryption>>> {
    encryption_read_by(read, file, reloads, etcd, store, world).await
}

/// Like [`encryption`], with a custom function that reads the file.
pub async fn encryption_read_by(
    read: impl Fn(&Path) -> Result<String> + Clone + Send + Sync + 'static,
    file: Option<&Path>,
    reloads: bool,
    etcd: Option<&EtcdFlags>,
    store: &Store,
    world: &World,
) -> Result<Option<Arc<Encryption>>> {
    let etcd = etcd.and_then(crate::datastore::mirror_config);
    // With an external etcd, another server may start encrypting at any time.
    if file.is_none() && etcd.is_none() && !encryption::is_used(store) {
        return Ok(None);
    }
    let reread = |file: &Path| -> encryption::ConfigReader {
        let (file, read) = (file.to_owned(), read.clone());
        Box::new(move || read(&file).map_err(|error| format!("{error:#}")))
    };
    let config = encryption::Config {
        text: file.map(&read).transpose().context("--encryption-provider-config")?,
        reread: file.filter(|_| reloads).map(reread),
        prefix: etcd.map_or(apiserver::storage::ROOT.into(), |etcd| etcd.remote_prefix),
    };
    let started = Encryption::start(config, store, world.clock.clone(), world.entropy.clone()).await;
    let flag = || format!("--encryption-provider-config {}", file.unwrap_or(Path::new("")).display());
    started.map(Some).map_err(anyhow::Error::msg).with_context(flag)
}

fn kubelet_tls(kubelets: Kubelets) -> Result<Arc<rustls::ClientConfig>> {
    let builder = match kubelets.authority {
        Some(authority) => {
            let builder = rustls::ClientConfig::builder_with_provider(trust::provider());
            builder
                .with_safe_default_protocol_versions()?
                .dangerous()
                .with_custom_certificate_verifier(authority)
        }
        None => trust::insecure_client_config(),
    };
    Ok(Arc::new(match kubelets.identity {
        Some(identity) => builder.with_client_cert_resolver(identity),
        None => builder.with_no_client_auth(),
    }))
}

/// A listening API server. [`ServerHandle::stop`] ends its watches and waits for requests in flight.
pub struct ServerHandle {
    pub server: Arc<ApiServer>,
    pub address: SocketAddr,
    shutdown: CancellationToken,
    listening: JoinHandle<()>,
    /// Flushed when the server has stopped.
    auditor: Option<Arc<Auditor>>,
}

/// Binds the port, starts serving, and creates the bootstrap objects.
pub async fn start(
    server: Arc<ApiServer>,
    addresses: &[SocketAddr],
    identity: Arc<dyn ResolvesServerCert>,
    agreement: &tls::HandshakeOptions,
    auditor: Option<Arc<Auditor>>,
    tasks: &Tasks,
) -> Result<ServerHandle> {
    start_after(None, server, addresses, identity, agreement, auditor, tasks).await
}

/// Like [`start`]. If there is a `first`, connections wait in the backlog until the bootstrap objects exist and `first`
/// has run.
pub(crate) async fn start_after(
    first: Option<futures::future::BoxFuture<'_, Result<()>>>,
    server: Arc<ApiServer>,
    addresses: &[SocketAddr],
    identity: Arc<dyn ResolvesServerCert>,
    agreement: &tls::HandshakeOptions,
    auditor: Option<Arc<Auditor>>,
    tasks: &Tasks,
) -> Result<ServerHandle> {
    let mut listeners = Vec::new();
    for address in addresses {
        listeners.push(linux::tcp::bind(*address).await.with_context(|| {
            format!("binding the API server to {address}; --secure-port chooses another port")
        })?);
    }
    let address = listeners.first().context("the API server has no address")?.local_addr()?;
    let tls = tls::Acceptor::new(identity, agreement).context("preparing TLS")?;
    let tasks = tasks.independent().graceful();
    let shutdown = tasks.shutdown().clone();
    let accept_runtime = tasks.urgent_runtime().map(|_| process::executor::accept_runtime()).transpose()?;
    let listen = || {
        let listening = serve_all(server.clone(), listeners, tls, accept_runtime, shutdown.clone());
        tasks.vital("apiserver/listener", listening)
    };
    let bootstrap = async {
        let created = apiserver::bootstrap::run(&server).await;
        created.map_err(anyhow::Error::new).context("creating the bootstrap objects")
    };
    let listening = match first {
        Some(first) => {
            bootstrap.await?;
            first.await?;
            listen()
        }
        None => {
            let listening = listen();
            bootstrap.await?;
            listening
        }
    };
    Ok(ServerHandle { server, address, shutdown, listening, auditor })
}

impl ServerHandle {
    pub async fn stop(self) {
        self.stop_after(Duration::ZERO).await;
    }

    /// Like [`Self::stop`], but keeps serving for `delay`, so that load balancers notice the shutdown first.
    pub(crate) async fn stop_after(self, delay: Duration) {
        // Remove this server from the `kubernetes` endpoints. That fails, harmlessly, if the store is already
        // gone.
        let leave = tokio::time::timeout(Duration::from_secs(20), apiserver::bootstrap::leave(&self.server));
        if let (Ok(Err(error)), ()) = tokio::join!(leave, tokio::time::sleep(delay)) {
            tracing::debug!(%error, "removing this server from the kubernetes endpoints");
        }
        self.server.stop();
        self.shutdown.cancel();
        if let Err(error) = self.listening.await {
            tracing::error!("the API server's listener: {error}");
        }
        if let Some(history) = &self.server.history
            && let Err(error) = history.finish().await
        {
            tracing::debug!(%error, "recording the last changes, which the next start retries");
        }
        if let Some(auditor) = &self.auditor {
            auditor.finish().await;
        }
    }
}

/// Parses one CIDR, or an IPv4 and an IPv6 CIDR with a comma between them.
pub(crate) fn service_ranges(text: &str) -> Result<Vec<Cidr>> {
    let one =
        |cidr: &str| cidr.trim().parse().with_context(|| format!("{cidr:?} is not a valid Service CIDR"));
    let all: Vec<Cidr> = text.split(',').map(one).collect::<Result<_>>()?;
    match &all[..] {
        // Upstream requires this only of the first CIDR, which holds the `kubernetes` Service.
        [first, ..] if first.0.prefix_len() > if first.0.addr().is_ipv4() { 29 } else { 125 } => {
            anyhow::bail!("--service-cluster-ip-range {text}: the range must be at least 8 IP addresses")
        }
        [_] => Ok(all),
        [first, second] if first.0.addr().is_ipv4() != second.0.addr().is_ipv4() => Ok(all),
        _ => anyhow::bail!(
            "--service-cluster-ip-range {text}: expected one CIDR, or one IPv4 and one IPv6 CIDR"
        ),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[tokio::test]
    async fn another_server_may_begin_to_encrypt() {
        #[derive(Parser)]
        struct Flags {
            #[command(flatten)]
            etcd: EtcdFlags,
        }
        let directory = tempfile::tempdir().unwrap();
        let disk = Arc::new(etcd::disk::RealDisk::new(directory.path()));
        let (store, writer) = Store::open(etcd::Config::default(), disk).unwrap();
        let writer = std::thread::spawn(move || writer.run(|| std::time::Duration::ZERO));
        let (world, shared) =
            (World::real(), Flags::parse_from(["", "--etcd-servers=http://127.0.0.1:1"]).etcd);
        assert!(encryption(None, false, None, &store, &world).await.unwrap().is_none());
        let ours = encryption(None, false, Some(&shared), &store, &world).await.unwrap().unwrap();
        ours.check_rules_readable(ours.era()).unwrap();

        let key = "/registry/validatingwebhookconfigurations/a";
        store.put(etcd::Put::new(key, "k8s:enc:aesgcm:v1:theirs:")).await.unwrap();
        ours.store().get(key.as_bytes()).unwrap();
        assert_eq!(ours.check_rules_readable(ours.era()).unwrap_err().code, 503);
        store.stop();
        writer.join().unwrap();
    }

    #[test]
    fn service_ranges() {
        for (text, expect) in [
            ("10.0.0.0/24", Some(1)),
            ("fd00::/112, 10.0.0.0/24", Some(2)),
            ("10.0.0.0/24,10.1.0.0/24", None),
            ("10.0.0.0/24,fd00::/112,10.1.0.0/24", None),
            ("", None),
            ("10.0.0.0/29", Some(1)),
            ("10.0.0.0/30", None),
            ("fd00::/125,10.0.0.0/30", Some(2)),
            ("fd00::/126,10.0.0.0/24", None),
        ] {
            assert_eq!(super::service_ranges(text).ok().map(|all| all.len()), expect, "{text}");
        }
    }
}
