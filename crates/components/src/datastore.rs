//! Opens and closes the store: the built-in one with its writer thread, or the mirror of an external etcd.
//!
//! Commands open a store without a supervisor, so its writer is started here. A process that serves the store calls
//! [`Datastore::supervise`].

use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use apiserver::store_format::{codec, scan, type_of};
use etcd::Store;
use etcd::disk::{RealDisk, TimedDisk};
use etcd::mirror::{self, Mirror};
use etcd::raft::Replica;
use etcd::server::{Server, Tokens};
use futures::future::{BoxFuture, FutureExt as _, Shared};
use process::executor::{WORKERS, prefer_this_thread};
use process::world::World;
use tasks::Tasks;
use tokio::net::UnixListener;
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

/// How long to wait for a failed store to report its error.
const FAILURE_TIMEOUT: Duration = Duration::from_millis(200);

/// While every worker is busy, none could handle a write's result, and more writes are coming. The writer
/// batches them for at most this long (docs/decisions/0011-gathering.md).
const MAX_BATCH_DELAY: Duration = Duration::from_millis(2);

/// An open store. [`Datastore::close`] flushes queued writes and stops its thread.
pub struct Datastore {
    /// Dropped first, so that a store that is closed does not count as a failed task.
    supervision: OnceLock<DropGuard>,
    pub store: Store,
    /// `None` for a mirror.
    writer: Option<JoinHandle<()>>,
    /// Says why the store has failed.
    failure: Shared<BoxFuture<'static, StoreFailure>>,
    /// Stops a member's connections to its peers, which it needs until it has stopped.
    _peers: Option<DropGuard>,
}

/// Why a store has failed. Each waiter gets a copy.
#[derive(Clone)]
enum StoreFailure {
    Store(etcd::Error),
    Other(String),
}

impl StoreFailure {
    fn into_error(self) -> anyhow::Error {
        match self {
            StoreFailure::Store(etcd::Error::Removed) => anyhow!(
                "this server has been removed from the cluster: corten uninstall --purge stops its pods and \
                 deletes its store, and corten join --control-plane with a valid token adds it again"
            ),
            StoreFailure::Store(error) => error.into(),
            StoreFailure::Other(message) => anyhow!(message),
        }
    }
}

/// Opens a mirror of an external etcd, and starts following it.
#[expect(clippy::disallowed_methods, reason = "`Datastore::supervise` watches this task")]
pub async fn connect(config: mirror::Config) -> Result<Datastore> {
    let endpoints = config.client.endpoints.join(",");
    let (store, mirror) = Mirror::open(config).await.context("opening the store")?;
    tracing::info!(%endpoints, revision = store.revision(), "using an external etcd");
    let failure = tokio::spawn(mirror.run()).then(|ended| async move {
        StoreFailure::Other(match ended {
            Ok(Ok(())) => std::future::pending().await,
            Ok(Err(error)) => format!("following etcd: {:#}", anyhow::Error::new(error)),
            Err(error) => format!("following etcd: {error}"),
        })
    });
    Ok(Datastore {
        supervision: OnceLock::new(),
        store,
        writer: None,
        failure: failure.boxed().shared(),
        _peers: None,
    })
}

/// Whether the store belongs to a member of an etcd cluster.
pub fn is_members(path: &Path) -> Result<bool> {
    let identity = Replica::identity(&RealDisk::new(path));
    Ok(identity.map_err(|error| refused(error, path))?.is_some())
}

/// Adds a remedy to the error from opening the store.
pub fn refused(error: etcd::OpenError, directory: &Path) -> anyhow::Error {
    let error = match error {
        etcd::OpenError::Damaged { .. } => {
            let mut text = format!(
                "{error}. No file was changed. `corten snapshot ls` lists the backups of a cluster, and \
                 `corten snapshot restore FILE` restores one"
            );
            if error.is_lost_end() {
                let mark = directory.join(etcd::END_MARK);
                text += &format!(". To give up only the lost writes instead, delete {}", mark.display());
            }
            anyhow!(text)
        }
        error => error.into(),
    };
    error.context(format!("opening the store in {}", directory.display()))
}

/// Creates a store's directory with mode 0700, since it holds Secrets. An existing one is not changed.
pub fn make_directory(directory: &Path) -> Result<()> {
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory);
    made.with_context(|| format!("creating {}", directory.display()))
}

