//! What a file of authorities vouches for. To webpki a root is a name and a key: whoever has the key of any certificate in
//! the file could sign for anybody, for ever. Go asks of it what it asks of any issuer, and takes the very certificate too.

use std::iter::once;
use std::ops::RangeInclusive;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error, RootCertStore};

use crate::direct::{Certificate, Side};

/// Of the certificates that a client sends after its own, so many are looked at. webpki tries them in every order before it
/// checks a signature, which takes seconds if a stranger sends many with one name.
pub const MOST_INTERMEDIATES: usize = 5;

#[derive(Debug)]
pub struct Authorities {
    side: Side,
    all: Vec<CertificateDer<'static>>,
    /// Those that may sign for this side, and when.
    signers: Vec<(CertificateDer<'static>, RangeInclusive<i64>)>,
    /// The names of those that have a `pathlen`, and that.
    limits: Vec<(Vec<u8>, usize)>,
}

impl Authorities {
    pub fn new(all: Vec<CertificateDer<'static>>, side: Side) -> Self {
        let (mut signers, mut limits) = (Vec::new(), Vec::new());
        for der in &all {
            let Some(it) = Certificate::read(der).filter(|it| it.may_sign() && it.is_for(side)) else {
                continue;
            };
            signers.push((der.clone(), it.seconds()));
            if it.most_below() < usize::MAX {
                limits.push((it.subject().to_vec(), it.most_below()));
            }
        }
        Self { side, all, signers, limits }
    }

    /// Those that sign at that time.
    fn signing(&self, now: UnixTime) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.signers.iter().filter(move |(_, seconds)| seconds.contains(&second(now))).map(|(der, _)| der)
    }

    /// For each signer, whether it is within its time.
    pub fn holding(&self, now: UnixTime) -> Vec<bool> {
        self.signers.iter().map(|(_, seconds)| seconds.contains(&second(now))).collect()
    }

    /// For webpki: those that sign at that time.
    pub fn roots(&self, now: UnixTime) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.signing(now).map(|der| CertificateDer::from(der.as_ref())));
        roots
    }

    /// Holds a chain that webpki has taken to the `pathlen` of its root. webpki does not say which way it has gone, so the
    /// shortest is looked for, if a limit could matter.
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
        let first = intermediates.iter().take(MOST_INTERMEDIATES).filter_map(|der| Certificate::read(der));
        let mut left: Vec<Certificate<'_>> = first.filter(|it| it.seconds().contains(&second(now))).collect();
        // Those that are reached over so many intermediates.
        let mut reached: Vec<Certificate<'_>> = Certificate::read(own).into_iter().collect();
        for below in 0..=MOST_INTERMEDIATES {
            let has_signed =
                |issuer: &Certificate<'_>| reached.iter().any(|it| it.is_signed_by(issuer, algorithms));
            if roots.iter().any(|root| below <= root.most_below() && has_signed(root)) {
                return Ok(());
            }
            let (next, rest): (Vec<_>, Vec<_>) = left.into_iter().partition(has_signed);
            (reached, left) = (next, rest);
        }
        Err(CertificateError::UnknownIssuer.into())
    }

    /// A second look at a certificate in which webpki has found this `fault`.
    pub fn reconsider(
        &self,
        der: &CertificateDer<'_>,
        fault: Error,
        algorithms: &WebPkiSupportedAlgorithms,
        now: UnixTime,
    ) -> Result<(), Error> {
        let is_listed = self.all.iter().any(|own| own.as_ref() == der.as_ref());
        let Some(it) = Certificate::read(der) else { return Err(fault) };
        if !((is_listed || it.is_unusual()) && it.is_for(self.side) && it.is_understood()) {
            return Err(fault);
        }
        if second(now) < *it.seconds().start() {
            return Err(CertificateError::NotValidYet.into());
        }
        if second(now) > *it.seconds().end() {
            return Err(CertificateError::Expired.into());
        }
        let mut signers = self.signing(now).filter_map(|signer| Certificate::read(signer));
        match is_listed || signers.any(|signer| it.is_from(&signer, algorithms)) {
            true => Ok(()),
            false => Err(CertificateError::UnknownIssuer.into()),
        }
    }
}

/// Those of a chain that may sign. webpki does not look at the usages of their keys.
pub fn issuers<'a>(sent: &[CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
    sent.iter().filter(|der| Certificate::read(der).is_some_and(|it| it.may_sign())).cloned().collect()
}

fn second(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}
