//! Computes the files of a ConfigMap, Secret, downward API or projected volume, as a pure function of its
//! sources.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::core::v1::{ConfigMap, DownwardAPIVolumeFile, KeyToPath, Pod, Secret, Volume};
use client::Store;
use ordered::CollectOrdered;

use super::pod_certificates::Credential;
use super::trust_bundles::{ClusterTrustBundle, trust_anchors};
use crate::pod::budget::Budget;
use crate::pod::env::{Lookup, Sources};
use crate::pod::fields::{self, Facts};
use crate::pod::spec;

const DEFAULT_MODE: i32 = 0o644;

/// Relative paths with their contents.
pub type Files = BTreeMap<String, File>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    pub data: Vec<u8>,
    pub mode: u32,
    /// The file's owner, if it is not root.
    pub uid: Option<u32>,
}

/// The parameters of a projected service account token.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenKey {
    /// Empty for the API server's default audience.
    pub audience: String,
    pub seconds: i64,
}

/// The tokens that a volume projects.
pub fn token_keys(volume: &Volume) -> Vec<TokenKey> {
    let sources = super::projected_sources(volume).iter();
    let key = |t: &api::core::v1::ServiceAccountTokenProjection| TokenKey {
        audience: t.audience.clone().unwrap_or_default(),
        seconds: t.expiration_seconds.unwrap_or(3600),
    };
    sources.filter_map(|s| s.service_account_token.as_ref().map(key)).collect()
}

/// The sources of a projected volume that the kubelet maintains.
#[derive(Default)]
pub struct Projections {
    pub tokens: BTreeMap<TokenKey, String>,
    /// `None` if the volume projects no bundle.
    pub trust_bundles: Option<Store<ClusterTrustBundle>>,
    /// By the index of their source.
    pub credentials: BTreeMap<usize, Arc<Credential>>,
}

/// The resolved sources of a volume.
pub struct ResolvedSources<'a> {
    pub sources: &'a Sources,
    pub facts: &'a Facts,
    pub projections: &'a Projections,
    /// Shared by all volumes of the pod: see [`budget`].
    pub budget: &'a Budget,
}

/// The total size limit for the files of a pod's volumes. Most of them are stored in memory.
pub fn budget() -> Budget {
    Budget::new("the files of the pod's volumes", 256 << 20)
}

/// Normalizes a path, because validation accepts `./a` and `a//b`.
fn plain(path: &str) -> String {
    path.split('/').filter(|part| !matches!(*part, "" | ".")).collect::<Vec<_>>().join("/")
}

/// A file uses at most one page more than its data.
fn file(data: &[u8], mode: u32, budget: &Budget) -> Result<File, String> {
    budget.spend(data.len() + 4096).map(|()| File { data: data.to_vec(), mode, uid: None })
}

