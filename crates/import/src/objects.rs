//! The API objects of the old cluster, in memory. One that is not edited keeps its bytes and its resourceVersion.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use apiserver::encryption::{self, Encryption};
use apiserver::store_format::{codec, scan, type_of};
use bytes::Bytes;
use etcd::KeyValue;
use etcd::disk::SimDisk;
use process::world::World;
use tree::Value;

use crate::datastore::Contents;

const ROOT: &str = "/registry/";
/// The old API servers' own records. Corten rebuilds those that it has.
const NOT_OBJECTS: [&str; 4] = ["health", "masterleases/", "peerserverleases/", "ranges/"];

struct Entry {
    stored: KeyValue,
    /// Null for a kind or a version that Corten has no type for.
    object: Value,
    is_json: bool,
    is_edited: bool,
}

/// By key, without `/registry/`.
pub struct Objects {
    entries: BTreeMap<String, Entry>,
    pub revision: i64,
    encryption: Option<Arc<Encryption>>,
    /// The images of the pods that have been removed.
    removed_images: BTreeSet<String>,
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub fn fields(map: &Value) -> impl Iterator<Item = (&str, &Value)> {
    map.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

pub fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// `NAMESPACE/NAME`.
pub fn full_name(object: &Value) -> String {
    format!("{}/{}", text(&object["metadata"]["namespace"]), name(object))
}

pub fn annotation<'a>(object: &'a Value, key: &str) -> &'a str {
    text(&object["metadata"]["annotations"][key])
}

pub fn label<'a>(object: &'a Value, key: &str) -> &'a str {
    text(&object["metadata"]["labels"][key])
}

/// Removes the items of the list at a JSON pointer for which `is_unwanted` is true.
pub fn remove_items(object: &mut Value, pointer: &str, is_unwanted: impl Fn(&Value) -> bool) {
    if let Some(list) = object.pointer_mut(pointer).filter(|list| items(list).any(&is_unwanted)) {
        *list = items(list).filter(|item| !is_unwanted(item)).cloned().collect();
    }
}

pub fn remove_field(object: &mut Value, parent: &str, name: &str) {
    if let Some(parent) = object.pointer_mut(parent).and_then(Value::as_object_mut) {
        parent.remove(name);
    }
}

fn images_of(pod: &Value) -> impl Iterator<Item = &str> {
    let containers = items(&pod["spec"]["containers"]).chain(items(&pod["spec"]["initContainers"]));
    containers.map(|container| text(&container["image"]))
}

fn decode(plain: &[u8]) -> Result<Value> {
    let Some((api_version, kind)) = scan::type_meta(plain) else {
        // The parser's error may quote a secret.
        let object = serde_json::from_slice(plain).ok().filter(Value::is_object);
        return object.context("it is neither protobuf nor JSON");
    };
    let message = scan::raw(plain).context("it is cut off")?;
    let Some(ty) = type_of(api_version, kind) else { return Ok(Value::Null) };
    let mut object = codec::decode(ty, message).map_err(anyhow::Error::msg)?;
    codec::set_type_meta(&mut object, api_version, kind);
    Ok(object)
}

async fn start_encryption(configuration: &str) -> Result<Arc<Encryption>> {
    let (empty, _) = etcd::Store::open(etcd::Config::default(), Arc::new(SimDisk::new()))?;
    let config =
        encryption::Config { text: Some(configuration.to_owned()), reread: None, prefix: ROOT.into() };
    let World { clock, entropy } = World::real();
    let started = Encryption::start(config, &empty, clock, entropy).await;
    started.map_err(anyhow::Error::msg).context("reading the encryption configuration")
}

impl Objects {
    /// Decrypts and decodes every object, so that a damaged one or a missing key is found now.
    pub async fn read(contents: Contents, encryption_config: Option<&str>) -> Result<Objects> {
        let encryption = match encryption_config {
            Some(configuration) => Some(start_encryption(configuration).await?),
            None => None,
        };
        let mut entries = BTreeMap::new();
        for stored in contents.keys {
            let Some(key) = str::from_utf8(&stored.key).ok().and_then(|key| key.strip_prefix(ROOT)) else {
                continue;
            };
            if NOT_OBJECTS
                .iter()
                .any(|other| key == *other || (other.ends_with('/') && key.starts_with(other)))
            {
                continue;
            }
            let plain = match (encryption::is_unreadable(&stored.value), &encryption) {
                (false, _) => Ok(stored.value.clone()),
                (true, Some(encryption)) => encryption.open(&stored.key, &stored.value).await,
                (true, None) => Err("there is no encryption configuration".to_owned()),
            };
            let plain = plain.map_err(|why| anyhow!("{ROOT}{key} cannot be decrypted: {why}"))?;
            let object = decode(&plain).with_context(|| format!("{ROOT}{key} is damaged"))?;
            let is_json = scan::type_meta(&plain).is_none();
            entries.insert(key.to_owned(), Entry { stored, object, is_json, is_edited: false });
        }
        anyhow::ensure!(entries.contains_key("namespaces/kube-system"), "it holds no cluster below {ROOT}");
        Ok(Objects { entries, revision: contents.revision, encryption, removed_images: BTreeSet::new() })
    }

    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// Their size in a store.
    pub fn bytes(&self) -> u64 {
        self.entries.values().map(|entry| (entry.stored.key.len() + entry.stored.value.len()) as u64).sum()
    }

