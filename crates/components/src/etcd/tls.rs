//! etcd's client and peer TLS, from its flags. The files are reloaded when they change.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use arc_swap::ArcSwap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pki::identity::{Identity, certificates};
use pki::issue::CertKeyPair;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};

use super::auto_tls::SelfSignedCertificates;
use super::sources::EtcdSettings;
use crate::reload::FileReloader;

/// The TLS files of a listener, and the permitted versions and cipher suites.
pub struct Files {
    certificate: PathBuf,
    key: PathBuf,
    /// The CA of client certificates. If it is set, clients must present one.
    authorities: Option<PathBuf>,
    revoked: Option<PathBuf>,
    /// A separate certificate and key for outgoing peer connections.
    client: Option<(PathBuf, PathBuf)>,
    /// Set if the certificates are self-signed, so that peers cannot verify them.
    pub made: Option<SelfSignedCertificates>,
    agreement: Agreement,
}

#[derive(Clone)]
struct Agreement {
    versions: Vec<&'static SupportedProtocolVersion>,
    /// The TLS 1.2 cipher suites; empty means all.
    suites: Vec<rustls::CipherSuite>,
}

impl Files {
    /// For client listeners. `None` if there is no certificate.
    pub fn new(given: &EtcdSettings, data: &Path) -> Result<Option<Files>> {
        Self::named(given, data, "", "client-crl-file")
    }

    /// For peer connections.
    pub fn of_peers(given: &EtcdSettings, data: &Path) -> Result<Option<Files>> {
        Self::named(given, data, "peer-", "peer-crl-file")
    }

    /// `before` is the prefix of the flags' names, except for `revoked`, the full name of the CRL flag.
    fn named(given: &EtcdSettings, data: &Path, before: &str, revoked: &str) -> Result<Option<Files>> {
        let path = |name: &str| {
            let name = if name == revoked { name.to_owned() } else { format!("{before}{name}") };
            Some(given.get(&name)).filter(|text| !text.is_empty()).map(PathBuf::from)
        };
        let requested = given.switch(&format!("{before}client-cert-auth"));
        let authorities = path("trusted-ca-file");
        let mut made = None;
        let (certificate, key) = match (path("cert-file"), path("key-file")) {
            (Some(certificate), Some(key)) => (certificate, key),
            (None, None) if authorities.is_none() && !requested => {
                match SelfSignedCertificates::new(given, before, data)? {
                    None => return Ok(None),
                    Some(new) => {
                        let files = (new.certificate(), new.key());
                        made = Some(new);
                        files
                    }
                }
            }
            (None, None) => {
                bail!(
                    "client certificates can be verified only with --{before}cert-file and --{before}key-file"
                )
            }
            _ => bail!("--{before}cert-file and --{before}key-file must both be present, or neither"),
        };
        // As in etcd, setting a CA implies that client certificates are required.
        if requested && authorities.is_none() {
            bail!("--{before}client-cert-auth needs --{before}trusted-ca-file");
        }
        let client = match (path("client-cert-file"), path("client-key-file")) {
            (None, None) => None,
            (certificate, key) => Some(certificate.zip(key).with_context(|| {
                format!("--{before}client-cert-file and --{before}client-key-file must both be present, or neither")
            })?),
        };
        let agreement = Agreement::new(given)?;
        Ok(Some(Files { certificate, key, authorities, revoked: path(revoked), client, made, agreement }))
    }

    /// The server's TLS configuration, and the watcher that reloads it.
    pub fn open(self) -> Result<(etcd::server::Tls, FileReloader)> {
        let paths: Vec<PathBuf> =
            [Some(self.certificate), Some(self.key), self.authorities.clone(), self.revoked.clone()]
                .into_iter()
                .flatten()
                .collect();
        let (agreement, authorities) = (self.agreement, self.authorities.is_some());
        let texts = paths.iter().map(|path| as_pem(path)).collect::<Result<Vec<String>>>()?;
        let current = Arc::new(ArcSwap::new(config(&texts, authorities, &agreement)?));
        let next = Arc::clone(&current);
        let watched = FileReloader::read_by(as_pem, paths, move |texts| {
            next.store(config(texts, authorities, &agreement)?);
            Ok(())
        });
        Ok((Arc::new(move || current.load_full()), watched))
    }
}

/// Reads a file as PEM. A binary file is assumed to be a CRL in DER, the only format that etcd reads.
fn as_pem(path: &Path) -> Result<String> {
    let bytes = std::fs::read(path).with_context(|| format!("reading {}", path.display()))?;
    Ok(String::from_utf8(bytes).unwrap_or_else(|binary| {
        format!("-----BEGIN X509 CRL-----\n{}\n-----END X509 CRL-----\n", STANDARD.encode(binary.as_bytes()))
    }))
}

/// A file without a CRL is a mistake or half written. Treating it as empty would accept all revoked
/// certificates.
fn revocations(text: &str) -> Result<Vec<CertificateRevocationListDer<'static>>> {
    let lists =
        CertificateRevocationListDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>()?;
    if lists.is_empty() {
        bail!("the file has no certificate revocation list");
    }
    Ok(lists)
}

