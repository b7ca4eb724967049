//! Changes fields of a certificate and signs it again. All other bytes stay, which rcgen cannot offer: it drops
//! extensions that it does not know, and repeated attributes of a name, such as `DC=example, DC=com`.

use anyhow::{Context, Result, anyhow, ensure};
use go_compat::pem;
use rcgen::{KeyPair, SigningKey as _};

/// The fields of a `TBSCertificate`, by their position after the optional version.
#[derive(Clone, Copy)]
pub(crate) enum Field {
    SignatureAlgorithm = 1,
    Issuer,
    Validity,
    Subject,
}

/// The DER fields of a certificate's signed part.
pub(crate) struct CertificateFields(Vec<Vec<u8>>);

impl CertificateFields {
    /// Of the first certificate in `text`.
    pub fn parse(text: &str) -> Result<CertificateFields> {
        let all = crate::identity::certificates(text)?;
        let parts = elements(all.first().context("there is no certificate")?)?;
        let fields = elements(parts.first().context("the certificate is empty")?)?;
        ensure!(fields.len() >= 6, "the certificate lacks fields");
        Ok(CertificateFields(fields))
    }

    fn index(&self, field: Field) -> usize {
        const VERSION_TAG: u8 = 0xa0;
        field as usize + usize::from(self.0[0].first() == Some(&VERSION_TAG))
    }

    pub fn get(&self, field: Field) -> &[u8] {
        &self.0[self.index(field)]
    }

    pub fn set(&mut self, field: Field, der: &[u8]) {
        let index = self.index(field);
        self.0[index] = der.to_vec();
    }

    /// The certificate in PEM. Its [`Field::SignatureAlgorithm`] must be the key's.
    pub fn sign(&self, key: &KeyPair) -> Result<String> {
        let content = yasna::construct_der(|der| {
            der.write_sequence(|fields| self.0.iter().for_each(|field| fields.next().write_der(field)));
        });
        let signature = key.sign(&content).context("signing a certificate")?;
        let certificate = yasna::construct_der(|der| {
            der.write_sequence(|parts| {
                parts.next().write_der(&content);
                parts.next().write_der(self.get(Field::SignatureAlgorithm));
                parts.next().write_bitvec_bytes(&signature, signature.len() * 8);
            });
        });
        Ok(pem::encode("CERTIFICATE", &certificate))
    }
}

fn elements(sequence: &[u8]) -> Result<Vec<Vec<u8>>> {
    yasna::parse_der(sequence, |der| der.collect_sequence_of(|element| element.read_der()))
        .map_err(|error| anyhow!("reading a certificate: {error}"))
}