/// Opens the directory and starts the writer's thread.
pub fn open(directory: &Path, world: &World) -> Result<Datastore> {
    open_with(directory, etcd::Config::default(), world)
}

/// Like [`open`], with the store's sizes and limits.
pub fn open_with(directory: &Path, config: etcd::Config, world: &World) -> Result<Datastore> {
    make_directory(directory)?;
    let config = etcd::Config { cluster_id: new_id(world), ..config };
    let disk = Arc::new(TimedDisk::new(Arc::new(RealDisk::new(directory))));
    let (store, writer) = Store::open(config, disk).map_err(|error| refused(error, directory))?;
    start(store, writer)
}

fn start(store: Store, writer: etcd::Writer) -> Result<Datastore> {
    let begin = Instant::now();
    start_thread(store, move || {
        writer.run_gathering(
            move || begin.elapsed(),
            |may_wait| WORKERS.wait_for_idle(MAX_BATCH_DELAY, may_wait),
        )
    })
}

/// `run` returns the error that has stopped the store, if any.
#[expect(clippy::disallowed_methods, reason = "`Datastore::supervise` watches this thread")]
fn start_thread(
    store: Store,
    run: impl FnOnce() -> Option<etcd::Error> + Send + 'static,
) -> Result<Datastore> {
    let (sender, ended) = oneshot::channel();
    let thread = std::thread::Builder::new().name("store".to_owned()).spawn(move || {
        prefer_this_thread();
        let _ = sender.send(run());
    });
    let failure = ended.map(|ended| match ended {
        Ok(Some(error)) => StoreFailure::Store(error),
        Ok(None) | Err(_) => StoreFailure::Other("the store's thread has exited".to_owned()),
    });
    let writer = Some(thread.context("starting the store's thread")?);
    Ok(Datastore {
        supervision: OnceLock::new(),
        store,
        writer,
        failure: failure.boxed().shared(),
        _peers: None,
    })
}

/// Reads a store that no process has open. `None` if there is none, or if it is a member's.
pub fn read_stopped<T>(directory: &Path, read: impl FnOnce(&Store) -> Result<T>) -> Result<Option<T>> {
    if !directory.join("meta").exists() || is_members(directory)? {
        return Ok(None);
    }
    let opened = open(directory, &World::real())?;
    let result = read(&opened.store);
    opened.close();
    result.map(Some)
}

/// The external etcd to use; `None` for the built-in store.
pub fn mirror_config(flags: &settings::etcd_flags::EtcdFlags) -> Option<etcd::mirror::Config> {
    /// For superseded revisions, which serve watches from past revisions and paginated lists.
    const MEMORY: usize = 256 << 20;
    if !flags.is_external() {
        return None;
    }
    let tls = etcd::client::Tls {
        ca: flags.etcd_cafile.clone(),
        cert: flags.etcd_certfile.clone(),
        key: flags.etcd_keyfile.clone(),
        ..Default::default()
    };
    Some(etcd::mirror::Config {
        client: etcd::client::Config { endpoints: flags.etcd_servers.clone(), tls, ..Default::default() },
        prefix: "/registry".into(),
        remote_prefix: flags.etcd_prefix.clone(),
        memory: linux::memory::buffer_limit(MEMORY),
    })
}

/// Decodes a stored API object; `None` if it is encrypted or damaged.
pub fn decode_object(value: &[u8]) -> Option<tree::Value> {
    let Some((api_version, kind)) = scan::type_meta(value) else { return serde_json::from_slice(value).ok() };
    codec::decode(type_of(api_version, kind)?, scan::raw(value)?).ok()
}

/// The API objects below a prefix that can be decoded.
pub fn objects<T: api::Read>(store: &Store, prefix: &'static str) -> Result<Vec<T>> {
    let all = store.range(&etcd::Range::prefix(prefix))?.kvs;
    Ok(all.iter().filter_map(|kv| T::read_exactly(&decode_object(&kv.value)?.to_string()).ok()).collect())
}

/// The real clock and the kernel's randomness, in the form that the etcd server takes.
pub(crate) fn etcd_world() -> etcd::server::World {
    let World { clock, entropy } = World::real();
    etcd::server::World {
        seconds: Arc::new(move || u64::try_from(clock.now().as_second()).unwrap_or(0)),
        random: Arc::new(move |bytes| entropy.fill(bytes)),
        spawn_blocking: Arc::new(|work| drop(tokio::task::spawn_blocking(work))),
    }
}

