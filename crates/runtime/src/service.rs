//! The CRI's runtime service.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cri::v1::{self, runtime_service_server::RuntimeService};
use ordered::CollectOrdered;
use serde_json::json;
use tokio::sync::broadcast::error::RecvError;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use crate::container::{self, Container};
use crate::error::{Context as _, Error, Result};
use crate::node::Node;
use crate::sandbox::Sandbox;
use crate::{stats, stream};

type Reply<T> = Result<Response<T>, Status>;
type Labels = BTreeMap<String, String>;

pub struct Service(pub Arc<Node>);

fn reply<T>(response: T) -> Reply<T> {
    Ok(Response::new(response))
}

/// Stopping or removing what does not exist is no error.
fn if_found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_not_found() => Ok(None),
        other => other.map(Some),
    }
}

fn has_labels(labels: &Labels, selector: &Labels) -> bool {
    selector.iter().all(|(key, value)| labels.get(key) == Some(value))
}

/// The verbose part of a status, which `crictl inspect` shows.
fn info(verbose: bool, content: impl FnOnce() -> serde_json::Value) -> BTreeMap<String, String> {
    verbose.then(|| ("info".to_owned(), content().to_string())).into_iter().collect_map()
}

fn seconds(count: i64) -> Duration {
    Duration::from_secs(count.clamp(0, i32::MAX.into()) as u64)
}

impl Service {
    /// Runs `work` in a task of its own, so that it does not end halfway if the caller is gone.
    async fn change<T, F>(&self, work: impl FnOnce(Arc<Node>) -> F) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        if self.0.operations.is_closed() || self.0.shutdown.is_cancelled() {
            return Err(Error::new(tonic::Code::Unavailable, "the container runtime is shutting down"));
        }
        self.0.operations.spawn(work(self.0.clone())).await.context("handling the request")?
    }

    fn sandboxes(&self, id: &str, selector: &Labels) -> Vec<Arc<Sandbox>> {
        let mut all = self.0.sandboxes.list();
        all.retain(|sandbox| {
            sandbox.id.starts_with(id) && has_labels(&sandbox.record.config.labels, selector)
        });
        all
    }

    fn containers(&self, id: &str, sandbox_id: &str, selector: &Labels) -> Vec<Arc<Container>> {
        let mut all = self.0.containers.list();
        all.retain(|container| {
            container.task.id.starts_with(id) && container.sandbox.id.starts_with(sandbox_id)
        });
        all.retain(|container| {
            selector.is_empty() || has_labels(&container.record().status.labels, selector)
        });
        all
    }
}

#[tonic::async_trait]
impl RuntimeService for Service {
    async fn version(&self, _: Request<v1::VersionRequest>) -> Reply<v1::VersionResponse> {
        reply(v1::VersionResponse {
            version: "0.1.0".into(),
            runtime_name: crate::NAME.into(),
            runtime_version: env!("CARGO_PKG_VERSION").into(),
            runtime_api_version: "v1".into(),
        })
    }

    async fn status(&self, request: Request<v1::StatusRequest>) -> Reply<v1::StatusResponse> {
        let node = &self.0;
        let condition = |name: &str, reason: &str, result: Result<(), String>| v1::RuntimeCondition {
            r#type: name.into(),
            status: result.is_ok(),
            reason: if result.is_ok() { "" } else { reason }.into(),
            message: result.err().unwrap_or_default(),
        };
        let conditions = vec![
            condition(
                "RuntimeReady",
                "OCIRuntimeMissing",
                node.program("").map(drop).map_err(|it| it.to_string()),
            ),
            condition("NetworkReady", "NetworkPluginNotReady", node.network.status()),
        ];
        let mut runtime_handlers = Vec::new();
        for name in std::iter::once("").chain(node.config.handlers.keys().map(String::as_str)) {
            if let Ok(program) = node.program(name) {
                runtime_handlers.push(v1::RuntimeHandler {
                    name: name.into(),
                    features: Some(node.features(&program).await),
                });
            }
        }
        // A pod with the host's network gets `/sys` as a recursively read-only mount.
        let default = runtime_handlers.first().and_then(|handler| handler.features).unwrap_or_default();
        let user_namespaces_host_network = default.user_namespaces && default.recursive_read_only_mounts;
        let config = json!({"rootDir": node.layout.root, "stateDir": node.layout.state});
        reply(v1::StatusResponse {
            status: Some(v1::RuntimeStatus { conditions }),
            info: request
                .get_ref()
                .verbose
                .then(|| ("config".to_owned(), config.to_string()))
                .into_iter()
                .collect_map(),
            runtime_handlers,
            features: Some(v1::RuntimeFeatures {
                supplemental_groups_policy: true,
                user_namespaces_host_network,
            }),
        })
    }

