//! The processes and services of the old distribution.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use machine::service::{Manager, units};
use ordered::CollectOrdered;

pub const KUBELET_DIR: &str = "/var/lib/kubelet";

pub struct Process {
    pid: u32,
    pub program: PathBuf,
    pub words: Vec<String>,
    /// Whether another kubelet has started it. Corten's pods have a cgroup of their cluster above `kubepods`.
    pub is_in_pod: bool,
}

impl Process {
    /// Whether it was started as `name`, under any path.
    pub fn is(&self, name: &str) -> bool {
        self.words.first().is_some_and(|first| Path::new(first).ends_with(name))
    }
}

impl std::fmt::Display for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let what = if self.is_in_pod { "a container" } else { self.words.first().map_or("", String::as_str) };
        write!(f, "{what} (process {})", self.pid)
    }
}

fn is_in_pod(cgroups: &str) -> bool {
    cgroups.lines().filter_map(|line| line.splitn(3, ':').nth(2)).any(|path| path.starts_with("/kubepods"))
}

/// The other processes, without kernel threads and zombies.
pub fn processes() -> Vec<Process> {
    let cgroups = |folder: &Path| std::fs::read_to_string(folder.join("cgroup")).unwrap_or_default();
    // On a node that is itself a pod, every process may look like one.
    let can_tell = !is_in_pod(&cgroups("/proc/self".as_ref()));
    let read = |entry: std::fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok().filter(|pid| *pid != std::process::id())?;
        let line = std::fs::read(entry.path().join("cmdline")).ok().filter(|line| !line.is_empty())?;
        Some(Process {
            pid,
            program: entry.path().join("exe").read_link().unwrap_or_default(),
            // k3s replaces its arguments by one text.
            words: String::from_utf8_lossy(&line).split(['\0', ' ']).map(str::to_owned).collect(),
            is_in_pod: can_tell && is_in_pod(&cgroups(&entry.path())),
        })
    };
    Path::new("/proc").read_dir().into_iter().flatten().flatten().filter_map(read).collect()
}

/// The flags and their values, for a program without positional arguments: a word without a dash is a value.
pub fn flags(words: &[String]) -> Vec<(&str, &str)> {
    let (mut words, mut flags) = (words.iter().map(String::as_str).peekable(), Vec::new());
    while let Some(word) = words.next() {
        let Some(flag) = word.strip_prefix('-').map(|flag| flag.trim_start_matches('-')) else { continue };
        let is_value = |next: &&str| !next.starts_with('-') || flag.ends_with("-arg");
        flags.push(flag.split_once('=').unwrap_or_else(|| (flag, words.next_if(is_value).unwrap_or("true"))));
    }
    flags
}

pub type Variables = std::collections::BTreeMap<String, String>;

/// The assignments in a line, with a shell's quotes.
pub fn parse_variables(line: &str) -> impl Iterator<Item = (String, String)> {
    let assignment =
        |word: String| word.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
    shlex::Shlex::new(line).filter_map(assignment)
}

/// A file of systemd's `EnvironmentFile`, in which a value without quotes may have spaces. One that is missing is empty.
pub fn read_variables(file: &Path) -> Result<Variables> {
    let text = if file.exists() { process::text::read(file)? } else { String::new() };
    let read = |line: &str| match line.trim().trim_start_matches("export ").split_once('=')? {
        (name, _) if name.starts_with(['#', ';']) => None,
        (_, value) if value.starts_with(['"', '\'']) => parse_variables(line).next(),
        (name, value) => Some((name.to_owned(), value.to_owned())),
    };
    Ok(text.lines().filter_map(read).collect_map())
}

/// Keeps a service from starting at boot.
pub fn disable(service: &str) -> Result<()> {
    match Manager::detect() {
        Some(Manager::Systemd) => units::control("disable", service),
        Some(Manager::OpenRc) => {
            let is_enabled = || {
                let levels = Path::new("/etc/runlevels").read_dir().into_iter().flatten().flatten();
                levels.into_iter().any(|level| level.path().join(service).is_symlink())
            };
            // It fails for one that is disabled already.
            linux::program::command("rc-update").into_std().args(["--all", "delete", service]).output()?;
            if is_enabled() {
                bail!("rc-update --all delete {service} has failed");
            }
            Ok(())
        }
        None => Ok(()),
    }
}

/// Whether CSI drivers or device plugins have used the old kubelet's directory. Their manifests name that path, so it
/// must make way for Corten's.
pub fn has_drivers(kubelet: &Path) -> bool {
    let names = |folder: &str| {
        kubelet.join(folder).read_dir().into_iter().flatten().flatten().map(|it| it.file_name())
    };
    let is_plugin = |name: &std::ffi::OsString| !name.as_encoded_bytes().starts_with(b"kubelet");
    ["plugins", "plugins_registry", "device-plugins"].into_iter().flat_map(names).any(|name| is_plugin(&name))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_pods_of_other_kubelets_count() {
        for (cgroups, expected) in [
            ("0::/kubepods.slice/kubepods-besteffort.slice/a", true),
            ("5:cpu:/\n4:memory:/kubepods/burstable/pod1/a", true),
            ("0::/corten-1a2b3c/kubepods/pod1/a", false),
            ("0::/system.slice/sshd.service", false),
        ] {
            assert_eq!(super::is_in_pod(cgroups), expected, "{cgroups}");
        }
    }
}
