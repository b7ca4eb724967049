//! The CRI client: thin, typed gRPC calls, each with a timeout.

mod image_tools;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use ordered::CollectOrdered;
use prost::Message as _;
use tokio::net::UnixStream;
use tokio::time::Instant;
use tonic::Code;
use tonic::transport::Endpoint;

use crate::content_v1::{self, content_client::ContentClient};
use crate::events_v1::{self, events_client::EventsClient};
use crate::image_tools::image_tools_client::ImageToolsClient;
use crate::kind::{RuntimeKind, corrected_code, streaming_url};
use crate::transport::Transport;
use crate::v1;
use crate::v1::image_service_client::ImageServiceClient;
use crate::v1::runtime_service_client::RuntimeServiceClient;

/// The default of upstream's `--runtime-request-timeout`.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(120);
/// Upstream's size limit for one gRPC message.
const MAX_MESSAGE: usize = 16 << 20;
/// The namespace in which containerd keeps the CRI's images and containers.
pub(crate) const CONTAINERD_NAMESPACE: &str = "k8s.io";

/// An error of a CRI call.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The endpoint is not a valid Unix socket address.
    #[error(
        "invalid container runtime endpoint {endpoint:?}: {reason}; use the form \
         unix:///run/containerd/containerd.sock"
    )]
    Endpoint { endpoint: String, reason: &'static str },
    /// No runtime is reachable at the endpoint.
    #[error("no container runtime at {}: {reason}", path.display())]
    Missing { path: PathBuf, reason: &'static str },
    /// The runtime returned an error. `message` is the runtime's own text.
    #[error("{call}: {message}")]
    Call { call: &'static str, code: Code, message: String },
    /// The call timed out.
    #[error("{call}: no response from the container runtime within {seconds} s")]
    Timeout { call: &'static str, seconds: u64 },
    /// The response lacks a field that the CRI requires.
    #[error("{call}: the response lacks {what}")]
    Incomplete { call: &'static str, what: &'static str },
}

impl Error {
    /// The gRPC code, where the error comes from a call.
    pub fn code(&self) -> Code {
        match self {
            Error::Call { code, .. } => *code,
            Error::Timeout { .. } => Code::DeadlineExceeded,
            Error::Missing { .. } => Code::Unavailable,
            Error::Endpoint { .. } => Code::InvalidArgument,
            Error::Incomplete { .. } => Code::Internal,
        }
    }

    /// Whether the named sandbox, container or image does not exist.
    pub fn is_not_found(&self) -> bool {
        self.code() == Code::NotFound
    }

    /// Whether the runtime does not implement this call.
    pub fn is_unimplemented(&self) -> bool {
        self.code() == Code::Unimplemented
    }

    /// Whether the runtime was unreachable.
    pub fn is_unavailable(&self) -> bool {
        self.code() == Code::Unavailable
    }
}

/// Is notified of each call that has ended, for metrics.
pub trait Observer: std::fmt::Debug + Send + Sync {
    /// `call` is the name of the gRPC method.
    fn observe(&self, call: &'static str, duration: Duration, is_error: bool);
}

/// A client for the runtime service and the image service of one runtime. It is cheap to clone. Both services
/// share one connection, which is opened at the first call and reopened after a failure.
#[derive(Debug, Clone)]
pub struct Client {
    path: PathBuf,
    timeout: Duration,
    observer: Option<Arc<dyn Observer>>,
    runtime: RuntimeServiceClient<Transport>,
    image: ImageServiceClient<Transport>,
    events: EventsClient<Transport>,
    content: ContentClient<Transport>,
    image_tools: ImageToolsClient<Transport>,
}

/// The progress of a layer or manifest that containerd is downloading, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Download {
    pub done: u64,
    pub total: u64,
}

/// The stream of container events from `GetContainerEvents`.
pub struct Events(tonic::Streaming<v1::ContainerEventResponse>);

impl Events {
    /// The next event; `None` when the runtime closed the stream.
    pub async fn next(&mut self) -> Result<Option<v1::ContainerEventResponse>, Error> {
        self.0.message().await.map_err(|s| Error::Call {
            call: "GetContainerEvents",
            code: s.code(),
            message: s.message().to_owned(),
        })
    }
}

/// A stream of container exits.
pub struct Exits(ExitSource);

enum ExitSource {
    /// containerd's own event service.
    Containerd(tonic::Streaming<events_v1::Envelope>),
    Cri(Events),
}

impl Exits {
    /// Waits until a container exits. Returns false when the runtime closed the stream. Exits of exec
    /// processes are ignored.
    pub async fn next(&mut self) -> Result<bool, Error> {
        let fail = |s: tonic::Status| Error::Call {
            call: "Subscribe",
            code: s.code(),
            message: s.message().to_owned(),
        };
        let envelopes = match &mut self.0 {
            ExitSource::Containerd(envelopes) => envelopes,
            ExitSource::Cri(events) => {
                while let Some(event) = events.next().await? {
                    if event.container_event_type() == v1::ContainerEventType::ContainerStoppedEvent {
                        return Ok(true);
                    }
                }
                return Ok(false);
            }
        };
        while let Some(envelope) = envelopes.message().await.map_err(fail)? {
            let value = envelope.event.unwrap_or_default().value;
            let exit = events_v1::TaskExit::decode(value.as_slice()).unwrap_or_default();
            if exit.id == exit.container_id {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Client {
    /// Creates a client for `endpoint` (`unix:///path` or a bare absolute path) without connecting. Must be
    /// called within a tokio runtime.
    pub fn lazy(endpoint: &str) -> Result<Client, Error> {
        let bad = |reason| Error::Endpoint { endpoint: endpoint.to_owned(), reason };
        let path = match endpoint.split_once("://") {
            Some(("unix", path)) => path,
            Some(_) => return Err(bad("only unix sockets are supported")),
            None => endpoint,
        };
        if path.is_empty() {
            return Err(bad("the socket path is empty"));
        }
        if !path.starts_with('/') {
            return Err(bad("the path of the socket is not absolute"));
        }
        let path = PathBuf::from(path);
        let at = path.clone();
        let connector = tower::service_fn(move |_: tonic::transport::Uri| {
            let at = at.clone();
            async move { UnixStream::connect(at).await.map(TokioIo::new) }
        });
        let channel = Endpoint::from_static("http://localhost")
            .connect_timeout(Duration::from_secs(5))
            .connect_with_connector_lazy(connector);
        Ok(Client::over(path, Transport::Socket(channel)))
    }

    /// Creates a client for a runtime in this process. `socket` is where that runtime serves other programs.
    pub fn in_process(socket: PathBuf, handler: crate::Handler) -> Client {
        Client::over(socket, Transport::InProcess(handler))
    }

    fn over(path: PathBuf, channel: Transport) -> Client {
        Client {
            path,
            timeout: DEFAULT_TIMEOUT,
            observer: None,
            runtime: RuntimeServiceClient::new(channel.clone())
                .max_decoding_message_size(MAX_MESSAGE)
                .max_encoding_message_size(MAX_MESSAGE),
            events: EventsClient::new(channel.clone()),
            content: ContentClient::new(channel.clone()),
            image_tools: ImageToolsClient::new(channel.clone()),
            image: ImageServiceClient::new(channel)
                .max_decoding_message_size(MAX_MESSAGE)
                .max_encoding_message_size(MAX_MESSAGE),
        }
    }

    /// Creates a client for `endpoint`, and checks the connection with a version request.
    pub async fn connect(endpoint: &str) -> Result<Client, Error> {
        let client = Client::lazy(endpoint)?;
        client.version().await?;
        Ok(client)
    }

    /// Sets the timeout of ordinary calls. Creating a sandbox, which includes the CNI plugins, gets twice as
    /// long, as upstream.
    pub fn with_timeout(self, timeout: Duration) -> Client {
        Client { timeout, ..self }
    }

    pub fn with_observer(self, observer: Arc<dyn Observer>) -> Client {
        Client { observer: Some(observer), ..self }
    }

    fn observe(&self, call: &'static str, started: Instant, is_error: bool) {
        if let Some(observer) = &self.observer {
            observer.observe(call, started.elapsed(), is_error);
        }
    }

    /// The path of the socket.
    pub fn path(&self) -> &Path {
        &self.path
    }

    async fn call<T>(
        &self,
        call: &'static str,
        timeout: Duration,
        rpc: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, Error> {
        let started = Instant::now();
        let result = tokio::time::timeout(timeout, rpc).await;
        self.observe(call, started, !matches!(result, Ok(Ok(_))));
        match result {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(self.explain(call, status).await),
            Err(_) => Err(Error::Timeout { call, seconds: timeout.as_secs() }),
        }
    }

    /// Converts a gRPC status to an error. Transport errors are vague, so this inspects the socket to find
    /// the cause.
    async fn explain(&self, call: &'static str, status: tonic::Status) -> Error {
        if matches!(status.code(), Code::Unavailable | Code::Unknown) {
            let missing = |reason| Error::Missing { path: self.path.clone(), reason };
            if !self.path.exists() {
                return missing("the socket does not exist");
            }
            if let Err(error) = UnixStream::connect(&self.path).await {
                match error.kind() {
                    std::io::ErrorKind::ConnectionRefused => {
                        return missing("the socket exists, but no process is listening on it");
                    }
                    std::io::ErrorKind::PermissionDenied => {
                        return missing("no permission to use the socket");
                    }
                    _ => {}
                }
            }
        }
        let code = corrected_code(call, status.code(), status.message());
        Error::Call { call, code, message: status.message().to_owned() }
    }

    fn runtime(&self) -> RuntimeServiceClient<Transport> {
        self.runtime.clone()
    }

    fn image(&self) -> ImageServiceClient<Transport> {
        self.image.clone()
    }

    /// Name and version of the runtime.
    pub async fn version(&self) -> Result<v1::VersionResponse, Error> {
        let request = v1::VersionRequest { version: "0.1.0".into() };
        self.call("Version", Duration::from_secs(10), self.runtime().version(request)).await
    }

    /// Which runtime this is.
    pub async fn kind(&self) -> Result<RuntimeKind, Error> {
        Ok(RuntimeKind::of(&self.version().await?.runtime_name))
    }

    /// The runtime's conditions (`RuntimeReady`, `NetworkReady`) and handlers.
    pub async fn status(&self) -> Result<v1::StatusResponse, Error> {
        let request = v1::StatusRequest { verbose: false };
        self.call("Status", self.timeout, self.runtime().status(request)).await
    }

    /// The verbose info of the runtime's status. containerd returns its configuration as JSON under `config`.
    pub async fn info(&self) -> Result<BTreeMap<String, String>, Error> {
        let request = v1::StatusRequest { verbose: true };
        Ok(self.call("Status", self.timeout, self.runtime().status(request)).await?.info)
    }

    /// Checks one condition of the runtime's status. The inner error is the condition's message if it is
    /// false.
    pub async fn condition(&self, name: &str) -> Result<Result<(), String>, Error> {
        let status = self.status().await?.status.unwrap_or_default();
        Ok(match status.conditions.iter().find(|c| c.r#type == name) {
            Some(c) if c.status => Ok(()),
            Some(c) => Err(c.message.clone()),
            None => Err(format!("the runtime reports no {name} condition")),
        })
    }

    /// The runtime's cgroup driver. Older runtimes do not implement the call.
    pub async fn runtime_config(&self) -> Result<v1::RuntimeConfigResponse, Error> {
        self.call("RuntimeConfig", self.timeout, self.runtime().runtime_config(v1::RuntimeConfigRequest {}))
            .await
    }

    /// Creates and starts a sandbox, and returns its ID.
    pub async fn run_pod_sandbox(
        &self,
        config: v1::PodSandboxConfig,
        runtime_handler: &str,
    ) -> Result<String, Error> {
        let request =
            v1::RunPodSandboxRequest { config: Some(config), runtime_handler: runtime_handler.to_owned() };
        let response = self
            .call("RunPodSandbox", self.timeout.saturating_mul(2), self.runtime().run_pod_sandbox(request))
            .await?;
        Ok(response.pod_sandbox_id)
    }

    /// Stops a sandbox and its containers. Idempotent.
    pub async fn stop_pod_sandbox(&self, id: &str) -> Result<(), Error> {
        let request = v1::StopPodSandboxRequest { pod_sandbox_id: id.to_owned() };
        self.call("StopPodSandbox", self.timeout, self.runtime().stop_pod_sandbox(request)).await?;
        Ok(())
    }

    /// Removes a sandbox and its containers. Idempotent.
    pub async fn remove_pod_sandbox(&self, id: &str) -> Result<(), Error> {
        let request = v1::RemovePodSandboxRequest { pod_sandbox_id: id.to_owned() };
        self.call("RemovePodSandbox", self.timeout, self.runtime().remove_pod_sandbox(request)).await?;
        Ok(())
    }

    /// The status of a sandbox, including its IPs.
    pub async fn pod_sandbox_status(&self, id: &str) -> Result<v1::PodSandboxStatus, Error> {
        let request = v1::PodSandboxStatusRequest { pod_sandbox_id: id.to_owned(), verbose: false };
        let call = "PodSandboxStatus";
        let response = self.call(call, self.timeout, self.runtime().pod_sandbox_status(request)).await?;
        response.status.ok_or(Error::Incomplete { call, what: "the status" })
    }

    /// All sandboxes that match `filter`.
    pub async fn list_pod_sandboxes(
        &self,
        filter: Option<v1::PodSandboxFilter>,
    ) -> Result<Vec<v1::PodSandbox>, Error> {
        let request = v1::ListPodSandboxRequest { filter };
        let response =
            self.call("ListPodSandbox", self.timeout, self.runtime().list_pod_sandbox(request)).await?;
        Ok(response.items)
    }

    /// Creates a container in a sandbox, and returns its ID.
    pub async fn create_container(
        &self,
        pod_sandbox_id: &str,
        config: v1::ContainerConfig,
        sandbox_config: v1::PodSandboxConfig,
    ) -> Result<String, Error> {
        let request = v1::CreateContainerRequest {
            pod_sandbox_id: pod_sandbox_id.to_owned(),
            config: Some(config),
            sandbox_config: Some(sandbox_config),
        };
        let response =
            self.call("CreateContainer", self.timeout, self.runtime().create_container(request)).await?;
        Ok(response.container_id)
    }

    /// Starts a created container.
    pub async fn start_container(&self, id: &str) -> Result<(), Error> {
        let request = v1::StartContainerRequest { container_id: id.to_owned() };
        self.call("StartContainer", self.timeout, self.runtime().start_container(request)).await?;
        Ok(())
    }

    /// Sends the stop signal, and SIGKILL after `grace`; returns when the container has stopped.
    pub async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), Error> {
        let timeout = i64::try_from(grace.as_secs()).unwrap_or(i64::MAX);
        let request = v1::StopContainerRequest { container_id: id.to_owned(), timeout };
        let deadline = self.timeout.saturating_add(grace);
        self.call("StopContainer", deadline, self.runtime().stop_container(request)).await?;
        Ok(())
    }

    /// Removes a container, by force if it is running. Idempotent.
    pub async fn remove_container(&self, id: &str) -> Result<(), Error> {
        let request = v1::RemoveContainerRequest { container_id: id.to_owned() };
        match self.call("RemoveContainer", self.timeout, self.runtime().remove_container(request)).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }

    /// All containers that match `filter`.
    pub async fn list_containers(
        &self,
        filter: Option<v1::ContainerFilter>,
    ) -> Result<Vec<v1::Container>, Error> {
        let request = v1::ListContainersRequest { filter };
        let response =
            self.call("ListContainers", self.timeout, self.runtime().list_containers(request)).await?;
        Ok(response.containers)
    }

    /// The status of a container, including timestamps, exit code and mounts.
    pub async fn container_status(&self, id: &str) -> Result<v1::ContainerStatus, Error> {
        let request = v1::ContainerStatusRequest { container_id: id.to_owned(), verbose: false };
        let call = "ContainerStatus";
        let response = self.call(call, self.timeout, self.runtime().container_status(request)).await?;
        response.status.ok_or(Error::Incomplete { call, what: "the status" })
    }

    /// Changes a running container's resources.
    pub async fn update_container_resources(
        &self,
        id: &str,
        linux: v1::LinuxContainerResources,
    ) -> Result<(), Error> {
        let request = v1::UpdateContainerResourcesRequest {
            container_id: id.to_owned(),
            linux: Some(linux),
            annotations: Default::default(),
        };
        self.call(
            "UpdateContainerResources",
            self.timeout,
            self.runtime().update_container_resources(request),
        )
        .await?;
        Ok(())
    }

    /// Makes the runtime reopen a container's log file after a rotation.
    pub async fn reopen_container_log(&self, id: &str) -> Result<(), Error> {
        let request = v1::ReopenContainerLogRequest { container_id: id.to_owned() };
        self.call("ReopenContainerLog", self.timeout, self.runtime().reopen_container_log(request)).await?;
        Ok(())
    }

    /// Runs a command to completion. After `timeout` (zero means none) the runtime kills it and returns
    /// [`Code::DeadlineExceeded`].
    pub async fn exec_sync(
        &self,
        id: &str,
        cmd: &[String],
        timeout: Duration,
    ) -> Result<v1::ExecSyncResponse, Error> {
        let seconds = i64::try_from(timeout.as_secs()).unwrap_or(i64::MAX);
        let request =
            v1::ExecSyncRequest { container_id: id.to_owned(), cmd: cmd.to_vec(), timeout: seconds };
        let deadline = if timeout.is_zero() {
            Duration::from_secs(24 * 3600)
        } else {
            self.timeout.saturating_add(timeout)
        };
        self.call("ExecSync", deadline, self.runtime().exec_sync(request)).await
    }

    /// Prepares an exec session, and returns its streaming URL.
    pub async fn exec(&self, request: v1::ExecRequest) -> Result<String, Error> {
        Ok(streaming_url(self.call("Exec", self.timeout, self.runtime().exec(request)).await?.url))
    }

    /// Prepares an attach session, and returns its streaming URL.
    pub async fn attach(&self, request: v1::AttachRequest) -> Result<String, Error> {
        Ok(streaming_url(self.call("Attach", self.timeout, self.runtime().attach(request)).await?.url))
    }

    /// Prepares a port-forward session, and returns its streaming URL.
    pub async fn port_forward(&self, request: v1::PortForwardRequest) -> Result<String, Error> {
        Ok(streaming_url(
            self.call("PortForward", self.timeout, self.runtime().port_forward(request)).await?.url,
        ))
    }

    /// Resource usage of all containers.
    pub async fn list_container_stats(&self) -> Result<Vec<v1::ContainerStats>, Error> {
        let request = v1::ListContainerStatsRequest { filter: None };
        Ok(self
            .call("ListContainerStats", self.timeout, self.runtime().list_container_stats(request))
            .await?
            .stats)
    }

    /// Resource usage of the containers that have these labels.
    pub async fn container_stats_by_labels(
        &self,
        label_selector: std::collections::BTreeMap<String, String>,
    ) -> Result<Vec<v1::ContainerStats>, Error> {
        let filter = v1::ContainerStatsFilter { label_selector, ..Default::default() };
        let request = v1::ListContainerStatsRequest { filter: Some(filter) };
        Ok(self
            .call("ListContainerStats", self.timeout, self.runtime().list_container_stats(request))
            .await?
            .stats)
    }

    /// The stream of container events; [`Error::is_unimplemented`] with runtimes older than containerd 1.7.
    pub async fn events(&self) -> Result<Events, Error> {
        let request = v1::GetEventsRequest {};
        let stream = self
            .call("GetContainerEvents", self.timeout, self.runtime().get_container_events(request))
            .await?;
        Ok(Events(stream))
    }

    /// Subscribes to container exits. Fails with runtimes other than containerd and Corten's. The call has no
    /// timeout, because containerd responds only at the first exit.
    pub async fn exits(&self) -> Result<Exits, Error> {
        if self.version().await?.runtime_name == "corten" {
            return Ok(Exits(ExitSource::Cri(self.events().await?)));
        }
        let filters = vec!["topic==\"/tasks/exit\",namespace==\"k8s.io\"".to_owned()];
        let mut events = self.events.clone();
        match events.subscribe(events_v1::SubscribeRequest { filters }).await {
            Ok(response) => Ok(Exits(ExitSource::Containerd(response.into_inner()))),
            Err(status) => Err(self.explain("Subscribe", status).await),
        }
    }

    /// Lists the runtime's images.
    pub async fn list_images(&self) -> Result<Vec<v1::Image>, Error> {
        let request = v1::ListImagesRequest { filter: None };
        Ok(self.call("ListImages", self.timeout, self.image().list_images(request)).await?.images)
    }

    /// Looks up an image by name or ID. Returns `None` if the runtime does not have it.
    pub async fn image_status(&self, image: &str) -> Result<Option<v1::Image>, Error> {
        let request = v1::ImageStatusRequest { image: Some(spec(image)), verbose: false };
        Ok(self.call("ImageStatus", self.timeout, self.image().image_status(request)).await?.image)
    }

    /// Pulls an image and returns its reference. There is no timeout: drop the future to cancel.
    pub async fn pull_image(
        &self,
        image: &str,
        auth: Option<v1::AuthConfig>,
        sandbox_config: Option<v1::PodSandboxConfig>,
    ) -> Result<String, Error> {
        let request = v1::PullImageRequest { image: Some(spec(image)), auth, sandbox_config };
        let started = Instant::now();
        let result = self.image().pull_image(request).await;
        self.observe("PullImage", started, result.is_err());
        match result {
            Ok(response) => Ok(response.into_inner().image_ref),
            Err(status) => Err(self.explain("PullImage", status).await),
        }
    }

    /// The unfinished downloads of all pulls, by name; an error with runtimes other than containerd.
    pub async fn downloads(&self) -> Result<BTreeMap<String, Download>, Error> {
        if self.kind().await? == RuntimeKind::Corten {
            return self.own_downloads().await;
        }
        let mut request = tonic::Request::new(content_v1::ListStatusesRequest::default());
        let namespace = tonic::metadata::MetadataValue::from_static(CONTAINERD_NAMESPACE);
        request.metadata_mut().insert("containerd-namespace", namespace);
        let response =
            self.call("ListStatuses", self.timeout, self.content.clone().list_statuses(request)).await?;
        let bytes = |count: i64| u64::try_from(count).unwrap_or(0);
        let download =
            |it: content_v1::Status| (it.r#ref, Download { done: bytes(it.offset), total: bytes(it.total) });
        Ok(response.statuses.into_iter().map(download).collect_map())
    }

    /// Removes an image. Idempotent.
    pub async fn remove_image(&self, image: &str) -> Result<(), Error> {
        let request = v1::RemoveImageRequest { image: Some(spec(image)) };
        self.call("RemoveImage", self.timeout, self.image().remove_image(request)).await?;
        Ok(())
    }

    /// The file systems that hold images.
    pub async fn image_fs_info(&self) -> Result<v1::ImageFsInfoResponse, Error> {
        self.call("ImageFsInfo", self.timeout, self.image().image_fs_info(v1::ImageFsInfoRequest {})).await
    }

    /// Starts flushing new images to disk. containerd records a layer as unpacked at once, while the kernel
    /// keeps its files in the page cache for half a minute. After a power loss they would stay empty
    /// permanently.
    pub async fn sync_images(&self) {
        // Its images are durable before they are listed.
        if matches!(self.kind().await, Ok(RuntimeKind::Corten)) {
            return;
        }
        let info = self
            .image_fs_info()
            .await
            .inspect_err(|error| tracing::warn!("flushing images to disk: {error}"));
        for place in info.into_iter().flat_map(|info| info.image_filesystems).filter_map(|usage| usage.fs_id)
        {
            linux::disk::begin_sync(place.mountpoint.into()).await;
        }
    }
}

fn spec(image: &str) -> v1::ImageSpec {
    v1::ImageSpec {
        image: image.to_owned(),
        user_specified_image: image.to_owned(),
        ..v1::ImageSpec::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn endpoints_are_checked() {
        for (endpoint, expect) in [
            ("tcp://127.0.0.1:1", "only unix sockets are supported"),
            ("unix://", "the socket path is empty"),
            ("unix://run/c.sock", "the path of the socket is not absolute"),
        ] {
            let error = Client::lazy(endpoint).expect_err(endpoint).to_string();
            assert!(error.contains(expect), "{endpoint}: {error}");
        }
        assert_eq!(Client::lazy("/run/c.sock").expect("a path").path(), Path::new("/run/c.sock"));
    }

    #[tokio::test]
    async fn a_silent_runtime_has_the_time_that_is_set() {
        let dir = tempfile::tempdir().expect("tempdir");
        let path = dir.path().join("silent.sock");
        let _silent = tokio::net::UnixListener::bind(&path).expect("bind");
        let client =
            Client::lazy(&path.to_string_lossy()).expect("a path").with_timeout(Duration::from_millis(10));
        let error = client.runtime_config().await.expect_err("no response");
        assert!(matches!(error, Error::Timeout { seconds: 0, .. }), "{error:?}");
    }

    #[tokio::test]
    async fn a_missing_runtime_is_named() {
        let dir = tempfile::tempdir().expect("tempdir");
        let path = dir.path().join("none.sock");
        let error = Client::connect(&format!("unix://{}", path.display())).await.expect_err("no socket");
        assert!(error.is_unavailable(), "{error:?}");
        let text = format!("no container runtime at {}: the socket does not exist", path.display());
        assert_eq!(error.to_string(), text);
        drop(tokio::net::UnixListener::bind(&path).expect("bind"));
        let error = Client::connect(&format!("unix://{}", path.display())).await.expect_err("no process");
        assert!(error.to_string().ends_with("no process is listening on it"), "{error}");
    }
}
