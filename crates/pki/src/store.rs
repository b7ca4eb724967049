//! Stores certificates on disk as `NAME.crt` and `NAME.key`. Keys are readable only by their owner.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jiff::Timestamp;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::encoding::{certificate_as_pem, key_as_pem};
use crate::file::write_file;
use crate::issue::{CertKeyPair, CertificateAuthority, LEAF_DAYS, Subject, service_account_key};
use crate::{bundle, identity, plan};

/// A directory of certificates and keys, such as `D/pki`.
#[derive(Clone, Debug)]
pub struct Store {
    directory: PathBuf,
    /// The lifetime of a new leaf certificate, in seconds. CAs are valid for longer.
    validity: i64,
    /// Whether leaf certificates are issued even if they are not due.
    reissues: bool,
}

impl Store {
    /// Opens the directory, and creates it if it is missing.
    pub fn open(directory: &Path) -> Result<Store> {
        std::fs::create_dir_all(directory)
            .with_context(|| format!("creating the certificate directory {}", directory.display()))?;
        Ok(Store { directory: directory.to_owned(), validity: LEAF_DAYS * 86_400, reissues: false })
    }

    /// Sets the lifetime of leaf certificates. Existing ones with a longer lifetime are reissued.
    pub fn with_validity(self, seconds: i64) -> Store {
        Store { validity: seconds, ..self }
    }

    /// A store whose [`Store::leaf`] always issues a new certificate.
    pub fn reissuing(&self) -> Store {
        Store { reissues: true, ..self.clone() }
    }

    /// The lifetime of a new leaf certificate, in seconds.
    pub fn validity(&self) -> i64 {
        self.validity
    }

    pub fn certificate_path(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.crt"))
    }

    pub fn key_path(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.key"))
    }

    fn read(&self, path: &Path) -> Result<Option<String>> {
        match std::fs::read_to_string(path) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("reading {}", path.display())),
        }
    }

    fn pair(&self, name: &str) -> Result<Option<CertKeyPair>> {
        let certificate = self.read(&self.certificate_path(name))?;
        let key = self.read(&self.key_path(name))?;
        Ok(certificate.zip(key).map(|(certificate, key)| CertKeyPair { certificate, key }))
    }

    /// Reads a CA, which may be the user's own. A file that other parts could not read is converted to plain PEM.
    /// Of several certificates, that of the key is moved to the front, where all parts look for it. So replacing the key
    /// file is all it takes to make another CA of the file the signer.
    fn authority_pair(&self, name: &str) -> Result<Option<CertKeyPair>> {
        let (certificate, key) = (self.certificate_path(name), self.key_path(name));
        if !certificate.try_exists()? || !key.try_exists()? {
            return Ok(None);
        }
        let read = |path: &Path, as_pem: fn(&[u8]) -> Result<String>| {
            let convert = |bytes: Vec<u8>| as_pem(&bytes).map(|text| (text.as_bytes() != bytes, text));
            let converted = std::fs::read(path).map_err(anyhow::Error::from).and_then(convert);
            converted.with_context(|| format!("reading {}", path.display()))
        };
        let (is_certificate_converted, certificate_text) = read(&certificate, certificate_as_pem)?;
        let (is_key_converted, key_text) = read(&key, key_as_pem)?;
        let mut pair = CertKeyPair { certificate: certificate_text, key: key_text };
        let is_sorted = sort_signer_first(&mut pair);
        identity::certified_key(&pair)
            .with_context(|| format!("{} is not the key of {}", key.display(), certificate.display()))?;
        if is_certificate_converted || is_key_converted || is_sorted {
            self.write(name, &pair)?;
            tracing::info!(
                authority = name,
                "rewrote the CA's files as plain PEM, with its own certificate first"
            );
        }
        Ok(Some(pair))
    }

    fn write(&self, name: &str, pair: &CertKeyPair) -> Result<()> {
        write_file(&self.key_path(name), pair.key.as_bytes(), 0o600)?;
        write_file(&self.certificate_path(name), pair.certificate.as_bytes(), 0o644)
    }

    /// Loads the named CA. It is created if missing. A root is renewed with the same key if it expires soon or is
    /// not valid yet. An existing key is never replaced, nor is a certificate that is unparsable or has lost
    /// its key: that would lock out everything that trusts it.
    pub fn authority(&self, name: &str, common_name: &str, now: Timestamp) -> Result<CertificateAuthority> {
        let Some(pair) = self.authority_pair(name)? else {
            let (key, certificate) = (self.key_path(name), self.certificate_path(name));
            if certificate.exists() {
                return Err(half(&certificate, &key));
            }
            let authority = CertificateAuthority::new(common_name, self.read(&key)?.as_deref(), now)?;
            self.write(name, &authority.pair)?;
            return Ok(authority);
        };
        let facts = plan::parse_certificate(&pair.certificate)
            .with_context(|| format!("{} is not a certificate", self.certificate_path(name).display()))?;
        let is_due = plan::expires_soon(&facts, now) || plan::is_not_yet_valid(&facts, now);
        if !is_due || !bundle::is_root(&pair.certificate) {
            if now.as_second() < facts.not_before {
                tracing::warn!(
                    authority = name,
                    "this machine's clock shows {now}: certificates are not valid until it is set"
                );
            }
            return Ok(CertificateAuthority { pair });
        }
        let authority = CertificateAuthority { pair }.renewed(now)?;
        self.write(name, &authority.pair)?;
        tracing::info!(certificate = name, "renewed the certificate authority");
        Ok(authority)
    }

    /// Loads the named certificate, and issues it for `subject` if it is missing or due. The boolean is true
    /// if it was issued.
    pub fn leaf(
        &self,
        name: &str,
        authority: &CertificateAuthority,
        subject: &Subject,
        now: Timestamp,
    ) -> Result<(CertKeyPair, bool)> {
        // A crash between the two writes leaves a new key beside the old certificate.
        let pair = self.pair(name)?.filter(|pair| identity::certified_key(pair).is_ok());
        let pem = pair.as_ref().map(|pair| pair.certificate.as_str());
        let signed = pem.is_some_and(|pem| signed_by(pem, &authority.pair.certificate));
        match (plan::renewal_reason(pem, signed, subject, self.validity, now), pair) {
            (None, Some(pair)) if !self.reissues => Ok((pair, false)),
            (due, _) => {
                let pair = authority.sign_for(subject, now, self.validity)?;
                self.write(name, &pair)?;
                tracing::debug!(certificate = name, reason = ?due, "issued a certificate");
                Ok((pair, true))
            }
        }
    }

    /// The service account key pair in PEM, as `(private, public)`. It is created if missing.
    pub fn service_account_key(&self) -> Result<(String, String)> {
        let (private, public) = (self.directory.join("sa.key"), self.directory.join("sa.pub"));
        if let Some(both) = self.read(&private)?.zip(self.read(&public)?) {
            return Ok(both);
        }
        if private.exists() {
            return Err(half(&private, &public));
        }
        let (key, public_key) = service_account_key()?;
        // Public key first, so that a crash never leaves a signing key without it.
        write_file(&public, public_key.as_bytes(), 0o644)?;
        write_file(&private, key.as_bytes(), 0o600)?;
        Ok((key, public_key))
    }
}

