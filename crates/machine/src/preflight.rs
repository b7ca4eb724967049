//! The preflight check: the programs that a cluster needs, and how to install missing ones.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use linux::program::find;
use settings::Settings;
use settings::options::ContainerRuntime;

/// A required program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requirement {
    pub program: &'static str,
    pub purpose: &'static str,
}

const NFT: Requirement = Requirement { program: "nft", purpose: "sets up Services and masquerading" };
const IPTABLES: Requirement = Requirement { program: "iptables", purpose: "sets up the host ports of pods" };
const RUNC: Requirement = Requirement { program: "runc", purpose: "starts each container" };
const CONTAINERD: &[Requirement] = &[
    Requirement { program: "containerd", purpose: "runs the containers" },
    Requirement { program: "ctr", purpose: "imports images" },
    RUNC,
];

/// The programs of a node. `runtime` is `None` for an external one.
pub fn required(runtime: Option<ContainerRuntime>) -> Vec<Requirement> {
    match runtime {
        Some(ContainerRuntime::Builtin) if can_use_crun() => {
            vec![NFT, Requirement { program: "crun", ..RUNC }]
        }
        Some(ContainerRuntime::Builtin) => vec![NFT, RUNC],
        Some(ContainerRuntime::Containerd) => [&[NFT, IPTABLES], CONTAINERD].concat(),
        None => vec![NFT, IPTABLES],
    }
}

/// crun refuses a machine that has both versions of cgroups mounted.
pub(crate) fn can_use_crun() -> bool {
    find("crun").is_some() && !Path::new("/sys/fs/cgroup/unified/cgroup.procs").exists()
}

