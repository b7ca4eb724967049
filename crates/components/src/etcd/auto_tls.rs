//! Self-signed certificates for `--auto-tls` and `--peer-auto-tls`. They only encrypt: peers do not verify
//! each other. A client can verify the server with the CA in `ca.crt`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use pki::issue::Subject;
use pki::store::Store;
use process::world::World;
use tokio_util::sync::CancellationToken;

use super::options::split;
use super::sources::EtcdSettings;

const YEAR: i64 = 365 * 86_400;
/// How often the certificates are checked for renewal.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(86_400);

pub struct SelfSignedCertificates {
    store: Store,
    subject: Subject,
}

impl SelfSignedCertificates {
    /// Creates the certificates under the data directory, where etcd keeps them. `before` is the prefix of
    /// the flags' names: `peer-` or empty. Returns `None` if the flag is not set.
    pub fn new(given: &EtcdSettings, before: &str, data: &Path) -> Result<Option<SelfSignedCertificates>> {
        if !given.switch(&format!("{before}auto-tls")) {
            return Ok(None);
        }
        let (name, urls) = match before {
            "" => ("client", ["listen-client-urls", "advertise-client-urls"]),
            _ => ("peer", ["listen-peer-urls", "initial-advertise-peer-urls"]),
        };
        let years: i64 = given.number("self-signed-cert-validity")?;
        if !(1..=1000).contains(&years) {
            bail!("--self-signed-cert-validity should be greater than 0");
        }
        let mut subject = Subject {
            common_name: given.get("name").to_owned(),
            organizations: vec!["etcd".to_owned()],
            server: true,
            client: true,
            ..Subject::default()
        };
        for url in urls.iter().flat_map(|urls| given.list(urls)) {
            let (_, host, _) = split(&url)?;
            match host.parse() {
                Ok(address) if !subject.addresses.contains(&address) => subject.addresses.push(address),
                Err(_) if !subject.names.iter().any(|name| name == host) => {
                    subject.names.push(host.to_owned())
                }
                _ => {}
            }
        }
        let store = Store::open(&data.join("fixtures").join(name))?.with_validity(years * YEAR);
        let made = SelfSignedCertificates { store, subject };
        made.renew().with_context(|| format!("generating certificates for --{before}auto-tls"))?;
        Ok(Some(made))
    }

    fn renew(&self) -> Result<()> {
        let now = World::real().clock.now();
        let authority = self.store.authority("ca", "etcd", now)?;
        self.store.leaf("cert", &authority, &self.subject, now).map(drop)
    }

    pub fn certificate(&self) -> PathBuf {
        self.store.certificate_path("cert")
    }

    pub fn key(&self) -> PathBuf {
        self.store.key_path("cert")
    }

    /// Renews the certificates before they expire. Users of the files must reload them.
    pub async fn keep_renewing(self, shutdown: CancellationToken) {
        while shutdown.run_until_cancelled(tokio::time::sleep(RENEWAL_CHECK_INTERVAL)).await.is_some() {
            if let Err(error) = self.renew() {
                tracing::error!("renewing certificates: {error:#}");
            }
        }
    }
}
