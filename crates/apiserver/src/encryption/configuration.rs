//! The `EncryptionConfiguration` of `--encryption-provider-config`, which assigns providers to resources.
//! Validation rules are upstream's (`apiserver/pkg/apis/apiserver/validation`). All errors are reported, and
//! no message contains a secret.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use apimachinery::field::{Error as Fault, Path, aggregate};
use base64::Engine as _;
use serde::Deserialize;
use tree::Value;

use super::{cipher::Cipher, kms::Plugin};
use crate::config_file::{GROUP, document};
use crate::connection::abstract_socket;

/// A set of resources and their providers.
pub struct Rule {
    pub resources: Vec<Pattern>,
    /// One provider per key. The first encrypts, and all decrypt.
    pub providers: Vec<Provider>,
}

pub enum Provider {
    /// Not encrypted.
    Identity,
    Key {
        cipher: Cipher,
        name: String,
        secret: Vec<u8>,
    },
    Kms(Plugin),
}

/// `secrets`, `deployments.apps`, `*.apps`, `*.` for the core group, `*.*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern {
    plural: String,
    group: String,
}

impl Pattern {
    fn new(text: &str) -> Self {
        let (plural, group) = text.split_once('.').unwrap_or((text, ""));
        Self { plural: plural.to_owned(), group: group.to_owned() }
    }

    pub fn covers(&self, group: &str, plural: &str) -> bool {
        (self.plural == "*" || self.plural == plural) && (self.group == "*" || self.group == group)
    }

