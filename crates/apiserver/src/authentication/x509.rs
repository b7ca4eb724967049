//! Client certificate authentication: the common name is the user, and the organizations are the groups.
//!
//! The TLS handshake only proves that the client has the key. This module verifies the chain against the
//! client CA, including validity and the client-auth usage.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use arc_swap::ArcSwap;
use jiff::{SignedDuration, Timestamp};
use kinds::certificates::attribute_text;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::expired_node::ExpiredCertificate;
use super::swept_map::SweptMap;
use super::{CREDENTIAL_ID, MAX_CACHED_CREDENTIALS, UserInfo, authenticated};
use crate::authorization::node;
use crate::metrics::Tally;

/// The key in a node's `extra` with the start of its certificate's validity, by which that is revoked.
pub(super) const NOT_BEFORE: &str = "corten.dev/certificate-not-before";

/// Why a CA bundle cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("reading the client CA: {0}")]
pub struct Error(String);

/// The end of a leaf certificate, which is part of its signature. Whatever a client sends with one certificate,
/// it takes only one entry of the cache.
type LeafEnd = [u8; 16];

/// A verified chain and its user.
struct VerifiedChain {
    /// The chain itself is not kept, because a client can pad it with tens of kilobytes that no CA has signed.
    digest: [u8; 32],
    until: Timestamp,
    user: Arc<UserInfo>,
}

const CACHE_TTL: SignedDuration = SignedDuration::from_secs(60);

/// Upstream's buckets for a certificate's remaining lifetime, in seconds: half an hour to a year.
const LIFETIME_BUCKETS: [f64; 15] = [
    0.0,
    1.8e3,
    3.6e3,
    7.2e3,
    21.6e3,
    43.2e3,
    86.4e3,
    172.8e3,
    345.6e3,
    604.8e3,
    2.592e6,
    7.776e6,
    15.552e6,
    31.104e6,
    f64::INFINITY,
];

/// A client CA and its cache of verified chains. A chain is verified at most once a minute, and a new CA
/// starts with an empty cache.
struct Trust {
    pem: String,
    authorities: Vec<CertificateDer<'static>>,
    verifier: Arc<dyn ClientCertVerifier>,
    known: RwLock<SweptMap<LeafEnd, VerifiedChain>>,
}

/// Verifies client certificates against the client CA.
pub struct Verifier {
    trust: ArcSwap<Trust>,
    /// The remaining lifetime of each valid certificate, recorded when it is verified.
    left: Mutex<Tally<{ LIFETIME_BUCKETS.len() }>>,
    /// Whether nodes get [`NOT_BEFORE`].
    dates_nodes: AtomicBool,
}

impl Verifier {
    /// Creates a verifier with the certificates of a PEM bundle as roots.
    pub fn new(ca_pem: &[u8]) -> Result<Self, Error> {
        let trust = ArcSwap::from_pointee(trust(ca_pem)?);
        Ok(Self { trust, left: Mutex::default(), dates_nodes: AtomicBool::new(false) })
    }

    /// Gives nodes [`NOT_BEFORE`]. Call it before the first request.
    pub(super) fn date_nodes(&self) {
        self.dates_nodes.store(true, Ordering::Relaxed);
    }

    /// Trusts another bundle from now on, open connections included.
    pub fn rotate(&self, ca_pem: &[u8]) -> Result<(), Error> {
        self.trust.store(Arc::new(trust(ca_pem)?));
        Ok(())
    }

    /// The bundle that is trusted now.
    pub fn ca_pem(&self) -> String {
        self.trust.load().pem.clone()
    }

    /// The subjects of its certificates, in DER.
    pub fn subjects(&self) -> Vec<Vec<u8>> {
        self.trust.load().verifier.root_hint_subjects().iter().map(|name| name.as_ref().to_vec()).collect()
    }

    /// The user of a chain (DER, leaf first). `None` if the chain is valid but names no user.
    pub fn authenticate(
        &self,
        chain: &Arc<[Vec<u8>]>,
        now: Timestamp,
    ) -> Result<Option<Arc<UserInfo>>, String> {
        let Some((leaf, intermediates)) = chain.split_first() else { return Ok(None) };
        let (trust, key) = (self.trust.load(), leaf.last_chunk().copied().unwrap_or_default());
        let digest = chain_digest(chain);
        if let Some(known) = trust.known.read().unwrap_or_else(PoisonError::into_inner).entries.get(&key)
            && now < known.until
            && known.digest == digest
        {
            return Ok(Some(known.user.clone()));
        }
        let intermediates: Vec<_> =
            intermediates.iter().map(|c| CertificateDer::from(c.as_slice())).collect();
        let time = UnixTime::since_unix_epoch(std::time::Duration::from_secs(now.as_second().max(0) as u64));
        let end_of = |der: &[u8]| end(&X509Certificate::from_der(der).ok()?.1, now);
        let ends: Vec<_> = trust.authorities.iter().filter_map(|der| end_of(der.as_ref())).collect();
        if ends.is_empty() {
            return Err("every client CA has expired or is not yet valid".into());
        }
        let verified = trust.verifier.verify_client_cert(&leaf.as_slice().into(), &intermediates, time);
        verified.map_err(|e| format!("verifying a client certificate: {e}"))?;
        let (_, cert) =
            X509Certificate::from_der(leaf).map_err(|e| format!("reading a client certificate: {e}"))?;
        let Some(user) = self.user(&cert, leaf)? else { return Ok(None) };
        let not_after = end(&cert, now).unwrap_or(now);
        let left = not_after.duration_since(now).as_secs_f64();
        self.left.lock().unwrap_or_else(PoisonError::into_inner).observe(&LIFETIME_BUCKETS, left);
        // The verifier does not report which path it used, so take the earliest expiry of all.
        let ends = intermediates.iter().filter_map(|der| end_of(der.as_ref())).chain(ends);
        let until = ends.fold(not_after.min(now + CACHE_TTL), Ord::min);
        let mut known = trust.known.write().unwrap_or_else(PoisonError::into_inner);
        let verified = VerifiedChain { digest, until, user: user.clone() };
        known.insert(key, verified, |known| now < known.until);
        Ok(Some(user))
    }

