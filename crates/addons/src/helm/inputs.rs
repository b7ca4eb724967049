//! What a HelmChart refers to, and the settings that result from it and its HelmChartConfig.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use apimachinery::codec::text;
use apimachinery::names;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::Client;
use ordered::CollectOrdered;
use sha2::{Digest as _, Sha256};
use tree::{Value, json};

use super::objects::{self, HelmChart, Spec, built_in};
use super::plan::{Desired, FailurePolicy};
use super::watches::{Target, Watches};
use super::{found, values};

/// Helm's limit.
const MAX_RELEASE_NAME: usize = 53;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const DEFAULT_BACK_OFF_LIMIT: i64 = 1000;

/// The keys of a Secret or ConfigMap.
#[derive(Default)]
pub struct Data(pub BTreeMap<String, Vec<u8>>);

impl Data {
    pub fn of_secret(secret: &Value) -> Data {
        Data(entries(&secret["data"], |text| STANDARD.decode(text).unwrap_or_default()).collect_map())
    }

    pub fn of_config_map(map: &Value) -> Data {
        let binary = entries(&map["binaryData"], |text| STANDARD.decode(text).unwrap_or_default());
        Data(entries(&map["data"], |text| text.into()).chain(binary).collect_map())
    }

    /// A key's text, however the file from which it was created was saved.
    pub fn text(&self, key: &str) -> Result<Option<String>> {
        let decoded = self.0.get(key).map(|bytes| text::decode(bytes).map(String::from));
        decoded.transpose().with_context(|| format!("its key {key}"))
    }
}

fn entries(map: &Value, decode: fn(&str) -> Vec<u8>) -> impl Iterator<Item = (String, Vec<u8>)> {
    let all = map.as_object().into_iter().flatten();
    all.map(move |(key, value)| (key.to_string(), decode(value.as_str().unwrap_or_default())))
}

#[derive(Default)]
pub struct Inputs {
    /// The HelmChartConfig; empty if there is none.
    pub config: Spec,
    /// Those that exist, by name.
    pub secrets: BTreeMap<String, Data>,
    pub ca_config_map: Option<Data>,
    /// The resource versions of all of these.
    versions: Vec<Value>,
}

impl Inputs {
    /// Also watches what it reads.
    pub async fn read(client: &Client, watches: &Watches, chart: &HelmChart) -> client::Result<Inputs> {
        let mut reader = Reader { client, watches, chart, targets: BTreeSet::new(), versions: Vec::new() };
        let config = reader.get((objects::configs(), chart.name().to_owned())).await?.unwrap_or_default();
        let config: Option<Spec> = tree::from_value(&config["spec"]).map_err(client::Error::request)?;
        let (spec, config) = (&chart.spec, config.unwrap_or_default());

        let mut names = ordered::btree_set([&spec.auth_secret.name, &spec.docker_registry_secret.name]);
        names.extend(spec.values_secrets.iter().chain(&config.values_secrets).map(|secret| &secret.name));
        let mut secrets = BTreeMap::new();
        for name in names {
            let secret = reader.get((built_in("", "secrets"), name.clone())).await?;
            secrets.extend(secret.map(|secret| (name.clone(), Data::of_secret(&secret))));
        }
        let cas = reader.get((built_in("", "configmaps"), spec.repo_ca_config_map.name.clone())).await?;
        watches.retain(&chart.key(), &reader.targets);
        let ca_config_map = cas.as_ref().map(Data::of_config_map);
        Ok(Inputs { config, secrets, ca_config_map, versions: reader.versions })
    }

    /// A Secret that the HelmChart needs.
    pub fn secret(&self, chart: &HelmChart, name: &str) -> Result<&Data> {
        self.secrets
            .get(name)
            .with_context(|| format!("there is no Secret {name:?} in {}", chart.namespace()))
    }