/// The built-in runtime does the work of the reference plugins itself.
pub(crate) fn needs_cni_plugins(runtime: Option<ContainerRuntime>) -> bool {
    runtime != Some(ContainerRuntime::Builtin)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PackageManager {
    Apt,
    Dnf,
    Zypper,
    Apk,
    Pacman,
}

impl PackageManager {
    pub fn of_machine() -> Option<PackageManager> {
        use PackageManager::*;
        // dnf last: other distributions package it to build images.
        let all = [("zypper", Zypper), ("apk", Apk), ("pacman", Pacman), ("apt-get", Apt), ("dnf", Dnf)];
        all.into_iter().find(|(program, _)| find(program).is_some()).map(|(_, manager)| manager)
    }
}

/// The package that has a program, or the [`CNI`] plugins.
fn package(manager: Option<PackageManager>, program: &'static str) -> &'static str {
    use PackageManager::*;
    match (program, manager) {
        ("nft", _) => "nftables",
        ("iptables", Some(Dnf)) => "iptables-nft",
        ("ctr", Some(Zypper | Apk)) => "containerd-ctr",
        ("ctr", _) => "containerd",
        (CNI, Some(Apt | Dnf)) => "containernetworking-plugins",
        (CNI, _) => "cni-plugins",
        _ => program,
    }
}

/// The command that installs programs, or the [`CNI`] plugins.
pub fn install_command(manager: Option<PackageManager>, programs: &[&'static str]) -> String {
    let command = match manager {
        Some(PackageManager::Apt) => "sudo apt-get install --no-install-recommends",
        Some(PackageManager::Dnf) => "sudo dnf install",
        Some(PackageManager::Zypper) => "sudo zypper install",
        Some(PackageManager::Apk) => "sudo apk add",
        Some(PackageManager::Pacman) => "sudo pacman -S --needed",
        None => "install your distribution's packages for",
    };
    let packages = ordered::btree_set(programs.iter().map(|program| package(manager, program)));
    format!("{command} {}", Vec::from_iter(packages).join(" "))
}

/// Stands for the CNI plugins in a list of programs.
pub const CNI: &str = "CNI plugins";
/// The CNI plugins, looked for in [`CNI_DIRECTORIES`].
pub const CNI_PLUGINS: &[&str] = &["bridge", "host-local", "loopback", "portmap"];
pub const CNI_DIRECTORIES: &[&str] = &["/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni"];

/// The directory that holds all CNI plugins.
pub fn cni_directory() -> Option<PathBuf> {
    CNI_DIRECTORIES
        .iter()
        .map(PathBuf::from)
        .find(|directory| CNI_PLUGINS.iter().all(|plugin| directory.join(plugin).is_file()))
}

/// Reports all missing prerequisites at once, each with its purpose and the command that installs it.
///
/// # Errors
/// If anything is missing, or the user is not root.
pub fn check(root: bool, runtime: Option<ContainerRuntime>) -> Result<()> {
    let mut missing = required(runtime);
    missing.retain(|expected| find(expected.program).is_none());
    let has_cni = !needs_cni_plugins(runtime) || cni_directory().is_some();
    let complaint = complaint(root, &missing, has_cni, PackageManager::of_machine());
    match complaint {
        Some(text) => bail!("{text}"),
        None => Ok(()),
    }
}

/// Checks that a container runtime listens at `endpoint`, which is `unix:///…` or a bare path.
///
/// # Errors
/// If the connection fails, since the node could then never become Ready.
pub fn check_runtime_endpoint(endpoint: &str) -> Result<()> {
    let path = endpoint.strip_prefix("unix://").unwrap_or(endpoint);
    match std::os::unix::net::UnixStream::connect(path) {
        Ok(_) => Ok(()),
        Err(error) => bail!("no container runtime answers at {endpoint}: {error}"),
    }
}

fn complaint(
    root: bool,
    missing: &[Requirement],
    cni: bool,
    manager: Option<PackageManager>,
) -> Option<String> {
    let kind = if manager == Some(PackageManager::Apt) { "Debian package" } else { "package" };
    let (mut lines, mut programs) = (Vec::new(), Vec::new());
    if !root {
        lines.push("- root: containers, cgroups and network rules need it; run it with sudo".to_owned());
    }
    for Requirement { program, purpose } in missing.iter().copied() {
        lines.push(format!("- {program}: {purpose} ({kind} {})", package(manager, program)));
        programs.push(program);
    }
    if !cni {
        lines.push(format!(
            "- the CNI plugins {} in one of {}: pod networks ({kind} {})",
            CNI_PLUGINS.join(", "),
            CNI_DIRECTORIES.join(", "),
            package(manager, CNI)
        ));
        programs.push(CNI);
    }
    if !programs.is_empty() {
        lines.push(format!("to get it: {}", install_command(manager, &programs)));
    }
    (!lines.is_empty()).then(|| format!("this machine lacks what a cluster needs:\n{}", lines.join("\n")))
}

/// Fails if this machine lacks a prerequisite of these settings.
pub fn check_machine(settings: &Settings) -> Result<()> {
    if settings.is_agentless() {
        return require_root("corten up");
    }
    check(nix::unistd::geteuid().is_root(), settings.own_runtime())?;
    settings.container_runtime_endpoint.as_deref().map_or(Ok(()), check_runtime_endpoint)
}

pub fn require_root(command: &str) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        bail!("{command} needs root; run it with sudo");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_missing_is_reported_at_once() {
        assert_eq!(complaint(true, &[], true, None), None);
        let text = complaint(false, CONTAINERD, false, Some(PackageManager::Apt)).unwrap();
        for part in [
            "- root:",
            "- containerd: runs the containers (Debian package containerd)",
            "- runc:",
            "- the CNI plugins bridge, host-local, loopback, portmap",
            "sudo apt-get install --no-install-recommends containerd containernetworking-plugins runc",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
    }

    #[test]
    fn each_package_manager_gets_its_own_names() {
        use PackageManager::*;
        for (manager, expect) in [
            (Some(Dnf), "sudo dnf install containerd containernetworking-plugins iptables-nft"),
            (Some(Zypper), "sudo zypper install cni-plugins containerd-ctr iptables"),
            (Some(Apk), "sudo apk add cni-plugins containerd-ctr iptables"),
            (Some(Pacman), "sudo pacman -S --needed cni-plugins containerd iptables"),
            (None, "install your distribution's packages for cni-plugins containerd iptables"),
        ] {
            assert_eq!(install_command(manager, &["ctr", "iptables", CNI]), expect);
        }
    }
}
