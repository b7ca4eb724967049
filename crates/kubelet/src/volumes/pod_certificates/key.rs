//! Generates a pod's private key, and the stub PKCS #10 request that proves its possession.

use std::convert::Infallible;

use apimachinery::clock::Entropy;
use go_compat::pem;
use kinds::private_key::{Algorithm, PrivateKey};
use p256::elliptic_curve::Generate as _;
use p256::pkcs8::EncodePrivateKey as _;
use rsa::rand_core::{TryCryptoRng, TryRng};
use rsa::traits::{PrivateKeyParts as _, PublicKeyParts as _};
use yasna::models::ObjectIdentifier;
use yasna::{DERWriter, DERWriterSeq, Tag};

const RSA: &[u64] = &[1, 2, 840, 113549, 1, 1, 1];
const EC: &[u64] = &[1, 2, 840, 10045, 2, 1];
const ED25519: &[u64] = &[1, 3, 101, 112];

/// It has no `Debug`, so that no key reaches a log.
pub struct PodKey {
    /// PKCS #8.
    pub pem: String,
    /// In DER. It has no subject and no extensions.
    pub stub_request: Vec<u8>,
}

/// `key_type` is a projection's `keyType`. An RSA key takes seconds of CPU time.
pub fn generate(key_type: &str, entropy: &dyn Entropy) -> Result<PodKey, String> {
    let random = &mut EntropyRng(entropy);
    let bytes = |der: p256::pkcs8::SecretDocument| der.as_bytes().to_vec();
    let pkcs8 = match key_type {
        "RSA3072" => rsa_key(random, 3072),
        "RSA4096" => rsa_key(random, 4096),
        "ECDSAP256" => p256::SecretKey::generate_from_rng(random).to_pkcs8_der().ok().map(bytes),
        "ECDSAP384" => p384::SecretKey::generate_from_rng(random).to_pkcs8_der().ok().map(bytes),
        "ECDSAP521" => p521::SecretKey::generate_from_rng(random).to_pkcs8_der().ok().map(bytes),
        "ED25519" => {
            let seed = random.bytes::<32>();
            Some(private_key_info(Algorithm::Ed25519, &yasna::construct_der(|der| der.write_bytes(&seed))))
        }
        _ => return Err(format!("unknown keyType {key_type:?}")),
    };
    let pem =
        pem::encode("PRIVATE KEY", &pkcs8.ok_or_else(|| format!("generating a {key_type} key failed"))?);
    let signed = PrivateKey::from_pem(pem.as_bytes()).and_then(|key| stub_request(&key));
    let stub_request = signed.map_err(|error| format!("signing with a new {key_type} key: {error}"))?;
    Ok(PodKey { pem, stub_request })
}

fn rsa_key(random: &mut EntropyRng, bits: usize) -> Option<Vec<u8>> {
    let key = rsa::PrivateKey::new(random, bits).ok()?;
    let ([p, q], coefficient) = (key.primes().first_chunk::<2>()?, key.crt_coefficient()?);
    let numbers: [&rsa::BoxedUint; 8] = [key.n(), key.e(), key.d(), p, q, key.dp()?, key.dq()?, &coefficient];
    // RSAPrivateKey of RFC 8017.
    let pkcs1 = sequence(|fields| {
        fields.next().write_u8(0);
        numbers.iter().for_each(|number| fields.next().write_bigint_bytes(&number.to_be_bytes(), true));
    });
    Some(private_key_info(Algorithm::Rsa, &pkcs1))
}

/// Version 1 of PKCS #8. Older TLS libraries do not read version 2.
fn private_key_info(algorithm: Algorithm, key: &[u8]) -> Vec<u8> {
    sequence(|fields| {
        fields.next().write_u8(0);
        write_key_algorithm(fields.next(), algorithm);
        fields.next().write_bytes(key);
    })
}

/// CertificationRequest of RFC 2986.
fn stub_request(key: &PrivateKey) -> Result<Vec<u8>, kinds::private_key::Error> {
    let info = sequence(|fields| {
        fields.next().write_u8(0);
        fields.next().write_sequence(|_subject| {});
        fields.next().write_sequence(|public| {
            write_key_algorithm(public.next(), key.algorithm());
            public.next().write_bitvec_bytes(key.public(), key.public().len() * 8);
        });
        fields.next().write_tagged_implicit(Tag::context(0), |attributes| attributes.write_set_of(|_| {}));
    });
    let mut signature = key.sign(&info)?;
    if !matches!(key.algorithm(), Algorithm::Rsa | Algorithm::Ed25519) {
        let numbers = signature.chunks(signature.len() / 2);
        signature = sequence(|pair| numbers.for_each(|number| pair.next().write_bigint_bytes(number, true)));
    }
    Ok(sequence(|fields| {
        fields.next().write_der(&info);
        write_signature_algorithm(fields.next(), key.algorithm());
        fields.next().write_bitvec_bytes(&signature, signature.len() * 8);
    }))
}

