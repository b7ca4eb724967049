//! The pods of one node. Each starts at once and runs until it is deleted, with the kubelet's requests: a status
//! patch when it runs, another when it has stopped, and its final deletion.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use anyhow::Result;
use api::core::v1::{Pod, PodSpec, PodStatus};
use api::meta::v1::ObjectMeta;
use hollow::lifecycle::{self, Placement, Step};
use hollow::{Behaviour, Script};
use http::Method;
use serde::{Deserialize, Serialize};
use tree::{Value, json};

use super::calls::{Metadata, Request, decode};
use super::kubelet::{Conditions, Kubelet, now_in_seconds};
use super::watch::{Event, Watch};

/// Pods get the addresses of this /10 in turn.
const FIRST_POD_IP: Ipv4Addr = Ipv4Addr::new(100, 64, 0, 1);

struct RunningPod {
    is_stopped: bool,
    /// Whether the current list has had it.
    is_listed: bool,
}

/// A pod without its metadata, of which the managed fields are costly to decode.
#[derive(Deserialize)]
struct PodBody {
    spec: PodSpec,
    status: PodStatus,
}

#[derive(Deserialize)]
struct PodConditions {
    status: Conditions,
}

#[derive(Serialize)]
struct StatusPatch {
    metadata: Value,
    status: PodStatus,
}

/// As the kubelet's status manager, it sends one request at a time.
pub async fn run(kubelet: Arc<Kubelet>, mut watch: Watch) {
    let statistics = &kubelet.client.context().statistics;
    let mut pods = BTreeMap::<String, RunningPod>::new();
    loop {
        match watch.next().await {
            Event::Put(metadata, object) => {
                let is_deleted = metadata.deletion_timestamp.is_some();
                let state = RunningPod { is_stopped: is_deleted, is_listed: true };
                let previous = pods.insert(metadata.uid.clone(), state);
                let is_new = previous.is_none();
                if previous.is_none_or(|previous| previous.is_stopped != is_deleted) {
                    // Boxed, since every node would pay for its size all the time.
                    kubelet.report(Box::pin(sync(&kubelet, metadata, &object)).await);
                }
                statistics.progress().started_pods += usize::from(is_new);
            }
            Event::Deleted(metadata, object) => {
                if decode(&object).is_ok_and(|pod: PodConditions| pod.status.is_true("DisruptionTarget")) {
                    statistics.record_evicted_pod();
                }
                statistics.progress().removed_pods += usize::from(pods.remove(&metadata.uid).is_some());
            }
            Event::Listing => pods.values_mut().for_each(|pod| pod.is_listed = false),
            Event::Listed => {
                statistics.progress().removed_pods += pods.extract_if(.., |_, pod| !pod.is_listed).count();
            }
        }
    }
}

async fn sync(kubelet: &Kubelet, metadata: Metadata, object: &[u8]) -> Result<()> {
    let Metadata { name, namespace, uid, generation, deletion_timestamp, .. } = metadata;
    let PodBody { spec, status } = decode(object)?;
    let metadata =
        ObjectMeta { uid: Some(uid.clone()), generation, deletion_timestamp, ..ObjectMeta::default() };
    let pod = Pod { metadata, spec: Some(spec), status: Some(status) };
    let placement = Placement { node_ips: &[kubelet.ip()], pod_ips: &[next_pod_ip(kubelet)] };
    let plan = lifecycle::plan(&pod, &Script::new(Behaviour::Run), &placement, now_in_seconds());
    let (client, path) = (&kubelet.client, format!("/api/v1/namespaces/{namespace}/pods/{name}"));
    if let Some(status) = plan.status {
        let patch = StatusPatch { metadata: json!({"uid": uid}), status };
        client
            .call("PATCH pods/status", Request::json(Method::PATCH, format!("{path}/status"), &patch)?)
            .await?;
    }
    if plan.step == Some(Step::Stop) {
        let options = client::with_grace(client::with_uid(Default::default(), &uid), 0);
        client.call("DELETE pods", Request::json(Method::DELETE, path, &options)?).await?;
    }
    Ok(())
}

fn next_pod_ip(kubelet: &Kubelet) -> IpAddr {
    let mut progress = kubelet.client.context().statistics.progress();
    progress.pod_ips += 1;
    Ipv4Addr::from_bits(FIRST_POD_IP.to_bits() + progress.pod_ips).into()
}
