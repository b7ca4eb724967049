//! Plugin registration, like upstream's plugin manager.
//!
//! A plugin announces itself with a socket below `plugins_registry`. [`watcher`] lists the sockets, [`plan`]
//! compares them with the known ones, and each socket has a task of its own ([`registration`]), so a slow
//! plugin delays no other.

mod registration;
pub mod rpc;
mod watcher;

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tasks::Tasks;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::context::Context;
use crate::devices::{device_plugin, dra};
use registration::Handler;
use watcher::{Sockets, Watcher};

/// The directories below the kubelet's root that plugins' manifests mount.
const REGISTRY_DIR: &str = "plugins_registry";
pub const DEVICE_PLUGINS_DIR: &str = "device-plugins";
pub const POD_RESOURCES_DIR: &str = "pod-resources";

/// What a plugin says about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plugin {
    pub name: String,
    /// The registration socket. During an upgrade, one name can have two.
    pub socket: PathBuf,
    /// The socket of the plugin's own API.
    pub endpoint: PathBuf,
    pub versions: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PluginType {
    Csi,
    Dra,
    Device,
}

impl Handler for Arc<Context> {
    async fn register(&self, kind: PluginType, plugin: &Plugin) -> Result<(), String> {
        match kind {
            PluginType::Csi => crate::csi::register(self, plugin).await,
            PluginType::Dra => dra::register(self, plugin),
            PluginType::Device => device_plugin::register(self, plugin).await,
        }
    }

    async fn deregister(&self, kind: PluginType, plugin: &Plugin) {
        match kind {
            PluginType::Csi => crate::csi::deregister(self, plugin).await,
            PluginType::Dra => dra::deregister(self, plugin),
            PluginType::Device => device_plugin::deregister(self, plugin),
        }
    }
}

/// Creates a directory for plugins. A failure is only logged, because other pods run without it.
pub fn create_directory(context: &Context, name: &str) -> PathBuf {
    let path = context.config.root_dir.join(name);
    if let Err(error) = std::fs::DirBuilder::new().recursive(true).mode(0o750).create(&path) {
        tracing::error!("plugins cannot register: creating {}: {error}", path.display());
    }
    path
}

/// Serves until shutdown. A failure is reported, and pods run in spite of it.
pub async fn serve_socket(context: &Context, socket: &Path, router: unix_grpc::Router) {
    match unix_grpc::bind(socket) {
        Ok(listener) => unix_grpc::serve(listener, router, context.tasks.shutdown().clone()).await,
        Err(error) => {
            let message = format!("Listening on {}: {error}", socket.display());
            tracing::error!("{message}");
            context.events.node(true, "KubeletSetupFailed", &message);
        }
    }
}

/// Plugins are not deregistered at shutdown, because the next kubelet takes them over.
pub async fn run(context: Arc<Context>) {
    create_directory(&context, "plugins");
    let registry = create_directory(&context, REGISTRY_DIR);
    follow(registry, context.clone(), context.tasks.clone()).await;
}

/// The sockets to deregister, and those to register. One that was created anew is in both lists.
fn plan<'a>(known: &'a Sockets, found: &'a Sockets) -> [Vec<&'a PathBuf>; 2] {
    let only_in = |a: &'a Sockets, b: &Sockets| {
        a.iter().filter(|(path, id)| b.get(*path) != Some(id)).map(|(path, _)| path).collect()
    };
    [only_in(known, found), only_in(found, known)]
}

async fn follow(registry: PathBuf, handler: impl Handler, tasks: Tasks) {
    let mut watcher = Watcher::new(registry);
    let mut known = Sockets::new();
    let mut registrations: BTreeMap<PathBuf, (CancellationToken, AbortOnDropHandle<()>)> = BTreeMap::new();
    loop {
        let found = watcher.scan();
        let [gone, new] = plan(&known, &found);
        gone.into_iter()
            .filter_map(|socket| registrations.get(socket))
            .for_each(|(removed, _)| removed.cancel());
        registrations.retain(|_, (_, task)| !task.is_finished());
        for socket in new {
            let (previous, removed) = (registrations.remove(socket), CancellationToken::new());
            let work = registration::run(handler.clone(), socket.clone(), removed.clone());
            let task = tasks.job("plugin", async move {
                // The plugin that had this path is deregistered first.
                if let Some((_, previous)) = previous {
                    let _ = previous.await;
                }
                Box::pin(work).await;
            });
            registrations.insert(socket.clone(), (removed, AbortOnDropHandle::new(task)));
        }
        known = found;
        watcher.changed().await;
    }
}

#[cfg(test)]
mod tests;