    /// Null if there is none.
    pub fn get(&self, key: &str) -> &Value {
        static NONE: Value = Value::Null;
        self.entries.get(key).map_or(&NONE, |entry| &entry.object)
    }

    /// The objects whose keys start with `prefix`.
    pub fn below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Value> {
        let from = self.entries.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.take_while(move |(key, _)| key.starts_with(prefix)).map(|(_, entry)| &entry.object)
    }

    /// All objects, with their keys.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.entries.iter().map(|(key, entry)| (key.as_str(), &entry.object))
    }

    pub fn edit(&mut self, prefix: &str, mut change: impl FnMut(&mut Value)) {
        let from = self.entries.range_mut::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        for (_, entry) in from.take_while(|(key, _)| key.starts_with(prefix)) {
            if !entry.object.is_null() {
                let before = entry.object.clone();
                change(&mut entry.object);
                entry.is_edited |= entry.object != before;
            }
        }
    }

    /// Removes objects with all that they own, and returns how many have gone. The garbage collector would be too
    /// late: the node would start their pods. Claims, volumes and namespaces always stay.
    pub fn remove(&mut self, is_unwanted: impl Fn(&str, &Value) -> bool) -> usize {
        let before = self.entries.len();
        let (mut owners, mut services) = (BTreeSet::new(), BTreeSet::new());
        let mut keys = self.keys_where(is_unwanted);
        while !keys.is_empty() {
            for (key, Entry { object, .. }) in keys.iter().filter_map(|key| self.entries.remove_entry(key)) {
                owners.extend(object["metadata"]["uid"].as_str().map(str::to_owned));
                services.extend(key.strip_prefix("services/specs/").map(str::to_owned));
                self.removed_images.extend(images_of(&object).map(str::to_owned));
            }
            keys = self.keys_where(|key, object| {
                let service = match key.strip_prefix("services/endpoints/") {
                    Some(service) => Some(service.to_owned()),
                    None => key.starts_with("ipaddresses/").then(|| {
                        let parent = &object["spec"]["parentRef"];
                        format!("{}/{}", text(&parent["namespace"]), text(&parent["name"]))
                    }),
                };
                let mut references = items(&object["metadata"]["ownerReferences"]).peekable();
                service.is_some_and(|service| services.contains(&service))
                    || (references.peek().is_some() && references.all(|it| owners.contains(text(&it["uid"]))))
            });
        }
        before - self.entries.len()
    }

    fn keys_where(&self, is_unwanted: impl Fn(&str, &Value) -> bool) -> Vec<String> {
        let holds_data = |key: &str| key.starts_with("persistentvolume") || key.starts_with("namespaces/");
        let unwanted =
            self.entries.iter().filter(|(key, entry)| !holds_data(key) && is_unwanted(key, &entry.object));
        unwanted.map(|(key, _)| key.clone()).collect()
    }

    /// The images that only removed pods have used.
    pub fn obsolete_images(&self) -> BTreeSet<String> {
        let mut images = self.removed_images.clone();
        for image in self.below("pods/").flat_map(images_of) {
            images.remove(image);
        }
        images
    }

    /// The keys of the new store. Edited objects get the resourceVersion `revision`, and all that expire one lease.
    pub fn into_keys(self, revision: i64) -> Result<Vec<KeyValue>> {
        let encryption = self.encryption;
        let convert = |(key, Entry { mut stored, object, is_json, is_edited }): (String, Entry)| {
            stored.lease = i64::from(stored.lease != 0);
            if is_edited {
                let (api_version, kind) = (text(&object["apiVersion"]), text(&object["kind"]));
                let mut value = match type_of(api_version, kind).filter(|_| !is_json) {
                    Some(ty) => codec::encode(ty, api_version, kind, &object),
                    None => Ok(Bytes::from(object.to_string())),
                };
                if let Some(encryption) = &encryption {
                    value = value.and_then(|plain| encryption.seal(&stored.key, plain));
                }
                stored.value = value.map_err(|why| anyhow!("encoding {ROOT}{key}: {why}"))?;
                stored.mod_revision = revision;
            }
            Ok(stored)
        };
        self.entries.into_iter().map(convert).collect()
    }

    /// Objects for a test, from YAML that maps keys to them.
    #[cfg(test)]
    pub fn of_yaml(yaml: &str) -> Objects {
        let all = apimachinery::codec::yaml::parse(yaml.as_bytes()).unwrap().0;
        let entry = |(key, object): (&str, &Value)| {
            let stored = KeyValue::default();
            (key.to_owned(), Entry { stored, object: object.clone(), is_json: true, is_edited: false })
        };
        let entries = fields(&all).map(entry).collect();
        Objects { entries, revision: 1, encryption: None, removed_images: BTreeSet::new() }
    }

    #[cfg(test)]
    pub fn keys(&self) -> Vec<&str> {
        self.entries.keys().map(String::as_str).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &str = r#"{"kind": "EncryptionConfiguration", "apiVersion": "apiserver.config.k8s.io/v1",
        "resources": [{"resources": ["secrets"], "providers": [
            {"aescbc": {"keys": [{"name": "aescbckey", "secret": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="}]}}]}]}"#;

    async fn read(key: &'static str, value: Bytes, keys: Option<&str>) -> Result<Objects> {
        let pairs = [
            ("/registry/namespaces/kube-system", "{}".into()),
            ("/registry/health", "?".into()),
            (key, value),
        ];
        let stored =
            |(key, value): (&'static str, Bytes)| KeyValue { key: key.into(), value, ..Default::default() };
        Objects::read(Contents { keys: pairs.map(stored).into(), revision: 7 }, keys).await
    }

    #[tokio::test]
    async fn an_edited_object_is_encrypted_again_and_an_unreadable_one_is_refused() {
        const KEY: &str = "/registry/secrets/a/b";
        let sealed =
            start_encryption(KEYS).await.unwrap().seal(KEY.as_bytes(), r#"{"type": "a"}"#.into()).unwrap();
        let mut objects = read(KEY, sealed.clone(), Some(KEYS)).await.unwrap();
        objects.edit("secrets/", |secret| secret["type"] = "b".into());
        let edited = objects.into_keys(9).unwrap().pop().unwrap();
        assert!(edited.value.starts_with(b"k8s:enc:aescbc:v1:aescbckey:") && edited.mod_revision == 9);
        assert_eq!(read(KEY, edited.value, Some(KEYS)).await.unwrap().get("secrets/a/b")["type"], "b");

        for (value, keys, expected) in [
            (sealed.clone(), None, "cannot be decrypted"),
            (sealed, Some(&*KEYS.replace("aescbckey", "other")), "cannot be decrypted"),
            ("{\"type".into(), None, "is damaged"),
            ("k8s\0\n\x0c\n\x02v1\x12\x06Secret\x12\x20\n".into(), None, "is damaged"),
        ] {
            let error = read(KEY, value, keys).await.err().unwrap().to_string();
            assert!(error.starts_with(KEY) && error.contains(expected), "{error}");
        }
    }

    #[test]
    fn removal_takes_what_is_owned_but_no_data() {
        let mut objects = Objects::of_yaml(
            "
            deployments/a/x: {metadata: {uid: d}}
            replicasets/a/x: {metadata: {uid: r, ownerReferences: [{uid: d}]}}
            pods/a/x: {metadata: {ownerReferences: [{uid: r}]}, spec: {containers: [{image: old}, {image: both}]}}
            pods/a/shared: {metadata: {ownerReferences: [{uid: r}, {uid: o}]}, spec: {containers: [{image: both}]}}
            persistentvolumeclaims/a/x: {metadata: {ownerReferences: [{uid: d}]}}
            services/specs/a/x: {}
            services/endpoints/a/x: {}
            ipaddresses/10.43.0.10: {spec: {parentRef: {namespace: a, name: x}}}
            ",
        );
        assert_eq!(objects.remove(|key, _| ["deployments/a/x", "services/specs/a/x"].contains(&key)), 6);
        assert_eq!(objects.keys(), ["persistentvolumeclaims/a/x", "pods/a/shared"]);
        assert_eq!(objects.obsolete_images(), ["old".to_owned()].into());
    }
}
