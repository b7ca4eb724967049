//! A CSI driver that serves directories and loop devices with bind mounts. It records its calls, checks their
//! order, and misbehaves on request.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use linux::mount::{self, Bind};
use plugin_api::csi::node_server::{Node, NodeServer};
use plugin_api::csi::node_service_capability::{Rpc, rpc::Type};
use plugin_api::csi::volume_capability::AccessType;
use plugin_api::csi::*;
use plugin_api::registration::registration_server::{Registration, RegistrationServer};
use plugin_api::registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};
use tokio::runtime::Runtime;
use tonic::{Code, Request, Response, Status};

use crate::cluster::eventually;

type Reply<T> = Result<Response<T>, Status>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Method {
    Stage,
    Publish,
    Expand,
    Unpublish,
    Unstage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Does nothing, and returns this error.
    Error(Code),
    /// Does nothing, and reports success.
    FalseSuccess,
    /// Does the work, and does not reply while the fault lasts.
    Silence,
    /// Does the work, and replies with an error of several MiB.
    HugeError,
}

#[derive(Debug, Clone, Default)]
pub struct Call {
    pub path: PathBuf,
    pub capability: Option<VolumeCapability>,
    /// The volume context, the publish context and the secrets.
    pub values: BTreeMap<String, String>,
    pub fault: Option<Fault>,
}

#[derive(Default)]
struct State {
    calls: BTreeMap<(Method, String), Vec<Call>>,
    faults: BTreeMap<(Method, String), Fault>,
    max_volumes: i64,
    /// Calls that the specification forbids.
    violations: Vec<String>,
}

#[derive(Clone)]
struct Service {
    name: String,
    endpoint: PathBuf,
    /// Has a directory, or a link to a device, for each volume.
    data: PathBuf,
    capabilities: Vec<Type>,
    state: Arc<Mutex<State>>,
}

pub struct Driver {
    service: Service,
    registration: PathBuf,
    runtime: Option<Runtime>,
}

fn is_mounted(path: &Path) -> bool {
    mount::is_mount_point(path).unwrap()
}

fn unmount(path: &Path) {
    if is_mounted(path) {
        mount::unmount(path).unwrap();
    }
}

fn is_block(capability: Option<&VolumeCapability>) -> bool {
    matches!(capability.and_then(|it| it.access_type.as_ref()), Some(AccessType::Block(_)))
}

impl Driver {
    pub fn start(name: &str, kubelet_root: &Path, data: &Path, capabilities: &[Type]) -> Driver {
        let service = Service {
            name: name.into(),
            endpoint: kubelet_root.join("plugins").join(name).join("csi.sock"),
            data: data.into(),
            capabilities: capabilities.into(),
            state: Arc::new(Mutex::new(State { max_volumes: 20, ..State::default() })),
        };
        let registration = kubelet_root.join(format!("plugins_registry/{name}-reg.sock"));
        let mut driver = Driver { service, registration, runtime: None };
        driver.serve();
        driver
    }

    pub fn serve(&mut self) {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (node, registration) =
            (NodeServer::new(self.service.clone()), RegistrationServer::new(self.service.clone()));
        for (socket, router) in [
            (&self.service.endpoint, unix_grpc::Router::default().with(node)),
            (&self.registration, unix_grpc::Router::default().with(registration)),
        ] {
            let _entered = runtime.enter();
            fs::create_dir_all(socket.parent().unwrap()).unwrap();
            runtime.spawn(unix_grpc::serve(unix_grpc::bind(socket).unwrap(), router, Default::default()));
        }
        self.runtime = Some(runtime);
    }

    /// Closes all connections, and leaves the sockets and mounts behind.
    pub fn crash(&mut self) {
        self.runtime = None;
    }

    pub fn deregister(&self) {
        fs::remove_file(&self.registration).unwrap();
    }

    pub fn set_fault(&self, method: Method, handle: &str, fault: Option<Fault>) {
        let (mut state, key) = (self.service.state(), (method, handle.to_owned()));
        match fault {
            Some(fault) => state.faults.insert(key, fault),
            None => state.faults.remove(&key),
        };
    }

