//! `corten dashboard`: serves the web UI, to this machine's user or to a team.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use apimachinery::percent;
use clap::Args;
use client::Client;
use components::executor;
use components::text;
use components::world::World;
use dashboard::{Audience, Dashboard};
use pki::identity::Identity;
use pki::issue::{CertKeyPair, CertificateAuthority, Subject};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::cluster_flags::ClusterFlags;

const DEFAULT_PORT: u16 = 8765;
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args)]
pub struct Flags {
    /// The port on 127.0.0.1; 0 takes a free one [default: 8765, or a free one if that is taken]
    #[arg(long, conflicts_with = "listen")]
    port: Option<u16>,
    /// Serve a team over TLS at this IP:PORT or :PORT; each user signs in with their own token
    #[arg(long, value_name = "ADDRESS", value_parser = parse_address)]
    listen: Option<SocketAddr>,
    /// The certificate for --listen, in PEM [default: a self-signed one]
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
    cluster: ClusterFlags,
}

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    let host = if text.starts_with(':') { "0.0.0.0" } else { "" };
    format!("{host}{text}").parse().map_err(|_| "expected IP:PORT or :PORT, such as 192.168.1.10:8443")
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    let cluster = flags.cluster.connect()?;
    let world = World::real();
    if flags.listen.is_some() && !cluster.access.server.starts_with("https://") {
        bail!("--listen needs an https server, because users' tokens are sent to {}", cluster.access.server);
    }
    executor::runtime()?.block_on(async {
        if flags.listen.is_none() {
            check_reachable(cluster.client("corten-dashboard")?, &cluster.access.server).await?;
        }
        let audience = match flags.listen {
            Some(_) => team(&flags, &world)?,
            None => Audience::Local { kubectl_flags: flags.cluster.kubectl_flags()? },
        };
        let listener = bind(&flags).await?;
        let address = listener.local_addr()?;
        let dashboard = Dashboard::new(cluster.access.clone(), audience, world.clock, world.entropy);
        match (flags.listen, address.ip().is_unspecified()) {
            (None, _) => offer_links(dashboard.clone(), address, flags.cluster.namespace.as_deref()),
            (Some(_), true) => println!("https://{}:{}/", host_name()?, address.port()),
            (Some(_), false) => println!("https://{address}/"),
        }
        let shutdown = CancellationToken::new();
        tokio::spawn(executor::cancel_on_signal(shutdown.clone()));
        dashboard.serve(listener, shutdown).await;
        Ok(ExitCode::SUCCESS)
    })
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

fn team(flags: &Flags, world: &World) -> Result<Audience> {
    let pair = match (&flags.tls_cert_file, &flags.tls_private_key_file) {
        (Some(certificate), Some(key)) => {
            CertKeyPair { certificate: text::read(certificate)?, key: text::read(key)? }
        }
        _ => self_signed(flags, world)?,
    };
    let identity = Identity::new(&pair).context("loading the dashboard's certificate and key")?;
    let certificate = identity.key().end_entity_cert()?.clone().into_owned();
    if flags.tls_cert_file.is_none() {
        let digest = ring::digest::digest(&ring::digest::SHA256, &certificate);
        let fingerprint: Vec<String> = digest.as_ref().iter().map(|byte| format!("{byte:02X}")).collect();
        eprintln!(
            "The certificate is self-signed, so browsers will warn. Its SHA-256 is {}",
            fingerprint.join(":")
        );
    }
    let tls = tls::HandshakeOptions::default().server()?.with_no_client_auth().with_cert_resolver(identity);
    Ok(Audience::Team { tls: Arc::new(tls), certificate })
}

fn self_signed(flags: &Flags, world: &World) -> Result<CertKeyPair> {
    let mut subject = Subject::server("corten-dashboard", vec!["localhost".into(), host_name()?], Vec::new());
    subject.addresses.extend(flags.listen.map(|address| address.ip()).filter(|ip| !ip.is_unspecified()));
    for name in &flags.tls_san {
        match name.parse::<IpAddr>() {
            Ok(address) => subject.addresses.push(address),
            Err(_) => subject.names.push(name.clone()),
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
