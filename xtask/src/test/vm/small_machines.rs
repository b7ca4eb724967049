//! `cargo xtask test --vm --memory`: a server and a worker in guests with little memory.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::bare_cluster as bare;
use super::cluster::DATA;
use super::guest::{Guest, eventually};
use super::{memory_pressure, registry};
use crate::run::{step, target};
use crate::{packages, packaging};

pub const IMAGE: &str = "test.local/busybox:1";
const PODS: usize = 20;
/// The sizes in MiB that `--least` tries in turn.
const SIZES: [u32; 8] = [512, 384, 320, 256, 224, 192, 160, 128];
/// The image starts containerd, for other steps. With less memory than this, it needs a boot without that.
const LEAST_FOR_FIRST_BOOT: u32 = 256;
const REGISTRY: &str = "192.168.78.1:5020";
const LAYER_MIB: usize = 64;

type Check = (&'static str, &'static str, fn(&Node) -> Result<()>);

const CHECKS: &[Check] = &[
    ("pull", "an image with a layer of 64 MiB is pulled", pull),
    ("data", "on a server: a list of 10 MB, a snapshot, and a backup with a volume", data),
    ("pressure", "pods that grow are evicted or killed, and nothing else is", memory_pressure::check),
    ("zram", "the same with swap in zram", memory_pressure::check_with_zram),
];

const USAGE: &str = "\
cargo xtask test --vm --memory [--program FILE] [--server MIB] [--worker MIB] [--least] [CHECK...]

  --program FILE   test this optimized corten instead of building one with the profile release
  --server MIB     the memory of the server's guest [default: 512]
  --worker MIB     join a worker with this memory, and check that instead of the server
  --least          repeat the checks with less memory each time, until one fails
";

#[derive(Debug, Default, PartialEq)]
struct Options {
    program: Option<PathBuf>,
    server: Option<u32>,
    worker: Option<u32>,
    finds_least: bool,
    checks: Vec<String>,
}

impl Options {
    fn parse(args: &[String]) -> Result<Options> {
        let (mut options, mut args) = (Options::default(), args.iter());
        while let Some(arg) = args.next() {
            let mut value = || args.next().with_context(|| format!("{arg} needs a value"));
            let size = |text: &String| text.parse().with_context(|| format!("{arg} takes a number of MiB"));
            match arg.as_str() {
                "--vm" | "--memory" => {}
                "--program" => options.program = Some(value()?.into()),
                "--server" => options.server = Some(size(value()?)?),
                "--worker" => options.worker = Some(size(value()?)?),
                "--least" => options.finds_least = true,
                name if CHECKS.iter().any(|check| check.0 == name) => options.checks.push(arg.clone()),
                other => bail!("{other} is neither a flag nor a check\n\n{}", help()),
            }
        }
        Ok(options)
    }
}

fn help() -> String {
    let checks = String::from_iter(CHECKS.iter().map(|(name, what, _)| format!("\n  {name:<9} {what}")));
    format!("{USAGE}\nThe node runs {PODS} small pods throughout. Without checks, all run:{checks}")
}

/// The machine under test, and the server of its cluster, which may be the same.
pub struct Node<'a> {
    pub guest: &'a Guest,
    pub server: &'a Guest,
}

