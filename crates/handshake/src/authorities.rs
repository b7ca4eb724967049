//! What a file of authorities vouches for. To webpki a root is a name and a key: whoever has the key of any certificate in
//! the file could sign for anybody, for ever. Go asks of it what it asks of any issuer, and takes the very certificate too.

use std::ops::RangeInclusive;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error, RootCertStore};

use crate::direct::{Certificate, Side};

#[derive(Debug)]
pub struct Authorities {
    side: Side,
    all: Vec<CertificateDer<'static>>,
    /// Those that may sign for this side, and when.
    signers: Vec<(CertificateDer<'static>, RangeInclusive<i64>)>,
}

impl Authorities {
    pub fn new(all: Vec<CertificateDer<'static>>, side: Side) -> Self {
        let signers = all.iter().filter_map(|der| {
            let it = Certificate::read(der).filter(|it| it.may_sign() && it.is_for(side))?;
            Some((der.clone(), it.seconds()))
        });
        let signers = signers.collect();
        Self { side, all, signers }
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

fn second(time: UnixTime) -> i64 {
    i64::try_from(time.as_secs()).unwrap_or(i64::MAX)
}