    pub fn set_max_volumes(&self, count: i64) {
        self.service.state().max_volumes = count;
    }

    pub fn calls(&self, method: Method, handle: &str) -> Vec<Call> {
        self.service.state().calls.get(&(method, handle.to_owned())).cloned().unwrap_or_default()
    }

    /// Waits until the last call has met this fault.
    #[track_caller]
    pub fn until_call(&self, method: Method, handle: &str, fault: Option<Fault>) -> Call {
        eventually(&format!("{method:?} of {handle} with {fault:?}"), || {
            self.calls(method, handle).pop().filter(|call| call.fault == fault).ok_or("no such call")
        })
    }

    pub fn violations(&self) -> Vec<String> {
        self.service.state().violations.clone()
    }
}

impl Service {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The volume's directory or device.
    fn source(&self, handle: &str) -> PathBuf {
        let path = self.data.join(handle);
        if !path.exists() {
            fs::create_dir_all(&path).unwrap();
        }
        path
    }

    async fn handle<T: Default>(
        &self,
        method: Method,
        id: &str,
        call: Call,
        work: impl FnOnce() -> Result<(), &'static str>,
    ) -> Reply<T> {
        // The handle of an inline volume is a hash.
        let key = (method, if id.starts_with("csi-") { "inline" } else { id }.to_owned());
        let fault = self.state().faults.get(&key).copied();
        if !matches!(fault, Some(Fault::Error(_) | Fault::FalseSuccess))
            && let Err(violation) = work()
        {
            self.state().violations.push(format!("{method:?} of {id}: {violation}"));
        }
        self.state().calls.entry(key.clone()).or_default().push(Call { fault, ..call });
        while self.state().faults.get(&key) == Some(&Fault::Silence) && fault == Some(Fault::Silence) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        match fault {
            Some(Fault::Error(code)) => Err(Status::new(code, format!("{method:?} is broken"))),
            Some(Fault::HugeError) => Err(Status::internal("x".repeat(5 << 20))),
            _ => Ok(Response::new(T::default())),
        }
    }
}