/// Starts a member's thread. `peers` is cancelled when the store is closed.
pub fn start_member(store: Store, replica: Replica, peers: CancellationToken) -> Result<Datastore> {
    let begin = Instant::now();
    // A member that has not failed ends only when it is removed or closed, and after a close nothing asks.
    let started =
        start_thread(store, move || replica.run(|| begin.elapsed()).or(Some(etcd::Error::Removed)))?;
    Ok(Datastore { _peers: Some(peers.drop_guard()), ..started })
}

/// A random ID for a new cluster.
pub fn new_id(world: &World) -> u64 {
    let mut id = [0; 8];
    world.entropy.fill(&mut id);
    u64::from_le_bytes(id)
}

/// Serves the etcd API on a Unix socket, for the administrator: `corten etcdctl --endpoints unix://PATH`.
pub fn serve(store: &Store, path: &Path, tasks: &Tasks) -> Result<Server> {
    let doing = || format!("serving the store at {}", path.display());
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error).with_context(doing),
        _ => {}
    }
    let listener = UnixListener::bind(path).with_context(doing)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).with_context(doing)?;
    // The disk is the only limit. The second of two servers is a learner, and every command works there too.
    let config =
        etcd::server::Config { quota_bytes: None, learner_forwards: true, ..etcd::server::Config::default() };
    let tokens = Tokens::parse("simple", Duration::from_secs(300)).context("etcd's tokens")?;
    let server = Server::new(store.clone(), config, tokens, etcd_world());
    let (own, shutdown) = (server.clone(), tasks.shutdown().clone());
    tasks.graceful().vital("store/socket", async move { own.serve(listener, None, shutdown).await });
    Ok(server)
}

impl Datastore {
    /// Makes the store a vital task, until it is closed.
    pub fn supervise(&self, tasks: &Tasks) {
        self.supervision.get_or_init(|| {
            let (tasks, guard) = tasks.scoped();
            tasks.vital("store", self.failure.clone().map(|failure| Err::<(), _>(failure.into_error())));
            guard
        });
    }

    /// Returns when the store has failed permanently.
    async fn failed(&self) -> anyhow::Error {
        self.failure.clone().await.into_error()
    }

    /// Runs `work`, which needs the store. If the store fails, its error is returned rather than the
    /// resulting one from `work`.
    pub async fn during<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let error = tokio::select! {
            biased;
            done = work => match done {
                Ok(done) => return Ok(done),
                Err(error) => error,
            },
            error = self.failed() => return Err(error),
        };
        match &self.writer {
            Some(_) => Err(error),
            // The store's users see a failure before its task ends.
            None => Err(tokio::time::timeout(FAILURE_TIMEOUT, self.failed()).await.unwrap_or(error)),
        }
    }

    pub fn close(self) {
        drop(self.supervision);
        self.store.stop();
        if let Some(writer) = self.writer
            && writer.join().is_err()
        {
            tracing::error!("the store's thread has panicked");
        }
    }
}

#[cfg(test)]
mod tests {
    use etcd::disk::{Faults, SimDisk};

    use super::*;

    #[test]
    fn a_new_store_is_its_owners_alone() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path().join("store");
        open(&directory, &World::real()).unwrap().close();
        assert_eq!(std::fs::metadata(&directory).unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[tokio::test]
    async fn a_disk_that_fails_ends_what_needs_the_store() {
        let disk = SimDisk::new();
        let config = etcd::Config { segment_bytes: 4 << 10, ..etcd::Config::default() };
        let (store, writer) = Store::open(config, Arc::new(disk.clone())).unwrap();
        let opened = start(store, writer).unwrap();
        disk.set_faults(Faults { crash_at: Some(0), ..Faults::default() });
        opened.store.put(etcd::Put::new("/a", "b")).await.unwrap_err();

        let serving = opened.during(std::future::pending::<Result<()>>());
        let ended = tokio::time::timeout(Duration::from_secs(60), serving).await.unwrap().unwrap_err();
        assert!(matches!(ended.downcast_ref::<etcd::Error>(), Some(etcd::Error::Broken { .. })), "{ended:#}");
        // The check behind `/livez`.
        opened.store.linearizable().await.unwrap_err();
        opened.close();
    }
}
