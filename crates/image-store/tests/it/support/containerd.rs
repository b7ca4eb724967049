//! Runs Debian's containerd, with its configuration, state and socket in a node's directory.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use serde_json::json;

use super::registry::Process;
use super::{Node, wait_until};

pub struct Containerd {
    pub socket: PathBuf,
    directory: PathBuf,
    _process: Process,
}

impl Containerd {
    pub async fn start(node: &Node) -> Containerd {
        let (socket, log) = (node.path("containerd.sock"), node.path("containerd.log"));
        let cri = json!({"restrict_oom_score_adj": true, "cni": {"conf_dir": node.path("cni")}});
        let config = json!({
            "version": 2,
            "root": node.path("root"),
            "state": node.path("state"),
            "disabled_plugins": ["io.containerd.internal.v1.opt"],
            "grpc": {"address": socket},
            "plugins": {"io.containerd.grpc.v1.cri": cri},
        });
        let table: toml::Table = serde_json::from_value(config).unwrap();
        fs::write(node.path("config.toml"), table.to_string()).unwrap();
        let mut command = Command::new("containerd");
        command.arg("-c").arg(node.path("config.toml")).stderr(File::create(&log).unwrap());
        let mut process = Process(command.spawn().expect("containerd is installed"));
        wait_until("containerd serves the CRI", || {
            let text = fs::read_to_string(&log).unwrap();
            assert!(process.0.try_wait().unwrap().is_none(), "{text}");
            text.contains("Start streaming server") && text.contains("successfully booted")
        })
        .await;
        Containerd { socket, directory: node.path(""), _process: process }
    }

    /// Runs `ctr` in the CRI's namespace and the node's directory, and returns its output.
    pub fn ctr(&self, arguments: &[&str]) -> Vec<u8> {
        let mut command = Command::new("ctr");
        command.arg("-a").arg(&self.socket).args(["-n", "k8s.io"]).args(arguments);
        let output = command.current_dir(&self.directory).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        output.stdout
    }
}