/// The files of a volume; `None` for volume types without generated files. Errors are event messages.
pub fn payload(pod: &Pod, volume: &Volume, resolved: &ResolvedSources) -> Result<Option<Files>, String> {
    let namespace = spec::namespace(pod);
    let mode = |mode: Option<i32>| mode.unwrap_or(DEFAULT_MODE) as u32;
    let mut files = Files::new();
    if let Some(v) = &volume.config_map {
        let (items, mode) = (v.items.as_deref(), mode(v.default_mode));
        let ask = KeySelection { name: &v.name, items, optional: v.optional, mode };
        config_map(&mut files, namespace, &ask, resolved)?;
    } else if let Some(v) = &volume.secret {
        let name = v.secret_name.as_deref().unwrap_or_default();
        let (items, mode) = (v.items.as_deref(), mode(v.default_mode));
        secret(&mut files, namespace, &KeySelection { name, items, optional: v.optional, mode }, resolved)?;
    } else if let Some(v) = &volume.downward_api {
        downward(&mut files, pod, v.items.as_deref(), mode(v.default_mode), resolved)?;
    } else if let Some(v) = &volume.projected {
        let default = mode(v.default_mode);
        let (projections, uid) = (resolved.projections, common_user(pod));
        let fs_group = spec::spec(pod).security_context.as_ref().and_then(|c| c.fs_group);
        // As upstream, only the pod's user or group may read these files, if either is known.
        let private_mode = if uid.is_some() || fs_group.is_some() { 0o600 } else { default };
        let private = |text: &str| {
            file(text.as_bytes(), private_mode, resolved.budget).map(|file| File { uid, ..file })
        };
        for (index, source) in v.sources.iter().flatten().enumerate() {
            if let Some(s) = &source.config_map {
                let (items, mode) = (s.items.as_deref(), default);
                let ask = KeySelection { name: &s.name, items, optional: s.optional, mode };
                config_map(&mut files, namespace, &ask, resolved)?;
            } else if let Some(s) = &source.secret {
                let (items, mode) = (s.items.as_deref(), default);
                let ask = KeySelection { name: &s.name, items, optional: s.optional, mode };
                secret(&mut files, namespace, &ask, resolved)?;
            } else if let Some(s) = &source.downward_api {
                downward(&mut files, pod, s.items.as_deref(), default, resolved)?;
            } else if let Some(s) = &source.service_account_token {
                let key = TokenKey {
                    audience: s.audience.clone().unwrap_or_default(),
                    seconds: s.expiration_seconds.unwrap_or(3600),
                };
                let token = projections.tokens.get(&key).ok_or("failed to fetch token")?;
                files.insert(plain(&s.path), private(token)?);
            } else if let (Some(s), Some(all)) = (&source.cluster_trust_bundle, &projections.trust_bundles) {
                files.insert(plain(&s.path), private(&trust_anchors(all, s)?)?);
            } else if let Some(s) = &source.pod_certificate {
                let credential = projections.credentials.get(&index).ok_or("no pod certificate is issued")?;
                let (key, chain) = (&credential.key, &credential.chain);
                for (path, text) in [
                    (&s.credential_bundle_path, &format!("{key}{chain}")),
                    (&s.key_path, key),
                    (&s.certificate_chain_path, chain),
                ] {
                    if let Some(path) = path.as_deref().filter(|path| !path.is_empty()) {
                        files.insert(plain(path), private(text)?);
                    }
                }
            } else {
                return Err(format!(
                    "volume {:?} has a source that this kubelet does not support",
                    volume.name
                ));
            }
        }
    } else {
        return Ok(None);
    }
    Ok(Some(files))
}

/// The `runAsUser` of the containers, if all have the same one.
fn common_user(pod: &Pod) -> Option<u32> {
    let pod_spec = spec::spec(pod);
    let of_pod = pod_spec.security_context.as_ref().and_then(|c| c.run_as_user);
    let all = pod_spec.containers.iter().chain(spec::init_containers(pod));
    let mut users = all.map(|c| c.security_context.as_ref().and_then(|s| s.run_as_user).or(of_pod));
    let first = users.next()??;
    users.all(|u| u == Some(first)).then(|| u32::try_from(first).ok()).flatten()
}

/// The keys that a volume selects from one ConfigMap or Secret.
struct KeySelection<'a> {
    name: &'a str,
    items: Option<&'a [KeyToPath]>,
    optional: Option<bool>,
    mode: u32,
}

