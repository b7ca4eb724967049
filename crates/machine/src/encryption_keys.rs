//! The keys that `corten certificate rotate` has added to the user's EncryptionConfiguration.
//!
//! They have a file of their own. The user's file may be written by a tool, which would take a key out again.
//!
//! **Invariants.** No key is ever removed, so old snapshots stay readable. An added key encrypts only in place of the
//! key that it has replaced: a key or provider that the user puts first later wins.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use apimachinery::clock::Entropy;
use apimachinery::codec::yaml;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tree::{Value, json};

use crate::certificates::succession::read_or_empty;

/// Its name in `D/pki`.
pub const FILE: &str = "encryption.key";
/// What the names of these keys begin with.
const NAME_PREFIX: &str = "corten-rotated-";
const FORMAT: u32 = 1;
const CIPHERS: [&str; 3] = ["aescbc", "aesgcm", "secretbox"];

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AddedKey {
    cipher: String,
    pub name: String,
    /// In base64.
    secret: String,
    /// The hashes of the user's keys, in whose place it encrypts.
    replaces: Vec<String>,
    /// Until then, it only decrypts.
    is_active: bool,
}

#[derive(Serialize, Deserialize)]
struct KeyFile {
    format: u32,
    /// Oldest first.
    keys: Vec<AddedKey>,
}

pub fn load(pki: &Path) -> Result<Vec<AddedKey>> {
    let (file, text) = (pki.join(FILE), read_or_empty(&pki.join(FILE))?);
    if text.is_empty() {
        return Ok(Vec::new());
    }
    // The parser's error may quote a key.
    let stored = serde_json::from_str::<KeyFile>(&text).ok().filter(|stored| stored.format == FORMAT);
    Ok(stored.with_context(|| format!("{} is damaged, or from a newer Corten", file.display()))?.keys)
}

/// The name of the added key that a stored value is encrypted with, if it is one of these.
pub fn name_in(stored: &[u8]) -> Option<String> {
    let name = stored.strip_prefix(b"k8s:enc:")?.split(|byte| *byte == b':').nth(2)?;
    String::from_utf8(name.to_vec()).ok().filter(|name| name.starts_with(NAME_PREFIX))
}

/// Saves these keys beside the others. A key that is active stays so.
pub fn add(pki: &Path, new: &[AddedKey], is_active: bool) -> Result<()> {
    let before = load(pki)?;
    let mut keys = before.clone();
    for key in new {
        match keys.iter_mut().find(|own| own.secret == key.secret) {
            Some(own) => own.is_active |= is_active,
            None => keys.push(AddedKey { is_active, ..key.clone() }),
        }
    }
    if keys == before {
        return Ok(());
    }
    pki::file::write_file(&pki.join(FILE), &serde_json::to_vec(&KeyFile { format: FORMAT, keys })?, 0o600)
}

/// The cipher with which a rule encrypts, and the hash of its key. `None` for `identity` and `kms`.
fn first_key(rule: &Value) -> Option<(&'static str, String)> {
    CIPHERS.into_iter().find_map(|cipher| {
        let secret = rule["providers"][0][cipher]["keys"][0]["secret"].as_str()?;
        Some((cipher, hex::encode(Sha256::digest(secret.replace(['\r', '\n'], "")))))
    })
}

fn first_keys(configuration: &str) -> Result<Vec<(&'static str, String)>> {
    let document = parse(configuration)?;
    Ok(document["resources"].as_array().into_iter().flatten().filter_map(first_key).collect())
}

fn parse(configuration: &str) -> Result<Value> {
    Ok(yaml::parse(configuration.as_bytes())
        .ok()
        .context("the encryption configuration is not valid YAML")?
        .0)
}

/// Whether a rule encrypts with a key that is in the file.
pub fn can_rotate(configuration: &str) -> Result<bool> {
    Ok(!first_keys(configuration)?.is_empty())
}

/// One key for each cipher that encrypts. `id` makes their names unique.
pub fn generate(configuration: &str, id: &str, entropy: &dyn Entropy) -> Result<Vec<AddedKey>> {
    let first = first_keys(configuration)?;
    ensure!(!first.is_empty(), "the encryption configuration has no key that encrypts");
    let key = |cipher: &str| {
        let replaces =
            Vec::from_iter(first.iter().filter(|(own, _)| *own == cipher).map(|(_, hash)| hash.clone()));
        let mut secret = [0; 32];
        entropy.fill(&mut secret);
        let (name, secret) = (format!("{NAME_PREFIX}{id}"), STANDARD.encode(secret));
        (!replaces.is_empty()).then(|| AddedKey {
            cipher: cipher.to_owned(),
            name,
            secret,
            replaces,
            is_active: false,
        })
    };
    Ok(CIPHERS.into_iter().filter_map(key).collect())
}

