//! A CA, and the certificates that it signs for members and clients.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use etcd::client::Tls;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, KeyUsagePurpose, SanType};

pub struct CertificateAuthority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    folder: PathBuf,
}

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

impl CertificateAuthority {
    /// Creates a CA, and writes its certificate into `folder`.
    pub fn new(folder: &Path) -> Result<CertificateAuthority> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
        std::fs::write(folder.join("ca.crt"), issuer.pem())?;
        Ok(CertificateAuthority { issuer, folder: folder.to_owned() })
    }

    /// Writes a new certificate for this address, and its key, as `NAME.crt` and `NAME.key`.
    pub fn sign(&self, name: &str, address: IpAddr) -> Result<()> {
        let mut params = CertificateParams::default();
        params.subject_alt_names = vec![SanType::IpAddress(address)];
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        std::fs::write(self.folder.join(format!("{name}.key")), key.serialize_pem())?;
        std::fs::write(self.folder.join(format!("{name}.crt")), certificate.pem())?;
        Ok(())
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// TLS settings for a client that presents the certificate `name`.
    pub fn tls(&self, name: &str) -> Tls {
        Tls {
            ca: Some(self.file("ca.crt")),
            cert: Some(self.file(&format!("{name}.crt"))),
            key: Some(self.file(&format!("{name}.key"))),
            ..Tls::default()
        }
    }
}