    /// Validates what every operation needs. The source is checked only when Helm is about to fetch it.
    pub fn desired(&self, chart: &HelmChart) -> Result<Desired> {
        let (spec, is_deleted) = (&chart.spec, chart.is_deleted());
        let config_hash = if is_deleted { String::new() } else { self.config_hash(chart)? };
        let policy =
            [&self.config.failure_policy, &spec.failure_policy].into_iter().find(|it| !it.is_empty());
        Ok(Desired {
            is_deleted,
            input_hash: hash(&json!([chart.metadata.generation, is_deleted, self.versions])),
            config_hash,
            failure_policy: match policy.map(String::as_str) {
                Some("abort") => FailurePolicy::Abort,
                Some("reinstall") => FailurePolicy::Reinstall,
                _ => FailurePolicy::Retry,
            },
            back_off_limit: spec.back_off_limit.unwrap_or(DEFAULT_BACK_OFF_LIMIT),
            // A mistake in the spec must not hold up a deletion.
            timeout: timeout(spec)
                .or_else(|error| if is_deleted { Ok(DEFAULT_TIMEOUT) } else { Err(error) })?,
        })
    }

    /// Covers what decides the release's content, and not how Helm is run: an upgrade of a chart without a `version`
    /// installs the latest one, which a new password must not cause. Neither must a new release of Corten, so
    /// the hash of a given HelmChart never changes.
    fn config_hash(&self, chart: &HelmChart) -> Result<String> {
        let (spec, location) = (&chart.spec, chart.desired_location());
        ensure!(
            chart.name().len() <= MAX_RELEASE_NAME,
            "Helm allows {MAX_RELEASE_NAME} characters in a name"
        );
        ensure!(["", "v3", "v4"].contains(&&*spec.helm_version), "helmVersion: only v3 and v4 are supported");
        ensure!(
            names::is_dns1123_label(&location.namespace).is_empty(),
            "targetNamespace: {:?} is not the name of a namespace",
            location.namespace
        );
        ensure!(
            location.driver == chart.current_location().driver,
            "driver: it cannot change, since Helm would lose the release's records"
        );
        let followed = values::files(chart, self)?.into_iter().filter(|file| !file.ignores_updates);
        let texts = Vec::from_iter(followed.map(|file| file.text));
        let secrets = spec.values_secrets.iter().chain(&self.config.values_secrets);
        let secrets = Vec::from_iter(secrets.map(|secret| (&secret.name, &secret.keys)));
        let source = [&spec.chart, &spec.repo, &spec.version, &spec.chart_content];
        Ok(hash(&json!([source, location.namespace, spec.set, texts, secrets])))
    }

    /// `true`, `false` or `auto`. As in k3s, taking ownership needs client-side apply.
    pub fn server_side<'a>(&'a self, spec: &'a Spec) -> &'a str {
        let of_chart = if spec.take_ownership { "false" } else { &spec.server_side };
        [&self.config.server_side, of_chart].into_iter().find(|it| !it.is_empty()).unwrap_or("auto")
    }

    pub fn forces_conflicts(&self, spec: &Spec) -> bool {
        self.config.force_conflicts.or(spec.force_conflicts).unwrap_or_default()
    }
}

struct Reader<'a> {
    client: &'a Client,
    watches: &'a Watches,
    chart: &'a HelmChart,
    targets: BTreeSet<Target>,
    versions: Vec<Value>,
}

impl Reader<'_> {
    async fn get(&mut self, target: Target) -> client::Result<Option<Value>> {
        if !names::is_dns1123_subdomain(&target.1).is_empty() {
            return Ok(None);
        }
        self.watches.add(&self.chart.key(), &target).await;
        let object = found(self.client.dynamic(&target.0).get(self.chart.namespace(), &target.1).await)?;
        self.versions.extend(object.as_ref().map(|object| object["metadata"]["resourceVersion"].clone()));
        self.targets.insert(target);
        Ok(object)
    }
}