fn write_key_algorithm(der: DERWriter, algorithm: Algorithm) {
    match algorithm {
        Algorithm::Rsa => write_identifier(der, algorithm, &[RSA]),
        Algorithm::P256 => write_identifier(der, algorithm, &[EC, &[1, 2, 840, 10045, 3, 1, 7]]),
        Algorithm::P384 => write_identifier(der, algorithm, &[EC, &[1, 3, 132, 0, 34]]),
        Algorithm::P521 => write_identifier(der, algorithm, &[EC, &[1, 3, 132, 0, 35]]),
        Algorithm::Ed25519 => write_identifier(der, algorithm, &[ED25519]),
    }
}

fn write_signature_algorithm(der: DERWriter, algorithm: Algorithm) {
    let oid: &[u64] = match algorithm {
        Algorithm::Rsa => &[1, 2, 840, 113549, 1, 1, 11],
        Algorithm::P256 => &[1, 2, 840, 10045, 4, 3, 2],
        Algorithm::P384 => &[1, 2, 840, 10045, 4, 3, 3],
        Algorithm::P521 => &[1, 2, 840, 10045, 4, 3, 4],
        Algorithm::Ed25519 => ED25519,
    };
    write_identifier(der, algorithm, &[oid]);
}

/// An AlgorithmIdentifier. Those of RSA end in NULL.
fn write_identifier(der: DERWriter, algorithm: Algorithm, oids: &[&[u64]]) {
    der.write_sequence(|fields| {
        oids.iter().for_each(|oid| fields.next().write_oid(&ObjectIdentifier::from_slice(oid)));
        if algorithm == Algorithm::Rsa {
            fields.next().write_null();
        }
    });
}

fn sequence(fields: impl FnOnce(&mut DERWriterSeq)) -> Vec<u8> {
    yasna::construct_der(|der| der.write_sequence(fields))
}

struct EntropyRng<'a>(&'a dyn Entropy);

impl EntropyRng<'_> {
    fn bytes<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.0.fill(&mut bytes);
        bytes
    }
}

impl TryRng for EntropyRng<'_> {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(u32::from_le_bytes(self.bytes()))
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(u64::from_le_bytes(self.bytes()))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        self.0.fill(bytes);
        Ok(())
    }
}

impl TryCryptoRng for EntropyRng<'_> {}

#[cfg(test)]
mod tests {
    use x509_parser::certification_request::X509CertificationRequest;
    use x509_parser::prelude::FromDer as _;

    use super::*;

    #[test]
    fn every_key_type_signs_its_own_request() {
        let entropy = linux::time::SystemEntropy::new();
        // An RSAPublicKey has 14 bytes besides its modulus, and a point has one besides its coordinates.
        for (key_type, algorithm, public_bytes) in [
            ("ED25519", Algorithm::Ed25519, 32),
            ("ECDSAP256", Algorithm::P256, 2 * 32 + 1),
            ("ECDSAP384", Algorithm::P384, 2 * 48 + 1),
            ("ECDSAP521", Algorithm::P521, 2 * 66 + 1),
            ("RSA3072", Algorithm::Rsa, 3072 / 8 + 14),
            ("RSA4096", Algorithm::Rsa, 4096 / 8 + 14),
        ] {
            let new = generate(key_type, &entropy).expect("a key");
            let key = PrivateKey::from_pem(new.pem.as_bytes()).expect("PKCS #8");
            assert_eq!((key.algorithm(), key.public().len()), (algorithm, public_bytes), "{key_type}");
            let (rest, request) = X509CertificationRequest::from_der(&new.stub_request).expect("PKCS #10");
            assert!(rest.is_empty() && kinds::certificates::is_self_signed(&request), "{key_type}");
            assert_eq!(
                *request.certification_request_info.subject_pki.subject_public_key.data,
                *key.public()
            );
        }
        assert_eq!(generate("RSA1024", &entropy).err().as_deref(), Some("unknown keyType \"RSA1024\""));
    }
}
