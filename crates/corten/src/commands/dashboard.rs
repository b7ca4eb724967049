//! `corten dashboard`: serves the web UI, to this machine's user or to a team.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use apimachinery::percent;
use clap::Args;
use client::{Client, Secret};
use components::reload::{self, FileReloader};
use dashboard::{Audience, Dashboard, OidcSettings, Provider, PublicUrl, Team, Tls};
use pki::identity::Identity;
use pki::issue::{CertKeyPair, CertificateAuthority, Subject};
use process::world::World;
use process::{executor, logging, text};
use tokio::net::TcpListener;

use super::cluster_flags::ClusterFlags;

const DEFAULT_PORT: u16 = 8765;
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args)]
pub struct Flags {
    /// The port on 127.0.0.1; 0 takes a free one [default: 8765, or a free one if that is taken]
    #[arg(long, conflicts_with = "listen")]
    port: Option<u16>,
    /// Serve a team over TLS at this IP:PORT or :PORT; each user signs in with their own credentials
    #[arg(long, value_name = "ADDRESS", value_parser = parse_address)]
    listen: Option<SocketAddr>,
    /// Serve a team that opens this https URL, which may have a path; without --listen, only to a proxy on this machine
    #[arg(long, value_name = "URL")]
    public_url: Option<PublicUrl>,
    /// The certificate for --listen, in PEM; it is read again when it changes [default: a self-signed one]
    #[arg(long, value_name = "FILE", requires_all = ["listen", "tls_private_key_file"])]
    tls_cert_file: Option<PathBuf>,
    /// The key of --tls-cert-file
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    tls_private_key_file: Option<PathBuf>,
    /// Host names for the self-signed certificate, besides this machine's
    #[arg(
        long,
        value_name = "NAME",
        value_delimiter = ',',
        requires = "listen",
        conflicts_with = "tls_cert_file"
    )]
    tls_san: Vec<String>,
    #[command(flatten)]
    oidc: OidcFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Args)]
struct OidcFlags {
    /// Offer the sign-in of this OpenID Connect provider, which the API server must have as its issuer too
    #[arg(long, value_name = "URL", alias = "oidc-idp-issuer-url", requires_all = ["public_url", "oidc_client_id"])]
    oidc_issuer_url: Option<String>,
    /// The client's ID at the provider, as the API server has it
    #[arg(long, value_name = "ID", requires = "oidc_issuer_url")]
    oidc_client_id: Option<String>,
    /// The file with the client's secret [default: a public client]
    #[arg(long, value_name = "FILE", requires = "oidc_issuer_url")]
    oidc_client_secret_file: Option<PathBuf>,
    /// The CA of the provider's certificate [default: the system's CAs]
    #[arg(long, value_name = "FILE", requires = "oidc_issuer_url")]
    oidc_ca_file: Option<PathBuf>,
    /// The scopes besides openid [default: those of email, profile, groups and offline_access that the provider has]
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "oidc_issuer_url")]
    oidc_scopes: Vec<String>,
}

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    let host = if text.starts_with(':') { "0.0.0.0" } else { "" };
    format!("{host}{text}").parse().map_err(|_| "expected IP:PORT or :PORT, such as 192.168.1.10:8443")
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    let is_for_team = flags.listen.is_some() || flags.public_url.is_some();
    let cluster = if is_for_team { flags.cluster.locate() } else { flags.cluster.connect() }?;
    let world = World::real();
    if is_for_team {
        if !cluster.access.server.starts_with("https://") {
            bail!(
                "a team needs an https server, because users' tokens are sent to {}",
                cluster.access.server
            );
        }
        logging::start("info", None)?;
    }
    executor::run(|tasks| async move {
        let audience = if is_for_team {
            let tls = flags.listen.map(|_| tls(&flags, &world)).transpose()?;
            if let (Some(tls), Some(certificate), Some(key)) =
                (&tls, flags.tls_cert_file.clone(), flags.tls_private_key_file.clone())
            {
                reload::follow(vec![FileReloader::pair([certificate, key], tls.identity.clone())], &tasks);
            }
            let provider = provider(&flags, &world)?;
            if let Some(provider) = &provider {
                tasks.job("oidc-check", check_provider(provider.clone()));
            }
            Audience::Team(Team { tls, public_url: flags.public_url.clone(), provider })
        } else {
            check_reachable(cluster.client("corten-dashboard")?, &cluster.access.server).await?;
            Audience::Local { kubectl_flags: flags.cluster.kubectl_flags()? }
        };
        let listener = bind(&flags).await?;
        let address = listener.local_addr()?;
        let dashboard = Dashboard::new(cluster.access.clone(), audience, world.clock, world.entropy);
        match (&flags.public_url, flags.listen, address.ip().is_unspecified()) {
            (Some(url), listen, _) => {
                eprintln!("Listening at {}://{address}/", if listen.is_some() { "https" } else { "http" });
                println!("{url}");
            }
            (_, None, _) => offer_links(dashboard.clone(), address, flags.cluster.namespace.as_deref()),
            (_, _, true) => println!("https://{}:{}/", host_name()?, address.port()),
            (_, _, false) => println!("https://{address}/"),
        }
        dashboard.serve(listener, tasks.shutdown().clone()).await;
        Ok(())
    })?;
    Ok(ExitCode::SUCCESS)
}

