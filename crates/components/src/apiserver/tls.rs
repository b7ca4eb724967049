//! `kube-apiserver`'s TLS flags: versions, cipher suites, and the serving certificates, chosen by SNI.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use apiserver::server::tls::HandshakeOptions;
use jiff::Timestamp;
use pki::file::write_file;
use pki::identity::Identity;
use pki::issue::{CA_DAYS, CertKeyPair, CertificateAuthority, Subject};
use process::text::read;
use rustls::pki_types::ServerName;
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::flags::tls_names::HandshakeFlags;

#[derive(Clone, Debug, Default, clap::Args)]
pub struct TlsFlags {
    /// The serving certificate [default: apiserver.crt in --cert-dir]
    #[arg(long, value_name = "FILE", requires = "tls_private_key_file")]
    tls_cert_file: Option<PathBuf>,
    /// The private key of --tls-cert-file [default: apiserver.key in --cert-dir]
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    tls_private_key_file: Option<PathBuf>,
    /// The directory of the default certificate and key; they are generated if neither exists
    #[arg(long, value_name = "D", default_value = "/var/run/kubernetes")]
    cert_dir: PathBuf,
    #[command(flatten)]
    handshake: HandshakeFlags,
    /// A certificate for some SNI host names, as `certificate,key:names`; without names, for those in the
    /// certificate. May be repeated
    #[arg(long, value_name = "FILES")]
    tls_sni_cert_key: Vec<String>,
}

impl TlsFlags {
    /// The paths of the serving certificate and its key.
    pub fn files(&self) -> [PathBuf; 2] {
        [(&self.tls_cert_file, "apiserver.crt"), (&self.tls_private_key_file, "apiserver.key")]
            .map(|(given, name)| given.clone().unwrap_or_else(|| self.cert_dir.join(name)))
    }

    /// Generates a certificate and key if no flag names them and neither exists. The CA's certificate is
    /// appended, so that clients can use the file as their CA. The CA's key is discarded, so the certificate
    /// is valid as long as the CA.
    pub fn provide(&self, subject: &Subject, now: Timestamp) -> Result<()> {
        let [certificate, key] = self.files();
        if self.tls_cert_file.is_some() || certificate.exists() || key.exists() {
            return Ok(());
        }
        let authority = CertificateAuthority::new("kube-apiserver-ca", None, now)?;
        let pair = authority.sign_for(subject, now, CA_DAYS * 86_400)?;
        std::fs::create_dir_all(&self.cert_dir)
            .with_context(|| format!("--cert-dir {}", self.cert_dir.display()))?;
        write_file(&key, pair.key.as_bytes(), 0o600)?;
        write_file(&certificate, (pair.certificate + &authority.pair.certificate).as_bytes(), 0o644)?;
        tracing::info!(file = %certificate.display(), "generated a self-signed serving certificate");
        Ok(())
    }

    /// The permitted TLS versions and cipher suites.
    pub fn agreement(&self) -> Result<HandshakeOptions> {
        self.handshake.agreement()
    }

    /// Reads the files of `--tls-sni-cert-key`, and validates the flags for versions and cipher suites.
    pub fn check(&self) -> Result<()> {
        self.named()?;
        self.agreement().map(drop)
    }

    /// The files that `--tls-sni-cert-key` names.
    pub fn sni_files(&self) -> impl Iterator<Item = &Path> {
        let pairs = self.tls_sni_cert_key.iter().filter_map(|text| text.split(':').next());
        pairs.flat_map(|pair| pair.split(',')).map(Path::new)
    }

    /// The resolver that picks a certificate by SNI name.
    pub fn certificates(&self, default: Arc<Identity>) -> Result<Arc<SniResolver>> {
        Ok(Arc::new(SniResolver { named: self.named()?, default }))
    }

    fn named(&self) -> Result<Vec<SniCertificate>> {
        let named = self.tls_sni_cert_key.iter().map(|text| {
            let wrong = || format!("--tls-sni-cert-key {text:?}: expected certificate,key:names");
            let (files, names) = text.split_once(':').unwrap_or((text, ""));
            let (certificate, key) = files.split_once(',').with_context(wrong)?;
            let files = [PathBuf::from(certificate), PathBuf::from(key)];
            let pair = CertKeyPair { certificate: read(&files[0])?, key: read(&files[1])? };
            let names = names.split(',').filter(|name| !name.is_empty()).map(str::to_lowercase).collect();
            let identity = Identity::new(&pair).with_context(|| format!("--tls-sni-cert-key {text:?}"))?;
            Ok(SniCertificate { names, files, identity })
        });
        named.collect()
    }
}

