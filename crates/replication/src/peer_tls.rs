//! Mutual TLS between members, under a CA of its own. Each member issues and renews its own certificate.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use arc_swap::ArcSwap;
use etcd::raft::ClientTls;
use machine::certificates::rotate::look_every;
use machine::configs::membership::MemberConfig;
use pki::identity::{Identity, authorities};
use pki::issue::{CertKeyPair, Subject};
use process::world::World;
use rustls::{ClientConfig, ServerConfig};
use settings::Directory;

/// The name of the CA's files in `D/pki`, and its common name.
pub const CA: &str = "peer-ca";

/// The name of this member's files there.
const OWN: &str = "peer";

type Configs = (Arc<ClientConfig>, Arc<ServerConfig>);

#[derive(Clone)]
pub struct PeerTls {
    pki: pki::store::Store,
    subject: Subject,
    current: Arc<ArcSwap<Configs>>,
    /// Held while the files change.
    files: Arc<Mutex<()>>,
}

impl PeerTls {
    /// Issues this member's certificate if it is missing or due.
    pub fn load(directory: &Directory, config: &MemberConfig) -> Result<PeerTls> {
        let mut pki = pki::store::Store::open(&directory.pki())?;
        if let Some(seconds) = config.certificate_validity {
            pki = pki.with_validity(seconds);
        }
        let file = pki.certificate_path(CA);
        // A new CA would only cut this member off from the others.
        ensure!(file.exists(), "{} is missing: copy it and its key from another server", file.display());
        let subject = Subject {
            client: true,
            ..Subject::server(&config.node_name, Vec::new(), vec![config.peer_address.ip()])
        };
        let current = Arc::new(ArcSwap::from_pointee(configs(&pki, &subject)?));
        Ok(PeerTls { pki, subject, current, files: Arc::default() })
    }

    pub fn client(&self) -> ClientTls {
        let current = self.current.clone();
        Arc::new(move || current.load().0.clone())
    }

    pub fn server(&self) -> etcd::server::Tls {
        let current = self.current.clone();
        Arc::new(move || current.load().1.clone())
    }

    /// Lets `change` write files, issues the certificate if it is due or with `reissues`, and loads everything.
    pub fn reload(&self, change: impl FnOnce() -> Result<()>, reissues: bool) -> Result<()> {
        let _files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        change()?;
        let pki = if reissues { &self.pki.reissuing() } else { &self.pki };
        configs(pki, &self.subject).map(|configs| self.current.store(Arc::new(configs)))
    }

    /// Never returns. It looks at least once a minute, since timers do not notice that the clock was set.
    pub(crate) async fn keep_renewed(self) {
        loop {
            tokio::time::sleep(look_every(self.pki.validity()).min(Duration::from_secs(60))).await;
            if let Err(error) = self.reload(|| Ok(()), false) {
                tracing::error!("renewing the peer certificate: {error:#}");
            }
        }
    }
}

fn configs(pki: &pki::store::Store, subject: &Subject) -> Result<Configs> {
    let now = World::real().clock.now();
    let authority = pki.authority(CA, CA, now)?;
    let identity = Identity::new(&pki.leaf(OWN, &authority, subject, now)?.0)?;
    let (roots, provider) = (authorities(&authority.pair.certificate)?, Arc::new(tls::provider()));
    let client = client_config(identity.clone(), &authority.pair.certificate)?;
    let verifier =
        tls::client_verifier(roots, Vec::new()).map_err(anyhow::Error::msg).context("reading the peer CA")?;
    let mut server = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(identity);
    server.alpn_protocols = vec![b"h2".to_vec()];
    Ok((client, Arc::new(server)))
}

fn client_config(identity: Arc<Identity>, ca: &str) -> Result<Arc<ClientConfig>> {
    let mut client = ClientConfig::builder_with_provider(Arc::new(tls::provider()))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(tls::server_verifier(authorities(ca)?))
        .with_client_cert_resolver(identity);
    client.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(client))
}

/// A client with the certificate of this machine's running member. It only reads: on a stalled disk, even a
/// `mkdir` of an existing directory blocks.
pub fn client_of_running_member(directory: &Directory) -> Result<ClientTls> {
    let read = |name: &str, extension: &str| {
        process::text::read(&directory.pki().join(name).with_extension(extension))
    };
    let identity = Identity::new(&CertKeyPair { certificate: read(OWN, "crt")?, key: read(OWN, "key")? })?;
    let config = client_config(identity, &read(CA, "crt")?)?;
    Ok(Arc::new(move || config.clone()))
}