fn provider(flags: &Flags, world: &World) -> Result<Option<Arc<Provider>>> {
    let oidc = &flags.oidc;
    let (Some(issuer_url), Some(client_id), Some(public_url)) =
        (oidc.oidc_issuer_url.clone(), oidc.oidc_client_id.clone(), &flags.public_url)
    else {
        return Ok(None);
    };
    if let Some(file) = &oidc.oidc_client_secret_file
        && text::read(file)?.split_terminator('\n').filter(|line| !line.trim().is_empty()).count() != 1
    {
        bail!("--oidc-client-secret-file: {} must have one line, with the secret", file.display());
    }
    let read_authority = |file: &PathBuf| {
        let pem = text::read(file)?;
        pki::identity::authorities(&pem).with_context(|| format!("--oidc-ca-file {}", file.display()))?;
        anyhow::Ok(Secret::Inline(pem.into()))
    };
    let settings = OidcSettings {
        issuer_url,
        client_id,
        client_secret: oidc.oidc_client_secret_file.clone().map(Secret::File),
        certificate_authority: oidc.oidc_ca_file.as_ref().map(read_authority).transpose()?,
        scopes: oidc.oidc_scopes.clone(),
    };
    let provider = Provider::new(settings, public_url, world.clock.clone(), &*world.entropy);
    provider.map(Some).map_err(anyhow::Error::msg).context("--oidc-issuer-url")
}

/// A provider that is down does not stop the dashboard: it may run in the cluster, and a kubeconfig still signs in.
async fn check_provider(provider: Arc<Provider>) {
    eprintln!("The identity provider must allow the redirect URI {}", provider.redirect_uri());
    if let Err(why) = provider.check().await {
        tracing::warn!("{why}");
    }
}

/// A wrong kubeconfig is easier to fix from the terminal, where a credential plugin can also ask its questions.
async fn check_reachable(client: Client, server: &str) -> Result<()> {
    let version = tokio::time::timeout(CHECK_TIMEOUT, client.get_path::<tree::Value>("/version")).await;
    match version.with_context(|| format!("the cluster at {server} does not respond"))? {
        Err(error) if !error.is_forbidden() => {
            Err(error).context(format!("cannot use the cluster at {server}"))
        }
        _ => Ok(()),
    }
}

async fn bind(flags: &Flags) -> Result<TcpListener> {
    let local = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let address = match flags.listen.or(flags.port.map(local)) {
        Some(address) => address,
        // A proxy would not find another port.
        None if flags.public_url.is_some() => local(DEFAULT_PORT),
        None => match TcpListener::bind(local(DEFAULT_PORT)).await {
            Ok(listener) => return Ok(listener),
            Err(_) => local(0),
        },
    };
    TcpListener::bind(address).await.with_context(|| format!("listening on {address}"))
}