/// Returns whether the certificate file has changed. It is published, so a key in it goes too.
fn sort_signer_first(pair: &mut CertKeyPair) -> bool {
    let mut all = bundle::split(&pair.certificate);
    let is_signer = |certificate: &String| {
        identity::certified_key(&CertKeyPair { certificate: certificate.clone(), key: pair.key.clone() })
            .is_ok()
    };
    let has_key = pair.certificate.contains("PRIVATE KEY-----");
    let Some(index) = all.iter().position(is_signer).filter(|index| *index > 0 || has_key) else {
        return false;
    };
    all[..=index].rotate_right(1);
    pair.certificate = all.concat();
    true
}

fn half(there: &Path, missing: &Path) -> anyhow::Error {
    anyhow::anyhow!(
        "{} is missing: put it back, or remove {} too to generate a new pair, which no client trusts yet",
        missing.display(),
        there.display()
    )
}

/// Whether the CA's key has signed the certificate.
pub fn signed_by(certificate: &str, authority: &str) -> bool {
    let parse =
        |pem: &str| x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok().map(|(_, pem)| pem.contents);
    let Some((leaf, authority)) = parse(certificate).zip(parse(authority)) else { return false };
    let (Ok((_, leaf)), Ok((_, authority))) =
        (X509Certificate::from_der(&leaf), X509Certificate::from_der(&authority))
    else {
        return false;
    };
    leaf.verify_signature(Some(authority.public_key())).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_beside_another_key_is_made_anew() {
        let dir = tempfile::tempdir().unwrap();
        let (store, now) = (Store::open(dir.path()).unwrap(), Timestamp::from_second(1_800_000_000).unwrap());
        let authority = store.authority("ca", "kubernetes", now).unwrap();
        let is_new = || store.leaf("a", &authority, &Subject::client("a", &[]), now).unwrap().1;
        assert_eq!([is_new(), is_new()], [true, false]);
        std::fs::write(store.key_path("a"), service_account_key().unwrap().0).unwrap();
        assert_eq!([is_new(), is_new()], [true, false]);
    }

    #[test]
    fn a_missing_file_does_not_cost_the_other_of_its_pair() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let remove = |name: &str| std::fs::remove_file(dir.path().join(name)).unwrap();
        let authority =
            || store.authority("ca", "kubernetes", Timestamp::from_second(1_800_000_000).unwrap());
        let key = authority().unwrap().pair.key;
        remove("ca.crt");
        assert!(authority().unwrap().pair.key == key);
        remove("ca.key");
        assert!(authority().is_err());

        store.service_account_key().unwrap();
        remove("sa.pub");
        assert!(store.service_account_key().is_err());
    }
}
