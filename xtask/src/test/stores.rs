//! External stores, for tests that use them in place of the built-in one. Each starts empty, and is deleted
//! afterwards.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::run::{output, target};

const START_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Stores {
    processes: Vec<Child>,
    urls: Vec<String>,
    folder: PathBuf,
}

impl Stores {
    /// Three `corten etcd` members, from the binary that the tests built.
    pub fn members() -> Result<Stores> {
        Self::start(3, || {
            let mut command = Command::new(target().join("ci/corten"));
            command.arg("etcd");
            command
        })
    }

    pub fn debian() -> Result<Stores> {
        Self::start(1, || Command::new("/usr/bin/etcd"))
    }

    fn start(count: usize, program: impl Fn() -> Command) -> Result<Stores> {
        let folder = std::env::temp_dir().join(format!("xtask-stores-{}", std::process::id()));
        let listeners: Vec<TcpListener> =
            (0..2 * count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
        let url = |listener: &TcpListener| listener.local_addr().map(|address| format!("http://{address}"));
        let urls: Vec<String> = listeners.iter().map(url).collect::<Result<_, _>>()?;
        drop(listeners);
        let (clients, peers) = urls.split_at(count);
        let members: Vec<String> = peers.iter().enumerate().map(|(at, url)| format!("m{at}={url}")).collect();
        let mut stores = Stores { processes: Vec::new(), urls: clients.to_vec(), folder };
        for (at, (client, peer)) in clients.iter().zip(peers).enumerate() {
            let data = stores.folder.join(format!("m{at}"));
            std::fs::create_dir_all(&data)?;
            let log = std::fs::File::create(stores.folder.join(format!("m{at}.log")))?;
            let mut command = program();
            command.arg("--data-dir").arg(data).args(["--name", &format!("m{at}")]);
            command.args(["--listen-client-urls", client, "--advertise-client-urls", client]);
            command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
            command.args(["--initial-cluster", &members.join(",")]);
            // It holds the history of several test clusters.
            command.args(["--quota-backend-bytes", "8589934592"]);
            let text = format!("starting {command:?}");
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
            stores.processes.push(command.spawn().context(text)?);
        }
        let began = Instant::now();
        let healthy = || {
            output(
                Command::new("etcdctl")
                    .env("ETCDCTL_API", "3")
                    .args(["--endpoints", &stores.urls()])
                    .args(["endpoint", "health"]),
            )
        };
        while let Err(error) = healthy() {
            if began.elapsed() > START_TIMEOUT {
                bail!("the store does not answer: {error:#}");
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(stores)
    }

    /// The client URLs, separated by commas.
    pub fn urls(&self) -> String {
        self.urls.join(",")
    }
}

impl Drop for Stores {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // It may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}
