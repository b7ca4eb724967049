//! A device plugin and a DRA driver that run in the test's process, log their calls, and fail on request.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use futures::StreamExt as _;
use plugin_api::devices::device_plugin::device_plugin_server::{DevicePlugin, DevicePluginServer};
use plugin_api::devices::device_plugin::registration_client::RegistrationClient;
use plugin_api::devices::device_plugin::{self as api, Empty};
use plugin_api::devices::dra::health::dra_resource_health_server::{
    DraResourceHealth, DraResourceHealthServer,
};
use plugin_api::devices::dra::{health, v1 as dra, v1beta1};
use plugin_api::registration::registration_server::{Registration, RegistrationServer};
use plugin_api::registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};
use unix_grpc::Router;

use crate::cluster::eventually;

type Reply<T> = Result<Response<T>, Status>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Error,
    Silence,
    /// A relative path, or a CDI device without a vendor.
    WrongPath,
    /// More than gRPC's 4 MiB.
    HugeReply,
}

/// One instance of a plugin. Cheap to clone.
#[derive(Clone)]
pub struct TestPlugin {
    pub socket: PathBuf,
    info: PluginInfo,
    /// Each is a method and its arguments: device IDs, or the name of a claim.
    calls: Arc<Mutex<Vec<String>>>,
    /// By the start of the calls that they affect.
    faults: Arc<Mutex<BTreeMap<String, Fault>>>,
    /// Each letter is a device; a capital is unhealthy.
    devices: watch::Sender<String>,
    stop: CancellationToken,
}

impl TestPlugin {
    /// Serves on `socket`. Must be called within a tokio runtime.
    pub fn start(socket: PathBuf, kind: &str, name: &str, version: &str, devices: &str) -> TestPlugin {
        let supported_versions = vec![version.to_owned()];
        let plugin = TestPlugin {
            socket,
            info: PluginInfo {
                r#type: kind.into(),
                name: name.into(),
                endpoint: String::new(),
                supported_versions,
            },
            calls: Arc::default(),
            faults: Arc::default(),
            devices: watch::Sender::new(devices.to_owned()),
            stop: CancellationToken::new(),
        };
        plugin.serve();
        plugin
    }

    fn serve(&self) {
        let router = Router::default().with(RegistrationServer::new(self.clone()));
        let router = match self.info.supported_versions[0].as_str() {
            "v1beta1" => router.with(DevicePluginServer::new(self.clone())),
            "v1beta1.DRAPlugin" => {
                router.with(v1beta1::dra_plugin_server::DraPluginServer::new(self.clone()))
            }
            _ => router
                .with(dra::dra_plugin_server::DraPluginServer::new(self.clone()))
                .with(DraResourceHealthServer::new(self.clone())),
        };
        tokio::spawn(unix_grpc::serve(unix_grpc::bind(&self.socket).unwrap(), router, self.stop.clone()));
    }

    /// Registers through `kubelet.sock`. As real plugins do, it serves anew if the kubelet removed its socket.
    pub async fn register(&self) -> Result<(), Status> {
        if !self.socket.exists() {
            self.serve();
        }
        let request = api::RegisterRequest {
            version: "v1beta1".into(),
            endpoint: self.socket.file_name().unwrap().to_string_lossy().into_owned(),
            resource_name: self.info.name.clone(),
        };
        let kubelet = unix_grpc::connect_lazy(self.socket.with_file_name("kubelet.sock"));
        RegistrationClient::new(kubelet).register(request).await.map(drop)
    }

    /// Stops as a killed process does: the socket stays.
    pub fn kill(&self) {
        self.stop.cancel();
    }

    pub fn set_devices(&self, devices: &str) {
        self.devices.send_replace(devices.to_owned());
    }

    pub fn fail(&self, call: &str, fault: Fault) {
        self.faults.lock().unwrap().insert(call.to_owned(), fault);
    }

    /// Calls that are silent stay so.
    pub fn recover(&self) {
        self.faults.lock().unwrap().clear();
    }

    pub fn calls(&self, start: &str) -> Vec<String> {
        self.calls.lock().unwrap().iter().filter(|call| call.starts_with(start)).cloned().collect()
    }