#[tonic::async_trait]
impl Registration for Service {
    async fn get_info(&self, _: Request<InfoRequest>) -> Reply<PluginInfo> {
        Ok(Response::new(PluginInfo {
            r#type: "CSIPlugin".into(),
            name: self.name.clone(),
            endpoint: self.endpoint.display().to_string(),
            supported_versions: vec!["1.0.0".into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        _: Request<RegistrationStatus>,
    ) -> Reply<RegistrationStatusResponse> {
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}

#[tonic::async_trait]
impl Node for Service {
    async fn node_get_info(&self, _: Request<NodeGetInfoRequest>) -> Reply<NodeGetInfoResponse> {
        Ok(Response::new(NodeGetInfoResponse {
            node_id: "node-1".into(),
            max_volumes_per_node: self.state().max_volumes,
            accessible_topology: Some(Topology { segments: [("e2e.test/zone".into(), "a".into())].into() }),
        }))
    }

    async fn node_get_capabilities(
        &self,
        _: Request<NodeGetCapabilitiesRequest>,
    ) -> Reply<NodeGetCapabilitiesResponse> {
        let one = |kind: &Type| NodeServiceCapability { rpc: Some(Rpc { r#type: *kind as i32 }) };
        Ok(Response::new(NodeGetCapabilitiesResponse {
            capabilities: self.capabilities.iter().map(one).collect(),
        }))
    }

    async fn node_stage_volume(
        &self,
        request: Request<NodeStageVolumeRequest>,
    ) -> Reply<NodeStageVolumeResponse> {
        let request = request.into_inner();
        let (path, is_block) =
            (PathBuf::from(request.staging_target_path), is_block(request.volume_capability.as_ref()));
        let values = [request.volume_context, request.publish_context, request.secrets]
            .into_iter()
            .flatten()
            .collect();
        let call = Call { path: path.clone(), capability: request.volume_capability, values, fault: None };
        let work = || {
            if !path.is_dir() {
                return Err("the staging directory is missing");
            }
            if !is_block && !is_mounted(&path) {
                mount::bind(&self.source(&request.volume_id), &path, Bind::default()).unwrap();
            }
            Ok(())
        };
        self.handle(Method::Stage, &request.volume_id, call, work).await
    }

    async fn node_publish_volume(
        &self,
        request: Request<NodePublishVolumeRequest>,
    ) -> Reply<NodePublishVolumeResponse> {
        let request = request.into_inner();
        let (path, is_block) =
            (PathBuf::from(request.target_path), is_block(request.volume_capability.as_ref()));
        let values = [request.volume_context, request.publish_context, request.secrets]
            .into_iter()
            .flatten()
            .collect();
        let call = Call { path: path.clone(), capability: request.volume_capability, values, fault: None };
        let work = || {
            let source = match request.staging_target_path.as_str() {
                staged if staged.is_empty() || is_block => self.source(&request.volume_id),
                staged if is_mounted(staged.as_ref()) => staged.into(),
                _ => return Err("the volume is not staged"),
            };
            if !path.exists() {
                let created = if is_block { fs::write(&path, "") } else { fs::create_dir(&path) };
                created.map_err(|_| "the target's parent is missing")?;
            }
            if !is_mounted(&path) {
                mount::bind(&source, &path, Bind { read_only: request.readonly, ..Bind::default() }).unwrap();
            }
            Ok(())
        };
        self.handle(Method::Publish, &request.volume_id, call, work).await
    }

    async fn node_expand_volume(
        &self,
        request: Request<NodeExpandVolumeRequest>,
    ) -> Reply<NodeExpandVolumeResponse> {
        let request = request.into_inner();
        let (path, mut values) = (PathBuf::from(request.volume_path), request.secrets);
        values.insert("bytes".into(), request.capacity_range.unwrap_or_default().required_bytes.to_string());
        let call = Call { path: path.clone(), values, ..Call::default() };
        let work = || if is_mounted(&path) { Ok(()) } else { Err("the volume is not published") };
        self.handle(Method::Expand, &request.volume_id, call, work).await
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<NodeUnpublishVolumeRequest>,
    ) -> Reply<NodeUnpublishVolumeResponse> {
        let request = request.into_inner();
        let path = PathBuf::from(request.target_path);
        let work = || {
            unmount(&path);
            Ok(())
        };
        self.handle(
            Method::Unpublish,
            &request.volume_id,
            Call { path: path.clone(), ..Call::default() },
            work,
        )
        .await
    }

    async fn node_unstage_volume(
        &self,
        request: Request<NodeUnstageVolumeRequest>,
    ) -> Reply<NodeUnstageVolumeResponse> {
        let request = request.into_inner();
        let path = PathBuf::from(request.staging_target_path);
        let work = || {
            let published = self.state().calls.get(&(Method::Publish, request.volume_id.clone())).cloned();
            if published.iter().flatten().any(|call| is_mounted(&call.path)) {
                return Err("the volume is still published");
            }
            unmount(&path);
            Ok(())
        };
        self.handle(Method::Unstage, &request.volume_id, Call { path: path.clone(), ..Call::default() }, work)
            .await
    }

    async fn node_get_volume_stats(
        &self,
        request: Request<NodeGetVolumeStatsRequest>,
    ) -> Reply<NodeGetVolumeStatsResponse> {
        let usage =
            VolumeUsage { total: 4242, used: 42, available: 4200, unit: volume_usage::Unit::Bytes as i32 };
        let volume_condition = Some(VolumeCondition { abnormal: true, message: "worn".into() });
        let count = if request.into_inner().volume_id == "huge" { 500_000 } else { 1 };
        Ok(Response::new(NodeGetVolumeStatsResponse { usage: vec![usage; count], volume_condition }))
    }
}
