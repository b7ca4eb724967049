//! Loads image archives for Docker and CRI-O, with `docker` and `podman`. The CRI has no such call.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::process::Command;

use crate::containerd::Error;
use crate::{Client, RuntimeKind};

/// A command line tool that shares its image store with a runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ImageTool {
    Docker,
    Podman,
}

impl ImageTool {
    pub fn of(runtime: RuntimeKind) -> Option<ImageTool> {
        match runtime {
            RuntimeKind::Docker => Some(ImageTool::Docker),
            RuntimeKind::CriO => Some(ImageTool::Podman),
            RuntimeKind::Corten | RuntimeKind::Containerd | RuntimeKind::Other => None,
        }
    }

    fn program(self) -> &'static str {
        match self {
            ImageTool::Docker => "docker",
            ImageTool::Podman => "podman",
        }
    }

    /// Podman gets a mount namespace of its own. On exit it unmounts a store that seems unused, and version
    /// 4.3 does not see CRI-O's containers, which would lose their root filesystems on the host.
    fn launcher(self, program: &str) -> Command {
        match linux::program::find(program) {
            Some(path) if self == ImageTool::Podman => {
                let mut command = linux::program::command("unshare");
                command.args(["--mount", "--propagation", "private"]).arg(path);
                command
            }
            _ => linux::program::command(program),
        }
    }

    pub fn command(self, args: &[&str]) -> Command {
        let mut command = self.launcher(self.program());
        command
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }

    pub fn not_started(self, source: std::io::Error) -> Error {
        let (program, package) = match self {
            ImageTool::Docker => ("docker", "docker.io"),
            ImageTool::Podman if linux::program::find("podman").is_some() => ("unshare", "util-linux"),
            ImageTool::Podman => ("podman", "podman"),
        };
        let binary = PathBuf::from(program);
        match source.kind() {
            ErrorKind::NotFound => Error::NotInstalled { program, binary, package },
            _ => Error::Io { doing: "starting", path: binary, source },
        }
    }

    /// Runs the tool, and returns its standard output.
    pub async fn run(self, args: &[&str]) -> Result<String, Error> {
        let output = self.command(args).output().await.map_err(|error| self.not_started(error))?;
        if !output.status.success() {
            let why = String::from_utf8_lossy(&output.stderr);
            return Err(Error::Failed(format!("{} {}: {}", self.program(), args.join(" "), why.trim())));
        }
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Fails unless the tool works on the runtime's images. Its own configuration may select another store,
    /// such as that of a rootless daemon.
    pub async fn check_store(self, client: &Client) -> Result<(), Error> {
        let (template, remedy) = match self {
            ImageTool::Docker => {
                ("{{.DockerRootDir}}", "set DOCKER_HOST to the daemon that cri-dockerd uses")
            }
            ImageTool::Podman => {
                ("{{.Store.GraphRoot}}", "give both the same graphroot in /etc/containers/storage.conf")
            }
        };
        let store = self.run(&["info", "--format", template]).await?;
        let info = client.image_fs_info().await?;
        // CRI-O reports its graphroot for containers if images have a separate store.
        let all = info.image_filesystems.into_iter().chain(info.container_filesystems);
        let reported: Vec<String> = all.filter_map(|usage| Some(usage.fs_id?.mountpoint)).collect();
        if reported.iter().any(|mountpoint| self.is_store_of(&store, mountpoint)) {
            return Ok(());
        }
        Err(Error::Failed(format!(
            "{} keeps its images in {store:?}, and the container runtime in {:?}; {remedy}",
            self.program(),
            reported.first().map_or("", String::as_str)
        )))
    }

    /// CRI-O reports a directory in the store, such as `overlay-images`.
    fn is_store_of(self, store: &str, mountpoint: &str) -> bool {
        let mountpoint = Path::new(mountpoint);
        let root = if self == ImageTool::Podman { mountpoint.parent() } else { Some(mountpoint) };
        let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        root.is_some_and(|root| resolve(root) == resolve(Path::new(store)))
    }
}

/// Parses the image names from the output of `load`. An image without a name is listed by its ID.
pub(crate) fn loaded(output: &str) -> Vec<String> {
    // Podman 3 lists all names on one line.
    let prefixes = ["Loaded image: ", "Loaded image(s): "];
    let lists =
        output.lines().filter_map(|line| prefixes.iter().find_map(|prefix| line.strip_prefix(prefix)));
    let names = lists.flat_map(|list| list.split(',')).map(str::trim);
    names.filter(|name| !name.starts_with("sha256:")).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read() {
        let table: [(&str, &[&str]); 4] = [
            ("Loaded image: app:1\nLoaded image: a.test/b:2\n", &["app:1", "a.test/b:2"]),
            ("Loaded image(s): localhost/app:1,a.test/b:2\n", &["localhost/app:1", "a.test/b:2"]),
            ("Loaded image ID: sha256:db4e11aa\n", &[]),
            ("Loaded image: sha256:db4e11aa\n", &[]),
        ];
        for (output, expect) in table {
            assert_eq!(loaded(output), expect, "{output}");
        }
    }

    #[tokio::test]
    async fn podman_cannot_unmount_the_hosts_filesystems() {
        const NAMESPACE: &str = "/proc/thread-self/ns/mnt";
        let ours = std::fs::read_link(NAMESPACE).unwrap();
        for (tool, shared) in [(ImageTool::Podman, false), (ImageTool::Docker, true)] {
            let output = tool.launcher("readlink").arg(NAMESPACE).output().await.unwrap();
            assert!(output.status.success(), "{output:?}");
            let theirs = String::from_utf8(output.stdout).unwrap();
            assert_eq!(Path::new(theirs.trim()) == ours, shared, "{tool:?}");
        }
    }

    #[test]
    fn another_store_is_noticed() {
        for (tool, store, mountpoint, expect) in [
            (ImageTool::Docker, "/a/docker", "/a/docker", true),
            (ImageTool::Docker, "/home/u/.local/share/docker", "/a/docker", false),
            (ImageTool::Docker, "", "/a/docker", false),
            (ImageTool::Podman, "/a/storage", "/a/storage/overlay-images", true),
            (ImageTool::Podman, "/a/storage", "/a/storage/crio/overlay-images", false),
        ] {
            assert_eq!(tool.is_store_of(store, mountpoint), expect, "{store} {mountpoint}");
        }
    }
}