    fn is_wildcard(&self) -> bool {
        self.plural == "*"
    }
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Document {
    resources: Vec<RuleText>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct RuleText {
    resources: Vec<String>,
    providers: Vec<ProviderText>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct ProviderText {
    aesgcm: Option<Keys>,
    aescbc: Option<Keys>,
    secretbox: Option<Keys>,
    identity: Option<EmptySection>,
    kms: Option<KmsText>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EmptySection {}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Keys {
    keys: Vec<KeyText>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct KeyText {
    name: String,
    secret: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct KmsText {
    api_version: String,
    name: String,
    cachesize: Option<i32>,
    endpoint: String,
    timeout: Option<String>,
}

/// Parses a file into its rules, in order.
///
/// # Errors
/// All validation errors.
pub fn read(text: &str) -> Result<Vec<Rule>, String> {
    let value = match document(text, GROUP, "EncryptionConfiguration", &["v1"]) {
        // Try the kind used before v1.13, which upstream still accepts.
        Err(why) => older(text).ok_or(why)?,
        Ok(value) => value,
    };
    let document: Document = tree::from_value(value).map_err(|error| without_values(&error.to_string()))?;
    let mut reading = Parser::default();
    let path = Path::new("resources");
    reading.needs(&path, !document.resources.is_empty());
    let rules =
        document.resources.into_iter().enumerate().map(|(i, rule)| reading.rule(rule, &path.index(i)));
    let rules = rules.collect();
    aggregate(&reading.faults).map_or(Ok(rules), Err)
}

fn older(text: &str) -> Option<Value> {
    let mut value = crate::config_file::parse(text).ok()?;
    let fields = value.as_object_mut()?;
    (fields.remove("apiVersion")? == "v1" && fields.remove("kind")? == "EncryptionConfig").then_some(value)
}

/// Removes values from a `serde` error, which may quote a misplaced secret.
fn without_values(complaint: &str) -> String {
    let sort =
        if complaint.contains("unknown field") { "an unknown field" } else { "a value of the wrong type" };
    match complaint.rsplit_once(", expected ") {
        Some((_, expected)) => format!("{sort}, where {expected} is expected"),
        None => sort.to_owned(),
    }
}

#[derive(Default)]
struct Parser {
    faults: Vec<Fault>,
    /// The patterns of all rules so far.
    patterns: Vec<Pattern>,
    plugins: BTreeSet<String>,
}

impl Parser {
    fn needs(&mut self, path: &Path<'_>, is_there: bool) {
        if !is_there {
            self.faults.push(Fault::required(path, ""));
        }
    }

    fn refuse(&mut self, path: &Path<'_>, value: &str, why: impl Into<String>) {
        self.faults.push(Fault::invalid(path, value, why));
    }

    fn rule(&mut self, rule: RuleText, path: &Path<'_>) -> Rule {
        let list = path.child("resources");
        self.needs(&list, !rule.resources.is_empty());
        let resources: Vec<Pattern> = rule.resources.iter().map(|text| Pattern::new(text)).collect();
        for (i, text) in rule.resources.iter().enumerate() {
            if let Some(why) = against(text).or_else(|| self.overlap(&resources, i)) {
                self.refuse(&list.index(i), text, why);
            }
        }
        self.patterns.extend(resources.iter().cloned());
        let list = path.child("providers");
        self.needs(&list, !rule.providers.is_empty());
        let providers = rule.providers.into_iter().enumerate();
        Rule {
            resources,
            providers: providers.flat_map(|(i, one)| self.provider(one, &list.index(i))).collect(),
        }
    }

    fn overlap(&self, of_rule: &[Pattern], at: usize) -> Option<&'static str> {
        let own = &of_rule[at];
        let covers = |other: &Pattern| other.covers(&own.group, &own.plural);
        if self.patterns.iter().any(|earlier| earlier.is_wildcard() && covers(earlier)) {
            return Some("is masked by an earlier rule");
        }
        let mut others = of_rule.iter().enumerate().filter(|(i, _)| *i != at);
        others.any(|(_, other)| covers(other)).then_some("is covered by another entry of the same list")
    }

    fn provider(&mut self, given: ProviderText, path: &Path<'_>) -> Vec<Provider> {
        let ciphers = [
            (Cipher::AesGcm, given.aesgcm),
            (Cipher::AesCbc, given.aescbc),
            (Cipher::Secretbox, given.secretbox),
        ];
        let ciphers: Vec<_> =
            ciphers.into_iter().filter_map(|(cipher, keys)| Some((cipher, keys?))).collect();
        if ciphers.len() + usize::from(given.identity.is_some()) + usize::from(given.kms.is_some()) != 1 {
            let why = "exactly one of aescbc, aesgcm, identity, kms and secretbox";
            self.faults.push(Fault::required(path, why));
        }
        let mut all: Vec<Provider> = given.identity.map(|_| Provider::Identity).into_iter().collect();
        all.extend(given.kms.map(|kms| Provider::Kms(self.plugin(kms, &path.child("kms")))));
        for (cipher, Keys { keys }) in ciphers {
            let path = path.child(cipher.name());
            let path = path.child("keys");
            self.needs(&path, !keys.is_empty());
            all.extend(keys.into_iter().enumerate().map(|(i, key)| self.key(cipher, key, &path.index(i))));
        }
        all
    }

    fn key(&mut self, cipher: Cipher, key: KeyText, path: &Path<'_>) -> Provider {
        self.needs(&path.child("name"), !key.name.is_empty());
        // Go ignores line breaks, which a secret in a YAML block scalar contains.
        let secret = base64::engine::general_purpose::STANDARD.decode(key.secret.replace(['\r', '\n'], ""));
        let (path, sizes) = (path.child("secret"), cipher.key_sizes());
        match &secret {
            Ok(secret) if sizes.contains(&secret.len()) => {}
            Ok(secret) => {
                self.refuse(&path, "REDACTED", format!("has {} bytes, not one of {sizes:?}", secret.len()))
            }
            Err(_) => self.refuse(&path, "REDACTED", "is not base64"),
        }
        Provider::Key { cipher, name: key.name, secret: secret.unwrap_or_default() }
    }

    fn plugin(&mut self, kms: KmsText, path: &Path<'_>) -> Plugin {
        if kms.api_version != "v2" {
            let why = "must be v2; v1, the default, is deprecated and not supported";
            self.refuse(&path.child("apiVersion"), &kms.api_version, why);
        } else if kms.cachesize.is_some() {
            self.faults.push(Fault::forbidden(&path.child("cachesize"), "is only for v1"));
        }
        self.needs(&path.child("name"), !kms.name.is_empty());
        if kms.name.contains(':') {
            self.refuse(&path.child("name"), &kms.name, "must not contain a colon");
        }
        if !self.plugins.insert(kms.name.clone()) {
            self.faults.push(Fault::duplicate(&path.child("name"), &*kms.name));
        }
        let timeout = kms.timeout.as_deref().unwrap_or("3s");
        let nanoseconds = apimachinery::time::parse_duration(timeout).unwrap_or(0);
        if nanoseconds <= 0 {
            self.refuse(&path.child("timeout"), timeout, "must be a duration above zero");
        }
        let socket = socket(&kms.endpoint).unwrap_or_else(|| {
            self.refuse(&path.child("endpoint"), &kms.endpoint, "must be unix:///PATH, or unix:///@NAME");
            PathBuf::new()
        });
        Plugin { name: kms.name, socket, timeout: Duration::from_nanos(nanoseconds.unsigned_abs()) }
    }
}

/// The validation error of a resource name, if any.
fn against(text: &str) -> Option<&'static str> {
    let Pattern { plural, group } = Pattern::new(text);
    Some(match (&*plural, &*group) {
        _ if text.to_lowercase() != text => "must be in lower case",
        _ if text == "*" => "write *. for the core group, or *.* for everything",
        ("apiserveripinfo" | "serviceipallocations" | "servicenodeportallocations", "") => {
            "is not an API resource"
        }
        (_, "events.k8s.io") => "these are stored in the core group: use events",
        (_, "extensions") => "this group has been removed",
        (plural, "*") if plural != "*" => "a named resource cannot have a wildcard group",
        _ => return None,
    })
}

fn socket(endpoint: &str) -> Option<PathBuf> {
    let rest = endpoint.strip_prefix("unix:")?;
    let path = match rest.strip_prefix("//") {
        Some(with_host) => &with_host[with_host.find('/')?..],
        None => rest.starts_with('/').then_some(rest)?,
    };
    Some(path.strip_prefix("/@").map_or_else(|| path.into(), abstract_socket))
}