/// Prints a one-time link, and on a terminal another one for each Enter.
fn offer_links(dashboard: Arc<Dashboard>, address: SocketAddr, namespace: Option<&str>) {
    let escape = |name: &str| percent::encode(name.as_bytes(), const { &percent::all_except(b"-") });
    let selection = namespace.map(|name| format!("ns={}&", escape(name))).unwrap_or_default();
    let print_link = move || println!("http://{address}/#/?{selection}code={}", dashboard.new_code());
    // A background job that reads the terminal would be stopped.
    let stdin = std::io::stdin();
    let own_group = nix::unistd::getpgrp().as_raw();
    let is_foreground =
        rustix::termios::tcgetpgrp(&stdin).is_ok_and(|group| group.as_raw_nonzero().get() == own_group);
    let again = if is_foreground { " Enter prints another, and Ctrl-C stops the dashboard." } else { "" };
    eprintln!("Open this link; it works once.{again}");
    if std::env::var_os("SSH_CONNECTION").is_some() {
        eprintln!("From your own computer, forward the port first: ssh -L {}:{address} HOST", address.port());
    }
    print_link();
    if is_foreground {
        std::thread::spawn(move || stdin.lines().map_while(Result::ok).for_each(|_| print_link()));
    }
}

fn host_name() -> Result<String> {
    Ok(nix::unistd::gethostname().context("reading the host name")?.to_string_lossy().to_lowercase())
}

fn tls(flags: &Flags, world: &World) -> Result<Tls> {
    let pair = match (&flags.tls_cert_file, &flags.tls_private_key_file) {
        (Some(certificate), Some(key)) => {
            CertKeyPair { certificate: text::read(certificate)?, key: text::read(key)? }
        }
        _ => self_signed(flags, world)?,
    };
    let identity = Identity::new(&pair).context("loading the dashboard's certificate and key")?;
    if flags.tls_cert_file.is_none() {
        let digest = ring::digest::digest(&ring::digest::SHA256, identity.key().end_entity_cert()?);
        let fingerprint: Vec<String> = digest.as_ref().iter().map(|byte| format!("{byte:02X}")).collect();
        eprintln!(
            "The certificate is self-signed, so browsers warn unless a proxy is in front. Its SHA-256 is {}",
            fingerprint.join(":")
        );
    }
    let config = tls::HandshakeOptions::default().server()?.with_no_client_auth();
    Ok(Tls { config: Arc::new(config.with_cert_resolver(identity.clone())), identity })
}

fn self_signed(flags: &Flags, world: &World) -> Result<CertKeyPair> {
    let mut subject = Subject::server("corten-dashboard", vec!["localhost".into(), host_name()?], Vec::new());
    subject.addresses.extend(flags.listen.map(|address| address.ip()).filter(|ip| !ip.is_unspecified()));
    for name in flags.tls_san.iter().map(String::as_str).chain(flags.public_url.as_ref().map(PublicUrl::host))
    {
        match name.parse::<IpAddr>() {
            Ok(address) => subject.addresses.push(address),
            Err(_) => subject.names.push(name.to_owned()),
        }
    }
    // Firefox refuses a second certificate with the same issuer's name and serial number, so the name varies.
    let now = world.clock.now();
    CertificateAuthority::new(&format!("corten-dashboard-{}", now.as_second()), None, now)?
        .sign(&subject, now)
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_address_needs_a_port() {
        for (text, expected) in [
            (":8443", Some("0.0.0.0:8443")),
            ("[::1]:443", Some("[::1]:443")),
            ("10.0.0.1", None),
            ("example.com:443", None),
        ] {
            assert_eq!(
                super::parse_address(text).ok().map(|address| address.to_string()).as_deref(),
                expected
            );
        }
    }
}
