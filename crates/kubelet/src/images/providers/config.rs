//! Reads and validates `CredentialProviderConfig` files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use apimachinery::codec::yaml;
use ordered::StableSort;
use serde::{Deserialize, Deserializer};

const VERSIONS: [&str; 3] = ["v1", "v1beta1", "v1alpha1"];
const CONFIG_GROUP: &str = "kubelet.config.k8s.io/";
const PLUGIN_GROUP: &str = "credentialprovider.kubelet.k8s.io/";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    providers: Vec<ProviderConfig>,
}

/// It has no `Debug`, because arguments and variables may be secrets.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ProviderConfig {
    /// The name of the executable.
    pub name: String,
    pub match_images: Vec<String>,
    pub default_cache_duration: GoDuration,
    /// The version of the plugin's requests and responses.
    pub api_version: String,
    #[serde(default)]
    pub args: Vec<String>,
    #[serde(default)]
    pub env: Vec<Variable>,
    pub token_attributes: Option<TokenAttributes>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Variable {
    pub name: String,
    #[serde(default)]
    pub value: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TokenAttributes {
    pub service_account_token_audience: String,
    pub cache_type: TokenCacheType,
    pub require_service_account: bool,
    #[serde(default)]
    pub required_service_account_annotation_keys: Vec<String>,
    #[serde(default)]
    pub optional_service_account_annotation_keys: Vec<String>,
}

/// Whether credentials are valid for one token, or for all pods of its service account.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum TokenCacheType {
    Token,
    ServiceAccount,
}

/// A duration such as `1h30m` that is not negative.
#[derive(Clone, Copy)]
pub struct GoDuration(pub Duration);

impl<'de> Deserialize<'de> for GoDuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<GoDuration, D::Error> {
        let text = String::deserialize(deserializer)?;
        let nanos = go_compat::parse_duration(&text).ok().and_then(|nanos| u64::try_from(nanos).ok());
        let invalid = || serde::de::Error::custom(format!("{text:?} is not a duration, such as 10m or 0s"));
        nanos.map(|nanos| GoDuration(Duration::from_nanos(nanos))).ok_or_else(invalid)
    }
}

fn is_version_of(group: &str, api_version: &str) -> bool {
    api_version.strip_prefix(group).is_some_and(|version| VERSIONS.contains(&version))
}

/// A host, which may have `*` in its labels, then optionally a port and a path.
fn is_image_pattern(pattern: &str) -> bool {
    let authority = pattern.split('/').next().unwrap_or_default();
    let split = authority.rsplit_once(':').filter(|_| !authority.ends_with(']'));
    let (host, port) = split.unwrap_or((authority, "0"));
    !host.is_empty() && port.parse::<u16>().is_ok() && !pattern.contains(char::is_whitespace)
}

impl ProviderConfig {
    fn check(&self) -> Result<(), String> {
        if matches!(self.name.as_str(), "" | "." | "..") || self.name.contains(['/', ' ']) {
            return Err("name must be a file name without spaces".into());
        }
        if !is_version_of(PLUGIN_GROUP, &self.api_version) {
            return Err(format!("apiVersion {:?}: give {PLUGIN_GROUP}v1", self.api_version));
        }
        if self.match_images.is_empty() {
            return Err("matchImages must have an entry".into());
        }
        if let Some(bad) = self.match_images.iter().find(|pattern| !is_image_pattern(pattern)) {
            return Err(format!("matchImages {bad:?}: give HOST[:PORT][/PATH], with * only in the host"));
        }
        let Some(token) = &self.token_attributes else { return Ok(()) };
        let required = &token.required_service_account_annotation_keys;
        let (mut keys, mut seen) =
            (required.iter().chain(&token.optional_service_account_annotation_keys), BTreeSet::new());
        let is_key = |key: &str| apimachinery::names::is_qualified_name(&key.to_lowercase()).is_empty();
        let fault = if self.api_version.strip_prefix(PLUGIN_GROUP) != Some("v1") {
            format!("apiVersion must be {PLUGIN_GROUP}v1")
        } else if token.service_account_token_audience.is_empty() {
            "serviceAccountTokenAudience must not be empty".into()
        } else if !token.require_service_account && !required.is_empty() {
            "requiredServiceAccountAnnotationKeys needs requireServiceAccount: true".into()
        } else if let Some(key) = keys.find(|key| !is_key(key) || !seen.insert(*key)) {
            format!("the annotation key {key:?} is invalid or listed twice")
        } else {
            return Ok(());
        };
        Err(format!("tokenAttributes: {fault}"))
    }
}

