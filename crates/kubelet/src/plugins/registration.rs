//! The life of one registration socket: the handshake, with retries, and the deregistration.

use std::path::{Path, PathBuf};
use std::time::Duration;

use plugin_api::registration::registration_client::RegistrationClient;
use plugin_api::registration::{InfoRequest, PluginInfo, RegistrationStatus};
use tokio_util::sync::CancellationToken;

use super::{Plugin, PluginType, rpc};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The first retry is quick, because a socket's file appears just before it accepts connections.
const FIRST_RETRY: Duration = Duration::from_millis(50);
const LONGEST_RETRY: Duration = Duration::from_secs(122);
const MAX_NAME_BYTES: usize = 317;

/// Passes plugins to the parts of the kubelet that use them.
pub trait Handler: Clone + Send + Sync + 'static {
    /// The error is sent to the plugin. The call is never cancelled while the kubelet runs.
    fn register(&self, kind: PluginType, plugin: &Plugin) -> impl Future<Output = Result<(), String>> + Send;
    fn deregister(&self, kind: PluginType, plugin: &Plugin) -> impl Future<Output = ()> + Send;
}

/// Registers the plugin at `socket`, and deregisters it once the socket is `removed`.
pub async fn run(handler: impl Handler, socket: PathBuf, removed: CancellationToken) {
    let (mut delay, mut last_error) = (FIRST_RETRY, String::new());
    let (kind, plugin) = loop {
        match handshake(&handler, &socket, &removed).await {
            Ok(registered) => break registered,
            // A plugin that was killed leaves its socket behind, so the same error may repeat forever.
            Err(error) if delay > FIRST_RETRY && error != last_error && !removed.is_cancelled() => {
                tracing::warn!("registering the plugin at {}: {error}", socket.display());
                last_error = error;
            }
            Err(_) => {}
        }
        if removed.run_until_cancelled(tokio::time::sleep(delay)).await.is_none() {
            return;
        }
        delay = (delay * 2).clamp(FIRST_RETRY * 10, LONGEST_RETRY);
    };
    tracing::info!(name = plugin.name, "registered the plugin at {}", socket.display());
    removed.cancelled().await;
    handler.deregister(kind, &plugin).await;
    tracing::info!(name = plugin.name, "deregistered the plugin at {}", socket.display());
}

async fn handshake(
    handler: &impl Handler,
    socket: &Path,
    removed: &CancellationToken,
) -> Result<(PluginType, Plugin), String> {
    let mut client = RegistrationClient::new(unix_grpc::connect_lazy(socket));
    let info = removed.run_until_cancelled(rpc::call(CALL_TIMEOUT, client.get_info(InfoRequest {}))).await;
    let info = info.ok_or("the socket was removed")?.map_err(|error| format!("GetInfo: {error}"))?;
    let outcome = async {
        let (kind, plugin) = validate(socket, info)?;
        let registered = handler.register(kind, &plugin).await;
        registered.map_err(|error| format!("plugin registration failed with err: {error}"))?;
        Ok::<_, String>((kind, plugin))
    };
    let outcome = outcome.await;
    let error = outcome.as_ref().err().map(|error| format!("RegisterPlugin error -- {error}"));
    let status = RegistrationStatus { plugin_registered: error.is_none(), error: error.unwrap_or_default() };
    let notified = rpc::call(CALL_TIMEOUT, client.notify_registration_status(status));
    let notified = removed.run_until_cancelled(notified).await;
    let (kind, plugin) = outcome?;
    if let Some(Err(error)) = notified {
        handler.deregister(kind, &plugin).await;
        return Err(format!("NotifyRegistrationStatus: {error}"));
    }
    Ok((kind, plugin))
}

/// Checks what all types of plugin have in common.
pub fn validate(socket: &Path, info: PluginInfo) -> Result<(PluginType, Plugin), String> {
    let kind = match info.r#type.as_str() {
        "CSIPlugin" => PluginType::Csi,
        "DRAPlugin" => PluginType::Dra,
        "DevicePlugin" => PluginType::Device,
        other => {
            let (other, socket) = (rpc::shorten(other), socket.display());
            return Err(format!("no handler registered for plugin type: {other} at socket {socket}"));
        }
    };
    let invalid = |why: String| Err(format!("plugin validation failed with err: {why}"));
    if info.name.is_empty() || info.name.len() > MAX_NAME_BYTES {
        return invalid(format!("the name must have 1 to {MAX_NAME_BYTES} bytes"));
    }
    let endpoint = match info.endpoint.strip_prefix("unix://").unwrap_or(&info.endpoint) {
        "" => socket.to_owned(),
        path if path.starts_with('/') => path.into(),
        path => return invalid(format!("the endpoint {:?} is not an absolute path", rpc::shorten(path))),
    };
    Ok((
        kind,
        Plugin { name: info.name, socket: socket.to_owned(), endpoint, versions: info.supported_versions },
    ))
}
