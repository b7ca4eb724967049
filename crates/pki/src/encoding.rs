//! Reads a CA's files in the encodings that tools and editors write.

use anyhow::{Context, Result, bail};
use go_compat::pem;
use p256::pkcs8::EncodePrivateKey as _;
use rcgen::KeyPair;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use x509_parser::prelude::{FromDer, X509Certificate};

const UNSUPPORTED: &str =
    "it is neither an RSA nor a P-256, P-384 or Ed25519 key; an RSA key must have 2048 to 4096 bits";

/// Reads a CA's key: PKCS #8, or PKCS #1 or SEC 1 as upstream's kubeadm and k3s write it.
pub fn signing_key(pem: &str) -> Result<KeyPair> {
    key_pair(&private_key(pem)?)
}

fn private_key(pem: &str) -> Result<PrivateKeyDer<'static>> {
    if pem.contains("BEGIN ENCRYPTED PRIVATE KEY") || pem.contains("Proc-Type: 4,ENCRYPTED") {
        bail!("the key has a passphrase: remove it with openssl pkey -in OLD -out NEW");
    }
    // The parser's error may quote the key.
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok().context(UNSUPPORTED)
}

/// rcgen takes only PKCS #8, and an EC key only with its uncompressed public key.
fn key_pair(key: &PrivateKeyDer<'_>) -> Result<KeyPair> {
    /// Version 0, and the algorithm rsaEncryption.
    const RSA_HEADER: &[u8] = b"\x02\x01\x00\x30\x0d\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00";
    // Any RSA key is between 256 and 65,535 bytes long, so its DER length takes two.
    let wrap = |tag: u8, content: &[u8]| {
        anyhow::Ok([&[tag, 0x82][..], &u16::try_from(content.len())?.to_be_bytes(), content].concat())
    };
    let der = key.secret_der();
    let pkcs8 = if matches!(key, PrivateKeyDer::Pkcs1(_)) {
        wrap(0x30, &[RSA_HEADER, &wrap(0x04, der)?].concat())?
    } else if let Ok(key) = p256::SecretKey::from_der(der) {
        key.to_pkcs8_der()?.as_bytes().to_vec()
    } else if let Ok(key) = p384::SecretKey::from_der(der) {
        key.to_pkcs8_der()?.as_bytes().to_vec()
    } else {
        der.to_vec()
    };
    KeyPair::try_from(pkcs8).ok().context(UNSUPPORTED)
}

/// The file's text without a byte order mark and with line feeds, if it is PEM.
fn pem_text(bytes: &[u8]) -> Option<String> {
    let text = encoding_rs::UTF_8.decode(bytes).0;
    let text = if text.contains('\n') { text.into_owned() } else { text.replace('\r', "\n") };
    text.contains("-----BEGIN ").then_some(text)
}

/// A key file as PEM that every part reads. One that is already so stays the same, byte for byte.
pub(crate) fn key_as_pem(bytes: &[u8]) -> Result<String> {
    let Some(text) = pem_text(bytes) else {
        let key =
            PrivateKeyDer::try_from(bytes).ok().context("it is not an unencrypted key in PEM or DER")?;
        return Ok(key_pair(&key)?.serialize_pem());
    };
    let key = private_key(&text)?;
    let pair = key_pair(&key)?;
    let is_readable = rustls::crypto::ring::sign::any_supported_type(&key).is_ok();
    Ok(if is_readable { text } else { pair.serialize_pem() })
}

