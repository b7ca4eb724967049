//! Reads certificates and password files from Secrets. No error repeats a Secret's content.

use std::sync::Arc;

use api::core::v1::Secret;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use crate::model::{Certificate, ClientTrust, PasswordFile};

/// Longer than any supported password hash.
const MAX_HASH: usize = 128;

/// Drops what no route can use, before a Secret is cached.
pub fn trim(secret: &mut Secret) {
    (secret.metadata.annotations, secret.metadata.labels) = (None, None);
    if let Some(data) = &mut secret.data {
        data.retain(|key, value| {
            ["tls.crt", "tls.key", "ca.crt", "ca.crl", "auth"].contains(&key.as_str())
                || value.0.len() <= MAX_HASH
        });
    }
}

fn value<'a>(secret: &'a Secret, key: &str) -> Result<&'a [u8], String> {
    let value = secret.data.as_ref().and_then(|data| data.get(key));
    value.map(|value| &value.0[..]).ok_or_else(|| format!("it has no key {key}"))
}

pub fn password_file(secret: &Secret, is_map: bool) -> Result<PasswordFile, String> {
    if !is_map {
        return PasswordFile::parse(&String::from_utf8_lossy(value(secret, "auth")?));
    }
    let entries = secret.data.iter().flatten();
    let lines = entries.map(|(user, hash)| format!("{user}:{}", String::from_utf8_lossy(&hash.0).trim()));
    PasswordFile::parse(&Vec::from_iter(lines).join("\n"))
}

pub fn certificate(secret: &Secret) -> Result<Arc<Certificate>, String> {
    let chain = CertificateDer::pem_slice_iter(value(secret, "tls.crt")?).collect::<Result<Vec<_>, _>>();
    let chain =
        chain.ok().filter(|chain| !chain.is_empty()).ok_or_else(|| "tls.crt is not PEM".to_owned())?;
    let key = PrivateKeyDer::from_pem_slice(value(secret, "tls.key")?);
    Certificate::new(chain, key.map_err(|_| "tls.key is not a private key in PEM".to_owned())?).map(Arc::new)
}

/// From the keys `ca.crt`, and `ca.crl` if it exists.
pub fn client_trust(secret: &Secret, max_intermediates: usize) -> Result<ClientTrust, String> {
    let authorities = CertificateDer::pem_slice_iter(value(secret, "ca.crt")?).collect::<Result<Vec<_>, _>>();
    let mut revoked = Vec::new();
    if let Ok(pem) = value(secret, "ca.crl") {
        let lists = CertificateRevocationListDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
        revoked = lists.ok().filter(|lists| !lists.is_empty()).ok_or("ca.crl is not PEM")?;
    }
    let trust = ClientTrust::new(authorities.map_err(|_| "ca.crt is not PEM")?, revoked, max_intermediates);
    trust.verifier().map_err(|error| format!("ca.crt or ca.crl cannot be used: {error}"))?;
    Ok(trust)
}
