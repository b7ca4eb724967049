//! Publishes what a driver says about this node: in the CSINode, in the Node's topology labels, and in the
//! node ID annotation that older attachers read.

use std::collections::BTreeMap;
use std::time::Duration;

use api::core::v1::Node;
use api::meta::v1::{DeleteOptions, ObjectMeta, OwnerReference};
use api::storage::v1::{CSINode, CSINodeDriver, CSINodeSpec, VolumeNodeResources};
use apimachinery::names;
use client::{Client, Patch};
use plugin_api::csi::NodeGetInfoResponse;
use tree::{Value, json};

use crate::context::Context;

const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";
/// The API's limit.
const MAX_NODE_ID_BYTES: usize = 256;
const MAX_TOPOLOGY_KEYS: usize = 64;
/// The pauses between attempts. On a new node, a driver may register before the Node exists.
const RETRY_MILLIS: [u64; 5] = [10, 50, 250, 1000, 3000];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfo {
    node_id: String,
    max_volumes: Option<i32>,
    topology: BTreeMap<String, String>,
}

enum WriteError {
    Api(client::Error),
    Rejection(String),
}

impl From<client::Error> for WriteError {
    fn from(error: client::Error) -> WriteError {
        WriteError::Api(error)
    }
}

impl NodeInfo {
    pub fn of(reply: NodeGetInfoResponse) -> Result<NodeInfo, String> {
        let topology = reply.accessible_topology.unwrap_or_default().segments;
        let is_label = |(key, value): (&String, &String)| {
            names::is_qualified_name(key).is_empty() && names::is_label_value(value).is_empty()
        };
        if !(1..=MAX_NODE_ID_BYTES).contains(&reply.node_id.len()) {
            return Err(format!("the driver's node ID must have 1 to {MAX_NODE_ID_BYTES} bytes"));
        }
        if topology.len() > MAX_TOPOLOGY_KEYS || !topology.iter().all(is_label) {
            return Err(format!(
                "the driver's topology must consist of at most {MAX_TOPOLOGY_KEYS} valid labels"
            ));
        }
        let limit = reply.max_volumes_per_node;
        let max_volumes = (limit > 0).then(|| i32::try_from(limit).unwrap_or(i32::MAX));
        Ok(NodeInfo { node_id: reply.node_id, max_volumes, topology })
    }

    fn entry(&self, driver: &str) -> CSINodeDriver {
        CSINodeDriver {
            name: driver.to_owned(),
            node_id: self.node_id.clone(),
            allocatable: self.max_volumes.map(|count| VolumeNodeResources { count: Some(count) }),
            topology_keys: (!self.topology.is_empty()).then(|| self.topology.keys().cloned().collect()),
        }
    }
}

/// The merge patch for the Node, if it needs one. As upstream, labels stay when their driver goes.
fn node_patch(node: &Node, driver: &str, info: Option<&NodeInfo>) -> Result<Option<Value>, String> {
    let mut labels = BTreeMap::new();
    for (key, value) in info.iter().flat_map(|info| &info.topology) {
        match node.metadata.labels.as_ref().and_then(|all| all.get(key)) {
            None => _ = labels.insert(key, value),
            Some(there) if there == value => {}
            Some(there) => {
                return Err(format!(
                    "detected topology value collision: driver reported {key:?}:{value:?} but existing label is \
                     {key:?}:{there:?}"
                ));
            }
        }
    }
    let annotation = kinds::volume_binding::annotation(&node.metadata, NODE_IDS).filter(|it| !it.is_empty());
    let before: BTreeMap<String, String> = serde_json::from_str(annotation.unwrap_or("{}"))
        .map_err(|error| format!("the node's annotation {NODE_IDS} is invalid: {error}"))?;
    let mut ids = before.clone();
    ids.remove(driver);
    ids.extend(info.map(|info| (driver.to_owned(), info.node_id.clone())));
    if ids == before && labels.is_empty() {
        return Ok(None);
    }
    let annotations = ordered::btree_map([(NODE_IDS, (!ids.is_empty()).then(|| json!(ids).to_string()))]);
    let version = &node.metadata.resource_version;
    Ok(Some(json!({"metadata": {"resourceVersion": version, "labels": labels, "annotations": annotations}})))
}

/// The lists to write to the CSINode, in order. Only an entry's limit is mutable, so an entry that differs
/// otherwise is removed first.
fn driver_lists(
    there: &[CSINodeDriver],
    driver: &str,
    entry: Option<CSINodeDriver>,
) -> Vec<Vec<CSINodeDriver>> {
    let old = there.iter().find(|it| it.name == driver);
    if old == entry.as_ref() {
        return Vec::new();
    }
    let others: Vec<_> = there.iter().filter(|it| it.name != driver).cloned().collect();
    let Some(entry) = entry else { return vec![others] };
    let is_replaced =
        old.is_some_and(|old| (&old.node_id, &old.topology_keys) != (&entry.node_id, &entry.topology_keys));
    let with_entry = others.iter().cloned().chain([entry]).collect();
    if is_replaced { vec![others, with_entry] } else { vec![with_entry] }
}

