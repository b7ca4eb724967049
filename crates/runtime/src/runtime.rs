//! Starts, runs and tears down the runtime.

use std::fs::{File, TryLockError};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cri::image_tools::image_tools_server::ImageToolsServer;
use cri::v1::image_service_server::ImageServiceServer;
use cri::v1::runtime_service_server::RuntimeServiceServer;
use futures::StreamExt as _;
use tasks::Tasks;
use tokio::net::UnixListener;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};
use unix_grpc::Router;

use crate::error::{Context as _, Error, Result};
use crate::node::Node;
use crate::records::Layout;
use crate::service::Service;
use crate::{Config, files};

/// As upstream's kubelet.
const MAX_MESSAGE_BYTES: usize = 16 << 20;
const PARALLEL_REMOVALS: usize = 8;

/// Dropping it, or the end of [`Runtime::run`], stops no container. The image store stays locked while a
/// clone of it, or of the client, exists.
pub struct Runtime {
    node: Arc<Node>,
    router: Router,
    listener: UnixListener,
    _guard: (DropGuard, File),
}

impl Runtime {
    /// Recovers the state, also after a reboot, and binds the socket. [`Runtime::client`] works from here on.
    pub async fn build(config: Config, tasks: &Tasks) -> Result<Runtime> {
        let (node, guard) = open(config, tasks).await?;
        if node.host.has_apparmor {
            node.spawn(linux::run_blocking(|| {
                crate::spec::apparmor::update_default().unwrap_or_else(|error| tracing::warn!("{error}"));
            }));
        }
        let socket = &node.config.socket;
        if let Some(dir) = socket.parent().filter(|dir| !dir.exists()) {
            files::create_dir(dir, 0o711)?;
        }
        let listener = unix_grpc::bind(socket).at("listening on", socket)?;
        let runtime =
            RuntimeServiceServer::new(Service(node.clone())).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let images = ImageServiceServer::new(image_store::ImageService::new(node.images.clone(), crate::now));
        let tools = ImageToolsServer::new(crate::image_tools::ImageToolsService(node.images.clone()));
        Ok(Runtime {
            router: Router::default().with(runtime).with(images).with(tools),
            node,
            listener,
            _guard: guard,
        })
    }

    /// A client whose calls do not leave this process.
    pub fn client(&self) -> cri::Client {
        let router = self.router.clone();
        cri::Client::in_process(
            self.node.config.socket.clone(),
            Arc::new(move |request| router.handle(request)),
        )
    }

    pub fn images(&self) -> image_store::Store {
        self.node.images.clone()
    }

    /// Serves the socket until `shutdown`.
    pub async fn run(self, shutdown: CancellationToken) {
        let Runtime { node, router, listener, _guard } = self;
        let own = node.clone();
        node.tasks.vital("host-ports", async move { own.network.maintain_host_ports().await });
        unix_grpc::serve(listener, router, shutdown).await;
        let _ = std::fs::remove_file(&node.config.socket);
        node.shut_down().await;
    }

    /// Does what [`teardown`] does. That could not follow [`Runtime::run`] in one process, because a task that
    /// is still ending keeps the image store locked.
    pub async fn tear_down(self) -> Result<()> {
        remove_all(&self.node).await
    }
}

/// Kills and removes all pods with their mounts, and waits for the monitor to exit. Images stay. Fails if a
/// runtime is using the same directories.
pub async fn teardown(config: Config) -> Result<()> {
    if !config.root.exists() && !config.state.exists() {
        return Ok(());
    }
    let (node, _guard) = open(config, &Tasks::default()).await?;
    remove_all(&node).await
}

async fn remove_all(node: &Arc<Node>) -> Result<()> {
    let removals: Vec<_> =
        node.sandboxes.list().into_iter().map(|sandbox| sandbox.remove(node.clone())).collect();
    let results: Vec<_> = futures::stream::iter(removals).buffer_unordered(PARALLEL_REMOVALS).collect().await;
    results.into_iter().collect::<Result<()>>()?;

    node.shut_down().await;
    node.wait_for_monitor().await?;
    let _ = std::fs::remove_file(&node.config.socket);
    files::remove_tree(&node.layout.oci_state(&node.host.boot_id))?;
    files::remove_tree(&node.layout.scratch)
}

async fn open(config: Config, tasks: &Tasks) -> Result<(Arc<Node>, (DropGuard, File))> {
    let layout = Layout {
        root: prepare(&config.root)?,
        state: prepare(&config.state)?,
        scratch: prepare(&config.scratch)?,
    };
    let lock = lock(&layout.root.join("lock")).await?;
    let (root, state) = (layout.root.clone(), layout.state.clone());
    linux::run_blocking(move || crate::refuse_obsolete_monitor(&root, &state)).await?;
    for dir in ["sandboxes", "containers"] {
        files::create_dir(&layout.root.join(dir), 0o700)?;
    }
    for dir in ["sandboxes", "bundles", "oci"] {
        files::create_dir(&layout.state.join(dir), 0o711)?;
    }
    files::create_dir(&layout.exec_files(), 0o700)?;
    let tasks = tasks.independent().named("runtime");
    let guard = tasks.shutdown().clone().drop_guard();
    Ok((Node::recover(config, layout, tasks).await?, (guard, lock)))
}

/// OCI runtimes want absolute paths without links.
fn prepare(dir: &Path) -> Result<std::path::PathBuf> {
    files::create_dir(dir, 0o711)?;
    dir.canonicalize().at("opening", dir)
}

async fn lock(path: &Path) -> Result<File> {
    // Any user who can open it could lock it.
    let file = File::options().append(true).create(true).mode(0o600).open(path).at("creating", path)?;
    // A child of the last runtime holds the lock between its fork and its exec.
    for _ in 0..50 {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => sleep(Duration::from_millis(20)).await,
            other => return other.map(|()| file).at("locking", path),
        }
    }
    Err(Error::failed(format!("another container runtime is running: it has locked {}", path.display())))
}