    #[track_caller]
    pub fn until_calls(&self, start: &str, count: usize) {
        eventually(&format!("{count} calls of {start}"), || match self.calls(start).len() >= count {
            true => Ok(()),
            false => Err(self.calls("").join(", ")),
        });
    }

    /// Logs a call, and returns the fault that its reply should have.
    async fn begin(&self, call: String) -> Result<Option<Fault>, Status> {
        let fault =
            self.faults.lock().unwrap().iter().find(|(start, _)| call.starts_with(*start)).map(|(_, f)| *f);
        self.calls.lock().unwrap().push(call);
        match fault {
            Some(Fault::Error) => Err(Status::internal("the device is on fire")),
            Some(Fault::Silence) => std::future::pending().await,
            other => Ok(other),
        }
    }

    /// Sends the devices, each as its ID and whether it is healthy, now and after each change.
    fn watch<T: Send + 'static>(&self, message: fn(Vec<(String, bool)>) -> T) -> Reply<BoxStream<T>> {
        let mut receiver = self.devices.subscribe();
        receiver.mark_changed();
        let lists = futures::stream::unfold(receiver, move |mut receiver| async move {
            receiver.changed().await.ok()?;
            let letters = receiver.borrow_and_update().clone();
            let devices = letters.chars().map(|id| (id.to_lowercase().to_string(), id.is_lowercase()));
            Some((Ok(message(devices.collect())), receiver))
        });
        Ok(Response::new(lists.boxed()))
    }

    /// A claim whose name starts with `cdi` gets a CDI device for each of the requests `first` and `second`.
    async fn prepare(&self, claims: Vec<dra::Claim>) -> Reply<dra::NodePrepareResourcesResponse> {
        let mut results = BTreeMap::new();
        for claim in claims {
            let fault = self.begin(format!("Prepare {}", claim.name)).await?;
            let device = |request: &str, name: &str| dra::Device {
                request_names: vec![request.to_owned()],
                pool_name: "pool".into(),
                device_name: name.into(),
                cdi_device_ids: match fault {
                    Some(Fault::WrongPath) => vec!["/dev/null".into()],
                    Some(Fault::HugeReply) => vec!["x".repeat(5 << 20)],
                    _ => Vec::from_iter(
                        claim.name.starts_with("cdi").then(|| format!("e2e.example/dev={request}")),
                    ),
                },
                share_id: None,
            };
            let devices = vec![device("first", "a"), device("second", "b")];
            results.insert(claim.uid, dra::NodePrepareResourceResponse { devices, error: String::new() });
        }
        Ok(Response::new(dra::NodePrepareResourcesResponse { claims: results }))
    }

    async fn unprepare(&self, claims: Vec<dra::Claim>) -> Reply<dra::NodeUnprepareResourcesResponse> {
        let mut results = BTreeMap::new();
        for claim in claims {
            self.begin(format!("Unprepare {}", claim.name)).await?;
            results.insert(claim.uid, dra::NodeUnprepareResourceResponse::default());
        }
        Ok(Response::new(dra::NodeUnprepareResourcesResponse { claims: results }))
    }

    /// The directory that containers get at `/driver`.
    fn driver_directory(&self) -> &Path {
        self.socket.parent().unwrap()
    }
}

#[tonic::async_trait]
impl Registration for TestPlugin {
    async fn get_info(&self, _: Request<InfoRequest>) -> Reply<PluginInfo> {
        self.begin("GetInfo".into()).await?;
        Ok(Response::new(self.info.clone()))
    }

    async fn notify_registration_status(
        &self,
        request: Request<RegistrationStatus>,
    ) -> Reply<RegistrationStatusResponse> {
        let RegistrationStatus { plugin_registered, error } = request.into_inner();
        self.begin(format!("Registered {plugin_registered} {error}")).await?;
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}

#[tonic::async_trait]
impl DevicePlugin for TestPlugin {
    async fn get_device_plugin_options(&self, _: Request<Empty>) -> Reply<api::DevicePluginOptions> {
        self.begin("GetDevicePluginOptions".into()).await?;
        Ok(Response::new(api::DevicePluginOptions {
            pre_start_required: true,
            get_preferred_allocation_available: true,
        }))
    }

