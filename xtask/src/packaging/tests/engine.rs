//! A containerd of a test's own, which runs one privileged container. Its network namespace has no uplink.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::Result;
use serde_json::Value;
use tempfile::TempDir;

use super::eventually;
use crate::packaging::layout;
use crate::run::{command, output};

/// What `docker run` gives a container besides its image.
const DOCKER_FILES: [(&str, &str); 2] = [("resolv.conf", ""), ("hosts", "127.0.0.1 localhost\n")];

pub struct Engine {
    containerd: Child,
    directory: TempDir,
    /// Of containerd's namespace, and so of the container's cgroup.
    name: String,
}

impl Engine {
    pub fn start() -> Engine {
        let directory = TempDir::with_prefix("image").unwrap();
        let path = directory.path().display();
        let config = format!(
            "version = 2\nroot = '{path}/root'\nstate = '{path}/state'\ngrpc.address = '{path}/socket'\n\
             disabled_plugins = ['io.containerd.grpc.v1.cri', 'io.containerd.internal.v1.opt']\n"
        );
        layout::write(&directory.path().join("config.toml"), config).unwrap();
        let mut containerd = command("containerd", &["--log-level=warn", "--config", "config.toml"]);
        let containerd =
            containerd.current_dir(&directory).stdin(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let name = directory.path().file_name().unwrap().to_string_lossy().into_owned();
        let engine = Engine { containerd, directory, name };
        eventually(|| output(&mut engine.ctr("version")));
        engine
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn ctr(&self, words: &str) -> Command {
        let mut ctr = command("ctr", &["--namespace", &self.name, "--address"]);
        ctr.arg(self.path("socket")).args(words.split(' '));
        ctr
    }

    /// Starts the image's own command, with a directory for each of its volumes. It gets the file `shared` in `/`.
    pub fn run(&self, image: &str, volumes: &Value, shared: &str) {
        let mut ctr = self
            .ctr("run --detach --privileged --mount type=cgroup,src=cgroup,dst=/sys/fs/cgroup,options=rw");
        ctr.arg(format!("--log-uri=file://{}", self.path("log").display()));
        let mut bind = |source: &Path, target: &str| {
            ctr.arg(format!("--mount=type=bind,src={},dst={target},options=rbind:rw", source.display()));
        };
        for (index, volume) in volumes.as_object().unwrap().keys().enumerate() {
            let source = self.path(&format!("volume-{index}"));
            std::fs::create_dir_all(&source).unwrap();
            bind(&source, volume);
        }
        for (name, content) in DOCKER_FILES {
            layout::write(&self.path(name), content).unwrap();
            bind(&self.path(name), &format!("/etc/{name}"));
        }
        bind(&self.path(shared), &format!("/{shared}"));
        output(ctr.args([image, "cluster"])).unwrap();
    }

    pub fn exec(&self, script: &str) -> Result<String> {
        output(self.ctr("task exec --exec-id sh cluster sh -ec").arg(script))
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", std::fs::read_to_string(self.path("log")).unwrap_or_default());
        }
        let _ = output(&mut self.ctr("task delete --force cluster"));
        let _ = self.containerd.kill();
        let _ = self.containerd.wait();
        let cgroups = "find /sys/fs/cgroup/$1 /sys/fs/cgroup/*/$1 -depth -type d -delete";
        let _ = output(&mut command("sh", &["-c", cgroups, "sh", &self.name]));
    }
}