#[derive(Debug)]
struct SniCertificate {
    /// If empty, the names in the certificate apply.
    names: Vec<String>,
    /// Certificate and key.
    files: [PathBuf; 2],
    identity: Arc<Identity>,
}

/// Picks the serving certificate by the client's SNI name.
#[derive(Debug)]
pub struct SniResolver {
    named: Vec<SniCertificate>,
    default: Arc<Identity>,
}

impl SniResolver {
    /// The SNI certificates, each with the paths of its certificate and key.
    pub fn named(&self) -> impl Iterator<Item = (&[PathBuf; 2], &Arc<Identity>)> {
        self.named.iter().map(|named| (&named.files, &named.identity))
    }
}

impl SniCertificate {
    fn is_for(&self, host: &str) -> bool {
        let fits = |pattern: &String| match pattern.strip_prefix("*.") {
            Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest == domain),
            None => pattern == host,
        };
        if !self.names.is_empty() {
            return self.names.iter().any(fits);
        }
        let identity = self.identity.key();
        let name = ServerName::try_from(host);
        let certificate = identity.cert.first().and_then(|c| ParsedCertificate::try_from(c).ok());
        match (certificate, name) {
            (Some(certificate), Ok(name)) => rustls::client::verify_server_name(&certificate, &name).is_ok(),
            _ => false,
        }
    }
}

impl ResolvesServerCert for SniResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let host = hello.server_name().unwrap_or_default().to_lowercase();
        // Names from the flag take precedence over names in certificates.
        let given = self.named.iter().filter(|named| !named.names.is_empty());
        let found = given.chain(self.named.iter().filter(|named| named.names.is_empty()));
        let found = found.into_iter().find(|named| !host.is_empty() && named.is_for(&host));
        Some(found.map_or(&self.default, |named| &named.identity).key())
    }
}

#[cfg(test)]
mod tests {
    use rustls::{CipherSuite, ClientConfig, ClientConnection, ProtocolVersion, ServerConnection};

    use super::*;

    /// A certificate for these names, its key, and both as files.
    fn pair(directory: &std::path::Path, file: &str, names: &[&str]) -> (CertKeyPair, Vec<u8>, String) {
        let key = rcgen::KeyPair::generate().unwrap();
        let names: Vec<String> = names.iter().map(|name| (*name).into()).collect();
        let certificate = rcgen::CertificateParams::new(names).unwrap().self_signed(&key).unwrap();
        let pair = CertKeyPair { certificate: certificate.pem(), key: key.serialize_pem() };
        let at = |end: &str| directory.join(format!("{file}.{end}"));
        std::fs::write(at("crt"), &pair.certificate).unwrap();
        std::fs::write(at("key"), &pair.key).unwrap();
        let flag = format!("{},{}", at("crt").display(), at("key").display());
        (pair, certificate.der().to_vec(), flag)
    }