fn timeout(spec: &Spec) -> Result<Duration> {
    if spec.timeout.is_empty() {
        return Ok(DEFAULT_TIMEOUT);
    }
    let nanoseconds = go_compat::parse_duration(spec.timeout.trim()).ok().and_then(|it| it.try_into().ok());
    let timeout = nanoseconds.map(Duration::from_nanos).filter(|timeout| *timeout <= MAX_TIMEOUT);
    timeout.with_context(|| {
        format!("timeout: expected a duration of up to 24h, such as 10m, not {:?}", spec.timeout)
    })
}

pub fn hash(value: &Value) -> String {
    hex::encode(&Sha256::digest(value.to_string())[..16])
}

/// Inputs with Secrets, each as its name, a key and that key's content.
#[cfg(test)]
pub fn example(config: Value, secrets: &[(&str, &str, &[u8])]) -> Inputs {
    let mut inputs = Inputs { config: tree::from_value(config).unwrap(), ..Inputs::default() };
    for (name, key, content) in secrets {
        inputs.secrets.entry((*name).to_owned()).or_default().0.insert((*key).to_owned(), content.to_vec());
    }
    inputs
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> Value {
        let secrets =
            json!([{"name": "a", "keys": ["k"]}, {"name": "b", "keys": ["k"], "ignoreUpdates": true}]);
        json!({"chart": "web", "repo": "https://charts.test", "set": {"a": 1}, "values": {"b": [true]}, "valuesSecrets": secrets})
    }

    fn config_hash(spec: Value, [a, b]: [&str; 2]) -> String {
        let inputs = example(json!({}), &[("a", "k", a.as_bytes()), ("b", "k", b.as_bytes())]);
        inputs.desired(&objects::example(spec)).map_or_else(|error| format!("{error:#}"), |it| it.config_hash)
    }

    fn with(field: &str, value: Value) -> String {
        let mut spec = spec();
        spec[field] = value;
        config_hash(spec, ["c: 1", "d: 1"])
    }

    #[test]
    fn only_a_change_of_the_content_causes_an_upgrade() {
        // Stored in every HelmChart's status.
        let golden = "feb3c03cc72f869a2c9502cba63822e3";
        assert_eq!(config_hash(spec(), ["c: 1", "d: 1"]), golden);
        assert_eq!(config_hash(spec(), ["c: 1", "d: 2"]), golden);
        assert_ne!(config_hash(spec(), ["c: 2", "d: 1"]), golden);
        for (field, value, is_upgraded) in [
            ("version", "2", true),
            ("valuesContent", "e: 1", true),
            ("targetNamespace", "shop", true),
            ("targetNamespace", "kube-system", false),
            ("failurePolicy", "reinstall", false),
            ("driver", "secret", false),
            ("timeout", "1h", false),
            ("repoCA", "x", false),
        ] {
            let hash = with(field, value.into());
            assert_eq!((hash.len(), hash != golden), (golden.len(), is_upgraded), "{field}: {hash}");
        }
    }

    #[test]
    fn a_mistake_names_its_field() {
        for (field, value) in [
            ("targetNamespace", "--kubeconfig=x"),
            ("timeout", "300"),
            ("timeout", "-1s"),
            ("timeout", "25h"),
            ("helmVersion", "v2"),
        ] {
            assert!(with(field, value.into()).starts_with(&format!("{field}: ")), "{field} {value}");
        }
    }

    #[test]
    fn the_config_overrides_the_chart() {
        let chart = objects::example(json!({"failurePolicy": "reinstall", "forceConflicts": true}));
        let settings = |config| {
            let inputs = example(config, &[]);
            (inputs.desired(&chart).unwrap().failure_policy, inputs.forces_conflicts(&chart.spec))
        };
        assert_eq!(settings(json!({})), (FailurePolicy::Reinstall, true));
        let config = json!({"failurePolicy": "abort", "forceConflicts": false});
        assert_eq!(settings(config), (FailurePolicy::Abort, false));
    }
}
