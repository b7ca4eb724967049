//! Tests of the pods API.

use std::time::Duration;

use plugin_api::pods::pods_client::PodsClient;
use plugin_api::pods::{EventType, GetPodRequest, ListPodsRequest, WatchPodsEvent, WatchPodsRequest};
use tonic::{Code, Streaming};
use tree::{Value, json};

use crate::node::{self, Node};
use crate::{WAIT, ready, shell, until_ready};

fn decode(message: &[u8]) -> Value {
    let id = ::api::object_type("", "v1", "Pod").unwrap();
    apimachinery::codec::protobuf::decode(::api::schema(), id, message).unwrap()
}

/// The next event other than a change for which `skips` holds.
async fn next(watch: &mut Streaming<WatchPodsEvent>, skips: impl Fn(&Value) -> bool) -> (EventType, String) {
    loop {
        let event = tokio::time::timeout(Duration::from_secs(60), watch.message()).await;
        let event = event.expect("an event").unwrap().unwrap();
        let pod = decode(&event.pod);
        if event.r#type() != EventType::Modified || !skips(&pod) {
            return (event.r#type(), pod["metadata"]["name"].as_str().unwrap_or_default().to_owned());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_lists_and_watches_pods_even_without_the_api_server() {
    if !node::possible() {
        return;
    }
    let mut node = Node::start("agent").await;
    node.create("a", json!({"containers": [shell(WAIT)]}));
    let pod_uid = until_ready(&node, "a").await["metadata"]["uid"].as_str().unwrap().to_owned();
    let socket = node.config.root_dir.join("pods-api/pods-api.sock");
    let mut client = PodsClient::new(unix_grpc::connect_lazy(&socket));
    let mut watch = client.watch_pods(WatchPodsRequest {}).await.unwrap().into_inner();
    assert_eq!(next(&mut watch, |_| false).await, (EventType::Added, "a".into()));
    assert_eq!(next(&mut watch, |_| false).await, (EventType::InitialSyncComplete, "".into()));

    node.api.set_down(true);
    node.create("b", json!({"containers": [shell(WAIT)]}));
    assert_eq!(next(&mut watch, |_| true).await, (EventType::Added, "b".into()));
    let is_other = |pod: &Value| pod["metadata"]["name"] != "b" || !ready(pod);
    assert_eq!(next(&mut watch, is_other).await, (EventType::Modified, "b".into()));
    assert!(!ready(&node.api.pod("b").unwrap()), "only the kubelet knows");
    let found = client.get_pod(GetPodRequest { pod_uid: pod_uid.clone() }).await.unwrap().into_inner();
    assert_eq!(decode(&found.pod)["spec"]["containers"][0]["image"], "localhost/busybox:1");

    node.api.forget_pod("a");
    assert_eq!(next(&mut watch, |_| true).await, (EventType::Deleted, "a".into()));
    assert_eq!(client.get_pod(GetPodRequest { pod_uid }).await.unwrap_err().code(), Code::NotFound);
    let listed = client.list_pods(ListPodsRequest {}).await.unwrap().into_inner().pods;
    assert_eq!(
        Vec::from_iter(listed.iter().map(|pod| decode(pod)["metadata"]["name"].clone())),
        [json!("b")]
    );

    // An empty list would say that the node has no pods.
    node.stop_kubelet().await;
    std::fs::remove_file(&socket).unwrap();
    node.start_kubelet().await;
    node.api.until("the socket", |_| std::os::unix::net::UnixStream::connect(&socket).ok()).await;
    let refused = PodsClient::new(unix_grpc::connect_lazy(&socket)).list_pods(ListPodsRequest {}).await;
    assert_eq!(refused.unwrap_err().code(), Code::FailedPrecondition);
    node.end().await;
}