    async fn runtime_config(&self, _: Request<v1::RuntimeConfigRequest>) -> Reply<v1::RuntimeConfigResponse> {
        let driver =
            if self.0.config.systemd_cgroup { v1::CgroupDriver::Systemd } else { v1::CgroupDriver::Cgroupfs };
        reply(v1::RuntimeConfigResponse {
            linux: Some(v1::LinuxRuntimeConfiguration { cgroup_driver: driver.into() }),
        })
    }

    /// The pod CIDR comes from the network's configuration, as with containerd.
    async fn update_runtime_config(
        &self,
        _: Request<v1::UpdateRuntimeConfigRequest>,
    ) -> Reply<v1::UpdateRuntimeConfigResponse> {
        reply(v1::UpdateRuntimeConfigResponse {})
    }

    async fn run_pod_sandbox(
        &self,
        request: Request<v1::RunPodSandboxRequest>,
    ) -> Reply<v1::RunPodSandboxResponse> {
        let pod_sandbox_id = self.change(|node| Sandbox::run(node, request.into_inner())).await?;
        reply(v1::RunPodSandboxResponse { pod_sandbox_id })
    }

    async fn stop_pod_sandbox(
        &self,
        request: Request<v1::StopPodSandboxRequest>,
    ) -> Reply<v1::StopPodSandboxResponse> {
        if let Some(sandbox) = if_found(self.0.sandboxes.get(&request.get_ref().pod_sandbox_id))? {
            self.change(|node| sandbox.stop(node)).await?;
        }
        reply(v1::StopPodSandboxResponse {})
    }

    async fn remove_pod_sandbox(
        &self,
        request: Request<v1::RemovePodSandboxRequest>,
    ) -> Reply<v1::RemovePodSandboxResponse> {
        if let Some(sandbox) = if_found(self.0.sandboxes.get(&request.get_ref().pod_sandbox_id))? {
            self.change(|node| sandbox.remove(node)).await?;
        }
        reply(v1::RemovePodSandboxResponse {})
    }

    async fn pod_sandbox_status(
        &self,
        request: Request<v1::PodSandboxStatusRequest>,
    ) -> Reply<v1::PodSandboxStatusResponse> {
        let sandbox = self.0.sandboxes.get(&request.get_ref().pod_sandbox_id)?;
        let namespaces = || ordered::btree_map(sandbox.namespaces.paths());
        reply(v1::PodSandboxStatusResponse {
            timestamp: crate::now(),
            status: Some(sandbox.status()),
            info: info(
                request.get_ref().verbose,
                || json!({"pid": sandbox.pause.pid().unwrap_or(0), "namespaces": namespaces()}),
            ),
            containers_statuses: self.0.containers_of(&sandbox).iter().map(|it| it.status()).collect(),
        })
    }

    async fn list_pod_sandbox(
        &self,
        request: Request<v1::ListPodSandboxRequest>,
    ) -> Reply<v1::ListPodSandboxResponse> {
        let filter = request.into_inner().filter.unwrap_or_default();
        let mut items: Vec<_> =
            self.sandboxes(&filter.id, &filter.label_selector).iter().map(|it| it.summary()).collect();
        items.retain(|sandbox| filter.state.is_none_or(|state_filter| state_filter.state == sandbox.state));
        reply(v1::ListPodSandboxResponse { items })
    }

