//! The connections to device plugins: their registration, and their lists of devices.

use std::collections::BTreeMap;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ordered::CollectOrdered;
use plugin_api::devices::device_plugin::device_plugin_client::DevicePluginClient;
use plugin_api::devices::device_plugin::registration_server::{Registration, RegistrationServer};
use plugin_api::devices::device_plugin::{self as v1beta1, DevicePluginOptions, Empty, RegisterRequest};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Request, Response, Status};
use unix_grpc::Channel;

use super::plan::{Connection, Device, NO_NUMA_NODE, Resource};
use crate::context::Context;
use crate::devices::{lock, serve_socket};
use crate::plugins::{self, Plugin, rpc};

const VERSION: &str = "v1beta1";
/// How long a plugin that registers may take to serve its own socket, as upstream.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_RETRY: Duration = Duration::from_millis(100);
/// IDs get into pods' statuses. The API asks for 63 bytes at most, which upstream does not enforce.
const MAX_ID_BYTES: usize = 512;

/// The plugin that serves a resource now.
pub struct Endpoint {
    pub client: DevicePluginClient<Channel>,
    pub options: DevicePluginOptions,
    socket: PathBuf,
    close: CancellationToken,
}

struct RegistrationService {
    context: Arc<Context>,
    directory: PathBuf,
}

/// Serves `device-plugins/kubelet.sock`.
pub async fn serve(context: &Arc<Context>) {
    let directory = plugins::create_directory(context, plugins::DEVICE_PLUGINS_DIR);
    if let Some(message) = &context.devices.plugins.checkpoint_warning {
        tracing::error!("{message}");
        context.events.node(true, "DeviceCheckpointLost", message);
    }
    // Plugins register again when their socket is removed, or when the kubelet's is created.
    for entry in std::fs::read_dir(&directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_socket())
            && let Err(error) = std::fs::remove_file(entry.path())
        {
            tracing::warn!("removing {}: {error}", entry.path().display());
        }
    }
    let service = RegistrationService { context: context.clone(), directory: directory.clone() };
    serve_socket(context, &directory, unix_grpc::Router::default().with(RegistrationServer::new(service)))
        .await;
}

#[tonic::async_trait]
impl Registration for RegistrationService {
    async fn register(&self, request: Request<RegisterRequest>) -> Result<Response<Empty>, Status> {
        let RegisterRequest { version, endpoint, resource_name } = request.into_inner();
        let registered = async {
            check(&resource_name, &[version])?;
            connect(&self.context, &resource_name, socket_path(&self.directory, &endpoint)?).await
        };
        registered.await.map(|()| Response::new(Empty {})).map_err(|error| {
            tracing::warn!(resource = rpc::shorten(&resource_name), "registering a device plugin: {error}");
            Status::unknown(error)
        })
    }
}

/// Registers a plugin that has a socket in `plugins_registry`.
pub async fn register(context: &Arc<Context>, plugin: &Plugin) -> Result<(), String> {
    check(&plugin.name, &plugin.versions)?;
    connect(context, &plugin.name, plugin.endpoint.clone()).await
}

pub fn deregister(context: &Context, plugin: &Plugin) {
    let endpoint = context.devices.plugins.endpoint(&plugin.name).ok();
    endpoint
        .filter(|endpoint| endpoint.socket == plugin.endpoint)
        .inspect(|endpoint| endpoint.close.cancel());
}

fn check(resource: &str, versions: &[String]) -> Result<(), String> {
    if !versions.iter().any(|version| version == VERSION) {
        let versions = rpc::shorten(&versions.join(", "));
        return Err(format!(
            "requested API version {versions:?} is not supported by kubelet. Supported version is [{VERSION:?}]"
        ));
    }
    if !kinds::core::resources::is_extended(resource) {
        return Err(format!("the ResourceName {:?} is invalid", rpc::shorten(resource)));
    }
    Ok(())
}

fn socket_path(directory: &Path, endpoint: &str) -> Result<PathBuf, String> {
    let relative = Path::new(endpoint.trim_start_matches('/'));
    if relative.file_name().is_none() || relative.components().any(|part| part == Component::ParentDir) {
        return Err(format!(
            "the endpoint {:?} is not a socket in {}",
            rpc::shorten(endpoint),
            directory.display()
        ));
    }
    Ok(directory.join(relative))
}