/// The TLS configuration for outgoing peer connections, and the watcher that reloads it.
pub struct PeerClientTls {
    pub client: etcd::raft::ClientTls,
    pub watched: FileReloader,
}

impl Files {
    /// Configures outgoing peer connections. Peers are verified with `--peer-trusted-ca-file`, or else with
    /// the system's CAs.
    pub fn peer_client(&self) -> Result<PeerClientTls> {
        let (certificate, key) =
            self.client.clone().unwrap_or_else(|| (self.certificate.clone(), self.key.clone()));
        let paths: Vec<PathBuf> = [certificate, key].into_iter().chain(self.authorities.clone()).collect();
        let (agreement, blind) = (self.agreement.clone(), self.made.is_some());
        let texts = paths.iter().map(|path| process::text::read(path)).collect::<Result<Vec<String>>>()?;
        let current = Arc::new(ArcSwap::new(client(&texts, blind, &agreement)?));
        let next = Arc::clone(&current);
        let watched = FileReloader::new(paths, move |texts| {
            next.store(client(texts, blind, &agreement)?);
            Ok(())
        });
        Ok(PeerClientTls { client: Arc::new(move || current.load_full()), watched })
    }
}

/// `texts` are the certificate, its key and the peers' CAs. With `blind`, peer certificates are not verified.
fn client(texts: &[String], blind: bool, agreement: &Agreement) -> Result<Arc<ClientConfig>> {
    let [certificate, key, authorities @ ..] = texts else {
        bail!("a certificate and its key were expected")
    };
    let identity = Identity::new(&CertKeyPair { certificate: certificate.clone(), key: key.clone() })?;
    let builder = ClientConfig::builder_with_provider(Arc::new(tls::provider()))
        .with_protocol_versions(&agreement.versions)?;
    let builder = if blind {
        builder.dangerous().with_custom_certificate_verifier(etcd::client::unverified())
    } else {
        let trusted = match authorities.first() {
            Some(text) => pki::identity::authorities(text).context("reading --peer-trusted-ca-file")?,
            None => etcd::client::Tls::default().authorities()?,
        };
        builder.dangerous().with_custom_certificate_verifier(tls::server_verifier(trusted))
    };
    let mut config = builder.with_client_cert_resolver(identity);
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// `texts` are the certificate, its key, the client CAs (if `authorities`), and the CRLs.
fn config(texts: &[String], authorities: bool, agreement: &Agreement) -> Result<Arc<ServerConfig>> {
    let revoked = texts.get(3);
    let mut texts = texts.iter();
    let mut next = || texts.next().cloned().unwrap_or_default();
    let identity = Identity::new(&CertKeyPair { certificate: next(), key: next() })?;
    let mut provider = tls::provider();
    if !agreement.suites.is_empty() {
        provider
            .cipher_suites
            .retain(|suite| suite.tls13().is_some() || agreement.suites.contains(&suite.suite()));
    }
    let builder = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&agreement.versions)?;
    let builder = if authorities {
        let revoked = revoked.map(|text| revocations(text)).transpose();
        let revoked = revoked.context("reading --client-crl-file or --peer-crl-file")?.unwrap_or_default();
        let verifier = tls::client_verifier(certificates(&next())?, revoked).map_err(anyhow::Error::msg);
        builder.with_client_cert_verifier(
            verifier.context("reading --trusted-ca-file and the revoked certificates")?,
        )
    } else {
        builder.with_no_client_auth()
    };
    let mut config = builder.with_cert_resolver(identity);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // A resumed session would keep the client's original certificate, even long after it has expired.
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    Ok(Arc::new(config))
}