/// The same for a certificate file.
pub(crate) fn certificate_as_pem(bytes: &[u8]) -> Result<String> {
    let from_der = || X509Certificate::from_der(bytes).ok().map(|_| pem::encode("CERTIFICATE", bytes));
    pem_text(bytes).or_else(from_der).context("it is not a certificate in PEM or DER")
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::identity::certified_key;
    use crate::issue::{CertificateAuthority, Subject};
    use crate::store::{Store, signed_by};

    const RSA: &str = include_str!("../../controllers/src/certificates/testdata/rsa.key");
    const P521: &str = include_str!("../../controllers/src/certificates/testdata/p521.key");

    fn now() -> Timestamp {
        Timestamp::from_second(1_800_000_000).unwrap()
    }

    fn der(text: &str) -> Vec<u8> {
        pem::blocks(text.as_bytes()).pop().unwrap().content
    }

    /// Loads a CA from these files, and returns what they hold afterwards.
    fn load(certificate: &[u8], key: &[u8]) -> Result<[Vec<u8>; 2]> {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path()).unwrap();
        let files = [store.certificate_path("ca"), store.key_path("ca")];
        std::fs::write(&files[0], certificate).unwrap();
        std::fs::write(&files[1], key).unwrap();
        let loaded = store.authority("ca", "kubernetes", now());
        let after = files.map(|file| std::fs::read(file).unwrap());
        let authority = loaded.inspect_err(|_| assert!(after == [certificate, key], "a file has changed"))?;
        let leaf = authority.sign(&Subject::client("a", &[]), now()).unwrap();
        assert!(signed_by(&leaf.certificate, &authority.pair.certificate));
        certified_key(&authority.pair).unwrap();
        assert!(after == [authority.pair.certificate.as_bytes(), authority.pair.key.as_bytes()]);
        Ok(after)
    }

    fn certificate_of(key: &str) -> String {
        CertificateAuthority::new("own", Some(key), now()).unwrap().pair.certificate
    }

    #[test]
    fn every_usual_encoding_is_read_and_plain_pem_stays_as_it_is() {
        let [p256, p384, ed25519] =
            [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519]
                .map(|algorithm| KeyPair::generate_for(algorithm).unwrap().serialize_pem());
        let sec1 = |der: &[u8]| pem::encode("EC PRIVATE KEY", der);
        let secret = p256::SecretKey::from_der(&der(&p256)).unwrap();
        let p256_sec1 = sec1(&secret.to_sec1_der().unwrap());
        let p384_sec1 = sec1(&p384::SecretKey::from_der(&der(&p384)).unwrap().to_sec1_der().unwrap());
        let curve = b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
        let with_parameters = pem::encode("EC PARAMETERS", curve) + &p256_sec1;
        let rsa_pkcs8 = signing_key(RSA).unwrap().serialize_pem();
        for key in [RSA, &rsa_pkcs8, &p256, &p384, &ed25519, &p256_sec1, &p384_sec1, &with_parameters] {
            let certificate = certificate_of(key);
            let plain = [certificate.as_bytes(), key.as_bytes()];
            assert!(load(plain[0], plain[1]).unwrap() == plain);
            let saved_as: [fn(&str) -> Vec<u8>; 5] = [
                der,
                |text| text.replace('\n', "\r").into(),
                |text| text.replace('\n', "\r\n").into(),
                |text| format!("\u{feff}{text}").into(),
                |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
            ];
            for encode in saved_as {
                let [after, _] = load(&encode(&certificate), &encode(key)).unwrap();
                assert_eq!(pem::blocks(&after)[0].content, der(&certificate));
            }
        }
        // As `openssl ec -no_public` writes it.
        let bare = [&b"\x30\x31\x02\x01\x01\x04\x20"[..], &secret.to_bytes(), b"\xa0\x0a", curve].concat();
        load(certificate_of(&p256).as_bytes(), sec1(&bare).as_bytes()).unwrap();
    }

    #[test]
    fn an_unusable_key_is_named_with_the_cause() {
        let certificate = certificate_of(RSA);
        let legacy = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nAA==\n-----END RSA PRIVATE KEY-----\n";
        for (key, cause) in [
            (pem::encode("ENCRYPTED PRIVATE KEY", b"0"), "ca.key: the key has a passphrase"),
            (legacy.to_owned(), "ca.key: the key has a passphrase"),
            (P521.to_owned(), "ca.key: it is neither an RSA"),
            (String::new(), "ca.key: it is not an unencrypted key"),
            (KeyPair::generate().unwrap().serialize_pem(), "ca.key is not the key of"),
        ] {
            let error = load(&der(&certificate), key.as_bytes()).unwrap_err();
            assert!(format!("{error:#}").contains(cause), "{error:#}");
        }
    }
}