/// Adds or updates a driver, or removes it if `info` is `None`.
pub async fn write(context: &Context, driver: &str, info: Option<&NodeInfo>) -> Result<(), String> {
    let mut pauses = RETRY_MILLIS.into_iter();
    loop {
        match try_write(&context.client, &context.config.node_name, driver, info).await {
            Ok(()) => return Ok(()),
            Err(WriteError::Rejection(why)) => return Err(why),
            Err(WriteError::Api(error)) => match pauses.next() {
                Some(pause) if !error.is_invalid() => tokio::time::sleep(Duration::from_millis(pause)).await,
                _ => return Err(format!("updating the Node and the CSINode: {}", error.chain())),
            },
        }
    }
}

async fn try_write(
    client: &Client,
    name: &str,
    driver: &str,
    info: Option<&NodeInfo>,
) -> Result<(), WriteError> {
    let node: Node = client.get("", name).await?;
    if let Some(patch) = node_patch(&node, driver, info).map_err(WriteError::Rejection)? {
        client.patch::<Node>("", name, &Patch::Merge(patch)).await?;
    }
    let entry = info.map(|info| info.entry(driver));
    let mut object = get_or_create(client, node).await?;
    for drivers in driver_lists(&object.spec.drivers, driver, entry) {
        object.spec.drivers = drivers;
        object = client.update(&object).await?;
    }
    Ok(())
}

/// Creates the CSINode if it is missing, without drivers.
pub async fn initialize(client: &Client, name: &str) -> Result<(), client::Error> {
    get_or_create(client, client.get("", name).await?).await.map(drop)
}

async fn get_or_create(client: &Client, node: Node) -> Result<CSINode, client::Error> {
    let (name, uid) = (node.metadata.name.unwrap_or_default(), node.metadata.uid.unwrap_or_default());
    match client.get::<CSINode>("", &name).await {
        Ok(found) if found.metadata.owner_references.iter().flatten().any(|it| it.uid == uid) => {
            return Ok(found);
        }
        // It belongs to an earlier Node of this name, and would be garbage-collected with our entries.
        Ok(_) => client.delete::<CSINode>("", &name, &DeleteOptions::default()).await?,
        Err(error) if error.is_not_found() => {}
        Err(error) => return Err(error),
    }
    let (api_version, kind) = ("v1".into(), "Node".into());
    let owner = OwnerReference { api_version, kind, name: name.clone(), uid, ..Default::default() };
    let metadata = ObjectMeta { name: Some(name), owner_references: Some(vec![owner]), ..Default::default() };
    client.create(&CSINode { status: None, metadata, spec: CSINodeSpec::default() }).await
}

#[cfg(test)]
mod tests {
    use plugin_api::csi::Topology;

    use super::*;

    fn info(node_id: &str, max_volumes_per_node: i64, zone: &str) -> Result<NodeInfo, String> {
        let accessible_topology = Some(Topology { segments: [("zone".to_owned(), zone.to_owned())].into() });
        NodeInfo::of(NodeGetInfoResponse {
            node_id: node_id.into(),
            max_volumes_per_node,
            accessible_topology,
        })
    }

    #[test]
    fn replies_are_checked() {
        for (node_id, zone) in [("", "a"), (&*"i".repeat(257), "a"), ("i", "not a label")] {
            assert!(info(node_id, 0, zone).is_err(), "{node_id} {zone}");
        }
        let limits = [-1, 0, 5, i64::MAX].map(|limit| info("i", limit, "a").expect("valid").max_volumes);
        assert_eq!(limits, [None, None, Some(5), Some(i32::MAX)]);
    }

    #[test]
    fn the_node_keeps_other_drivers_and_its_labels() {
        let patch = |ids: &str, info: Option<&NodeInfo>| {
            let annotations = BTreeMap::from([(NODE_IDS, ids)]);
            let node = json!({"metadata": {"labels": {"zone": "a"}, "annotations": annotations}});
            let patch = node_patch(&tree::from_value(node).expect("a node"), "d", info)?;
            Ok::<_, String>(patch.map(|patch| patch["metadata"]["annotations"][NODE_IDS].clone()))
        };
        let (here, elsewhere) = (info("i", 0, "a").expect("valid"), info("i", 0, "b").expect("valid"));
        assert_eq!(patch(r#"{"e":"j"}"#, Some(&here)), Ok(Some(json!(r#"{"d":"i","e":"j"}"#))));
        assert_eq!(patch(r#"{"d":"i"}"#, Some(&here)), Ok(None));
        assert_eq!(patch(r#"{"d":"i"}"#, None), Ok(Some(json!(null))));
        assert!(patch("", Some(&elsewhere)).expect_err("another zone").contains("collision"));
    }

    #[test]
    fn an_entry_with_another_identity_is_removed_first() {
        let entry =
            |driver: &str, node_id: &str, limit: i64| info(node_id, limit, "a").expect("valid").entry(driver);
        let there = [entry("d", "i", 1), entry("e", "i", 1)];
        for (new, lengths) in [
            (Some(entry("d", "i", 1)), vec![]),
            (Some(entry("d", "i", 2)), vec![2]),
            (Some(entry("d", "j", 1)), vec![1, 2]),
            (None, vec![1]),
        ] {
            assert_eq!(Vec::from_iter(driver_lists(&there, "d", new).iter().map(Vec::len)), lengths);
        }
    }
}