    /// A notification: the pod's cgroup is the kubelet's, which has already changed it.
    async fn update_pod_sandbox_resources(
        &self,
        request: Request<v1::UpdatePodSandboxResourcesRequest>,
    ) -> Reply<v1::UpdatePodSandboxResourcesResponse> {
        self.0.sandboxes.get(&request.get_ref().pod_sandbox_id)?;
        reply(v1::UpdatePodSandboxResourcesResponse {})
    }

    async fn create_container(
        &self,
        request: Request<v1::CreateContainerRequest>,
    ) -> Reply<v1::CreateContainerResponse> {
        let container_id = self.change(|node| container::create(node, request.into_inner())).await?;
        reply(v1::CreateContainerResponse { container_id })
    }

    async fn start_container(
        &self,
        request: Request<v1::StartContainerRequest>,
    ) -> Reply<v1::StartContainerResponse> {
        let container = self.0.containers.get(&request.get_ref().container_id)?;
        self.change(|node| async move { container.start(&node).await }).await?;
        reply(v1::StartContainerResponse {})
    }

    /// Ends with its caller, as in containerd: the kubelet then calls again with a shorter grace period.
    async fn stop_container(
        &self,
        request: Request<v1::StopContainerRequest>,
    ) -> Reply<v1::StopContainerResponse> {
        if let Some(container) = if_found(self.0.containers.get(&request.get_ref().container_id))? {
            container.stop(&self.0, seconds(request.get_ref().timeout)).await?;
        }
        reply(v1::StopContainerResponse {})
    }

    async fn remove_container(
        &self,
        request: Request<v1::RemoveContainerRequest>,
    ) -> Reply<v1::RemoveContainerResponse> {
        if let Some(container) = if_found(self.0.containers.get(&request.get_ref().container_id))? {
            self.change(|node| async move { container.remove(&node).await }).await?;
        }
        reply(v1::RemoveContainerResponse {})
    }

    async fn list_containers(
        &self,
        request: Request<v1::ListContainersRequest>,
    ) -> Reply<v1::ListContainersResponse> {
        let filter = request.into_inner().filter.unwrap_or_default();
        let all = self.containers(&filter.id, &filter.pod_sandbox_id, &filter.label_selector);
        let mut containers: Vec<_> = all.iter().map(|container| container.summary()).collect();
        containers.retain(|container| {
            filter.state.is_none_or(|state_filter| state_filter.state == container.state)
        });
        reply(v1::ListContainersResponse { containers })
    }

    async fn container_status(
        &self,
        request: Request<v1::ContainerStatusRequest>,
    ) -> Reply<v1::ContainerStatusResponse> {
        let container = self.0.containers.get(&request.get_ref().container_id)?;
        let (task, sandbox) = (&container.task, &container.sandbox.id);
        let details = || json!({"sandboxID": sandbox, "pid": task.pid().unwrap_or(0), "runtimeSpec": task.read_spec().ok()});
        reply(v1::ContainerStatusResponse {
            status: Some(container.status()),
            info: info(request.get_ref().verbose, details),
        })
    }

    async fn update_container_resources(
        &self,
        request: Request<v1::UpdateContainerResourcesRequest>,
    ) -> Reply<v1::UpdateContainerResourcesResponse> {
        let container = self.0.containers.get(&request.get_ref().container_id)?;
        let limits = request.into_inner().linux.unwrap_or_default();
        self.change(|node| async move { container.update(&node, limits).await }).await?;
        reply(v1::UpdateContainerResourcesResponse {})
    }

    async fn reopen_container_log(
        &self,
        request: Request<v1::ReopenContainerLogRequest>,
    ) -> Reply<v1::ReopenContainerLogResponse> {
        self.0.containers.get(&request.get_ref().container_id)?.reopen_log(&self.0).await?;
        reply(v1::ReopenContainerLogResponse {})
    }

    async fn exec_sync(&self, request: Request<v1::ExecSyncRequest>) -> Reply<v1::ExecSyncResponse> {
        let v1::ExecSyncRequest { container_id, cmd, timeout } = request.into_inner();
        let timeout = Some(seconds(timeout)).filter(|timeout| !timeout.is_zero());
        reply(self.0.containers.get(&container_id)?.exec_sync(&self.0, &cmd, timeout).await?)
    }

