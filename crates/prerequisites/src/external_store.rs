//! An etcd for tests that use it in place of the built-in store. It starts empty, and is deleted afterwards.

use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

/// The variable with the URLs of one store that the API server's tests share.
pub const SERVERS: &str = "CORTEN_TEST_ETCD_SERVERS";

/// The variable that makes each cluster of the end-to-end tests start a store: a [`StoreKind::name`].
pub const KIND: &str = "CORTEN_TEST_STORE";

const START_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum StoreKind {
    /// Three members of `corten etcd`.
    Members,
    /// One of Debian's etcd.
    Etcd,
}

impl StoreKind {
    pub const ALL: [StoreKind; 2] = [StoreKind::Members, StoreKind::Etcd];

    pub fn name(self) -> &'static str {
        match self {
            StoreKind::Members => "members",
            StoreKind::Etcd => "etcd",
        }
    }

    /// The kind that [`KIND`] names, if that is set.
    pub fn from_variable() -> Option<StoreKind> {
        let name = std::env::var_os(KIND)?;
        let kind = StoreKind::ALL.into_iter().find(|kind| name == kind.name());
        Some(kind.unwrap_or_else(|| panic!("{KIND} must be members or etcd")))
    }
}

pub struct ExternalStore {
    processes: Vec<Child>,
    urls: Vec<String>,
    folder: PathBuf,
}

impl ExternalStore {
    /// Returns once the store is healthy.
    pub fn start(kind: StoreKind, corten: &Path) -> io::Result<ExternalStore> {
        let (count, program, subcommand) = match kind {
            StoreKind::Members => (3, corten, Some("etcd")),
            StoreKind::Etcd => (1, Path::new("/usr/bin/etcd"), None),
        };
        let urls = free_urls(2 * count)?;
        let (clients, peers) = urls.split_at(count);
        let members = Vec::from_iter(peers.iter().enumerate().map(|(index, url)| format!("m{index}={url}")));
        let mut store =
            ExternalStore { processes: Vec::new(), urls: clients.to_vec(), folder: new_folder()? };
        for (index, (client, peer)) in clients.iter().zip(peers).enumerate() {
            let name = format!("m{index}");
            let log = std::fs::File::create(store.folder.join(format!("{name}.log")))?;
            let mut command = Command::new(program);
            command.args(subcommand).arg("--data-dir").arg(store.folder.join(&name)).args(["--name", &name]);
            command.args(["--listen-client-urls", client, "--advertise-client-urls", client]);
            command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
            command.args(["--initial-cluster", &members.join(",")]);
            // It may hold the history of many tests.
            command.args(["--quota-backend-bytes", "8589934592"]);
            store.processes.push(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn()?);
        }
        store.wait_until_healthy()?;
        Ok(store)
    }

    fn wait_until_healthy(&self) -> io::Result<()> {
        let began = Instant::now();
        loop {
            let mut etcdctl = Command::new("etcdctl");
            let health = etcdctl.args(["--endpoints", &self.urls(), "endpoint", "health"]).output()?;
            if health.status.success() {
                return Ok(());
            }
            if began.elapsed() > START_TIMEOUT {
                let error = String::from_utf8_lossy(&health.stderr);
                return Err(io::Error::other(format!("the external store is not healthy: {error}")));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// The client URLs, separated by commas.
    pub fn urls(&self) -> String {
        self.urls.join(",")
    }
}

fn free_urls(count: usize) -> io::Result<Vec<String>> {
    let listeners: Vec<TcpListener> =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| Ok(format!("http://{}", listener.local_addr()?))).collect()
}

/// The tests' machines share `/tmp`, and have equal process IDs.
fn new_folder() -> io::Result<PathBuf> {
    let time = SystemTime::UNIX_EPOCH.elapsed().map_err(io::Error::other)?.as_nanos();
    let folder = std::env::temp_dir().join(format!("store-{time}"));
    std::fs::create_dir(&folder)?;
    Ok(folder)
}

impl Drop for ExternalStore {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // It may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}