    async fn list_and_watch(&self, _: Request<Empty>) -> Reply<BoxStream<api::ListAndWatchResponse>> {
        self.watch(|devices| {
            let device = |(id, is_healthy)| api::Device {
                id,
                health: if is_healthy { "Healthy" } else { "Unhealthy" }.into(),
                topology: None,
            };
            api::ListAndWatchResponse { devices: devices.into_iter().map(device).collect() }
        })
    }

    /// Prefers the last devices.
    async fn get_preferred_allocation(
        &self,
        request: Request<api::PreferredAllocationRequest>,
    ) -> Reply<api::PreferredAllocationResponse> {
        self.begin("GetPreferredAllocation".into()).await?;
        let device_i_ds = request
            .into_inner()
            .container_requests
            .remove(0)
            .available_device_i_ds
            .into_iter()
            .rev()
            .collect();
        let container_responses = vec![api::ContainerPreferredAllocationResponse { device_i_ds }];
        Ok(Response::new(api::PreferredAllocationResponse { container_responses }))
    }

    async fn allocate(&self, request: Request<api::AllocateRequest>) -> Reply<api::AllocateResponse> {
        let ids = request.into_inner().container_requests[0].devices_ids.concat();
        let fault = self.begin(format!("Allocate {ids}")).await?;
        let value = if fault == Some(Fault::HugeReply) { "x".repeat(5 << 20) } else { ids };
        let host_path = if fault == Some(Fault::WrongPath) { "dev/zero" } else { "/dev/zero" }.to_owned();
        let response = api::ContainerAllocateResponse {
            envs: [("GPUS".to_owned(), value)].into(),
            mounts: vec![api::Mount {
                container_path: "/driver".into(),
                host_path: self.driver_directory().display().to_string(),
                read_only: true,
            }],
            devices: vec![api::DeviceSpec {
                container_path: "/dev/gpu".into(),
                host_path,
                permissions: "r".into(),
            }],
            ..Default::default()
        };
        Ok(Response::new(api::AllocateResponse { container_responses: vec![response] }))
    }

    async fn pre_start_container(
        &self,
        request: Request<api::PreStartContainerRequest>,
    ) -> Reply<api::PreStartContainerResponse> {
        self.begin(format!("PreStartContainer {}", request.into_inner().devices_ids.concat())).await?;
        Ok(Response::new(api::PreStartContainerResponse {}))
    }
}

#[tonic::async_trait]
impl dra::dra_plugin_server::DraPlugin for TestPlugin {
    async fn node_prepare_resources(
        &self,
        request: Request<dra::NodePrepareResourcesRequest>,
    ) -> Reply<dra::NodePrepareResourcesResponse> {
        self.prepare(request.into_inner().claims).await
    }

    async fn node_unprepare_resources(
        &self,
        request: Request<dra::NodeUnprepareResourcesRequest>,
    ) -> Reply<dra::NodeUnprepareResourcesResponse> {
        self.unprepare(request.into_inner().claims).await
    }
}

#[tonic::async_trait]
impl v1beta1::dra_plugin_server::DraPlugin for TestPlugin {
    async fn node_prepare_resources(
        &self,
        request: Request<dra::NodePrepareResourcesRequest>,
    ) -> Reply<dra::NodePrepareResourcesResponse> {
        self.prepare(request.into_inner().claims).await
    }

    async fn node_unprepare_resources(
        &self,
        request: Request<dra::NodeUnprepareResourcesRequest>,
    ) -> Reply<dra::NodeUnprepareResourcesResponse> {
        self.unprepare(request.into_inner().claims).await
    }
}

#[tonic::async_trait]
impl DraResourceHealth for TestPlugin {
    async fn node_watch_resources(
        &self,
        _: Request<health::NodeWatchResourcesRequest>,
    ) -> Reply<BoxStream<health::NodeWatchResourcesResponse>> {
        self.watch(|devices| {
            let device = |(device_name, is_healthy)| health::DeviceHealth {
                device: Some(health::DeviceIdentifier { pool_name: "pool".into(), device_name }),
                health: if is_healthy {
                    health::HealthStatus::Healthy
                } else {
                    health::HealthStatus::Unhealthy
                }
                .into(),
                health_check_timeout_seconds: 3600,
                message: if is_healthy { "" } else { "too hot" }.into(),
            };
            health::NodeWatchResourcesResponse { devices: devices.into_iter().map(device).collect() }
        })
    }
}
