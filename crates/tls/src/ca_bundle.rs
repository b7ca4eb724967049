//! A CA bundle, verified by Go's rules.
//!
//! To webpki a root is only a name and a key, so the key of any certificate in the bundle could sign any
//! certificate, with no expiry. Go applies the same checks to a root as to any issuer, and also accepts a
//! peer certificate that is itself in the bundle.

use std::iter::once;
use std::ops::RangeInclusive;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error, RootCertStore};

use crate::certificate::{Certificate, Side};

/// The maximum number of a client's intermediates that are considered. webpki tries them in every order
/// before it checks a signature, which takes seconds if an unauthenticated client sends many with the same
/// name.
pub const MAX_INTERMEDIATES: usize = 5;

#[derive(Debug)]
pub struct CaBundle {
    side: Side,
    all: Vec<CertificateDer<'static>>,
    /// The CAs that may sign for this side, with their validity periods.
    signers: Vec<(CertificateDer<'static>, RangeInclusive<i64>)>,
    /// The subjects of the CAs that have a `pathlen`, with that limit.
    limits: Vec<(Vec<u8>, usize)>,
}

impl CaBundle {
    pub fn new(all: Vec<CertificateDer<'static>>, side: Side) -> Self {
        let (mut signers, mut limits) = (Vec::new(), Vec::new());
        for der in &all {
            let Some(it) = Certificate::read(der).filter(|it| it.may_sign() && it.is_for(side)) else {
                continue;
            };
            signers.push((der.clone(), it.seconds()));
            if it.path_len_limit() < usize::MAX {
                limits.push((it.subject().to_vec(), it.path_len_limit()));
            }
        }
        Self { side, all, signers, limits }
    }

    /// The CAs that are valid at `now`.
    fn signing(&self, now: UnixTime) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.signers.iter().filter(move |(_, seconds)| seconds.contains(&second(now))).map(|(der, _)| der)
    }

    /// For each signer, whether it is valid at `now`.
    pub fn valid_signers(&self, now: UnixTime) -> Vec<bool> {
        self.signers.iter().map(|(_, seconds)| seconds.contains(&second(now))).collect()
    }

    /// The CAs that are valid at `now`, as roots for webpki.
    pub fn roots(&self, now: UnixTime) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.signing(now).map(|der| CertificateDer::from(der.as_ref())));
        roots
    }

    /// Enforces the root's `pathlen` on a chain that webpki has accepted. webpki does not report which path
    /// it used, so this searches for the shortest one, if a limit could apply.
    pub fn check_length(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        algorithms: &WebPkiSupportedAlgorithms,
        now: UnixTime,
    ) -> Result<(), Error> {
        let is_named = |name: &[u8]| {
            let chain = once(&own[..]).chain(intermediates.iter().map(|der| &der[..]));
            chain.filter_map(Certificate::read).any(|it| it.issuer() == name)
        };
        if !self.limits.iter().any(|(name, most)| *most < intermediates.len() && is_named(name.as_slice())) {
            return Ok(());
        }
        let roots: Vec<Certificate<'_>> =
            self.signing(now).filter_map(|der| Certificate::read(der)).collect();
        let first = intermediates.iter().take(MAX_INTERMEDIATES).filter_map(|der| Certificate::read(der));
        let mut left: Vec<Certificate<'_>> = first.filter(|it| it.seconds().contains(&second(now))).collect();
        // The certificates that are reached through `below` intermediates.
        let mut reached: Vec<Certificate<'_>> = Certificate::read(own).into_iter().collect();
        for below in 0..=MAX_INTERMEDIATES {
            let has_signed =
                |issuer: &Certificate<'_>| reached.iter().any(|it| it.is_signed_by(issuer, algorithms));
            if roots.iter().any(|root| below <= root.path_len_limit() && has_signed(root)) {
                return Ok(());
            }
            let (next, rest): (Vec<_>, Vec<_>) = left.into_iter().partition(has_signed);
            (reached, left) = (next, rest);
        }
        Err(CertificateError::UnknownIssuer.into())
    }

    /// Checks by Go's rules a certificate that webpki has rejected with `fault`.
    pub fn verify_by_go_rules(
        &self,
        der: &CertificateDer<'_>,
        fault: Error,
        algorithms: &WebPkiSupportedAlgorithms,
        now: UnixTime,
    ) -> Result<(), Error> {
        let is_listed = self.all.iter().any(|own| own.as_ref() == der.as_ref());
        let Some(it) = Certificate::read(der) else { return Err(fault) };
        if !((is_listed || it.is_go_only_leaf()) && it.is_for(self.side) && it.has_supported_extensions()) {
            return Err(fault);
        }
        if second(now) < *it.seconds().start() {
            return Err(CertificateError::NotValidYet.into());
        }
        if second(now) > *it.seconds().end() {
            return Err(CertificateError::Expired.into());
        }
        let mut signers = self.signing(now).filter_map(|signer| Certificate::read(signer));
        match is_listed || signers.any(|signer| it.is_issued_directly_by(&signer, algorithms)) {
            true => Ok(()),
            false => Err(CertificateError::UnknownIssuer.into()),
        }
    }
}

/// The certificates of a chain that may sign. webpki does not check their key usage.
pub fn issuers<'a>(sent: &[CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
    sent.iter().filter(|der| Certificate::read(der).is_some_and(|it| it.may_sign())).cloned().collect()
}

fn second(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}
