//! The cluster of one side, and what both benchmarks do with it.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::isolation::NODE_IP;
use crate::bench::number;
use crate::bench::testbed::{Process, Testbed};
use crate::packages;
use crate::run::output;

pub const IMAGE: &str = "bench.local/busybox:1";
/// The node of `corten up`.
pub const OWN_NODE: &str = "server";
const TIMEOUT: Duration = Duration::from_secs(180);

pub struct Cluster {
    pub bed: Testbed,
    pub program: PathBuf,
}

impl Cluster {
    /// Runs `corten up`.
    pub fn start(program: &std::path::Path, flags: &[&str]) -> Result<Cluster> {
        let cluster = Cluster { bed: Testbed::new(program.to_owned())?, program: program.to_owned() };
        // The machine's own may be a link into /run.
        let resolv_conf = std::env::temp_dir().join("resolv.conf");
        std::fs::write(&resolv_conf, "")?;
        let resolv_conf = resolv_conf.to_string_lossy();
        let common = [
            "--node-name",
            OWN_NODE,
            "--node-ip",
            NODE_IP,
            "--cgroup-driver=cgroupfs",
            "--resolv-conf",
            &resolv_conf,
        ];
        cluster.bed.up_with(&[&common, flags].concat())?;
        Ok(cluster)
    }

    /// A path in the data directory.
    pub fn path(&self, name: &str) -> String {
        self.bed.path(name).to_string_lossy().into_owned()
    }

    pub fn kubectl(&self, args: &[&str]) -> Result<String> {
        let mut kubectl = Command::new(&self.program);
        output(kubectl.args(["kubectl", "--cache-dir=", "--kubeconfig", &self.path("admin.conf")]).args(args))
    }

    /// Runs `kubectl get` with these words until it prints `expected`.
    pub fn wait_for(&self, words: &str, expected: &str) -> Result<()> {
        let args = Vec::from_iter(["get"].into_iter().chain(words.split(' ')));
        retry(|| {
            let printed = self.kubectl(&args)?;
            anyhow::ensure!(
                printed.trim() == expected,
                "kubectl get {words} prints {printed:?}, not {expected:?}"
            );
            Ok(())
        })
    }

    pub fn create(&self, objects: Vec<Value>) -> Result<()> {
        let file = self.path("objects.json");
        std::fs::write(&file, json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string())?;
        self.kubectl(&["create", "--validate=false", "-f", &file]).map(drop)
    }

    /// Starts the pods `batch` at a time, and returns the median time of a batch in milliseconds.
    pub fn start_pods(&self, pods: impl IntoIterator<Item = Value>, batch: usize) -> Result<f64> {
        let file = self.path("pods.json");
        std::fs::write(&file, Value::from_iter(pods).to_string())?;
        number(&self.bed.load(&["start-pods", "--batch", &batch.to_string(), &file])?, "medianMillis")
    }

    /// Starts a process that logs to `NAME.log` in the data directory.
    pub fn spawn(&self, name: &str, command: &mut Command) -> Result<Process> {
        let log = File::create(self.path(&format!("{name}.log")))?;
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        Ok(Process::new(child.with_context(|| format!("starting {name}"))?))
    }

    /// Writes the archive of [`IMAGE`], and returns its path.
    pub fn write_image(&self) -> Result<String> {
        let image = oci::Image::new(IMAGE).busybox(&packages::find("busybox")?)?;
        image.file("/www/index.html", "ok", 0o644).write_to(&self.bed.path("busybox.tar"))?;
        Ok(self.path("busybox.tar"))
    }
}

/// Repeats an action until it succeeds, and gives up with its last error.
pub fn retry(action: impl Fn() -> Result<()>) -> Result<()> {
    let begin = Instant::now();
    loop {
        match action() {
            Err(_) if begin.elapsed() < TIMEOUT => std::thread::sleep(Duration::from_millis(200)),
            result => return result,
        }
    }
}

/// A pod whose only process is `sleep`.
pub fn sleeping_pod(name: &str) -> Value {
    let container =
        json!({"name": "c", "image": IMAGE, "imagePullPolicy": "Never", "command": ["sleep", "1000000"]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"containers": [container], "automountServiceAccountToken": false, "terminationGracePeriodSeconds": 1}})
}
