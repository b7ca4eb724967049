//! The volumes that are stored on one node each, with the state of that node and their use.

use std::time::Duration;

use anyhow::{Context, Result};
use api::core::v1::{Node, PersistentVolume, PersistentVolumeStatus};
use client::{Client, ListParams};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kinds::volume_binding::{PROVISIONED_BY, annotation, capacity, reachable_from};
use kubelet::local_path::PROVISIONER;
use kubelet::local_path::usage::Usage;
use ordered::StableSort;
use serde::Serialize;

/// Longer than a kubelet walks a volume.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(30);
/// How many volumes are measured at once.
const CONCURRENT_REQUESTS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum State {
    /// Its node is Ready.
    Available,
    /// It uses more than its size.
    OverSize,
    /// Its node does not have its directory.
    Missing,
    /// Its node is Ready, but has not measured it.
    Unknown,
    NodeDown,
    NodeRemoved,
    /// A move has deleted its PersistentVolume, and has not created the new one yet.
    Moving,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LocalVolume {
    /// `NAMESPACE/NAME`; `None` unless it is bound.
    pub claim: Option<String>,
    /// The PersistentVolume's.
    pub name: String,
    pub node: String,
    pub path: String,
    pub size_bytes: u64,
    /// Whether the provisioner has created it. Only such volumes are measured and moved.
    pub is_local_path: bool,
    pub state: State,
    #[serde(flatten)]
    pub usage: Option<Usage>,
    /// Why the state is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The value of the only requirement of a volume's node affinity.
fn required_node(volume: &PersistentVolume) -> Option<&String> {
    let terms = &volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?.node_selector_terms;
    let [term] = terms.as_slice() else { return None };
    let hostname = term
        .match_expressions
        .iter()
        .flatten()
        .find(|it| it.key == "kubernetes.io/hostname" && it.operator == "In");
    hostname?.values.as_ref().filter(|values| values.len() == 1)?.first()
}

/// `None` for a volume that is not on the disk of one node.
fn describe(volume: &PersistentVolume, nodes: &[Node]) -> Option<LocalVolume> {
    let spec = volume.spec.as_ref()?;
    let path = spec.local.as_ref().map(|it| &it.path).or(spec.host_path.as_ref().map(|it| &it.path))?;
    spec.node_affinity.as_ref()?;
    let mut holders = nodes.iter().filter(|node| reachable_from(volume, node.metadata.labels.as_ref()));
    let (node, state) = match (holders.next(), holders.next()) {
        (None, _) => (required_node(volume)?.clone(), State::NodeRemoved),
        (Some(node), None) => {
            let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
            let is_ready = conditions.any(|it| it.type_ == "Ready" && it.status == "True");
            (node.metadata.name.clone()?, if is_ready { State::Available } else { State::NodeDown })
        }
        (Some(_), Some(_)) => return None,
    };
    let is_bound = volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound");
    let claim = spec.claim_ref.as_ref().filter(|_| is_bound);
    Some(LocalVolume {
        claim: claim
            .and_then(|claim| Some(format!("{}/{}", claim.namespace.as_ref()?, claim.name.as_ref()?))),
        name: volume.metadata.name.clone()?,
        node,
        path: path.clone(),
        size_bytes: capacity(volume).value().try_into().unwrap_or(0),
        is_local_path: annotation(&volume.metadata, PROVISIONED_BY) == Some(PROVISIONER),
        state,
        usage: None,
        error: None,
    })
}

/// Sorted by claim, and not measured.
pub async fn list(client: &Client) -> Result<Vec<LocalVolume>> {
    let all = ListParams::default();
    let volumes = client.list::<PersistentVolume>("", &all).await.context("listing volumes")?.items;
    let nodes = client.list::<Node>("", &all).await.context("listing nodes")?.items;
    let mut found = Vec::from_iter(volumes.iter().filter_map(|volume| describe(volume, &nodes)));
    for mut volume in crate::detached_volumes(client).await? {
        volume.status = Some(PersistentVolumeStatus { phase: Some("Bound".into()), ..Default::default() });
        let detached = describe(&volume, &nodes).filter(|it| found.iter().all(|other| other.name != it.name));
        found.extend(detached.map(|it| LocalVolume { state: State::Moving, ..it }));
    }
    found.stable_sort_by(|a, b| (&a.claim, &a.name).cmp(&(&b.claim, &b.name)));
    Ok(found)
}

impl LocalVolume {
    fn set_usage(&mut self, result: Result<Option<Usage>, String>) {
        self.state = match &result {
            Ok(Some(usage)) if usage.used_bytes > self.size_bytes && !usage.is_enforced => State::OverSize,
            Ok(Some(_)) => State::Available,
            Ok(None) => State::Missing,
            Err(_) => State::Unknown,
        };
        (self.usage, self.error) = (result.clone().ok().flatten(), result.err());
    }
}

/// Asks the kubelets of the nodes that are Ready.
pub async fn measure(client: &Client, volumes: &mut [LocalVolume]) {
    let is_measured =
        |index: &usize| volumes[*index].is_local_path && volumes[*index].state == State::Available;
    let (mut waiting, mut requests) =
        (Vec::from_iter((0..volumes.len()).filter(is_measured)), FuturesUnordered::new());
    loop {
        while requests.len() < CONCURRENT_REQUESTS
            && let Some(index) = waiting.pop()
        {
            let (client, volume) = (client.clone(), volumes[index].clone());
            requests.push(async move {
                (index, tokio::time::timeout(MEASURE_TIMEOUT, ask(&client, &volume)).await)
            });
        }
        let Some(finished) = requests.next().await else { return };
        match finished {
            (index, Ok(response)) => volumes[index].set_usage(response.map_err(|error| error.chain())),
            // A node that has just died is still Ready. Its other volumes would wait as long.
            (index, Err(_)) => {
                let node = volumes[index].node.clone();
                let others = Vec::from_iter(waiting.extract_if(.., |other| volumes[*other].node == node));
                for index in others.into_iter().chain([index]) {
                    volumes[index].set_usage(Err(format!("no response within {MEASURE_TIMEOUT:?}")));
                }
            }
        }
    }
}

async fn ask(client: &Client, volume: &LocalVolume) -> client::Result<Option<Usage>> {
    let path = ["api", "v1", "nodes", &volume.node, "proxy", "stats", "volumes", &volume.name];
    client.get_under(&path, &[("path", &volume.path)]).await
}

#[cfg(test)]
mod tests {
    use tree::{Value, json};

    use super::*;

    fn volume(source: Value, key: &str, value: &str) -> PersistentVolume {
        let mut spec = source;
        spec["claimRef"] = json!({"namespace": "shop", "name": "db"});
        spec["capacity"] = json!({"storage": "1Ki"});
        let term = json!({"matchExpressions": [{"key": key, "operator": "In", "values": [value]}]});
        spec["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [term]}});
        tree::from_value(json!({"metadata": {"name": "v"}, "spec": spec, "status": {"phase": "Bound"}}))
            .unwrap()
    }

    #[test]
    fn a_volume_has_the_state_of_its_node_and_of_its_use() {
        const HOST: &str = "kubernetes.io/hostname";
        let nodes: [Node; 2] = [("a", "True"), ("b", "Unknown")].map(|(name, ready)| {
            let metadata = json!({"name": name, "labels": {HOST: name, "disk": name, "zone": "z"}});
            tree::from_value(
                json!({"metadata": metadata, "status": {"conditions": [{"type": "Ready", "status": ready}]}}),
            )
            .unwrap()
        });
        let local = || json!({"local": {"path": "/v"}});
        for (volume, expected) in [
            (volume(local(), HOST, "a"), Some(("a", State::Available))),
            (volume(local(), "disk", "b"), Some(("b", State::NodeDown))),
            (volume(json!({"hostPath": {"path": "/v"}}), HOST, "c"), Some(("c", State::NodeRemoved))),
            (volume(local(), "zone", "z"), None),
            (volume(json!({"csi": {"driver": "d", "volumeHandle": "h"}}), HOST, "a"), None),
        ] {
            let found = describe(&volume, &nodes);
            assert_eq!(found.as_ref().map(|it| (it.node.as_str(), it.state)), expected, "{volume:?}");
        }
        let mut found = describe(&volume(local(), HOST, "a"), &nodes).unwrap();
        let using = |used_bytes| Ok(Some(Usage { used_bytes, ..Usage::default() }));
        for (result, expected) in [
            (using(1024), State::Available),
            (using(1025), State::OverSize),
            (Ok(None), State::Missing),
            (Err("refused".to_owned()), State::Unknown),
        ] {
            found.set_usage(result);
            assert_eq!(found.state, expected);
        }
    }
}
