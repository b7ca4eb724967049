//! One real node: its files, its machine, and the commands that run in it.
//!
//! Its root is `data/nodes/NAME/root`, so whatever a pod writes to a `hostPath` goes with the cluster. It has the host's
//! programs, and nothing else of the host's files.

use std::fs;
use std::io::Write as _;
use std::net::IpAddr;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, ensure};
use image_store::shared::{SERVICE_DIRECTORY, SHARED_DIRECTORY};
use machine::test_node::{SHARED_IMAGES_VARIABLE, TEST_CLUSTER_VARIABLE};
use ordered::CollectOrdered;
use test_machine::mounts::{Mount, Source};
use test_machine::{Interface, Invocation, Machine, MachineSpec};

use crate::spec::{ClusterSpec, NodeSpec};

/// Corten's data directory, relative to the node's root.
pub const DATA_DIR: &str = "var/lib/corten";
/// The directories with logs, and their names in an export.
pub const LOGS: [(&str, &str); 2] = [("var/lib/corten/logs", "corten"), ("var/log/pods", "pods")];

const PROGRAMS: &str = "/opt/corten/bin";
const PATH: &str = "/opt/corten/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const IMAGES: &str = "/run/corten-images";
const CONFIGURATION: &str = "/etc/corten/config.yaml";
/// No mount of the user may hide these. `/var/run` is a link to `/run`.
pub const OWN_PATHS: [&str; 5] =
    [CONFIGURATION, "/var/lib/corten", PROGRAMS, IMAGES, "/var/run/corten-images"];

/// Beside `/usr`. Most hosts have links into that.
const SYSTEM_DIRECTORIES: [&str; 7] = ["/bin", "/sbin", "/lib", "/lib32", "/lib64", "/nix", "/gnu"];
/// What the host's programs need of its `/etc`.
const SYSTEM_SETTINGS: &str = "alternatives ca-certificates crypto-policies ld.so.cache localtime os-release \
    pki/ca-trust pki/tls/certs protocols services ssl/certs";

pub fn root(data: &Path, name: &str) -> PathBuf {
    data.join("nodes").join(name).join("root")
}

/// A program with the environment that everything on a node has.
pub fn invocation(spec: &ClusterSpec, words: Vec<String>) -> Invocation {
    let variables =
        [("PATH", PATH), ("HOME", "/root"), (TEST_CLUSTER_VARIABLE, "1"), (SHARED_IMAGES_VARIABLE, IMAGES)];
    let variables =
        variables.into_iter().chain((!spec.durable).then_some((linux::disk::NO_FSYNC_VARIABLE, "1")));
    let environment = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect_map();
    Invocation { words, environment, directory: None }
}

/// What all nodes of a cluster get from outside.
pub struct Surroundings {
    pub program: PathBuf,
    pub data: PathBuf,
    pub shared_images: PathBuf,
    /// The directory with the socket of the cluster's image service.
    pub image_service: PathBuf,
    pub hosts: String,
    pub resolv_conf: String,
    /// Without root, the host's `/usr` belongs to no ID of the namespace, so an overlay could change nothing in it.
    pub is_root: bool,
}

pub struct Node {
    pub spec: NodeSpec,
    pub interface: Interface,
    /// The primary one first.
    pub addresses: Vec<IpAddr>,
    /// The text of its configuration file.
    pub configuration: String,
    /// Of `corten`, without arguments.
    pub invocation: Invocation,
    /// `None` while it is off.
    pub machine: Mutex<Option<Machine>>,
}

impl Node {
    pub fn machine(&self) -> MutexGuard<'_, Option<Machine>> {
        self.machine.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates what is missing of its root directory, and describes its machine.
    pub fn prepare(&self, around: &Surroundings) -> Result<MachineSpec> {
        let root = root(&around.data, &self.spec.name);
        let doing = || format!("preparing {}", root.display());
        let changes = root.with_file_name("usr");
        if !root.join("var/run").is_symlink() {
            create_root(&root).and_then(|()| fs::create_dir_all(&changes)).with_context(doing)?;
        }
        let mut mounts = vec![
            Mount::tmpfs("/run", 0o755),
            Mount::read_only(&around.shared_images, format!("{IMAGES}/{SHARED_DIRECTORY}")),
            Mount::bind(&around.image_service, format!("{IMAGES}/{SERVICE_DIRECTORY}")),
        ];
        mounts.extend(around.is_root.then(|| Mount::overlay("/usr", changes)));
        let system = SYSTEM_DIRECTORIES.into_iter().chain((!around.is_root).then_some("/usr"));
        let system = system.map(PathBuf::from).filter(|path| !path.is_symlink());
        let system =
            system.chain(SYSTEM_SETTINGS.split_whitespace().map(|name| Path::new("/etc").join(name)));
        let targets = Vec::from_iter(self.spec.mounts.iter().map(|it| it.node_path.as_path()));
        mounts.extend(system.flat_map(|path| Mount::read_only_around(&path, &targets)));
        mounts.extend(
            ["corten", "kubectl"].map(|name| Mount::read_only(&around.program, format!("{PROGRAMS}/{name}"))),
        );
        // Wherever the user's `PATH` has them, or a link leads.
        for name in ["crun", "runc", "nft"] {
            let found = linux::program::find(name).and_then(|path| path.canonicalize().ok());
            let elsewhere = found.filter(|it| !PATH.split(':').any(|known| it.starts_with(known)));
            mounts.extend(elsewhere.map(|path| Mount::read_only(path, format!("{PROGRAMS}/{name}"))));
        }
        mounts.extend(self.spec.mounts.iter().map(|it| Mount {
            target: it.node_path.clone(),
            source: Source::Host {
                path: it.host_path.clone(),
                read_only: it.read_only,
                follows_host: it.follows_host,
            },
        }));
        let files = [
            (CONFIGURATION, self.configuration.clone()),
            ("/etc/hostname", format!("{}\n", self.spec.name)),
            ("/etc/hosts", around.hosts.clone()),
            ("/etc/resolv.conf", around.resolv_conf.clone()),
        ];
        let files = ordered::btree_map(files.map(|(path, content)| (path.into(), content)));
        Ok(MachineSpec { hostname: self.spec.name.clone(), root: Some(root), mounts, files })
    }