/// Connects to a plugin, which replaces an earlier one for the resource.
async fn connect(context: &Arc<Context>, resource: &str, socket: PathBuf) -> Result<(), String> {
    let mut client = DevicePluginClient::new(unix_grpc::connect_lazy(&socket));
    let last_try = Instant::now() + CONNECT_TIMEOUT - CONNECT_RETRY * 5;
    let options = async {
        loop {
            match client.get_device_plugin_options(Empty {}).await {
                Err(status) if status.code() == Code::Unavailable && Instant::now() < last_try => {
                    tokio::time::sleep(CONNECT_RETRY).await;
                }
                reply => return reply,
            }
        }
    };
    let options = rpc::call(CONNECT_TIMEOUT, options).await;
    let options =
        options.map_err(|e| format!("failed to get device plugin options from {}: {e}", socket.display()))?;
    tracing::info!(resource, "registered the device plugin at {}", socket.display());
    let endpoint =
        Arc::new(Endpoint { client, options, socket, close: context.tasks.shutdown().child_token() });
    let replaced = lock(&context.devices.plugins.endpoints).insert(resource.to_owned(), endpoint.clone());
    replaced.inspect(|replaced| replaced.close.cancel());
    context.tasks.job("device-plugin", follow(context.clone(), resource.to_owned(), endpoint));
    Ok(())
}

/// Follows a plugin's list of devices until the plugin stops or is replaced.
async fn follow(context: Arc<Context>, resource: String, endpoint: Arc<Endpoint>) {
    let watch = async {
        let mut stream = endpoint.client.clone().list_and_watch(Empty {}).await?.into_inner();
        while let Some(list) = stream.message().await? {
            update(&context, &resource, &endpoint, Some(devices(&resource, list.devices))).await;
        }
        Ok::<(), Status>(())
    };
    let ended = endpoint.close.run_until_cancelled(watch).await;
    if context.tasks.shutdown().is_cancelled() {
        return;
    }
    if let Some(ended) = ended {
        let why = ended.map_or_else(|status| rpc::describe(&status), |()| "it ended ListAndWatch".to_owned());
        tracing::warn!(resource, "lost the device plugin: {why}");
    }
    update(&context, &resource, &endpoint, None).await;
}

fn devices(resource: &str, list: Vec<v1beta1::Device>) -> BTreeMap<String, Device> {
    let (valid, invalid): (Vec<_>, Vec<_>) =
        list.into_iter().partition(|d| (1..=MAX_ID_BYTES).contains(&d.id.len()));
    if !invalid.is_empty() {
        tracing::warn!(
            resource,
            "ignoring {} devices whose IDs do not have 1 to {MAX_ID_BYTES} bytes",
            invalid.len()
        );
    }
    let device = |device: v1beta1::Device| {
        let mut numa_nodes =
            Vec::from_iter(device.topology.into_iter().flat_map(|t| t.nodes).map(|node| node.id));
        if numa_nodes.is_empty() {
            numa_nodes.push(NO_NUMA_NODE);
        }
        (device.id, Device { is_healthy: device.health == "Healthy", numa_nodes })
    };
    valid.into_iter().map(device).collect_map()
}

/// Stores a plugin's devices, or with `None` that it is gone. A plugin that was replaced changes nothing.
async fn update(
    context: &Context,
    name: &str,
    endpoint: &Arc<Endpoint>,
    devices: Option<BTreeMap<String, Device>>,
) {
    let manager = &context.devices.plugins;
    {
        let mut endpoints = lock(&manager.endpoints);
        if !endpoints.get(name).is_some_and(|current| Arc::ptr_eq(current, endpoint)) {
            return;
        }
        let resources = &mut lock(&manager.state).resources;
        if let Some(devices) = devices {
            let skips_pre_start = !endpoint.options.pre_start_required;
            let resource = Resource { devices, connection: Connection::Open, skips_pre_start };
            if resources.get(name) == Some(&resource) {
                return;
            }
            resources.insert(name.to_owned(), resource);
        } else {
            endpoints.remove(name);
            let Some(resource) = resources.get_mut(name) else { return };
            resource.connection = Connection::Closed(Instant::now());
        }
    }
    // The checkpoint comes first: a kubelet that does not know an advertised resource would run pods without it.
    if let Err(error) = manager.save().await {
        tracing::warn!("{error}");
    }
    context.node_changed.notify_one();
    context.devices.wake_workers();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registration_is_checked() {
        let supported = ["v1alpha".to_owned(), VERSION.to_owned()];
        assert_eq!(check("example.com/gpu", &supported), Ok(()));
        assert_eq!(check("cpu", &supported).unwrap_err(), "the ResourceName \"cpu\" is invalid");
        assert!(
            check("example.com/gpu", &supported[..1]).unwrap_err().contains("\"v1alpha\" is not supported")
        );
        for (endpoint, expect) in [
            ("a.sock", Some("/d/a.sock")),
            ("/b/a.sock", Some("/d/b/a.sock")),
            ("", None),
            ("../a.sock", None),
        ] {
            assert_eq!(socket_path(Path::new("/d"), endpoint).ok(), expect.map(PathBuf::from));
        }
    }
}