impl Node<'_> {
    /// The spec of a pod that runs a script on this node, also under memory pressure.
    pub fn pod_spec(&self, script: &str) -> Value {
        json!({"nodeName": self.guest.name, "terminationGracePeriodSeconds": 1,
            "tolerations": [{"key": "node.kubernetes.io/memory-pressure", "operator": "Exists"}],
            "containers": [{"name": "c", "image": IMAGE, "command": ["sh", "-ec", script]}]})
    }

    /// Creates `count` pods with the label `app=NAME`, which are not restarted.
    pub fn create_pods(&self, name: &str, count: usize, mut spec: Value) -> Result<()> {
        spec["restartPolicy"] = "Never".into();
        self.create((0..count).map(|index| {
            let metadata = json!({"name": format!("{name}-{index}"), "labels": {"app": name}});
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
        }))
    }

    fn create(&self, objects: impl Iterator<Item = Value>) -> Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, String::from_iter(objects.map(|object| object.to_string())))?;
        self.server.kubectl(&["create", "--validate=false", "-f", &file.path().to_string_lossy()]).map(drop)
    }

    /// The phase of each pod, or why it has ended.
    pub fn states(&self, name: &str) -> Result<Vec<String>> {
        let list =
            self.server.kubectl(&["get", "pods", "--selector", &format!("app={name}"), "-o", "json"])?;
        let list: Value = serde_json::from_str(&list)?;
        let state = |pod: &Value| {
            let reasons = ["/reason", "/containerStatuses/0/state/terminated/reason", "/phase"];
            reasons
                .iter()
                .find_map(|path| pod["status"].pointer(path)?.as_str())
                .unwrap_or_default()
                .to_owned()
        };
        Ok(list["items"].as_array().into_iter().flatten().map(state).collect())
    }

    fn wait_for(&self, name: &str, state: &str) -> Result<()> {
        let states = eventually(&format!("the pods {name} are {state}"), || {
            let states = self.states(name)?;
            ensure!(
                states.iter().all(|it| it == state || !["Pending", "Running"].contains(&&**it)),
                "{states:?}"
            );
            Ok(states)
        })?;
        ensure!(states.iter().all(|it| it == state), "the pods {name} are {states:?}");
        Ok(())
    }

    pub fn delete_pods(&self, name: &str) -> Result<()> {
        self.server.kubectl(&["delete", "pods", "--selector", &format!("app={name}")]).map(drop)
    }

    /// What no check may change: Corten's processes, the node's readiness, and the small pods.
    fn stable_state(&self) -> Result<String> {
        let path = r#"{.status.conditions[?(@.type=="Ready")]['status','lastTransitionTime']}"#;
        let ready = bare::field(self.server, &format!("node/{}", self.guest.name), path)?;
        Ok(format!("{ready} {:?} {}", self.states("small")?, self.guest.sh("pgrep -d ' ' '^corten'")?))
    }

    fn print_memory(&self) -> Result<()> {
        let script = r#"awk '/^Mem(Total|Available)/ { printf "%s %d MiB, ", $1, $2 / 1024 }' /proc/meminfo
            for pid in $(pgrep '^corten'); do cat /proc/$pid/smaps_rollup; done |
                awk '/^Pss:/ { sum += $2 } END { printf "PSS of Corten: %.1f MiB", sum / 1024 }'"#;
        println!("    {}", self.guest.sh(script)?);
        Ok(())
    }
}

pub fn run(args: &[String]) -> Result<()> {
    if args.iter().any(|arg| arg == "--help") {
        println!("{}", help());
        return Ok(());
    }
    let options = Options::parse(args)?;
    ensure!(packages::is_root()?, "guests need root, for their network");
    packages::find("kubectl").context("the checks use kubectl")?;
    packages::install(&[packages::BUSYBOX])?;
    let program = options.program.clone().map_or_else(|| packaging::build("release"), Ok)?;
    let server = options.server.unwrap_or(SIZES[0]);
    let attempt = |size| match options.worker {
        Some(_) => check_cluster(&program, server, Some(size), &options.checks),
        None => check_cluster(&program, size, None, &options.checks),
    };
    let mut least = options.worker.unwrap_or(server);
    attempt(least)?;
    while let Some(size) = SIZES.into_iter().find(|size| options.finds_least && *size < least) {
        if let Err(error) = attempt(size) {
            println!("{size} MiB are too little: {error:#}");
            break;
        }
        least = size;
    }
    println!("passed with {least} MiB");
    Ok(())
}

fn check_cluster(program: &Path, server_mib: u32, worker_mib: Option<u32>, names: &[String]) -> Result<()> {
    let work = target().join("vm-test");
    let guest = |name, index, mib: u32| Guest::other(name, index, &work).with("TESTVM_MEM", &mib.to_string());
    let (server, worker) =
        (guest("small-server", 20, server_mib), worker_mib.map(|mib| guest("small-worker", 21, mib)));
    let node = Node { guest: worker.as_ref().unwrap_or(&server), server: &server };
    let archive = work.join("small-busybox.tar");
    std::fs::create_dir_all(&work)?;
    busybox()?.write_to(&archive)?;
    let install = |guest: &Guest, mib: u32, arguments: &str| {
        guest.delete()?;
        guest.clone().with("TESTVM_MEM", &mib.max(LEAST_FOR_FIRST_BOOT).to_string()).start()?;
        guest.sh("systemctl disable --now containerd")?;
        guest.put(program, "/usr/local/bin/corten")?;
        guest.sh(&format!("mkdir -p {DATA}/images"))?;
        guest.put(&archive, &format!("{DATA}/images/busybox.tar"))?;
        if mib < LEAST_FOR_FIRST_BOOT {
            guest.sh("sync")?;
            guest.cut_power()?;
            guest.start()?;
        }
        guest
            .sh(&format!("corten install {arguments} --registry-mirror=test.local=http://{REGISTRY}"))
            .map(drop)
    };
    let checked = (|| {
        step(&format!("a server with {server_mib} MiB"), || install(&server, server_mib, ""))?;
        server.fetch_kubeconfig()?;
        if let Some((worker, mib)) = worker.as_ref().zip(worker_mib) {
            let line = server.sh("corten token create")?;
            step(&format!("a worker with {mib} MiB"), || {
                install(worker, mib, line.trim_start_matches("corten"))
            })?;
        }
        check_node(&node, names)
    })();
    if checked.is_err() {
        let log = node.guest.sh("journalctl --lines 40 --no-pager");
        println!("{}", log.unwrap_or_else(|error| format!("no log: {error}")));
    }
    worker.iter().chain([&server]).try_for_each(Guest::delete)?;
    checked
}