    /// Runs a handshake in memory. Returns the server's certificate, the TLS version and the cipher suite.
    fn shake(
        server: Arc<rustls::ServerConfig>,
        host: &str,
        versions: &[&'static rustls::SupportedProtocolVersion],
    ) -> Result<(Vec<u8>, ProtocolVersion, CipherSuite), String> {
        let client = ClientConfig::builder_with_provider(apiserver::connection::trust::provider())
            .with_protocol_versions(versions)
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(apiserver::connection::trust::insecure_verifier())
            .with_no_client_auth();
        let name = ServerName::try_from(host.to_owned()).unwrap();
        let mut client = ClientConnection::new(Arc::new(client), name).unwrap();
        let mut server = ServerConnection::new(server).unwrap();
        while client.is_handshaking() || server.is_handshaking() {
            let mut bytes = Vec::new();
            while client.wants_write() {
                client.write_tls(&mut bytes).unwrap();
            }
            server.read_tls(&mut bytes.as_slice()).unwrap();
            server.process_new_packets().map_err(|error| error.to_string())?;
            let mut bytes = Vec::new();
            while server.wants_write() {
                server.write_tls(&mut bytes).unwrap();
            }
            client.read_tls(&mut bytes.as_slice()).unwrap();
            client.process_new_packets().map_err(|error| error.to_string())?;
        }
        let suite = client.negotiated_cipher_suite().unwrap().suite();
        let shown = client.peer_certificates().unwrap()[0].to_vec();
        Ok((shown, client.protocol_version().unwrap(), suite))
    }

    fn handshake(version: &str, suites: &[&str]) -> HandshakeFlags {
        HandshakeFlags {
            tls_min_version: version.into(),
            tls_cipher_suites: suites.iter().map(|name| (*name).into()).collect(),
        }
    }

    #[test]
    fn handshakes() {
        let directory = tempfile::tempdir().unwrap();
        let (default, default_der, _) = pair(directory.path(), "default", &["api.example.org"]);
        let (_, by_certificate, one) = pair(directory.path(), "one", &["one.example.org", "*.b.example.org"]);
        let (_, by_name, two) = pair(directory.path(), "two", &["elsewhere.example.org"]);
        let flags = |version: &str, suite: &[&str]| TlsFlags {
            handshake: handshake(version, suite),
            tls_sni_cert_key: vec![one.clone(), format!("{two}:two.example.org,*.c.example.org")],
            ..TlsFlags::default()
        };
        let config = |flags: &TlsFlags| {
            let identity = Identity::new(&default).unwrap();
            let certificates = flags.certificates(identity).unwrap();
            let acceptor = apiserver::server::tls::Acceptor::new(certificates, &flags.agreement().unwrap());
            acceptor.unwrap().naming(Vec::new())
        };
        let any = config(&flags("", &[]));
        for (host, expect) in [
            ("api.example.org", &default_der),
            ("unknown.example.org", &default_der),
            ("127.0.0.1", &default_der),
            ("one.example.org", &by_certificate),
            ("ONE.example.org", &by_certificate),
            ("x.b.example.org", &by_certificate),
            ("two.example.org", &by_name),
            ("x.c.example.org", &by_name),
            ("x.y.c.example.org", &default_der),
            ("elsewhere.example.org", &default_der),
        ] {
            let (shown, ..) = shake(any.clone(), host, rustls::DEFAULT_VERSIONS).unwrap();
            assert!(shown == *expect, "{host}");
        }
        let old = [&rustls::version::TLS12];
        let host = "api.example.org";
        let chosen = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256";
        let only = config(&flags("", &[chosen]));
        let (_, version, suite) = shake(only.clone(), host, &old).unwrap();
        assert_eq!((version, suite.as_str()), (ProtocolVersion::TLSv1_2, Some(chosen)));
        // The TLS 1.3 suites are not affected.
        let (_, version, _) = shake(only, host, rustls::DEFAULT_VERSIONS).unwrap();
        assert_eq!(version, ProtocolVersion::TLSv1_3);
        let new = config(&flags("VersionTLS13", &[]));
        assert!(shake(new.clone(), host, &old).is_err());
        assert_eq!(shake(new, host, rustls::DEFAULT_VERSIONS).unwrap().1, ProtocolVersion::TLSv1_3);
        let mut wrong = flags("", &[]);
        for (flag, why) in [("x", "expected certificate,key:names"), ("/no/such,/file", "reading /no/such")] {
            wrong.tls_sni_cert_key = vec![flag.into()];
            let error = wrong.certificates(Identity::new(&default).unwrap()).err().unwrap();
            assert!(format!("{error:#}").contains(why), "{error:#}");
        }
    }

    #[test]
    fn agreements() {
        let flags = handshake;
        type Row<'a> = (HandshakeFlags, Result<(bool, usize), &'a str>);
        let table: [Row<'_>; 6] = [
            (flags("", &[]), Ok((false, 0))),
            (flags("VersionTLS13", &[]), Ok((true, 0))),
            (flags("VersionTLS11", &[]), Err("TLS 1.2 is the oldest supported version")),
            (flags("1.3", &[]), Err("unknown tls version")),
            (
                flags(
                    "",
                    &["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305"],
                ),
                Ok((false, 2)),
            ),
            (flags("", &["TLS_RSA_WITH_AES_128_CBC_SHA"]), Err("is not supported: choose from TLS_")),
        ];
        for (flags, expect) in table {
            match (flags.agreement(), expect) {
                (Ok(made), Ok(expect)) => assert_eq!((made.only_tls13, made.suites.len()), expect),
                (Err(error), Err(why)) => assert!(format!("{error:#}").contains(why), "{error:#}"),
                (made, expect) => panic!("{made:?} for {expect:?}"),
            }
        }
    }
}