    /// Verifies a node's expired certificate, which a CA must have issued directly. The usual check would not do for
    /// any one time: the CA's certificate may have been renewed after this one has expired.
    pub(super) fn expired_node(&self, leaf: &[u8], now: Timestamp) -> Option<ExpiredCertificate> {
        let (_, cert) = X509Certificate::from_der(leaf).ok()?;
        let not_after = Timestamp::from_second(cert.validity().not_after.timestamp()).ok()?;
        let user = self.user(&cert, leaf).ok()??;
        let is_issuer = |der: &CertificateDer<'_>| {
            X509Certificate::from_der(der).is_ok_and(|(_, ca)| {
                ca.is_ca()
                    && end(&ca, now).is_some()
                    && ca.subject() == cert.issuer()
                    && cert.verify_signature(Some(ca.public_key())).is_ok()
            })
        };
        let is_verified = not_after < now
            && node::identity(&user).is_some()
            && cert.extended_key_usage().ok()??.value.client_auth
            && self.trust.load().authorities.iter().any(is_issuer);
        is_verified.then_some(ExpiredCertificate { user, not_after })
    }

    fn user(&self, cert: &X509Certificate<'_>, der: &[u8]) -> Result<Option<Arc<UserInfo>>, String> {
        let Some(mut user) = user(cert, der, uid(cert)?) else { return Ok(None) };
        if self.dates_nodes.load(Ordering::Relaxed) && node::identity(&user).is_some() {
            let start = Timestamp::from_second(cert.validity().not_before.timestamp()).unwrap_or_default();
            user.extra.insert(NOT_BEFORE.into(), vec![apimachinery::time::format(start)]);
        }
        Ok(Some(authenticated(user)))
    }

    /// Writes the metric that the usual certificate expiry alert uses.
    pub fn write_metrics(&self, out: &mut String) {
        let name = "apiserver_client_certificate_expiration_seconds";
        let help =
            "Remaining lifetime of the client certificates in use; each is observed about once a minute.";
        let mut family = exposition::Samples::histogram(out, name, help);
        self.left.lock().unwrap_or_else(PoisonError::into_inner).write(&LIFETIME_BUCKETS, &[], &mut family);
    }
}

fn chain_digest(chain: &[Vec<u8>]) -> [u8; 32] {
    let add = |hasher: Sha256, der: &Vec<u8>| hasher.chain_update(der.len().to_le_bytes()).chain_update(der);
    chain.iter().fold(Sha256::new(), add).finalize().into()
}

/// A certificate's `notAfter`, if it is valid now.
fn end(certificate: &X509Certificate<'_>, now: Timestamp) -> Option<Timestamp> {
    let times = certificate.validity();
    let (first, last) = (times.not_before.timestamp(), times.not_after.timestamp());
    // A certificate without expiry uses the last day of 9999, which overflows a `Timestamp`.
    (first..=last).contains(&now.as_second()).then(|| Timestamp::from_second(last).unwrap_or(Timestamp::MAX))
}

fn trust(ca_pem: &[u8]) -> Result<Trust, Error> {
    let authorities: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(ca_pem).collect();
    let authorities = authorities.map_err(|e| Error(e.to_string()))?;
    let verifier = tls::client_verifier(authorities.clone(), Vec::new()).map_err(Error)?;
    let pem = String::from_utf8_lossy(ca_pem).into_owned();
    Ok(Trust { pem, authorities, verifier, known: RwLock::new(SweptMap::new(MAX_CACHED_CREDENTIALS)) })
}

/// The user that a certificate names. Go takes the last common name, and so do we.
fn user(cert: &X509Certificate<'_>, der: &[u8], uid: &str) -> Option<UserInfo> {
    let subject = cert.subject();
    let name = attribute_text(subject.iter_common_name().last()?)?;
    if name.is_empty() {
        return None;
    }
    let mut user = UserInfo::new(name.as_str(), &[]);
    user.uid = uid.into();
    user.groups.extend(subject.iter_organization().filter_map(attribute_text));
    let fingerprint = hex::encode(Sha256::digest(der));
    user.extra.insert(CREDENTIAL_ID.into(), vec![format!("X509SHA256={fingerprint}")]);
    Some(user)
}

/// The user's UID, from the Kubernetes-specific subject attribute; empty if absent.
fn uid<'a>(cert: &'a X509Certificate<'_>) -> Result<&'a str, String> {
    let mut all = cert
        .subject()
        .iter_attributes()
        .filter(|one| one.attr_type().to_id_string() == "1.3.6.1.4.1.57683.2");
    match (all.next().map(|one| one.as_str()), all.next()) {
        (None, _) => Ok(""),
        (Some(Ok(uid)), None) if !uid.is_empty() => Ok(uid),
        _ => Err("a client certificate may have only one UID, which must be a non-empty string".into()),
    }
}