impl KeySelection<'_> {
    /// Looks up the object. Returns `None` if it is missing and optional. `what` has the kind's spelling in
    /// the "couldn't get" and the "not found" message.
    fn find<'a, T>(
        &self,
        found: &'a BTreeMap<String, Lookup<T>>,
        namespace: &str,
        what: [&str; 2],
    ) -> Result<Option<&'a T>, String> {
        let name = self.name;
        match found.get(name) {
            Some(Lookup::Yes(object)) => Ok(Some(object)),
            Some(Lookup::Unknown(why)) => Err(format!("couldn't get {} {namespace}/{name}: {why}", what[0])),
            Some(Lookup::No) | None if self.optional == Some(true) => Ok(None),
            Some(Lookup::No) | None => Err(format!("{} {name:?} not found", what[1])),
        }
    }

    /// Adds the selected keys to `files`.
    fn select(
        &self,
        files: &mut Files,
        data: BTreeMap<&str, &[u8]>,
        what: &str,
        budget: &Budget,
    ) -> Result<(), String> {
        let Some(items) = self.items.filter(|i| !i.is_empty()) else {
            for (key, data) in data {
                files.insert(key.to_owned(), file(data, self.mode, budget)?);
            }
            return Ok(());
        };
        for item in items {
            match data.get(item.key.as_str()) {
                Some(data) => {
                    let mode = item.mode.map_or(self.mode, |m| m as u32);
                    files.insert(plain(&item.path), file(data, mode, budget)?);
                }
                None if self.optional == Some(true) => {}
                None => return Err(format!("{what} references non-existent {what} key: {}", item.key)),
            }
        }
        Ok(())
    }
}

fn config_map(
    files: &mut Files,
    namespace: &str,
    ask: &KeySelection,
    resolved: &ResolvedSources,
) -> Result<(), String> {
    let found: Option<&ConfigMap> =
        ask.find(&resolved.sources.config_maps, namespace, ["configMap", "configmap"])?;
    let Some(map) = found else { return Ok(()) };
    let text = map.data.iter().flatten().map(|(k, v)| (k.as_str(), v.as_bytes()));
    let binary = map.binary_data.iter().flatten().map(|(k, v)| (k.as_str(), v.0.as_slice()));
    ask.select(files, text.chain(binary).collect_map(), "configmap", resolved.budget)
}

fn secret(
    files: &mut Files,
    namespace: &str,
    ask: &KeySelection,
    resolved: &ResolvedSources,
) -> Result<(), String> {
    let found: Option<&Secret> = ask.find(&resolved.sources.secrets, namespace, ["secret", "secret"])?;
    let Some(secret) = found else { return Ok(()) };
    let data = secret.data.iter().flatten().map(|(k, v)| (k.as_str(), v.0.as_slice()));
    ask.select(files, data.collect_map(), "secret", resolved.budget)
}

