//! Tests of CSI volumes that are mounted with an SELinux label. The driver only records its calls, so they run
//! without SELinux.

use std::sync::{Arc, Mutex};

use plugin_api::csi::node_server::{self, NodeServer};
use plugin_api::csi::volume_capability::AccessType;
use plugin_api::csi::{self, node_service_capability as capability};
use plugin_api::registration::registration_server::{Registration, RegistrationServer};
use plugin_api::registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use tree::{Value, json};

use crate::node::{self, Node};
use crate::{WAIT, shell, until_event, until_ready};

const DRIVER: &str = "labels.example.com";
const FILE_LABEL: &str = "system_u:object_r:container_file_t:s0";

type Reply<T> = Result<Response<T>, Status>;

#[derive(Clone)]
struct Driver {
    endpoint: String,
    /// Each with its mount flags.
    calls: Arc<Mutex<Vec<String>>>,
}

impl Driver {
    fn record<T: Default>(&self, call: &str, capability: Option<csi::VolumeCapability>) -> Reply<T> {
        let flags = match capability.and_then(|it| it.access_type) {
            Some(AccessType::Mount(mount)) => mount.mount_flags,
            _ => Vec::new(),
        };
        self.calls.lock().unwrap().push([vec![call.to_owned()], flags].concat().join(" "));
        Ok(Response::new(T::default()))
    }

    /// Waits for exactly these calls, and forgets them.
    async fn expect(&self, node: &Node, calls: &[&str]) {
        node.api
            .until(&calls.join(", "), |_| (self.calls.lock().unwrap().len() >= calls.len()).then_some(()))
            .await;
        assert_eq!(std::mem::take(&mut *self.calls.lock().unwrap()), calls);
    }
}