fn parse(bytes: &[u8]) -> Result<Vec<ProviderConfig>, String> {
    let mut value =
        yaml::text_of(bytes).and_then(|text| yaml::settings(&text)).map_err(|error| error.to_string())?;
    let [version, kind] =
        ["apiVersion", "kind"].map(|key| value.as_object_mut().and_then(|all| all.remove(key)));
    let has_version = version.is_some_and(|it| it.as_str().is_some_and(|it| is_version_of(CONFIG_GROUP, it)));
    if !has_version || kind != Some("CredentialProviderConfig".into()) {
        return Err(format!("it is not a CredentialProviderConfig of {CONFIG_GROUP}v1"));
    }
    // The decoder's error would repeat the value, which may be a secret.
    let is_text = |value: &tree::Value| value.as_str().is_some();
    let all = |list: &tree::Value, is_valid: &dyn Fn(&tree::Value) -> bool| {
        list.is_null() || list.as_array().is_some_and(|items| items.iter().all(is_valid))
    };
    let is_variable =
        |it: &tree::Value| is_text(&it["name"]) && (it["value"].is_null() || is_text(&it["value"]));
    for provider in value["providers"].as_array().into_iter().flatten() {
        if !all(&provider["args"], &is_text) || !all(&provider["env"], &is_variable) {
            return Err("args must be a list of strings, and env a list of name and value: put numbers and \
                        booleans in quotes"
                .into());
        }
    }
    let file: File = tree::from_value(value).map_err(|error| error.to_string())?;
    for provider in &file.providers {
        provider.check().map_err(|why| format!("provider {:?}: {why}", provider.name))?;
    }
    Ok(file.providers)
}

/// Reads a file, or the JSON and YAML files of a directory in the order of their names.
pub fn load(path: &Path) -> Result<Vec<ProviderConfig>, String> {
    let reading =
        |path: &Path, why: String| format!("reading the credential providers {}: {why}", path.display());
    let mut files: Vec<PathBuf> = vec![path.to_owned()];
    if path.is_dir() {
        let entries = std::fs::read_dir(path).and_then(|all| all.map(|entry| Ok(entry?.path())).collect());
        files = entries.map_err(|error| reading(path, error.to_string()))?;
        let is_config =
            |file: &Path| file.extension().is_some_and(|end| end == "json" || end == "yaml" || end == "yml");
        files.retain(|file| is_config(file) && !file.is_dir());
        files.stable_sort();
    }
    let mut all: Vec<ProviderConfig> = Vec::new();
    for file in &files {
        let bytes = std::fs::read(file).map_err(|error| reading(file, error.to_string()))?;
        for provider in parse(&bytes).map_err(|why| reading(file, why))? {
            if all.iter().any(|other| other.name == provider.name) {
                return Err(reading(file, format!("the provider {:?} is defined twice", provider.name)));
            }
            all.push(provider);
        }
    }
    if all.is_empty() {
        return Err(reading(path, "no provider is defined".into()));
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = "\
apiVersion: kubelet.config.k8s.io/v1
kind: CredentialProviderConfig
providers:
- name: ecr
  apiVersion: credentialprovider.kubelet.k8s.io/v1
  matchImages: ['*.dkr.ecr.*.amazonaws.com', 'r.example:5000/team']
  defaultCacheDuration: 12h
  args: [get]
  env: [{name: KEY, value: '314159'}]
  tokenAttributes:
    serviceAccountTokenAudience: sts
    cacheType: Token
    requireServiceAccount: true
    requiredServiceAccountAnnotationKeys: [a.example/role]
";

    #[test]
    fn mistakes_are_named_without_secrets() {
        assert_eq!(parse(SAMPLE.as_bytes()).expect("valid")[0].default_cache_duration.0.as_secs(), 12 * 3600);
        for (old, new, expect) in [
            ("kind: Cred", "kind: Other", "not a CredentialProviderConfig"),
            (SAMPLE, "", "not a CredentialProviderConfig"),
            ("name: ecr", "name: ../ecr", "must be a file name"),
            ("kubelet.k8s.io/v1\n", "kubelet.k8s.io/v2\n", "apiVersion \""),
            ("kubelet.k8s.io/v1\n", "kubelet.k8s.io/v1beta1\n", "tokenAttributes: apiVersion"),
            (":5000", ":*", "with * only in the host"),
            ("'r.example", "'https://r.example", "HOST[:PORT]"),
            ("12h", "-1s", "not a duration"),
            ("  defaultCacheDuration: 12h\n", "", "defaultCacheDuration"),
            ("args", "arguments", "arguments"),
            ("'314159'", "314159", "in quotes"),
            ("[get]", "--key=314159", "list of strings"),
            ("Audience: sts", "Audience: ''", "must not be empty"),
            ("cacheType: Token", "cacheType: Pod", "ServiceAccount"),
            ("Account: true", "Account: false", "needs requireServiceAccount"),
            ("[a.example/role]", "[a, a]", "listed twice"),
        ] {
            let error = parse(SAMPLE.replace(old, new).as_bytes()).err().unwrap_or_default();
            assert!(error.contains(expect) && !error.contains("314159"), "{new}: {error}");
        }
    }

    #[test]
    fn a_directory_is_read_in_order() {
        let dir = tempfile::tempdir().expect("tempdir");
        let write = |file: &str, name: &str| {
            std::fs::write(dir.path().join(file), SAMPLE.replace("name: ecr", &format!("name: {name}")))
                .expect("write");
            load(dir.path()).map(|all| all.into_iter().map(|provider| provider.name).collect::<Vec<_>>())
        };
        assert!(write("0.yaml.bak", "c").expect_err("none").contains("no provider is defined"));
        assert_eq!(write("2.yml", "a").expect("valid"), ["a"]);
        assert_eq!(write("1.yaml", "b").expect("valid"), ["b", "a"]);
        assert!(
            write("3.yaml", "a").expect_err("twice").contains("3.yaml: the provider \"a\" is defined twice")
        );
    }
}