    async fn exec(&self, request: Request<v1::ExecRequest>) -> Reply<v1::ExecResponse> {
        let v1::ExecRequest { container_id, cmd, tty, stdin, stdout, stderr } = request.into_inner();
        let streams = stream::Streams { stdin, stdout, stderr, tty };
        let session = stream::Session::command(self.0.containers.get(&container_id)?, Some(cmd), streams)?;
        reply(v1::ExecResponse { url: stream::register(&self.0, session).await? })
    }

    async fn attach(&self, request: Request<v1::AttachRequest>) -> Reply<v1::AttachResponse> {
        let v1::AttachRequest { container_id, tty, stdin, stdout, stderr } = request.into_inner();
        let streams = stream::Streams { stdin, stdout, stderr, tty };
        let session = stream::Session::command(self.0.containers.get(&container_id)?, None, streams)?;
        reply(v1::AttachResponse { url: stream::register(&self.0, session).await? })
    }

    async fn port_forward(&self, request: Request<v1::PortForwardRequest>) -> Reply<v1::PortForwardResponse> {
        let sandbox = self.0.sandboxes.get(&request.get_ref().pod_sandbox_id)?;
        let session = stream::Session::port_forward(sandbox, &request.get_ref().port)?;
        reply(v1::PortForwardResponse { url: stream::register(&self.0, session).await? })
    }

    async fn container_stats(
        &self,
        request: Request<v1::ContainerStatsRequest>,
    ) -> Reply<v1::ContainerStatsResponse> {
        let container = self.0.containers.get(&request.get_ref().container_id)?;
        reply(v1::ContainerStatsResponse {
            stats: stats::of_containers(&self.0, vec![container]).await.pop(),
        })
    }

    async fn list_container_stats(
        &self,
        request: Request<v1::ListContainerStatsRequest>,
    ) -> Reply<v1::ListContainerStatsResponse> {
        let filter = request.into_inner().filter.unwrap_or_default();
        let containers = self.containers(&filter.id, &filter.pod_sandbox_id, &filter.label_selector);
        reply(v1::ListContainerStatsResponse { stats: stats::of_containers(&self.0, containers).await })
    }

    async fn pod_sandbox_stats(
        &self,
        request: Request<v1::PodSandboxStatsRequest>,
    ) -> Reply<v1::PodSandboxStatsResponse> {
        let sandbox = self.0.sandboxes.get(&request.get_ref().pod_sandbox_id)?;
        sandbox.check_ready()?;
        reply(v1::PodSandboxStatsResponse { stats: Some(stats::of_sandbox(&self.0, sandbox).await) })
    }

    async fn list_pod_sandbox_stats(
        &self,
        request: Request<v1::ListPodSandboxStatsRequest>,
    ) -> Reply<v1::ListPodSandboxStatsResponse> {
        let (filter, mut stats) = (request.into_inner().filter.unwrap_or_default(), Vec::new());
        for sandbox in self.sandboxes(&filter.id, &filter.label_selector) {
            if sandbox.is_ready() {
                stats.push(stats::of_sandbox(&self.0, sandbox).await);
            }
        }
        reply(v1::ListPodSandboxStatsResponse { stats })
    }

    async fn get_container_events(
        &self,
        _: Request<v1::GetEventsRequest>,
    ) -> Reply<BoxStream<v1::ContainerEventResponse>> {
        let subscription = (self.0.subscribe(), self.0.shutdown.clone());
        reply(Box::pin(futures::stream::unfold(subscription, |(mut events, shutdown)| async move {
            let event = match shutdown.run_until_cancelled(events.recv()).await? {
                Ok(event) => Ok(Arc::unwrap_or_clone(event)),
                Err(RecvError::Lagged(_)) => {
                    Err(Status::resource_exhausted("events were not read in time, and are lost"))
                }
                Err(RecvError::Closed) => return None,
            };
            Some((event, (events, shutdown)))
        })))
    }
}