#[tonic::async_trait]
impl Registration for Driver {
    async fn get_info(&self, _: Request<InfoRequest>) -> Reply<PluginInfo> {
        Ok(Response::new(PluginInfo {
            r#type: "CSIPlugin".into(),
            name: DRIVER.into(),
            endpoint: self.endpoint.clone(),
            supported_versions: vec!["1.0.0".into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        status: Request<RegistrationStatus>,
    ) -> Reply<RegistrationStatusResponse> {
        // A test that fails prints this.
        eprintln!("{:?}", status.get_ref());
        Ok(Response::new(Default::default()))
    }
}

#[tonic::async_trait]
impl node_server::Node for Driver {
    async fn node_get_info(&self, _: Request<csi::NodeGetInfoRequest>) -> Reply<csi::NodeGetInfoResponse> {
        Ok(Response::new(csi::NodeGetInfoResponse { node_id: "node".into(), ..Default::default() }))
    }

    async fn node_get_capabilities(
        &self,
        _: Request<csi::NodeGetCapabilitiesRequest>,
    ) -> Reply<csi::NodeGetCapabilitiesResponse> {
        let rpc = capability::Rpc { r#type: capability::rpc::Type::StageUnstageVolume.into() };
        let capabilities = vec![csi::NodeServiceCapability { rpc: Some(rpc) }];
        Ok(Response::new(csi::NodeGetCapabilitiesResponse { capabilities }))
    }

    async fn node_stage_volume(
        &self,
        request: Request<csi::NodeStageVolumeRequest>,
    ) -> Reply<csi::NodeStageVolumeResponse> {
        self.record("stage", request.into_inner().volume_capability)
    }

    async fn node_publish_volume(
        &self,
        request: Request<csi::NodePublishVolumeRequest>,
    ) -> Reply<csi::NodePublishVolumeResponse> {
        std::fs::create_dir_all(&request.get_ref().target_path)?;
        self.record("publish", request.into_inner().volume_capability)
    }

    async fn node_unpublish_volume(
        &self,
        _: Request<csi::NodeUnpublishVolumeRequest>,
    ) -> Reply<csi::NodeUnpublishVolumeResponse> {
        self.record("unpublish", None)
    }

    async fn node_unstage_volume(
        &self,
        _: Request<csi::NodeUnstageVolumeRequest>,
    ) -> Reply<csi::NodeUnstageVolumeResponse> {
        self.record("unstage", None)
    }
}

/// A node with a driver, and the claim `c` of one of its volumes.
async fn start(name: &str, gates: &str) -> (Node, Driver) {
    let mut node = Node::start(name).await;
    node.stop_kubelet().await;
    node.config.container_file_label = linux::selinux::Label::parse(FILE_LABEL);
    node.config.gates = ::api::feature_gates::Gates::parse(gates).unwrap();
    let settings =
        json!({"attachRequired": false, "seLinuxMount": true, "volumeLifecycleModes": ["Persistent"]});
    node.api.put(
        "apis/storage.k8s.io/v1",
        "csidrivers",
        json!({"metadata": {"name": DRIVER}, "spec": settings}),
    );
    let claim = json!({"metadata": {"name": "c", "namespace": "default", "uid": "u"}, "spec": {"volumeName": "v"},
        "status": {"phase": "Bound"}});
    node.api.put("api/v1", "persistentvolumeclaims", claim);
    let volume = json!({"metadata": {"name": "v"}, "spec": {"csi": {"driver": DRIVER, "volumeHandle": "h"},
        "accessModes": ["ReadWriteMany"], "mountOptions": ["noatime"], "claimRef": {"uid": "u"}}});
    node.api.put("api/v1", "persistentvolumes", volume);
    let socket = node.config.root_dir.join("plugins_registry/driver.sock");
    std::fs::create_dir_all(socket.parent().unwrap()).unwrap();
    let driver = Driver { endpoint: socket.to_string_lossy().into_owned(), calls: Arc::default() };
    let router = unix_grpc::Router::default()
        .with(RegistrationServer::new(driver.clone()))
        .with(NodeServer::new(driver.clone()));
    tokio::spawn(unix_grpc::serve(unix_grpc::bind(&socket).unwrap(), router, CancellationToken::new()));
    node.start_kubelet().await;
    (node, driver)
}

fn create(node: &Node, name: &str, level: &str, policy: Value) {
    let mut waits = shell(WAIT);
    waits["volumeMounts"] = json!([{"name": "d", "mountPath": "/d"}]);
    let context = json!({"seLinuxOptions": {"level": level}, "seLinuxChangePolicy": policy});
    let volumes = json!([{"name": "d", "persistentVolumeClaim": {"claimName": "c"}}]);
    node.create(name, json!({"securityContext": context, "containers": [waits], "volumes": volumes}));
}

fn labelled(call: &str, categories: &str) -> String {
    format!("{call} noatime context=\"{FILE_LABEL}:{categories}\"")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_is_mounted_with_one_label_at_a_time() {
    if !node::possible() {
        return;
    }
    let (mut node, driver) = start("labels", "").await;
    let (stage, publish) = (labelled("stage", "c1,c2"), labelled("publish", "c1,c2"));
    create(&node, "first", "s0:c1,c2", Value::Null);
    until_ready(&node, "first").await;
    driver.expect(&node, &[&stage, &publish]).await;

    // A new kubelet knows the label from its records.
    node.stop_kubelet().await;
    create(&node, "other", "s0:c3", Value::Null);
    node.start_kubelet().await;
    until_event(&node, "other", "FailedMount", "conflicting SELinux labels").await;
    driver.expect(&node, &[&stage, &publish]).await;
    node.api.delete_pod("first", 1);
    until_ready(&node, "other").await;
    driver
        .expect(&node, &["unpublish", "unstage", &labelled("stage", "c3"), &labelled("publish", "c3")])
        .await;

    create(&node, "same", "s0:c3", json!("MountOption"));
    driver.expect(&node, &[&labelled("publish", "c3")]).await;
    create(&node, "recursive", "s0:c3", json!("Recursive"));
    until_event(&node, "recursive", "FailedMount", "conflicting SELinux labels").await;
    node.api.delete_pod("same", 1);
    node.api.delete_pod("other", 1);
    driver.expect(&node, &["unpublish", "unpublish", "unstage", "stage noatime", "publish noatime"]).await;
    until_ready(&node, "recursive").await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_go_on_sharing_a_volume_that_was_mounted_before_the_gate_was_on() {
    if !node::possible() {
        return;
    }
    let (mut node, driver) = start("upgraded", "SELinuxMount=false").await;
    create(&node, "old", "s0:c1", Value::Null);
    until_ready(&node, "old").await;
    driver.expect(&node, &["stage noatime", "publish noatime"]).await;
    node.stop_kubelet().await;
    node.config.gates = Default::default();
    node.start_kubelet().await;
    driver.expect(&node, &["stage noatime", "publish noatime"]).await;
    create(&node, "new", "s0:c1", Value::Null);
    until_ready(&node, "new").await;
    driver.expect(&node, &["publish noatime"]).await;
    let page = crate::https(node.address, "/metrics".into(), "good".into()).await.1;
    let labels =
        format!("operation_name=\"overall_volume_mount\",plugin_name=\"kubernetes.io/csi:{DRIVER}\"");
    assert!(page.contains(&format!("volume_operation_total_seconds_count{{{labels}}} 2\n")), "{page}");
    node.end().await;
}
