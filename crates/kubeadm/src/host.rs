//! The machine that a command runs on: kubeadm's paths, the clock, and waiting.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use apimachinery::clock::{Clock, Entropy};
use client::{Access, Client, HttpTransport};

pub const KUBERNETES_DIR: &str = "/etc/kubernetes";
pub const PKI_DIR: &str = "/etc/kubernetes/pki";
pub const MANIFESTS_DIR: &str = "/etc/kubernetes/manifests";
pub const KUBELET_DIR: &str = "/var/lib/kubelet";
pub const KUBELET_CONFIG: &str = "/var/lib/kubelet/config.yaml";
/// Both kubeadms write this file, so it shows that the machine is theirs to reset.
pub const KUBELET_FLAGS: &str = "/var/lib/kubelet/kubeadm-flags.env";

/// How long a step waits for a component, as upstream.
const TIMEOUT: Duration = Duration::from_secs(240);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub struct Host {
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    /// The `corten` program, which becomes the kubelet and the components' image.
    pub program: PathBuf,
    /// The directory that stands for `/`. Only tests set another.
    pub root: PathBuf,
}

impl Host {
    /// Tells this program from any other: its version and the beginning of its hash, as in `0.3.0.1a2b3c4d5e6f`.
    pub(crate) fn build(&self) -> Result<String> {
        let program =
            std::fs::read(&self.program).with_context(|| format!("reading {}", self.program.display()))?;
        let hash = ring::digest::digest(&ring::digest::SHA256, &program);
        Ok(format!("{}.{}", env!("CARGO_PKG_VERSION"), hex::encode(&hash.as_ref()[..6])))
    }

    pub(crate) fn path(&self, absolute: &str) -> PathBuf {
        self.root.join(absolute.trim_start_matches('/'))
    }

    pub(crate) fn read(&self, absolute: &str) -> Result<String> {
        std::fs::read_to_string(self.path(absolute)).with_context(|| format!("reading {absolute}"))
    }

    pub(crate) fn write(&self, absolute: &str, text: &str, mode: u32) -> Result<()> {
        let path = self.path(absolute);
        let parent = path.parent().unwrap_or(&self.root);
        std::fs::create_dir_all(parent).with_context(|| format!("creating {}", parent.display()))?;
        pki::file::write_file(&path, text.as_bytes(), mode)
    }

    /// Removes a file or a directory tree, if it exists.
    pub(crate) fn remove(&self, absolute: &str) -> Result<()> {
        let path = self.path(absolute);
        match path.symlink_metadata() {
            Ok(found) if found.is_dir() => std::fs::remove_dir_all(path),
            Ok(_) => std::fs::remove_file(path),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
        .with_context(|| format!("removing {absolute}"))
    }

    /// The names in a directory, except for a file system's `lost+found`; none if it is missing.
    pub(crate) fn entries(&self, absolute: &str) -> Vec<String> {
        let listing = std::fs::read_dir(self.path(absolute)).into_iter().flatten().flatten();
        let names = listing.map(|entry| entry.file_name().to_string_lossy().into_owned());
        names.filter(|name| name != "lost+found").collect()
    }

    /// A client with the credentials of `/etc/kubernetes/NAME`, for `server` if that is given.
    pub(crate) fn client(&self, name: &str, server: Option<&str>) -> Result<Client> {
        let mut access = read_kubeconfig(&self.path(&kubeconfig_path(name)))?;
        access.server = server.map_or(access.server, str::to_owned);
        client(access)
    }
}

pub fn kubeconfig_path(name: &str) -> String {
    format!("{KUBERNETES_DIR}/{name}")
}

pub fn read_kubeconfig(path: &Path) -> Result<Access> {
    Access::from_kubeconfig(path, None).with_context(|| format!("reading {}", path.display()))
}

pub fn client(access: Access) -> Result<Client> {
    Ok(Client::new(Arc::new(HttpTransport::new(access).context("creating the API client")?), "kubeadm"))
}

pub fn require_root(command: &str) -> Result<()> {
    ensure!(linux::is_root(), "kubeadm {command} needs root; run it with sudo");
    Ok(())
}

/// Asks, and fails unless the user agrees. `flag` is the one that skips the question.
pub fn confirm(question: &str, flag: &str) -> Result<()> {
    print!("{question} Proceed? [y/N]: ");
    std::io::stdout().flush()?;
    let mut reply = String::new();
    std::io::stdin().read_line(&mut reply)?;
    ensure!(
        ["y", "yes"].contains(&reply.trim().to_lowercase().as_str()),
        "nothing was changed; {flag} does not ask"
    );
    Ok(())
}

/// Repeats an attempt until it succeeds. After the timeout, the error has the last failure.
pub async fn wait_for<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let mut last = anyhow!("no response");
    let attempts = async {
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(error) => last = error,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let outcome = tokio::time::timeout(TIMEOUT, attempts).await;
    outcome.map_err(|_| last.context(format!("gave up after {} s of waiting for {what}", TIMEOUT.as_secs())))
}

#[cfg(test)]
pub fn temporary() -> (tempfile::TempDir, Host) {
    let directory = tempfile::tempdir().unwrap();
    let host = Host {
        clock: Arc::new(linux::time::SystemClock),
        entropy: Arc::new(linux::time::SystemEntropy::new()),
        program: "/usr/bin/corten".into(),
        root: directory.path().to_owned(),
    };
    (directory, host)
}
