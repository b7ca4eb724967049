//! Client certificates: common name is the user, organisations are the groups.
//!
//! The TLS handshake only proves that the client has the key; here the chain is checked against the client CA,
//! with validity and the client-auth usage.

use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use arc_swap::ArcSwap;
use jiff::{SignedDuration, Timestamp};
use kinds::certificates::attribute_text;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{CREDENTIAL_ID, UserInfo, authenticated};
use crate::metrics::Tally;

/// Why a CA bundle cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("reading the client CA: {0}")]
pub struct Error(String);

/// Certificates in DER, as a key. All bytes are compared, but only the end of the client's own is hashed: that is its signature.
#[derive(PartialEq, Eq)]
struct Chain(Arc<[Vec<u8>]>);

impl Hash for Chain {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.first().and_then(|leaf| leaf.last_chunk::<16>()).hash(state);
    }
}

/// A chain that was found good, and who that is.
struct Known {
    until: Timestamp,
    user: Arc<UserInfo>,
}

const KNOWN_FOR: SignedDuration = SignedDuration::from_secs(60);
const KNOWN_ENTRIES: usize = 1024;

/// Upstream's buckets of how long a certificate has left, in seconds: half an hour to a year.
const LEFT: [f64; 15] = [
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

/// A client CA, and the chains known to be good under it: they are checked at most once a minute, and another
/// CA knows none.
struct Trust {
    pem: String,
    authorities: Vec<CertificateDer<'static>>,
    verifier: Arc<dyn ClientCertVerifier>,
    known: RwLock<HashMap<Chain, Known>>,
}

/// Knows the client CA.
pub struct Verifier {
    trust: ArcSwap<Trust>,
    /// Of each good certificate whenever it is checked.
    left: Mutex<Tally<{ LEFT.len() }>>,
}

impl Verifier {
    /// With the certificates of a PEM bundle as roots.
    pub fn new(ca_pem: &[u8]) -> Result<Self, Error> {
        Ok(Self { trust: ArcSwap::from_pointee(trust(ca_pem)?), left: Mutex::default() })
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

    /// Who sent this chain (DER, the client's own certificate first). `None` if it is good and names nobody.
    pub fn authenticate(
        &self,
        chain: &Arc<[Vec<u8>]>,
        now: Timestamp,
    ) -> Result<Option<Arc<UserInfo>>, String> {
        let (trust, key) = (self.trust.load(), Chain(chain.clone()));
        if let Some(known) = trust.known.read().unwrap_or_else(PoisonError::into_inner).get(&key)
            && now < known.until
        {
            return Ok(Some(known.user.clone()));
        }
        let Some((leaf, intermediates)) = chain.split_first() else { return Ok(None) };
        let intermediates: Vec<_> =
            intermediates.iter().map(|c| CertificateDer::from(c.as_slice())).collect();
        let time = UnixTime::since_unix_epoch(std::time::Duration::from_secs(now.as_second().max(0) as u64));
        let end_of = |der: &[u8]| end(&X509Certificate::from_der(der).ok()?.1, now);
        let ends: Vec<_> = trust.authorities.iter().filter_map(|der| end_of(der.as_ref())).collect();
        if ends.is_empty() {
            return Err("every authority of clients has expired or is not yet valid".into());
        }
        let verified = trust.verifier.verify_client_cert(&leaf.as_slice().into(), &intermediates, time);
        verified.map_err(|e| format!("verifying a client certificate: {e}"))?;
        let (_, cert) =
            X509Certificate::from_der(leaf).map_err(|e| format!("reading a client certificate: {e}"))?;
        let Some(user) = user(&cert, leaf, uid(&cert)?) else { return Ok(None) };
        let not_after = end(&cert, now).unwrap_or(now);
        let left = not_after.duration_since(now).as_secs_f64();
        self.left.lock().unwrap_or_else(PoisonError::into_inner).observe(&LEFT, left);
        // Which of them vouch for it is not told, so the next end of any counts.
        let ends = intermediates.iter().filter_map(|der| end_of(der.as_ref())).chain(ends);
        let until = ends.fold(not_after.min(now + KNOWN_FOR), Ord::min);
        let mut known = trust.known.write().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= KNOWN_ENTRIES {
            known.clear();
        }
        known.insert(key, Known { until, user: user.clone() });
        Ok(Some(user))
    }

    /// What the usual alert of certificates that end soon goes by.
    pub fn write_metrics(&self, out: &mut String) {
        let name = "apiserver_client_certificate_expiration_seconds";
        let help = "How long the certificates in use have left; each counts about once a minute.";
        let mut family = exposition::Samples::histogram(out, name, help);
        self.left.lock().unwrap_or_else(PoisonError::into_inner).write(&LEFT, &[], &mut family);
    }
}

/// The last second of a certificate, if it holds now.
fn end(certificate: &X509Certificate<'_>, now: Timestamp) -> Option<Timestamp> {
    let times = certificate.validity();
    let (first, last) = (times.not_before.timestamp(), times.not_after.timestamp());
    // One without an end names the last day of 9999, which is beyond a `Timestamp`.
    (first..=last).contains(&now.as_second()).then(|| Timestamp::from_second(last).unwrap_or(Timestamp::MAX))
}

fn trust(ca_pem: &[u8]) -> Result<Trust, Error> {
    let authorities: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(ca_pem).collect();
    let authorities = authorities.map_err(|e| Error(e.to_string()))?;
    let verifier = tls::admitting(authorities.clone(), Vec::new()).map_err(Error)?;
    let pem = String::from_utf8_lossy(ca_pem).into_owned();
    Ok(Trust { pem, authorities, verifier, known: RwLock::default() })
}

/// The user that a certificate names. Go takes the last common name, and so do we.
fn user(cert: &X509Certificate<'_>, der: &[u8], uid: &str) -> Option<Arc<UserInfo>> {
    let subject = cert.subject();
    let name = attribute_text(subject.iter_common_name().last()?)?;
    if name.is_empty() {
        return None;
    }
    let mut user = UserInfo::new(name.as_str(), &[]);
    user.uid = uid.into();
    user.groups.extend(subject.iter_organization().filter_map(attribute_text));
    let fingerprint: String = Sha256::digest(der).iter().map(|b| format!("{b:02x}")).collect();
    user.extra.insert(CREDENTIAL_ID.into(), vec![format!("X509SHA256={fingerprint}")]);
    Some(authenticated(user))
}

/// The user's uid, for which Kubernetes has an attribute of its own in the subject; empty without it.
fn uid<'a>(cert: &'a X509Certificate<'_>) -> Result<&'a str, String> {
    let mut all = cert
        .subject()
        .iter_attributes()
        .filter(|one| one.attr_type().to_id_string() == "1.3.6.1.4.1.57683.2");
    match (all.next().map(|one| one.as_str()), all.next()) {
        (None, _) => Ok(""),
        (Some(Ok(uid)), None) if !uid.is_empty() => Ok(uid),
        _ => Err("a client certificate may have one uid, a text that is not empty".into()),
    }
}
