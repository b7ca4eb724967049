//! Files with several certificates, in PEM. CAs are compared by key, since their certificates are renewed.

use go_compat::pem;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::identity::certificates;
use crate::store::signed_by;

/// Each certificate in PEM of its own.
pub fn split(bundle: &str) -> Vec<String> {
    certificates(bundle).unwrap_or_default().iter().map(|der| pem::encode("CERTIFICATE", der)).collect()
}

fn inspect<T>(text: &str, read: impl FnOnce(&X509Certificate<'_>) -> T) -> Option<T> {
    let all = certificates(text).ok()?;
    Some(read(&X509Certificate::from_der(all.first()?).ok()?.1))
}

/// Whether the bundle has a certificate with the key of `certificate`.
pub fn has_key_of(bundle: &str, certificate: &str) -> bool {
    let key = |text: &str| inspect(text, |it| it.public_key().raw.to_vec());
    key(certificate).is_some_and(|own| split(bundle).iter().any(|other| key(other).as_ref() == Some(&own)))
}

/// Whether a key of the bundle has signed the certificate.
pub fn has_signed(bundle: &str, certificate: &str) -> bool {
    split(bundle).iter().any(|authority| signed_by(certificate, authority))
}

/// Here and below, the first certificate counts.
pub fn is_ca(certificate: &str) -> bool {
    inspect(certificate, |it| it.is_ca()).unwrap_or(false)
}

/// Whether it is its own issuer. Only then can its key renew it.
pub fn is_root(certificate: &str) -> bool {
    inspect(certificate, |it| it.subject().as_raw() == it.issuer().as_raw()).unwrap_or(false)
}

/// Whether its `pathlen` lets it sign another CA.
pub fn may_sign_cas(certificate: &str) -> bool {
    inspect(certificate, |it| it.basic_constraints().ok()??.value.path_len_constraint).flatten() != Some(0)
}
