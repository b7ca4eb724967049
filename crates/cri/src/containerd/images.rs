//! Importing image archives.

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use super::{Config, Error};
use crate::Client;

/// The namespace in which the CRI keeps its images.
const NAMESPACE: &str = "k8s.io";

/// Imports archives into a containerd, by its own client program.
#[derive(Debug, Clone)]
pub struct Images {
    ctr: PathBuf,
    socket: PathBuf,
    snapshotter: String,
}

impl Images {
    pub fn new(config: &Config) -> Images {
        Images {
            ctr: config.ctr.clone(),
            socket: config.socket.clone(),
            snapshotter: config.snapshotter.clone(),
        }
    }

    /// For a containerd that others run.
    pub fn at(socket: &Path) -> Images {
        Images { ctr: "ctr".into(), socket: socket.to_owned(), snapshotter: "overlayfs".into() }
    }

    /// Imports a `docker save` or OCI archive (plain or gzipped tar) and answers with the names of its images,
    /// once the CRI knows them. They are then on their way to the disk: see [`Client::sync_images`].
    pub async fn import(&self, path: &Path) -> Result<Vec<String>, Error> {
        let fail = |message: String| Error::Import { path: path.to_owned(), message };
        // The client program would wait for ever on a socket on which nobody listens.
        let client = Client::connect(&format!("unix://{}", self.socket.display())).await?;
        if let Err(source) = std::fs::File::open(path) {
            return Err(Error::Io { doing: "opening the image archive", path: path.to_owned(), source });
        }
        // Since containerd 2 the daemon imports, unless told otherwise, and the names in its table of progress are
        // cut short and have blanks for hyphens. Before 1.7 there is no such flag, and no need for it.
        let mut output = self.run(path, &["--local"]).await?;
        if String::from_utf8_lossy(&output.stderr).contains("not defined: -local") {
            output = self.run(path, &[]).await?;
        }
        if !output.status.success() {
            return Err(fail(complaint(&String::from_utf8_lossy(&output.stderr)).to_owned()));
        }
        let names = imported(&String::from_utf8_lossy(&output.stdout));
        if names.is_empty() {
            return Err(fail("it holds no image with a name".to_owned()));
        }
        client.sync_images().await;
        for name in &names {
            self.await_known(&client, name).await.map_err(|e| fail(e.to_string()))?;
        }
        Ok(names)
    }

    async fn run(&self, path: &Path, flags: &[&str]) -> Result<Output, Error> {
        linux::program::command(&self.ctr)
            .args(["--namespace", NAMESPACE, "--address"])
            .arg(&self.socket)
            .args(["images", "import", "--snapshotter", &self.snapshotter])
            .args(flags)
            .arg(path)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output()
            .await
            .map_err(|e| match e.kind() {
                std::io::ErrorKind::NotFound => {
                    Error::NotInstalled { program: "ctr", binary: self.ctr.clone(), package: "containerd" }
                }
                _ => Error::Import { path: path.to_owned(), message: e.to_string() },
            })
    }

    /// The CRI learns of an import through an event, a moment later.
    async fn await_known(&self, client: &Client, name: &str) -> Result<(), crate::Error> {
        for _ in 0..200 {
            if client.image_status(name).await?.is_some() {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
        Err(crate::Error::Incomplete { call: "ImageStatus", what: "the image that was imported" })
    }
}

/// The names in what the client program prints: `unpacking NAME (sha256:…)...done`.
fn imported(output: &str) -> Vec<String> {
    let name = |line: &str| Some(line.strip_prefix("unpacking ")?.split_once(" (")?.0.to_owned());
    output.lines().filter_map(name).collect()
}

/// Why the client program has failed, without the warnings that it has logged before.
fn complaint(stderr: &str) -> &str {
    stderr.split_once("ctr: ").map_or(stderr, |(_, why)| why).trim()
}

#[cfg(test)]
mod tests {
    #[test]
    fn names_are_read() {
        let text =
            "unpacking registry.local/a:1 (sha256:12)...done\nunpacking docker.io/library/b:2 (sha256:34)...";
        assert_eq!(super::imported(text), ["registry.local/a:1", "docker.io/library/b:2"]);
        assert!(super::imported("nothing").is_empty());
    }

    #[test]
    fn a_warning_is_not_the_complaint() {
        let text = "time=\"…\" level=warning msg=\"DEPRECATION: cgroup v1\"\nctr: unexpected EOF\n";
        assert_eq!(super::complaint(text), "unexpected EOF");
        assert_eq!(super::complaint("killed\n"), "killed");
    }
}