fn downward(
    files: &mut Files,
    pod: &Pod,
    items: Option<&[DownwardAPIVolumeFile]>,
    mode: u32,
    resolved: &ResolvedSources,
) -> Result<(), String> {
    for item in items.unwrap_or_default() {
        let text = if let Some(field) = &item.field_ref {
            fields::field(pod, &field.field_path, resolved.facts)?
        } else if let Some(selector) = &item.resource_field_ref {
            fields::resource(pod, None, selector, resolved.facts)?
        } else {
            continue;
        };
        let mode = item.mode.map_or(mode, |m| m as u32);
        files.insert(plain(&item.path), file(text.as_bytes(), mode, resolved.budget)?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tree::json;

    #[test]
    fn files_of_volumes() {
        let map: ConfigMap =
            tree::from_value(json!({"data": {"a": "1", "b": "2"}, "binaryData": {"c": "AAE="}}))
                .expect("a map");
        let secret: Secret = tree::from_value(json!({"data": {"s": "eA=="}})).expect("a secret");
        let sources = Sources {
            config_maps: [("m".into(), Lookup::Yes(Arc::new(map)))].into(),
            secrets: [("s".into(), Lookup::Yes(Arc::new(secret)))].into(),
            ..Sources::default()
        };
        let tokens = [(TokenKey { audience: String::new(), seconds: 3607 }, "tok".to_owned())].into();
        let (projections, facts) = (&Projections { tokens, ..Projections::default() }, Facts::default());
        let pod: Pod = tree::from_value(json!({"metadata": {"name": "p", "namespace": "n"}})).expect("a pod");
        let check = |volume: tree::Value, expect: Result<&str, &str>| {
            let volume: Volume = tree::from_value(volume).expect("a volume");
            let got = payload(
                &pod,
                &volume,
                &ResolvedSources { sources: &sources, facts: &facts, projections, budget: &budget() },
            );
            let text = |files: Option<Files>| {
                let word = |(k, f): (&String, &File)| format!("{k}:{:o}={}", f.mode, f.data.escape_ascii());
                files.unwrap_or_default().iter().map(word).collect::<Vec<_>>().join(" ")
            };
            assert_eq!(got.map(text).as_deref().map_err(String::as_str), expect, "{volume:?}");
        };
        check(json!({"name": "v", "configMap": {"name": "m"}}), Ok("a:644=1 b:644=2 c:644=\\x00\\x01"));
        check(
            json!({"name": "v", "configMap": {"name": "m", "defaultMode": 256, "items": [{"key": "a", "path": "x/y"}, {"key": "b", "path": "z", "mode": 384}]}}),
            Ok("x/y:400=1 z:600=2"),
        );
        check(
            json!({"name": "v", "configMap": {"name": "m", "items": [{"key": "no", "path": "x"}]}}),
            Err("configmap references non-existent configmap key: no"),
        );
        check(
            json!({"name": "v", "configMap": {"name": "m", "items": [{"key": "a", "path": "./x"}, {"key": "b", "path": "y//./z/"}]}}),
            Ok("x:644=1 y/z:644=2"),
        );
        check(json!({"name": "v", "configMap": {"name": "no"}}), Err("configmap \"no\" not found"));
        check(json!({"name": "v", "configMap": {"name": "no", "optional": true}}), Ok(""));
        check(json!({"name": "v", "secret": {"secretName": "s"}}), Ok("s:644=x"));
        check(
            json!({"name": "v", "secret": {"secretName": "s", "items": vec![json!({"key": "s", "path": "p"}); 70_000]}}),
            Err("the files of the pod's volumes would take more than 268435456 bytes"),
        );
        check(
            json!({"name": "v", "projected": {"defaultMode": 420, "sources": [
                {"serviceAccountToken": {"path": "token", "expirationSeconds": 3607}},
                {"configMap": {"name": "m", "items": [{"key": "a", "path": "ca.crt"}]}},
                {"downwardAPI": {"items": [{"path": "namespace", "fieldRef": {"fieldPath": "metadata.namespace"}}]}}]}}),
            Ok("ca.crt:644=1 namespace:644=n token:644=tok"),
        );
    }

    #[test]
    fn certificates_belong_to_the_pods_user() {
        let credential = Credential { key: "k".into(), chain: "c".into(), lifetime: Default::default() };
        let projections = &Projections {
            trust_bundles: Some(Store::new()),
            credentials: [(1, Arc::new(credential))].into(),
            ..Projections::default()
        };
        let volume = json!({"name": "v", "projected": {"sources": [
            {"clusterTrustBundle": {"name": "none", "optional": true, "path": "ca"}},
            {"podCertificate": {"signerName": "a.b/c", "keyType": "ED25519", "credentialBundlePath": "./both",
                "keyPath": "", "certificateChainPath": "chain"}}]}});
        let volume: Volume = tree::from_value(volume).expect("a volume");
        let (sources, facts, budget) = (&Sources::default(), &Facts::default(), &budget());
        for (context, mode, uid) in [
            (json!({}), 0o644, None),
            (json!({"runAsUser": 7}), 0o600, Some(7)),
            (json!({"fsGroup": 7}), 0o600, None),
        ] {
            let pod = json!({"spec": {"securityContext": context, "containers": [{"name": "c"}]}});
            let pod = tree::from_value(pod).expect("a pod");
            let expect = [("ca", ""), ("both", "kc"), ("chain", "c")]
                .map(|(path, data)| (path.to_owned(), File { data: data.into(), mode, uid }));
            let files = payload(&pod, &volume, &ResolvedSources { sources, facts, projections, budget });
            assert_eq!(files, Ok(Some(expect.into())));
        }
    }
}