    /// Runs `corten` with these arguments, whatever it exits with. `token` is one for joining.
    pub fn output(&self, arguments: &[&str], token: Option<&str>, input: &str) -> Result<Output> {
        let mut invocation = self.invocation.clone();
        invocation.words.extend(arguments.iter().map(|word| (*word).to_owned()));
        invocation.environment.extend(token.map(|token| ("CORTEN_TOKEN".to_owned(), token.to_owned())));
        let command = self.machine().as_ref().map(|machine| machine.command(invocation));
        let mut command = command.with_context(|| format!("{} is stopped", self.spec.name))??;
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        // If it has failed, its own error says more.
        let _ = child.stdin.take().context("no pipe")?.write_all(input.as_bytes());
        Ok(child.wait_with_output()?)
    }

    /// The same for a command that must succeed. Returns its standard output.
    pub fn run_with(&self, arguments: &[&str], token: Option<&str>, input: &str) -> Result<String> {
        let output = self.output(arguments, token, input)?;
        let [out, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        let cause = problems(&out, false).chain([errors.trim().trim_start_matches("corten: ")]);
        let cause = cause.filter(|line| !line.is_empty() && !line.starts_with("(the cluster did not start"));
        let mut cause = Vec::from_iter(cause);
        if cause.is_empty() {
            cause.push("it was killed, as when the node is stopped");
        }
        ensure!(
            output.status.success(),
            "corten {} on {}: {}",
            arguments[0],
            self.spec.name,
            cause.join("\n")
        );
        Ok(out.into_owned())
    }

    pub fn run(&self, arguments: &[&str]) -> Result<String> {
        self.run_with(arguments, None, "")
    }
}

/// The errors that a start has listed, each with its remedy.
pub fn problems(output: &str, with_warnings: bool) -> impl Iterator<Item = &str> {
    let mut is_kept = false;
    output.lines().filter(move |line| {
        is_kept = line.starts_with("error: ")
            || (with_warnings && line.starts_with("warning: "))
            || (is_kept && line.starts_with("  fix: "));
        is_kept
    })
}

/// The link `var/run` comes last, and marks the root as complete.
fn create_root(root: &Path) -> std::io::Result<()> {
    for directory in ["etc", "root", "tmp", "var/lib", "var/log", "var/tmp"] {
        fs::create_dir_all(root.join(directory))?;
    }
    for directory in ["tmp", "var/tmp"] {
        fs::set_permissions(root.join(directory), fs::Permissions::from_mode(0o1777))?;
    }
    fs::write(root.join("etc/passwd"), "root:x:0:0::/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n")?;
    fs::write(root.join("etc/group"), "root:x:0:\nnogroup:x:65534:\n")?;
    let machine_id = [(); 3].map(|()| crate::home::random_id()).concat();
    fs::write(root.join("etc/machine-id"), format!("{}\n", &machine_id[..32]))?;
    for (path, target) in SYSTEM_DIRECTORIES.iter().filter_map(|path| Some((path, fs::read_link(path).ok()?)))
    {
        let link = root.join(path.trim_start_matches('/'));
        if !link.is_symlink() {
            symlink(target, link)?;
        }
    }
    symlink("../run", root.join("var/run"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn problems_keep_their_remedies() {
        let output = "  0.1 s  x\nwarning: a\n  fix: b\nerror: c\n  fix: d\nrunning after 1 s";
        assert_eq!(Vec::from_iter(super::problems(output, false)), ["error: c", "  fix: d"]);
        assert_eq!(super::problems(output, true).count(), 4);
    }
}
