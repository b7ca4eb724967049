//! Image operations that the CRI lacks: importing archives, and removing one name of an image.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use tokio::process::Command;
use tokio::sync::OnceCell;

use super::{Config, Error, archive, snapshotter};
use crate::client::CONTAINERD_NAMESPACE;
use crate::image_tool::{ImageTool, loaded};
use crate::{Client, RuntimeKind};

/// Manages a runtime's images: containerd's through `ctr`, the others' through `docker` or `podman`.
#[derive(Debug, Clone)]
pub struct Images {
    ctr: PathBuf,
    socket: PathBuf,
    /// If `None`, the snapshotter is queried through the CRI.
    snapshotter: Option<String>,
    has_local_flag: OnceCell<bool>,
}

impl Images {
    pub fn new(config: &Config) -> Images {
        let snapshotter = Some(config.snapshotter.clone());
        Images { ctr: config.ctr.clone(), snapshotter, ..Images::at(&config.socket) }
    }

    /// Creates a handle for a runtime that another process supervises.
    pub fn at(socket: &Path) -> Images {
        Images {
            ctr: "ctr".into(),
            socket: socket.to_owned(),
            snapshotter: None,
            has_local_flag: OnceCell::new(),
        }
    }

    /// Imports a `docker save` or OCI archive (tar: plain, gzip or zstd), and returns the names of its images
    /// once the CRI lists them. Flushing them to disk has then started: see [`Client::sync_images`].
    pub async fn import(&self, path: &Path) -> Result<Vec<String>, Error> {
        self.import_counting(path, Arc::default()).await
    }

    /// Like [`Images::import`], and counts in `read` the bytes read from the file. The file may be a pipe.
    pub async fn import_counting(&self, path: &Path, read: Arc<AtomicU64>) -> Result<Vec<String>, Error> {
        let fail = |message: String| Error::Import { path: path.to_owned(), message };
        // `ctr` would hang on a socket that has no listener.
        let client = Client::lazy(&format!("unix://{}", self.socket.display()))?;
        let runtime = client.version().await?.runtime_name;
        let kind = RuntimeKind::of(&runtime);
        if kind == RuntimeKind::Other {
            return Err(fail(format!(
                "archives can be imported into containerd, CRI-O and Docker, and this is {runtime}; use its own tool"
            )));
        }
        let file = std::fs::File::open(path).map_err(|source| Error::Io {
            doing: "opening the image archive",
            path: path.to_owned(),
            source,
        })?;
        if kind == RuntimeKind::Corten {
            let imported =
                client.import_archive(file, read).await.map_err(|error| fail(error.to_string()))?;
            return imported.map_err(|error| match error {
                crate::Error::Call { message, .. } => fail(message),
                other => other.into(),
            });
        }
        let tool = ImageTool::of(kind);
        let mut command = match tool {
            Some(tool) => {
                tool.check_store(&client).await?;
                tool.command(&["load", "--quiet"])
            }
            None => self.import_command(&client).await?,
        };
        let (reader, writer) = std::io::pipe().map_err(|error| fail(error.to_string()))?;
        let child = command.stdin(reader).spawn().map_err(|error| match tool {
            Some(tool) => tool.not_started(error),
            None => self.not_started(error),
        })?;
        // The command holds the pipe open, and writes must fail once the program has exited.
        drop(command);
        let feed = linux::run_blocking(move || archive::decompress(file, writer, read));
        let (fed, output) = tokio::join!(feed, child.wait_with_output());
        if let Some(error) = fed.err().filter(|error| error.kind() != ErrorKind::BrokenPipe) {
            return Err(fail(error.to_string()));
        }
        let output = output.map_err(|error| fail(error.to_string()))?;
        if !output.status.success() {
            return Err(fail(complaint(&String::from_utf8_lossy(&output.stderr)).to_owned()));
        }
        let printed = String::from_utf8_lossy(&output.stdout);
        let names = if tool.is_some() { loaded(&printed) } else { imported(&printed) };
        if names.is_empty() {
            return Err(fail("it contains no named image".to_owned()));
        }
        client.sync_images().await;
        for name in &names {
            await_status(&client, name, true).await.map_err(|e| fail(e.to_string()))?;
        }
        Ok(names)
    }

