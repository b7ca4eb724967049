//! A certificate chain with its key. rustls does not give a key back, so it is kept beside the pair.

use std::ops::Deref;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize, Serializer};
use serde_with::As;

use super::wire::Text;

#[derive(Debug, Deserialize)]
#[serde(try_from = "Encoded")]
pub struct Certificate {
    pair: Arc<CertifiedKey>,
    key: PrivateKeyDer<'static>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Encoded {
    #[serde(with = "As::<Vec<Text>>")]
    chain: Vec<CertificateDer<'static>>,
    #[serde(with = "As::<Text>")]
    key: PrivateKeyDer<'static>,
}

impl Certificate {
    pub fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Certificate, String> {
        Ok(Certificate { pair: Arc::new(tls::pair(chain, &key)?), key })
    }

    pub fn pair(&self) -> &Arc<CertifiedKey> {
        &self.pair
    }
}

impl Deref for Certificate {
    type Target = CertifiedKey;

    fn deref(&self) -> &CertifiedKey {
        &self.pair
    }
}

impl TryFrom<Encoded> for Certificate {
    type Error = String;

    fn try_from(encoded: Encoded) -> Result<Certificate, String> {
        Certificate::new(encoded.chain, encoded.key)
    }
}

impl Serialize for Certificate {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Encoded { chain: self.pair.cert.clone(), key: self.key.clone_key() }.serialize(serializer)
    }
}
