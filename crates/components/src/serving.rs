//! The flags of the HTTPS port on which the controller manager and the scheduler serve health checks and
//! metrics.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use apiserver::server::tls;
use clap::Args;
use component_base::endpoints::{Handler, SecureConfig, start_secure};
use pki::identity::Identity;
use pki::issue::{CertKeyPair, CertificateAuthority, Subject};
use process::text::read;
use process::world::World;
use tasks::Tasks;

use crate::delegation::DelegationFlags;
use crate::flags::tls_names::HandshakeFlags;
use crate::reload::{FileReloader, follow};

/// The flags of a component's HTTPS endpoints.
#[derive(Args, Clone, Debug)]
pub struct ServingFlags {
    /// The IP address that the HTTPS port listens on
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0")]
    bind_address: IpAddr,
    /// The HTTPS port for health checks and metrics; 0 disables it [default: 10257 for the controller
    /// manager, 10259 for the scheduler]
    #[arg(long, value_name = "P")]
    secure_port: Option<u16>,
    /// Bind with SO_REUSEPORT, so that several processes can share the port
    #[arg(long, value_name = "BOOL", default_value_t = false, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    permit_port_sharing: bool,
    /// The serving certificate [default: a self-signed one, generated at startup]
    #[arg(long, value_name = "FILE")]
    tls_cert_file: Option<PathBuf>,
    /// The private key of --tls-cert-file
    #[arg(long, value_name = "FILE")]
    tls_private_key_file: Option<PathBuf>,
    #[command(flatten)]
    handshake: HandshakeFlags,
    #[command(flatten)]
    delegation: DelegationFlags,
}

impl ServingFlags {
    /// The serving certificate. Its files are reloaded on change until shutdown.
    fn identity(&self, world: &World, tasks: &Tasks) -> Result<Arc<Identity>> {
        match (&self.tls_cert_file, &self.tls_private_key_file) {
            (Some(certificate), Some(key)) => {
                let identity =
                    Identity::new(&CertKeyPair { certificate: read(certificate)?, key: read(key)? })?;
                let files = FileReloader::pair([certificate.clone(), key.clone()], identity.clone());
                follow(vec![files], tasks);
                Ok(identity)
            }
            (None, None) => Identity::new(&self_signed(self.bind_address, world)?),
            _ => bail!("--tls-cert-file and --tls-private-key-file must be set together"),
        }
    }

    fn tls(&self, world: &World, tasks: &Tasks) -> Result<Arc<rustls::ServerConfig>> {
        let identity = self.identity(world, tasks)?;
        tls::server_config(identity, &self.handshake.agreement()?).context("preparing TLS")
    }

    /// Binds the port, and serves in the background until shutdown.
    pub async fn start(
        &self,
        name: &str,
        port: u16,
        handler: Handler,
        world: &World,
        tasks: &Tasks,
    ) -> Result<()> {
        let port = self.secure_port.unwrap_or(port);
        if port == 0 {
            return Ok(());
        }
        let config = SecureConfig {
            address: SocketAddr::new(self.bind_address, port),
            permit_port_sharing: self.permit_port_sharing,
            tls: self.tls(world, tasks)?,
            guard: self.delegation.guard(name, world).await?,
        };
        Ok(start_secure(config, handler, tasks).await?)
    }
}

/// A self-signed certificate, as upstream generates for a component without one.
fn self_signed(address: IpAddr, world: &World) -> Result<CertKeyPair> {
    let now = world.clock.now();
    let addresses = if address.is_unspecified() {
        vec![IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(std::net::Ipv6Addr::LOCALHOST)]
    } else {
        vec![address]
    };
    CertificateAuthority::new("localhost-ca", None, now)?
        .sign(&Subject::server("localhost", vec!["localhost".to_owned()], addresses), now)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clap::FromArgMatches as _;

    use super::*;

    fn ok() -> Handler {
        Arc::new(|_: &str| Some(component_base::endpoints::Reply::text("ok")))
    }

    fn serving(flags: &[&str]) -> ServingFlags {
        let command = ServingFlags::augment_args(clap::Command::new("x")).no_binary_name(true);
        ServingFlags::from_arg_matches(&command.get_matches_from(flags)).unwrap()
    }

    #[tokio::test]
    async fn what_a_client_of_tls_1_2_gets() {
        let suite = async |flag: &str| {
            let server = serving(&[flag]).tls(&World::real(), &Tasks::default()).unwrap();
            let client =
                rustls::ClientConfig::builder_with_provider(apiserver::connection::trust::provider())
                    .with_protocol_versions(&[&rustls::version::TLS12])
                    .unwrap()
                    .dangerous()
                    .with_custom_certificate_verifier(apiserver::connection::trust::insecure_verifier())
                    .with_no_client_auth();
            let connector = tokio_rustls::TlsConnector::from(Arc::new(client));
            let name = rustls::pki_types::ServerName::try_from("localhost").unwrap();
            let (near, far) = tokio::io::duplex(64 << 10);
            let (connected, _) = tokio::join!(connector.connect(name, near), ::tls::accept(&server, far));
            connected.ok().and_then(|stream| stream.get_ref().1.negotiated_cipher_suite()?.suite().as_str())
        };
        let chosen = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256";
        assert_eq!(suite(&format!("--tls-cipher-suites={chosen}")).await, Some(chosen));
        assert_eq!(suite("--tls-min-version=VersionTLS13").await, None);
    }

    #[tokio::test]
    async fn a_port_is_shared_only_if_that_is_permitted() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.set_reuseport(true).unwrap();
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let first = socket.listen(1).unwrap();
        let port = first.local_addr().unwrap().port();
        for (flag, expect) in [("--permit-port-sharing=false", false), ("--permit-port-sharing", true)] {
            let flags = serving(&["--bind-address=127.0.0.1", flag]);
            let started = flags.start("test", port, ok(), &World::real(), &Tasks::default()).await;
            assert_eq!(started.is_ok(), expect, "{flag}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_certificate_is_taken_up() {
        let (directory, world) = (tempfile::tempdir().unwrap(), World::real());
        let [certificate, key] = ["crt", "key"].map(|name| directory.path().join(name).display().to_string());
        let renew = || {
            let pair = self_signed(Ipv4Addr::LOCALHOST.into(), &world).unwrap();
            std::fs::write(&certificate, &pair.certificate).unwrap();
            std::fs::write(&key, &pair.key).unwrap();
            Identity::new(&pair).unwrap().key()
        };
        renew();
        let flags =
            serving(&["--tls-cert-file", certificate.as_str(), "--tls-private-key-file", key.as_str()]);
        let identity = flags.identity(&world, &Tasks::default()).unwrap();
        let new = renew();
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(identity.key().cert, new.cert);
    }
}