    /// Writes one of containerd's images, for this machine's platform, to the archive `file`.
    pub async fn export(&self, names: &[String], file: &Path) -> Result<(), Error> {
        let output = self.command().args(["images", "export"]).arg(file).args(names).output().await;
        let output = output.map_err(|error| self.not_started(error))?;
        if !output.status.success() {
            return Err(Error::Failed(complaint(&String::from_utf8_lossy(&output.stderr)).to_owned()));
        }
        Ok(())
    }

    /// `ctr` with the arguments for importing its standard input.
    async fn import_command(&self, client: &Client) -> Result<Command, Error> {
        let mut command = self.command();
        command.args(["images", "import"]);
        if let Some(name) = self.snapshotter(client).await? {
            command.args(["--snapshotter", &name]);
        }
        if *self.has_local_flag.get_or_try_init(|| self.find_local_flag()).await? {
            command.arg("--local");
        }
        command.arg("-");
        Ok(command)
    }

    /// Removes one full name of an image that has several. Given a name, containerd's `RemoveImage` would remove
    /// all the others too, and cri-dockerd's would do nothing.
    pub async fn untag(&self, client: &Client, name: &str) -> Result<(), Error> {
        match client.kind().await? {
            RuntimeKind::Containerd => {}
            RuntimeKind::Corten => return Ok(client.untag(name).await?),
            RuntimeKind::CriO => return Ok(client.remove_image(name).await?),
            RuntimeKind::Docker => {
                ImageTool::Docker.check_store(client).await?;
                return ImageTool::Docker.run(&["image", "rm", "--", name]).await.map(drop);
            }
            RuntimeKind::Other => {
                return Err(Error::Failed(
                    "this runtime cannot remove a single name; give the image's ID".into(),
                ));
            }
        }
        let output = self.command().args(["images", "rm", name]).output().await;
        let output = output.map_err(|error| self.not_started(error))?;
        if !output.status.success() {
            let why = complaint(&String::from_utf8_lossy(&output.stderr)).to_owned();
            return Err(Error::Failed(format!("removing {name}: {why}")));
        }
        Ok(await_status(client, name, false).await?)
    }

    async fn snapshotter(&self, client: &Client) -> Result<Option<String>, Error> {
        if self.snapshotter.is_some() {
            return Ok(self.snapshotter.clone());
        }
        // The default snapshotter comes first.
        let first = client.image_fs_info().await?.image_filesystems.into_iter().find_map(|usage| usage.fs_id);
        Ok(first.and_then(|id| snapshotter::of_image_filesystem(&id.mountpoint).map(str::to_owned)))
    }

    /// Checks whether `ctr` has the flag `--local`. Since containerd 2 the daemon imports by default, and its
    /// progress table truncates names and replaces hyphens with spaces. Before 1.7 the flag does not exist
    /// and is not needed.
    async fn find_local_flag(&self) -> Result<bool, Error> {
        let help = self.command().args(["images", "import", "--help"]).output().await;
        Ok(String::from_utf8_lossy(&help.map_err(|error| self.not_started(error))?.stdout)
            .contains("--local"))
    }

    fn command(&self) -> Command {
        let mut command = linux::program::command(&self.ctr);
        command.args(["--namespace", CONTAINERD_NAMESPACE, "--address"]).arg(&self.socket);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command
    }

    fn not_started(&self, source: std::io::Error) -> Error {
        match source.kind() {
            ErrorKind::NotFound => {
                Error::NotInstalled { program: "ctr", binary: self.ctr.clone(), package: "containerd" }
            }
            _ => Error::Io { doing: "starting", path: self.ctr.clone(), source },
        }
    }
}

/// Waits until the CRI reflects a change, which it learns of asynchronously through an event.
async fn await_status(client: &Client, name: &str, present: bool) -> Result<(), crate::Error> {
    for _ in 0..2400 {
        if client.image_status(name).await?.is_some() == present {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
    Err(crate::Error::Incomplete { call: "ImageStatus", what: "the change to the image" })
}

/// Parses the image names from `ctr`'s output: `unpacking NAME (sha256:…)...done`.
fn imported(output: &str) -> Vec<String> {
    let name = |line: &str| Some(line.strip_prefix("unpacking ")?.split_once(" (")?.0.to_owned());
    output.lines().filter_map(name).collect()
}

/// Extracts `ctr`'s error message, without the warnings that precede it.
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
