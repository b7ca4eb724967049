//! AppArmor profiles. The default one has the restrictions of containerd's.

use std::path::Path;

use cri::v1::{self, security_profile::ProfileType};

use crate::error::{Context as _, Error, Result};
use crate::host::Host;

const DEFAULT_PROFILE: &str = "corten-default";
const LOADING: &str = "loading the default AppArmor profile with apparmor_parser";
const LOADED_PROFILES: &str = "/sys/kernel/security/apparmor/profiles";

/// It includes no file, so it needs only the parser.
const RULES: &str = "
  capability,
  file,
  network,
  umount,
  deny mount,

  # A process can have other profiles stacked on this one. Where AppArmor has a profile for crun, one with
  # no_new_privs is NAME//&crun. From Linux 6.17, one that exec has started can be NAME//&unconfined.
  signal (send, receive) peer=NAME,
  signal (send, receive) peer=NAME//&**,
  signal (receive) peer={unconfined,runc,crun},
  ptrace (trace, read) peer=NAME,
  ptrace (trace, read) peer=NAME//&**,

  # As in AppArmor's abstractions/base. The other side's profile still decides.
  signal (send, receive) set=(exists),
  ptrace (tracedby, readby),

  # In /proc, only the directories of processes and /proc/sys/kernel/shm* can be written.
  deny /proc/* w,
  deny /proc/{[^1-9/],[^1-9/][^0-9/],[^1-9s/][^0-9y/][^0-9s/],[^1-9/][^0-9/][^0-9/][^0-9/]*}/** w,
  deny /proc/sys/[^k]** w,
  deny /proc/sys/kernel/{?,??,[^s][^h][^m]**} w,
  deny /proc/{kcore,sysrq-trigger} rwklx,

  # In /sys, only cgroups can be written.
  deny /sys/{[^f]*,f[^s]*,fs/[^c]*,fs/c[^g]*,fs/cg[^r]*}/** wklx,
  deny /sys/{devices/virtual/powercap,firmware,kernel/security}/** rwklx,
";

/// The profile that a container runs under. The default one is loaded at its first use.
pub fn prepare(security: &v1::LinuxContainerSecurityContext, host: &Host) -> Result<Option<String>> {
    let Some(name) = choose(security, host.has_apparmor)? else { return Ok(None) };
    if !is_loaded(&name)? {
        if name != DEFAULT_PROFILE {
            return Err(Error::invalid(format!("apparmor profile not found {name}")));
        }
        load_default().context(LOADING)?;
    }
    Ok(Some(name))
}

/// Replaces the default profile that another release may have loaded. Running containers get the new rules.
pub fn update_default() -> Result<()> {
    if is_loaded(DEFAULT_PROFILE)? { load_default().context(LOADING) } else { Ok(()) }
}

fn is_loaded(name: &str) -> Result<bool> {
    let loaded = std::fs::read_to_string(LOADED_PROFILES).at("reading", Path::new(LOADED_PROFILES))?;
    Ok(loaded.lines().any(|line| line.rsplit_once(" (").is_some_and(|(loaded, _)| loaded == name)))
}

pub(super) fn choose(
    security: &v1::LinuxContainerSecurityContext,
    has_apparmor: bool,
) -> Result<Option<String>> {
    match super::seccomp::choose(security.apparmor.as_ref(), &security.apparmor_profile)? {
        Some((ProfileType::Unconfined, _)) => Ok(None),
        Some(_) if !has_apparmor => {
            Err(Error::invalid("apparmor is not supported: the node lacks AppArmor or apparmor_parser"))
        }
        Some((ProfileType::Localhost, name)) => Ok(Some(name)),
        _ => Ok((has_apparmor && !security.privileged).then(|| DEFAULT_PROFILE.to_owned())),
    }
}

fn default_profile() -> String {
    // Without it, AppArmor 4 would take `network` not to include Unix sockets.
    let abi = if Path::new("/etc/apparmor.d/abi/3.0").exists() { "abi <abi/3.0>,\n" } else { "" };
    let rules = RULES.replace("NAME", DEFAULT_PROFILE);
    format!("{abi}profile {DEFAULT_PROFILE} flags=(attach_disconnected,mediate_deleted) {{{rules}}}\n")
}

fn load_default() -> std::io::Result<()> {
    use std::io::Write as _;
    use std::process::Stdio;
    let mut command = linux::program::command("apparmor_parser").into_std();
    let mut parser =
        command.args(["--replace", "--skip-cache"]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let written =
        parser.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(default_profile().as_bytes()));
    let output = parser.wait_with_output()?;
    if !output.status.success() {
        return Err(std::io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    written
}
