//! What makes a group of processes a machine: its namespaces, mounts and cgroups, on a host with cgroup v1 or v2.
//!
//! With v1, the machine's root is `/NAME` in each hierarchy, and holds its processes. With v2, the root is
//! `/NAME/machine`, so that `/NAME` decides which controllers it has. A v2 cgroup that delegates controllers may hold
//! no process, so those start in `/NAME/machine/init`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use linux::cgroup::{Cgroups, Version};

use crate::shell;

const MOUNT_POINT: &str = "/sys/fs/cgroup";

/// The part of a boot script that gives the machine its own `/etc`, `/run`, `/var/lib`, `/var/log` and cgroups. Their
/// files are stored below the working directory: in `upper` for overlays, and otherwise in `own`.
pub const PRIVATE_MOUNTS: &str = r#"
mount -t proc proc /proc
if mountpoint -q /run/netns; then umount --lazy /run/netns; fi
mount -t tmpfs tmpfs /run
for path in /etc /opt /usr/libexec; do
  mkdir -p "upper$path" "work$path"
  mount -t overlay overlay -o "lowerdir=$path,upperdir=$PWD/upper$path,workdir=$PWD/work$path" "$path"
done
for path in /etc/kubernetes /etc/cni /opt/cni /var/lib /var/log; do
  mkdir -p "own$path" "$path"
  mount --bind "own$path" "$path"
done
umount -l /sys
mount -t sysfs sysfs /sys
eval "$1"
mount --make-rshared /
rm -f /etc/resolv.conf
touch /etc/resolv.conf
ip link set lo up
"#;

pub fn is_cgroup_v2() -> bool {
    Cgroups::discover().is_ok_and(|cgroups| cgroups.version() == Version::V2)
}

fn v1_hierarchies() -> Vec<String> {
    let entries = fs::read_dir(MOUNT_POINT).into_iter().flatten().flatten();
    let mounted = entries.filter(|it| !it.path().is_symlink() && it.path().join("tasks").exists());
    mounted.map(|it| it.file_name().to_string_lossy().into_owned()).collect()
}

/// Gives the children of a v2 cgroup all its controllers. systemd delegates only those that its units use.
fn delegate_controllers(cgroup: &Path) -> Result<()> {
    for controller in fs::read_to_string(cgroup.join("cgroup.controllers"))?.split_whitespace() {
        fs::write(cgroup.join("cgroup.subtree_control"), format!("+{controller}"))
            .with_context(|| format!("delegating {controller} in {}", cgroup.display()))?;
    }
    Ok(())
}

/// A command that moves itself into the cgroups that a shell pattern matches, and then runs its arguments.
fn command_in(pattern: &str) -> Command {
    let mut sh = Command::new("sh");
    sh.args(["-ec", &format!("for c in {pattern}; do echo $$ > $c/cgroup.procs; done; exec \"$@\""), "sh"]);
    sh
}

/// Mounts the cgroups inside the machine.
fn mount_script() -> String {
    if is_cgroup_v2() {
        return format!("mount -t cgroup2 cgroup2 {MOUNT_POINT}");
    }
    let mounts = v1_hierarchies().into_iter().map(|name| {
        let options = if name == "systemd" { "none,name=systemd" } else { &name };
        format!("mkdir {MOUNT_POINT}/{name}; mount -t cgroup -o {options} cgroup {MOUNT_POINT}/{name}\n")
    });
    format!("mount -t tmpfs tmpfs {MOUNT_POINT}\n{}", String::from_iter(mounts))
}

pub struct MachineCgroups {
    /// `/NAME` in each hierarchy.
    tops: Vec<PathBuf>,
    /// A shell pattern for what the machine sees as `/`.
    roots: String,
    /// A shell pattern for the cgroups in which its processes start.
    leaves: String,
}

impl MachineCgroups {
    pub fn create(name: &str) -> Result<MachineCgroups> {
        let host = Path::new(MOUNT_POINT);
        if is_cgroup_v2() {
            let top = host.join(name);
            let roots = format!("{MOUNT_POINT}/{name}/machine");
            let leaves = format!("{roots}/init");
            // The host may be a container.
            Cgroups::discover()?.evacuate_namespace_root()?;
            fs::create_dir_all(&leaves).with_context(|| format!("creating {leaves}"))?;
            delegate_controllers(host)?;
            delegate_controllers(&top)?;
            return Ok(MachineCgroups { tops: vec![top], roots, leaves });
        }
        let tops: Vec<PathBuf> = v1_hierarchies().iter().map(|it| host.join(it).join(name)).collect();
        for cgroup in &tops {
            fs::create_dir(cgroup).with_context(|| format!("creating {}", cgroup.display()))?;
            for file in ["cpuset.cpus", "cpuset.mems"].into_iter().filter(|file| cgroup.join(file).exists()) {
                fs::write(cgroup.join(file), fs::read(cgroup.with_file_name(file))?)?;
            }
        }
        let roots = format!("{MOUNT_POINT}/*/{name}");
        Ok(MachineCgroups { tops, leaves: roots.clone(), roots })
    }

    /// A command that runs a bash script as PID 1 of a new machine. The script must contain [`PRIVATE_MOUNTS`].
    /// Killing the command kills the machine.
    pub fn boot_command(&self, script: &str) -> Command {
        // The root of a cgroup namespace is its creator's cgroup.
        let (mut command, in_leaves) = (command_in(&self.roots), command_in(&self.leaves));
        command.args(["unshare", "--cgroup"]).arg(in_leaves.get_program()).args(in_leaves.get_args());
        command.args("unshare -mnup --fork --kill-child --propagation private bash -ec".split(' '));
        command.args([script, "boot", &mount_script()]);
        command
    }

    /// A command that runs a script in the machine whose boot command has this PID. The script starts in `home`, and
    /// finds programs in its `bin` first.
    pub fn script_command(&self, pid: u32, home: &Path, script: &str) -> Command {
        let path = std::env::var("PATH").unwrap_or_default();
        // With v2, a process that starts outside the cgroup namespace could not move itself or its children.
        let mut command = command_in(&self.leaves);
        command
            .env_clear()
            .env("HOME", home)
            .env("PATH", format!("{}/bin:{path}:/usr/sbin:/sbin", home.display()));
        command.args(["nsenter", "-m", "-n", "-u", "-C", "-t", &pid.to_string()]);
        command.arg(format!("--pid=/proc/{pid}/ns/pid_for_children"));
        command.args(["sh", "-ec", &format!("cd; {script}")]);
        command
    }

    /// Gives the machine the v2 memory controller, or takes it away.
    pub fn delegate_memory(&self, is_delegated: bool) -> Result<()> {
        let top = &self.tops[0];
        if is_delegated {
            return delegate_controllers(top);
        }
        // A cgroup cannot take back what its children still delegate.
        let script = "find . -depth -type d | while read -r cgroup; do
                        echo -memory > \"$cgroup/cgroup.subtree_control\"
                      done";
        shell::run(&format!("cd {}; {script}", top.display())).map(drop)
    }

    /// A script that removes the cgroups. It waits until their processes have exited, as all do with PID 1.
    pub fn removal_script(&self) -> String {
        let tops = String::from_iter(self.tops.iter().map(|top| format!(" {}", top.display())));
        format!(
            "for top in{tops}; do
               while [ -d $top ] && ! find $top -depth -type d -delete 2> /dev/null; do sleep 0.1; done
             done"
        )
    }
}