impl Agreement {
    fn new(given: &EtcdSettings) -> Result<Agreement> {
        let version = |name: &str| match given.get(name) {
            "" => Ok(None),
            "TLS1.2" => Ok(Some(2)),
            "TLS1.3" => Ok(Some(3)),
            other => bail!("--{name}: {other:?} is not supported: use TLS1.2 or TLS1.3"),
        };
        let (min, max) = (version("tls-min-version")?.unwrap_or(2), version("tls-max-version")?.unwrap_or(3));
        let all = [(2, &rustls::version::TLS12), (3, &rustls::version::TLS13)];
        let versions: Vec<_> = all
            .into_iter()
            .filter(|(number, _)| (min..=max).contains(number))
            .map(|(_, version)| version)
            .collect();
        if versions.is_empty() {
            bail!("--tls-min-version is above --tls-max-version");
        }
        let known = apiserver::server::tls::suites();
        let suite = |name: String| {
            // Go's older names omit the hash.
            let named = |(known, ..): &&(String, _, _)| *known == name || *known == format!("{name}_SHA256");
            let found = known.iter().find(named).map(|(_, suite, _)| *suite);
            found.with_context(|| format!("--cipher-suites: {name} is not supported"))
        };
        let suites = given.list("cipher-suites").into_iter().map(suite).collect::<Result<_>>()?;
        Ok(Agreement { versions, suites })
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::ServerName;
    use tls::accept;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio_rustls::TlsConnector;

    use super::*;

    #[tokio::test]
    async fn who_is_revoked_stays_out() {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, "authority");
        let authority = params.self_signed(&key).unwrap();
        let issuer = rcgen::Issuer::new(params, key);
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["node".to_owned()]).unwrap();
        params.serial_number = Some(7u64.into());
        let texts = [params.signed_by(&key, &issuer).unwrap().pem(), key.serialize_pem()];
        let list = |serial: u64| {
            let revoked = rcgen::RevokedCertParams {
                serial_number: serial.into(),
                revocation_time: rcgen::date_time_ymd(2020, 1, 1),
                reason_code: None,
                invalidity_date: None,
            };
            let params = rcgen::CertificateRevocationListParams {
                this_update: rcgen::date_time_ymd(2020, 1, 1),
                next_update: rcgen::date_time_ymd(2021, 1, 1),
                crl_number: serial.into(),
                issuing_distribution_point: None,
                revoked_certs: vec![revoked],
                key_identifier_method: rcgen::KeyIdMethod::Sha256,
            };
            params.signed_by(&issuer).unwrap()
        };

        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, bytes: &[u8]| {
            let path = directory.path().join(name);
            std::fs::write(&path, bytes).unwrap();
            path
        };
        let agreement = Agreement { versions: rustls::ALL_VERSIONS.to_vec(), suites: Vec::new() };
        let files = |revoked: &[u8]| Files {
            certificate: write("certificate", texts[0].as_bytes()),
            key: write("key", texts[1].as_bytes()),
            authorities: Some(write("authority", authority.pem().as_bytes())),
            revoked: Some(write("revoked", revoked)),
            client: None,
            made: None,
            agreement: agreement.clone(),
        };
        assert!(files(b"no certificate revocation list").open().is_err());
        let (tls, mut watched) = files(list(8).pem().unwrap().as_bytes()).open().unwrap();
        let connector = TlsConnector::from(client(&texts, true, &agreement).unwrap());
        let gets_in = async || {
            let (near, far) = tokio::io::duplex(64 << 10);
            let connect = connector.connect(ServerName::try_from("node").unwrap(), near);
            let server = tls();
            tokio::try_join!(accept(&server, far), connect).is_ok()
        };
        assert!(gets_in().await);
        write("revoked", list(7).der().as_ref());
        assert!(watched.poll());
        assert!(!gets_in().await);
        write("revoked", b"");
        assert!(!watched.poll());
        assert!(!gets_in().await);
    }

    #[tokio::test]
    async fn members_may_share_a_certificate_that_is_its_own_authority() {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["node".to_owned()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let own = params.self_signed(&key).unwrap();
        let texts = [own.pem(), key.serialize_pem(), own.pem()];
        let agreement = Agreement { versions: rustls::ALL_VERSIONS.to_vec(), suites: Vec::new() };
        let connector = TlsConnector::from(client(&texts, false, &agreement).unwrap());
        let server = config(&texts, true, &agreement).unwrap();
        let (near, far) = tokio::io::duplex(64 << 10);
        let connect = connector.connect(ServerName::try_from("node").unwrap(), near);
        assert!(tokio::try_join!(accept(&server, far), connect).is_ok());
    }

    #[test]
    fn an_empty_file_of_authorities_is_not_taken() {
        let made = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
        let agreement = Agreement { versions: rustls::ALL_VERSIONS.to_vec(), suites: Vec::new() };
        let is_taken = |authorities: String| {
            client(&[made.cert.pem(), made.signing_key.serialize_pem(), authorities], false, &agreement)
                .is_ok()
        };
        assert_eq!([made.cert.pem(), String::new()].map(is_taken), [true, false]);
    }

    #[tokio::test]
    async fn no_session_is_resumed() {
        let made = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
        let texts = [made.cert.pem(), made.signing_key.serialize_pem()];
        let agreement = Agreement { versions: rustls::ALL_VERSIONS.to_vec(), suites: Vec::new() };
        let server = config(&texts, false, &agreement).unwrap();
        let mut resuming = Arc::unwrap_or_clone(client(&texts, true, &agreement).unwrap());
        resuming.resumption = rustls::client::Resumption::default();
        let connector = TlsConnector::from(Arc::new(resuming));
        for _ in 0..2 {
            let (near, far) = tokio::io::duplex(64 << 10);
            let connect = connector.connect(ServerName::try_from("node").unwrap(), near);
            let (mut served, mut asking) = tokio::try_join!(accept(&server, far), connect).unwrap();
            assert_eq!(served.get_ref().1.handshake_kind(), Some(rustls::HandshakeKind::Full));
            // Session tickets arrive after the handshake.
            served.write_u8(1).await.unwrap();
            asking.read_u8().await.unwrap();
        }
    }
}