/// The configuration in the user's `file`, with the added keys.
pub fn read_with_added(pki: &Path, file: &Path) -> Result<String> {
    with_added(process::text::read(file)?, &load(pki)?)
}

fn with_added(configuration: String, keys: &[AddedKey]) -> Result<String> {
    if keys.is_empty() {
        return Ok(configuration);
    }
    let provider = |key: &AddedKey| {
        let mut provider = json!({});
        provider[key.cipher.as_str()] =
            json!({"keys": [{"name": key.name.as_str(), "secret": key.secret.as_str()}]});
        provider
    };
    // Errors then name the places in the user's file.
    apiserver::encryption::configuration::read(&configuration).map_err(anyhow::Error::msg)?;
    let mut document = parse(&configuration)?;
    for rule in document.get_mut("resources").and_then(Value::as_array_mut).into_iter().flatten() {
        let writer = first_key(rule).and_then(|(cipher, hash)| {
            keys.iter().rfind(|key| key.is_active && key.cipher == cipher && key.replaces.contains(&hash))
        });
        let own = rule["providers"].as_array().into_iter().flatten().cloned();
        let readers = keys.iter().filter(|key| Some(*key) != writer).map(provider);
        let all: Value = writer.map(provider).into_iter().chain(own).chain(readers).collect();
        rule["providers"] = all;
    }
    Ok(document.to_string())
}

#[cfg(test)]
mod tests {
    use apiserver::encryption::configuration::{Provider, read};
    use process::world::World;

    use super::*;

    const SECRET: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";

    fn configuration(providers: &str) -> String {
        let key = |name, secret| format!("{{aesgcm: {{keys: [{{name: {name}, secret: {secret}}}]}}}}");
        let providers = providers
            .replace("ONE", &key("one", SECRET))
            .replace("TWO", &key("two", &SECRET.replace('M', "N")));
        format!(
            "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\n\
             resources: [{{resources: [secrets], providers: [{}]}}]\n",
            providers.replace("PLAIN", "{identity: {}}")
        )
    }

    /// The names of the keys in force. The first one encrypts.
    fn in_force(pki: &Path, providers: &str) -> String {
        let text = with_added(configuration(providers), &load(pki).unwrap()).unwrap();
        let names = read(&text).unwrap().remove(0).providers.into_iter().map(|provider| match provider {
            Provider::Key { name, .. } => name.replace(NAME_PREFIX, ""),
            _ => "plain".to_owned(),
        });
        Vec::from_iter(names).join(" ")
    }

    #[test]
    fn an_added_key_decrypts_for_ever_and_encrypts_until_it_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let (pki, entropy) = (directory.path(), World::real().entropy);
        let [a, b] = ["a", "b"].map(|id| generate(&configuration("ONE, PLAIN"), id, &*entropy).unwrap());
        for (keys, is_active, expected) in [
            (&a, false, "one plain a"),
            (&a, true, "a one plain"),
            (&a, false, "a one plain"),
            (&b, false, "a one plain b"),
            (&b, true, "b one plain a"),
        ] {
            add(pki, keys, is_active).unwrap();
            assert_eq!(in_force(pki, "ONE, PLAIN"), expected);
        }
        assert_eq!(in_force(pki, "TWO, ONE"), "two one a b");
        assert_eq!(in_force(pki, "PLAIN, ONE"), "plain one a b");
        assert!(!can_rotate(&configuration("PLAIN, ONE")).unwrap());
    }

    #[test]
    fn the_first_format_is_read_and_no_other_is_overwritten() {
        const GOLDEN: &str = r#"{"format":1,"keys":[{"cipher":"aesgcm","name":"corten-rotated-a","secret":"MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=","replaces":["7b95c91398cb469d55772d1d1c8e6dddb889d0ee13c9047620cb856ed421dbb5"],"isActive":true}]}"#;
        let directory = tempfile::tempdir().unwrap();
        let pki = directory.path();
        std::fs::write(pki.join(FILE), GOLDEN).unwrap();
        assert_eq!(in_force(pki, "ONE"), "a one");
        let keys = load(pki).unwrap();
        for text in [&GOLDEN.replace(r#""format":1"#, r#""format":2"#), &GOLDEN[..80]] {
            std::fs::write(pki.join(FILE), text).unwrap();
            assert!(add(pki, &keys, true).is_err());
        }
    }
}
