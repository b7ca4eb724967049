//! Checks a PEM certificate and key for `create secret tls`, with the messages of Go's `tls.X509KeyPair`.

use base64::prelude::{BASE64_STANDARD, Engine};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::der_parser::parse_der;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::public_key::PublicKey;

use crate::{Result, fail};

/// The labels and contents of the well-formed PEM blocks.
fn pem_blocks(pem: &[u8]) -> Vec<(String, Vec<u8>)> {
    let decode = |block: &str| {
        let (label, rest) = block.split_once("-----")?;
        let (body, _) = rest.split_once(&format!("-----END {label}-----"))?;
        let data_lines = body.lines().filter(|line| !line.contains(':'));
        let encoded: String = data_lines.flat_map(str::split_whitespace).collect();
        Some((label.to_owned(), BASE64_STANDARD.decode(encoded).ok()?))
    };
    String::from_utf8_lossy(pem).split("-----BEGIN ").skip(1).filter_map(decode).collect()
}

fn labels(blocks: &[(String, Vec<u8>)]) -> Vec<&str> {
    blocks.iter().map(|(label, _)| label.as_str()).collect()
}

fn find_certificate(blocks: &[(String, Vec<u8>)]) -> Result<&[u8]> {
    match (blocks.iter().find(|(label, _)| label == "CERTIFICATE"), labels(blocks).as_slice()) {
        (Some((_, der)), _) => Ok(der),
        (_, []) => fail!("tls: failed to find any PEM data in certificate input"),
        (_, [only]) if only.ends_with("PRIVATE KEY") => fail!(
            "tls: failed to find certificate PEM data in certificate input, but did find a private key; \
             PEM inputs may have been switched"
        ),
        (_, skipped) => fail!(
            "tls: failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks \
             of the following types: [{}]",
            skipped.join(" ")
        ),
    }
}

fn find_key(blocks: &[(String, Vec<u8>)]) -> Result<&[u8]> {
    match (blocks.iter().find(|(label, _)| label.ends_with("PRIVATE KEY")), labels(blocks).as_slice()) {
        (Some((_, der)), _) => Ok(der),
        (_, []) => fail!("tls: failed to find any PEM data in key input"),
        (_, ["CERTIFICATE"]) => {
            fail!("tls: found a certificate rather than a key in the PEM for the private key")
        }
        (_, skipped) => fail!(
            "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping \
             PEM blocks of the following types: [{}]",
            skipped.join(" ")
        ),
    }
}

/// Read directly, because the TLS library refuses key sizes that are valid in a Secret.
fn rsa_modulus(key: &PrivateKeyDer<'_>) -> Option<Vec<u8>> {
    let field = |der: &[u8], index: usize| {
        let (_, parsed) = parse_der(der).ok()?;
        Some(parsed.as_sequence().ok()?.get(index)?.as_slice().ok()?.to_vec())
    };
    let pkcs1 = match key {
        PrivateKeyDer::Pkcs8(_) => field(key.secret_der(), 2)?,
        _ => key.secret_der().to_vec(),
    };
    // Only an RSA key has as many as nine fields.
    field(&pkcs1, 8).and(field(&pkcs1, 1))
}

pub fn check(certificate_pem: &[u8], key_pem: &[u8]) -> Result<()> {
    let (certificate_blocks, key_blocks) = (pem_blocks(certificate_pem), pem_blocks(key_pem));
    let (certificate_der, key_der) = (find_certificate(&certificate_blocks)?, find_key(&key_blocks)?);
    let Ok((_, certificate)) = X509Certificate::from_der(certificate_der) else {
        fail!("x509: malformed certificate");
    };
    let Ok(key) = PrivateKeyDer::try_from(key_der) else { fail!("tls: failed to parse private key") };
    let matches = match (certificate.public_key().parsed(), rsa_modulus(&key)) {
        (Ok(PublicKey::RSA(public)), Some(modulus)) => public.modulus == modulus,
        (Ok(PublicKey::RSA(_)), None) | (_, Some(_)) => {
            fail!("tls: private key type does not match public key type")
        }
        _ => match tls::pair(vec![CertificateDer::from(certificate_der.to_vec())], &key) {
            Err(problem) if problem.starts_with("reading") => fail!("tls: failed to parse private key"),
            paired => paired.is_ok(),
        },
    };
    if !matches {
        fail!("tls: private key does not match public key");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generate() -> (String, String) {
        let key = rcgen::KeyPair::generate().unwrap();
        (rcgen::CertificateParams::default().self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    #[test]
    fn only_a_certificate_with_its_own_key_passes() {
        let ((certificate, key), (_, other_key)) = (generate(), generate());
        let bundle = format!("a note\n{key}{certificate}").replace('\n', "\r\n");
        assert!(check(certificate.as_bytes(), key.as_bytes()).is_ok());
        assert!(check(bundle.as_bytes(), bundle.as_bytes()).is_ok());
        let malformed = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        for (certificate, key, expected) in [
            (certificate.as_str(), other_key.as_str(), "does not match public key"),
            (&key, &certificate, "may have been switched"),
            (&certificate, &certificate, "a certificate rather than a key"),
            ("text", &key, "any PEM data in certificate input"),
            (&certificate, "", "any PEM data in key input"),
            (malformed, &key, "malformed certificate"),
        ] {
            let message = check(certificate.as_bytes(), key.as_bytes()).unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
