//! Runs one side of a benchmark in mount, network and PID namespaces of its own.
//!
//! So upstream's kubelet, which has fixed paths and sets sysctls, changes nothing on the machine. Every process
//! that the side can see belongs to it, and all of them end with it, which is faster than deleting its pods.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::FIGURES_FILE;
use crate::run::{command, output, run as execute};

pub const NODE_IP: &str = "10.180.62.1";
/// The sysctls that upstream's kubelet writes. No namespace has its own.
const KERNEL_SETTINGS: [&str; 6] = [
    "vm/overcommit_memory",
    "vm/panic_on_oom",
    "kernel/panic",
    "kernel/panic_on_oops",
    "kernel/keys/root_maxkeys",
    "kernel/keys/root_maxbytes",
];

/// Runs xtask's own command line again for one side, whose temporary directory is a new one.
pub fn measure<Figures: DeserializeOwned>(side: &str, shared: &Path) -> Result<Figures> {
    let directory = tempfile::Builder::new().prefix("bench").tempdir()?;
    let mut unshare = command("unshare", &["--mount", "--net", "--pid", "--kill-child", "--mount-proc"]);
    // The shell stays as PID 1, and reaps orphans.
    unshare.args(["sh", "-c", r#""$@"; exit $?"#, "sh"]).arg(std::env::current_exe()?);
    unshare.args(std::env::args().skip(1)).args(["--side", side]).arg(shared);
    let measured = execute(unshare.env("TMPDIR", directory.path()).env("NO_PROXY", "*").env("no_proxy", "*"));
    let removed = remove_cgroups(directory.path());
    if let Err(error) = measured {
        return Err(error.context(format!("the logs are in {}", directory.keep().display())));
    }
    removed?;
    Ok(serde_json::from_slice(&std::fs::read(directory.path().join(FIGURES_FILE))?)?)
}

/// The other half of [`measure`]: prepares the namespaces, and stores the figures.
pub fn run_side<Figures: Serialize>(measure: impl FnOnce() -> Result<Figures>) -> Result<()> {
    anyhow::ensure!(
        std::os::unix::process::parent_id() == 1 && std::process::id() == 2,
        "--side is for xtask's own use"
    );
    let directory = std::env::temp_dir();
    for path in ["/run", "/var/lib", "/var/log"] {
        output(&mut command("mount", &["-t", "tmpfs", "tmpfs", path]))?;
    }
    for name in KERNEL_SETTINGS {
        let (setting, copy) = (Path::new("/proc/sys").join(name), directory.join(name.replace('/', ".")));
        if let Ok(value) = std::fs::read(&setting) {
            std::fs::write(&copy, value)?;
            output(command("mount", &["--bind"]).arg(copy).arg(setting))?;
        }
    }
    output(&mut command("mount", &["--make-rshared", "/"]))?;
    // A link without an uplink.
    let address = format!("addr add {NODE_IP}/24 dev lan");
    for words in [
        "link set lo up",
        "link add name lan up type bridge",
        &address,
        "route add default via 10.180.62.254",
    ] {
        output(command("ip", &[]).args(words.split(' ')))?;
    }
    Ok(std::fs::write(directory.join(FIGURES_FILE), serde_json::to_vec(&measure()?)?)?)
}

/// The root of the cgroups that this side creates itself.
pub fn cgroup_root() -> String {
    cgroup_root_of(&std::env::temp_dir())
}

fn cgroup_root_of(directory: &Path) -> String {
    format!("corten-{}", directory.file_name().unwrap_or_default().display())
}

/// The mount points of the cgroup hierarchies.
pub fn hierarchies() -> Result<Vec<PathBuf>> {
    let root = PathBuf::from("/sys/fs/cgroup");
    if root.join("cgroup.controllers").exists() {
        return Ok(vec![root]);
    }
    let entries = std::fs::read_dir(&root)?.flatten().map(|entry| entry.path());
    Ok(entries.filter(|path| !path.is_symlink() && path.join("cgroup.procs").exists()).collect())
}

/// Removes the cgroups of a side that has ended: its own, and those of the cluster in its directory.
fn remove_cgroups(directory: &Path) -> Result<()> {
    let of_cluster = |entry: std::fs::DirEntry| {
        let settings: Value =
            serde_json::from_slice(&std::fs::read(entry.path().join("cluster.json")).ok()?).ok()?;
        Some(format!("corten-{}", settings["id"].as_str()?))
    };
    let names = std::fs::read_dir(directory)?.flatten().filter_map(of_cluster);
    for name in names.chain([cgroup_root_of(directory)]) {
        for group in hierarchies()?.iter().map(|root| root.join(&name)).filter(|group| group.exists()) {
            output(command("find", &[]).arg(group).args(["-depth", "-type", "d", "-delete"]))?;
        }
    }
    Ok(())
}

/// The PSS in MiB of one process.
pub fn pss_mib(process: &Path) -> Option<f64> {
    let text = std::fs::read_to_string(process.join("smaps_rollup")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("Pss:"))?;
    Some(line.split_whitespace().next()?.parse::<f64>().ok()? / 1024.0)
}

/// The name and the PSS in MiB of each process of this side, except for xtask and PID 1.
pub fn processes() -> Result<Vec<(String, f64)>> {
    let process = |entry: std::fs::DirEntry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let name = std::fs::read_to_string(entry.path().join("comm")).ok()?.trim().to_owned();
        (pid != 1 && pid != std::process::id()).then_some((name, pss_mib(&entry.path())?))
    };
    Ok(std::fs::read_dir("/proc").context("listing /proc")?.flatten().filter_map(process).collect())
}
