//! The providers of one configuration: selects which one encrypts or decrypts a value.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use apimachinery::clock::Entropy;
use bytes::Bytes;
use jiff::Timestamp;
use ordered::CollectOrdered;

use super::{
    ENCRYPTED,
    cipher::Cipher,
    configuration::{self, Pattern, Rule},
    kms::{Envelope, Kms},
    label, without_configuration,
};
use crate::store_format::keys::ROOT;

/// The group and plural of the resource at a key; `None` for other keys.
pub fn resource_at(key: &[u8]) -> Option<(&str, &str)> {
    static BUILT_IN: LazyLock<BTreeMap<&str, (&str, &str)>> = LazyLock::new(|| {
        let stored = api::resources().iter().filter_map(|resource| {
            let at = resource.storage.as_ref()?;
            Some((&*at.prefix, (&*at.group, &*resource.plural)))
        });
        stored.collect_map()
    });
    let rest = std::str::from_utf8(key).ok()?.strip_prefix(ROOT)?.strip_prefix('/')?;
    let mut parts = rest.split('/');
    let (first, second) = (parts.next()?, parts.next()?);
    let both = &rest[..first.len() + 1 + second.len()];
    let built_in = BUILT_IN.get(first).or_else(|| BUILT_IN.get(both)).copied();
    built_in.or_else(|| first.contains('.').then_some((first, second)))
}

struct Provider {
    /// The prefix of its values.
    prefix: String,
    means: Method,
}

enum Method {
    Identity,
    Key(Cipher, Vec<u8>),
    Kms(Arc<Kms>),
}

/// A decrypted value.
pub struct DecryptedValue {
    pub plain: Bytes,
    /// The value would now be stored differently, so even a no-op update is written.
    pub is_stale: bool,
}

pub struct Providers {
    rules: Vec<(Vec<Pattern>, Vec<Provider>)>,
    /// The etcd key prefix, which AES-GCM authenticates as part of the key.
    root: String,
    entropy: Arc<dyn Entropy>,
}

impl Providers {
    /// Plugins that are unchanged from `before` keep their cached state.
    pub fn new(rules: Vec<Rule>, root: &str, entropy: Arc<dyn Entropy>, before: Option<&Self>) -> Self {
        let provider = |given| match given {
            configuration::Provider::Identity => Provider { prefix: String::new(), means: Method::Identity },
            configuration::Provider::Key { cipher, name, secret } => Provider {
                prefix: format!("{ENCRYPTED}{}:v1:{name}:", cipher.name()),
                means: Method::Key(cipher, secret),
            },
            configuration::Provider::Kms(plugin) => {
                let prefix = format!("{ENCRYPTED}kms:v2:{}:", plugin.name);
                let known =
                    before.and_then(|before| before.plugins().find(|kms| kms.plugin == plugin).cloned());
                Provider {
                    prefix,
                    means: Method::Kms(known.unwrap_or_else(|| Kms::new(plugin, entropy.clone()).into())),
                }
            }
        };
        let rules = rules
            .into_iter()
            .map(|rule| (rule.resources, rule.providers.into_iter().map(provider).collect()));
        Self { rules: rules.collect(), root: root.to_owned(), entropy }
    }

    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    pub fn plugins(&self) -> impl Iterator<Item = &Arc<Kms>> {
        self.rules.iter().flat_map(|(_, providers)| providers).filter_map(|provider| match &provider.means {
            Method::Kms(kms) => Some(kms),
            _ => None,
        })
    }

    /// The providers for a key: those of the first rule that covers it, and of other rules with the same
    /// pattern.
    fn of(&self, key: &[u8]) -> impl Iterator<Item = &Provider> {
        let mut patterns = self.rules.iter().flat_map(|(patterns, _)| patterns);
        // Fast path: every write of a server without a configuration passes here.
        let resource = if self.rules.is_empty() { None } else { resource_at(key) };
        let first = resource.and_then(|(group, plural)| patterns.find(|one| one.covers(group, plural)));
        let rules = self
            .rules
            .iter()
            .filter(move |(patterns, _)| first.is_some_and(|first| patterns.contains(first)));
        rules.flat_map(|(_, providers)| providers)
    }

    fn place(&self, key: &[u8]) -> Vec<u8> {
        [self.root.as_bytes(), key.get(ROOT.len()..).unwrap_or_default()].concat()
    }

    /// Encrypts a value for storage.
    ///
    /// # Errors
    /// If the KMS plugin cannot be used.
    pub fn seal(&self, key: &[u8], plain: Bytes, now: Timestamp) -> Result<Bytes, String> {
        let Some(Provider { prefix, means }) = self.of(key).next() else { return Ok(plain) };
        let encrypted = match means {
            Method::Identity => return Ok(plain),
            Method::Kms(kms) => kms.encrypt(&plain, &self.place(key), now)?,
            Method::Key(cipher, secret) => cipher
                .encrypt(secret, &plain, &self.place(key), &*self.entropy)
                .ok_or("the key size is invalid")?,
        };
        Ok([prefix.as_bytes(), &encrypted].concat().into())
    }

    /// # Errors
    /// Why no provider can decrypt the value, worded for the operator.
    pub fn open(&self, key: &[u8], stored: &Bytes) -> Result<DecryptedValue, String> {
        if !stored.starts_with(ENCRYPTED.as_bytes()) {
            let mut providers = self.of(key).peekable();
            let is_covered = providers.peek().is_some();
            return match providers.position(|provider| matches!(provider.means, Method::Identity)) {
                None if is_covered => {
                    Err("it is not encrypted, and identity is not among its providers".into())
                }
                at => Ok(DecryptedValue { plain: stored.clone(), is_stale: at.is_some_and(|at| at > 0) }),
            };
        }
        let mut failure = self.rules.is_empty().then(|| without_configuration(stored));
        // Several keys may have one name.
        for (at, Provider { prefix, means }) in self.of(key).enumerate() {
            let Some(data) = stored.strip_prefix(prefix.as_bytes()) else { continue };
            let opened = match means {
                Method::Identity => continue,
                Method::Kms(kms) => kms.decrypt(stored.slice_ref(data), &self.place(key)),
                Method::Key(cipher, secret) => {
                    let plain = cipher.decrypt(secret, data, &self.place(key));
                    // With a wrong key, CBC returns garbage instead of a padding error once in 256 times.
                    let plain =
                        plain.filter(|plain| plain.starts_with(b"k8s\0") || plain.starts_with(b"{\""));
                    let wrong = || format!("it was not encrypted with the current secret of {prefix}");
                    plain.map(|plain| (plain, false)).ok_or_else(wrong)
                }
            };
            match opened {
                Ok((plain, is_stale)) => {
                    return Ok(DecryptedValue { plain: plain.into(), is_stale: is_stale || at > 0 });
                }
                Err(why) => failure = Some(why),
            }
        }
        Err(failure.unwrap_or_else(|| {
            format!("it is encrypted by {}, which is not among its providers", label(stored))
        }))
    }

    /// The seed that encrypted a value, and the plugin that can decrypt that seed.
    pub fn seed_of(&self, key: &[u8], stored: &Bytes) -> Option<(&Arc<Kms>, Envelope)> {
        stored.strip_prefix(ENCRYPTED.as_bytes())?;
        self.of(key).find_map(|Provider { prefix, means }| {
            let Method::Kms(kms) = means else { return None };
            let data = stored.slice_ref(stored.strip_prefix(prefix.as_bytes())?);
            Some((kms, Envelope::open(data).ok()?.0))
        })
    }
}
