//! TLS certificates and CA bundles that can be replaced while a server or client runs.

use std::sync::Arc;

use anyhow::{Context, Result};
use arc_swap::ArcSwap;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, RootCertStore};

use crate::issue::CertKeyPair;

/// A certificate and key for a TLS server or client. After [`Identity::set`], the next handshake uses the new
/// one.
#[derive(Debug)]
pub struct Identity {
    current: ArcSwap<CertifiedKey>,
}

impl Identity {
    pub fn new(pair: &CertKeyPair) -> Result<Arc<Identity>> {
        Ok(Arc::new(Identity { current: ArcSwap::from_pointee(certified_key(pair)?) }))
    }

    /// The current certificate and key.
    pub fn key(&self) -> Arc<CertifiedKey> {
        self.current.load_full()
    }

    pub fn set(&self, pair: &CertKeyPair) -> Result<()> {
        self.current.store(Arc::new(certified_key(pair)?));
        Ok(())
    }
}

impl ResolvesServerCert for Identity {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }
}

impl rustls::client::ResolvesClientCert for Identity {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[rustls::SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The CAs that verify servers. [`CaBundle::set`] replaces them for the next handshake.
#[derive(Debug)]
pub struct CaBundle(ArcSwap<Arc<dyn ServerCertVerifier>>);

impl CaBundle {
    pub fn new(pem: &str) -> Result<Arc<CaBundle>> {
        Ok(Arc::new(CaBundle(ArcSwap::from_pointee(verifier(pem)?))))
    }

    pub fn set(&self, pem: &str) -> Result<()> {
        verifier(pem).map(|verifier| self.0.store(Arc::new(verifier)))
    }
}

fn verifier(pem: &str) -> Result<Arc<dyn ServerCertVerifier>> {
    authorities(pem).map(tls::server_verifier)
}

/// Parses a CA bundle. An empty or invalid one is an error: it is a mistake, or half written.
pub fn authorities(pem: &str) -> Result<Vec<CertificateDer<'static>>> {
    let (all, mut roots) = (certificates(pem)?, RootCertStore::empty());
    for certificate in &all {
        roots.add(certificate.clone()).context("reading a CA certificate")?;
    }
    anyhow::ensure!(!all.is_empty(), "the file has no certificate");
    Ok(all)
}

impl ServerCertVerifier for CaBundle {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.0.load().verify_server_cert(end_entity, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.load().verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.load().verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
        self.0.load().supported_verify_schemes()
    }
}

pub(crate) fn certified_key(pair: &CertKeyPair) -> Result<CertifiedKey> {
    let chain = certificates(&pair.certificate)?;
    let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).context("reading a private key")?;
    tls::pair(chain, &key).map_err(anyhow::Error::msg)
}

/// Parses every certificate in `pem`.
pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .context("reading a certificate")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_a_new_pair_is_not_shown() {
        let [old, new] = [(); 2].map(|()| {
            let made = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
            CertKeyPair { certificate: made.cert.pem(), key: made.signing_key.serialize_pem() }
        });
        let identity = Identity::new(&old).unwrap();
        for certificate in [new.certificate.clone(), String::new()] {
            assert!(identity.set(&CertKeyPair { certificate, key: old.key.clone() }).is_err());
            assert_eq!(identity.key().cert, certificates(&old.certificate).unwrap());
        }
        identity.set(&new).unwrap();
        assert_eq!(identity.key().cert, certificates(&new.certificate).unwrap());
    }

    #[test]
    fn authorities_are_exchanged() {
        let [old, new] =
            [(); 2].map(|()| rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap().cert);
        let authorities = CaBundle::new(&old.pem()).unwrap();
        let (name, now) =
            ("node".try_into().unwrap(), UnixTime::since_unix_epoch(std::time::Duration::from_secs(1 << 30)));
        let verified =
            || [&old, &new].map(|it| authorities.verify_server_cert(it.der(), &[], &name, &[], now).is_ok());
        assert_eq!(verified(), [true, false]);
        authorities.set(&new.pem()).unwrap();
        assert!(authorities.set("half").is_err());
        assert_eq!(verified(), [false, true]);
    }
}