fn check_node(node: &Node, names: &[String]) -> Result<()> {
    step(&format!("{PODS} small pods"), || {
        eventually("pods can be created", || node.server.kubectl(&["get", "serviceaccount", "default"]))?;
        node.create_pods("small", PODS, node.pod_spec("exec httpd -f"))?;
        node.wait_for("small", "Running")?;
        node.print_memory()
    })?;
    let before = node.stable_state()?;
    for (name, what, act) in
        CHECKS.iter().filter(|it| names.is_empty() || names.iter().any(|name| name == it.0))
    {
        step(&format!("{name}: {what}"), || act(node)).with_context(|| format!("check {name}"))?;
        let after = node.stable_state()?;
        ensure!(after == before, "the check {name} has changed\n  {before}\nto\n  {after}");
    }
    Ok(())
}

fn busybox() -> Result<oci::Image> {
    Ok(oci::Image::new(IMAGE).busybox(&packages::find("busybox")?)?)
}

/// The registry is a directory of files, served on the switch: a real one would not fit beside the node.
fn pull(node: &Node) -> Result<()> {
    let (config, layer) = busybox()?.file("/large", vec![1; LAYER_MIB << 20], 0o644).blobs();
    let directory = tempfile::tempdir()?;
    let manifest = registry::manifest(&config, &layer).to_string().into_bytes();
    let blob = |content: Vec<u8>| (format!("blobs/sha256:{}", registry::hex_digest(&content)), content);
    for (name, content) in [("manifests/1".to_owned(), manifest), blob(config), blob(layer)] {
        let path = directory.path().join("v2/large").join(name);
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        std::fs::write(path, content)?;
    }
    // It ends with its standard input.
    let serve = format!("busybox httpd -f -p {REGISTRY} -h \"$0\" & read -r _; kill $!");
    let mut server = node.server.testvm(&["lan", "sh", "-c", &serve]);
    let mut server = server.arg(directory.path()).stdin(std::process::Stdio::piped()).spawn()?;
    let mut spec = node.pod_spec("test -s /large");
    spec["containers"][0]["image"] = "test.local/large:1".into();
    let pulled = node.create_pods("large", 1, spec).and_then(|()| node.wait_for("large", "Completed"));
    server.wait()?;
    pulled.and_then(|()| node.delete_pods("large"))
}

fn data(node: &Node) -> Result<()> {
    const OBJECTS: usize = 100;
    let Node { guest, server } = node;
    if guest.name != server.name {
        println!("    a worker has no store");
        return Ok(());
    }
    let config_maps = (0..OBJECTS).map(|index| {
        let metadata = json!({"name": format!("large-{index}"), "labels": {"app": "large"}});
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"a": "x".repeat(100_000)}})
    });
    let metadata = json!({"name": "data", "annotations": {"volume.kubernetes.io/selected-node": guest.name}});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata,
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    node.create(config_maps.chain([claim]))?;
    let list = server.kubectl(&["get", "--raw", "/api/v1/configmaps?labelSelector=app%3Dlarge"])?;
    ensure!(list.len() > OBJECTS * 100_000, "the list has only {} bytes", list.len());

    let mut spec = node.pod_spec("dd if=/dev/urandom of=/data/file bs=1M count=32");
    spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    node.create_pods("writer", 1, spec)?;
    node.wait_for("writer", "Completed")?;
    node.delete_pods("writer")?;
    guest.sh("corten snapshot save /var/tmp/snapshot.db
        CORTEN_BACKUP_PASSWORD=test-password corten backup create --repository /var/tmp/backups
        test $(du -sm /var/tmp/backups | cut -f1) -ge 32")?;
    server
        .kubectl(&["delete", "--raw", "/api/v1/namespaces/default/configmaps?labelSelector=app%3Dlarge"])
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_checks_are_chosen() {
        let parse = |line: &str| Options::parse(&Vec::from_iter(line.split(' ').map(str::to_owned)));
        let expected = Options { worker: Some(128), checks: vec!["pull".into()], ..Options::default() };
        assert_eq!(parse("--vm --memory --worker 128 pull").unwrap(), expected);
        assert!(parse("--server 1G").unwrap_err().to_string().contains("number of MiB"));
        assert!(parse("reboot").unwrap_err().to_string().contains("pressure"));
    }
}
