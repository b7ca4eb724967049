//! A certificate with its key, and what renewing it depends on.

use std::collections::BTreeSet;

use instant_acme::CertificateIdentifier;
use ordered::CollectOrdered;
use ring::digest::{SHA256, digest};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};
use x509_parser::extensions::{GeneralName, ParsedExtension};

/// Both in PEM.
#[derive(Clone, Deserialize, Serialize)]
pub struct Certificate {
    pub chain: String,
    pub key: String,
}

/// The first certificate of a chain. Times are in seconds since the epoch.
pub struct Leaf {
    pub fingerprint: String,
    pub hosts: BTreeSet<String>,
    pub not_before: i64,
    pub not_after: i64,
    /// Its name in RFC 9773, which needs an authority key identifier.
    pub identifier: Option<CertificateIdentifier<'static>>,
}

impl Certificate {
    pub fn leaf(&self) -> Option<Leaf> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(self.chain.as_bytes()).ok()?;
        let certificate = pem.parse_x509().ok()?;
        let names = certificate.subject_alternative_name().ok()?.map(|it| &it.value.general_names);
        let hosts = names.into_iter().flatten().filter_map(|name| match name {
            GeneralName::DNSName(host) => Some((*host).to_owned()),
            _ => None,
        });
        let authority = certificate.extensions().iter().find_map(|it| match it.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
            _ => None,
        });
        let identifier =
            authority.map(|key| CertificateIdentifier::new(key.0.into(), certificate.raw_serial().into()));
        Some(Leaf {
            fingerprint: hex::encode(digest(&SHA256, &pem.contents)),
            hosts: hosts.collect_set(),
            not_before: certificate.validity().not_before.timestamp(),
            not_after: certificate.validity().not_after.timestamp(),
            identifier,
        })
    }

    /// Whether what a server has issued can serve these hosts.
    pub fn check(&self, hosts: &BTreeSet<String>) -> Result<Leaf, String> {
        let leaf = self.leaf().filter(|leaf| hosts.is_subset(&leaf.hosts));
        let leaf = leaf.ok_or("the server has sent no certificate for these hosts")?;
        let chain = CertificateDer::pem_slice_iter(self.chain.as_bytes()).collect::<Result<_, _>>();
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).map_err(|_| "the key is not PEM")?;
        tls::pair(chain.map_err(|_| "the server has sent a chain that is not PEM")?, &key)?;
        Ok(leaf)
    }
}

impl Leaf {
    pub fn lifetime(&self) -> i64 {
        self.not_after - self.not_before
    }

    /// When to renew it, unless the server suggests a time.
    pub fn due(&self) -> i64 {
        self.not_before + self.lifetime() * 2 / 3
    }
}
