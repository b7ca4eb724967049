//! k3s's keys. It keeps them in its datastore under `/bootstrap/`, encrypted with the server's token, and at each
//! start writes them to files. So the datastore's are the newer ones, and a snapshot brings its own.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::path::Path;

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use etcd::KeyValue;
use pki::issue::CertKeyPair;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::pbkdf2;

use crate::keys::Keys;

const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).unwrap();

/// Each file's name in the datastore, and its path in the server's directory.
const FILES: [(&str, &str); 8] = [
    ("ServerCA", "tls/server-ca.crt"),
    ("ServerCAKey", "tls/server-ca.key"),
    ("ClientCA", "tls/client-ca.crt"),
    ("RequestHeaderCA", "tls/request-header-ca.crt"),
    ("RequestHeaderCAKey", "tls/request-header-ca.key"),
    ("ServiceKey", "tls/service.key"),
    ("PasswdFile", "cred/passwd"),
    ("EncryptionConfig", "cred/encryption-config.json"),
];

pub struct Bootstrap {
    files: HashMap<&'static str, String>,
    pub is_from_datastore: bool,
}

/// The password in `K10HASH::USER:PASSWORD`, or else the whole token.
pub fn password(token: &str) -> &str {
    let credentials = token.trim().strip_prefix("K10").and_then(|rest| rest.split_once("::"));
    credentials.and_then(|(_, rest)| rest.split_once(':')).map_or(token.trim(), |(_, password)| password)
}

/// `SALT:BASE64`, of a nonce and AES-GCM's output.
fn decrypt(stored: &[u8], password: &str) -> Option<serde_json::Value> {
    let (salt, encoded) = str::from_utf8(stored).ok()?.split_once(':')?;
    let (mut sealed, mut key) = (BASE64_STANDARD.decode(encoded).ok()?, [0; 32]);
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA1, ITERATIONS, salt.as_bytes(), password.as_bytes(), &mut key);
    let (nonce, sealed) = sealed.split_first_chunk_mut::<NONCE_LEN>()?;
    let cipher = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key).ok()?);
    serde_json::from_slice(
        cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), sealed).ok()?,
    )
    .ok()
}

impl Bootstrap {
    /// What the datastore lacks, or none of the `tokens` decrypts, is read from the files in `server`.
    pub fn read(stored: &[KeyValue], tokens: &[String], server: &Path) -> Result<Bootstrap> {
        let sealed = stored.iter().filter(|kv| kv.key.starts_with(b"/bootstrap/"));
        let opened = sealed
            .flat_map(|kv| tokens.iter().filter_map(|token| decrypt(&kv.value, password(token))))
            .next();
        let mut files = HashMap::new();
        for (name, path) in FILES.map(|(name, path)| (name, server.join(path))) {
            // Early releases have the content without the time.
            let encoded =
                opened.as_ref().and_then(|all| all[name]["Content"].as_str().or(all[name].as_str()));
            if let Some(bytes) = encoded.and_then(|text| BASE64_STANDARD.decode(text).ok()) {
                files.insert(name, process::text::decode(&bytes)?);
            } else if path.exists() {
                files.insert(name, process::text::read(&path)?);
            }
        }
        Ok(Bootstrap { files, is_from_datastore: opened.is_some() })
    }

    pub fn keys(&self, server: &Path) -> Result<Keys> {
        let file = |name: &str| {
            self.files.get(name).cloned().with_context(|| {
                let token = server.join("token");
                format!(
                    "k3s's {name} is in neither its files nor its datastore: put the cluster's token into {}",
                    token.display()
                )
            })
        };
        Ok(Keys {
            ca: CertKeyPair { certificate: file("ServerCA")?, key: file("ServerCAKey")? },
            client_cas: file("ClientCA")?,
            front_proxy_ca: CertKeyPair {
                certificate: file("RequestHeaderCA")?,
                key: file("RequestHeaderCAKey")?,
            },
            service_account_keys: file("ServiceKey")?,
            service_account_public_keys: file("ServiceKey")?,
        })
    }

    pub fn encryption_config(&self) -> Option<&str> {
        self.files.get("EncryptionConfig").map(String::as_str).filter(|text| !text.is_empty())
    }

    /// The password of the user `server` or `node`. Each line is `PASSWORD,USER,USER,ROLE`, in CSV.
    pub fn password_of(&self, user: &str) -> Option<String> {
        let mut lines = self.files.get("PasswdFile")?.lines();
        let field = lines.find_map(|line| Some(line.rsplit_once(&format!(",{user},{user},"))?.0))?;
        let quoted = field.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        Some(quoted.map_or(field.to_owned(), |inner| inner.replace("\"\"", "\"")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encrypted by OpenSSL, with the password `secret`: `{"PasswdFile": {"Content": …}}`.
    const SEALED: &str = "0123456789abcdef:BwcHBwcHBwcHBwcHekb+LCR1vX+5Lq2jFmu8Kwrle1ojIZUVuE61/i1gjpkpwydbvo6sRubNAc3tsnmU4SaydgeD25fmPghzyYaqFzTfEDi/SfcIRVK0I6YbSjZwnyTB7PAMMMw/YVchSzBszxj6QXBHoWcG5uS+FUdwFSEOnJVIZmX6M0PZc3I=";

    #[test]
    fn the_datastore_beats_the_files_if_a_token_opens_it() {
        let server = tempfile::tempdir().unwrap();
        std::fs::create_dir(server.path().join("cred")).unwrap();
        std::fs::write(server.path().join("cred/passwd"), "file,server,server,k3s:server\n").unwrap();
        let stored =
            [KeyValue { key: "/bootstrap/2bb80d537b1d".into(), value: SEALED.into(), ..Default::default() }];
        for (token, of_server, of_node) in [
            ("K10abc::server:secret\n", "secret", Some("a,\"b")),
            ("secret", "secret", Some("a,\"b")),
            ("wrong", "file", None),
        ] {
            let read = Bootstrap::read(&stored, &[token.to_owned()], server.path()).unwrap();
            assert_eq!(
                (&*read.password_of("server").unwrap(), read.password_of("node").as_deref()),
                (of_server, of_node)
            );
            assert!(read.keys(server.path()).is_err());
        }
    }
}
