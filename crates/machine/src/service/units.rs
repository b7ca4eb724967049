//! Finds the systemd unit that runs a process. It may be one that the user wrote, under any name.

use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::{Manager, UNIT, output, run};

/// Where systemd keeps the properties that were set until the next boot.
const RUNTIME_PROPERTIES: &str = "/run/systemd/system.control";

/// The system service in the text of `/proc/PID/cgroup`.
fn service_in(cgroups: &str) -> Option<&str> {
    let line = |start: &str| cgroups.lines().find_map(|line| Some(line.split_once(start)?.1));
    let path = line(":name=systemd:").or_else(|| line("0::"))?;
    path.split('/').find(|part| part.ends_with(".service")).filter(|unit| !unit.starts_with("user@"))
}

fn service_of(process: &str) -> Option<String> {
    service_in(&std::fs::read_to_string(format!("/proc/{process}/cgroup")).ok()?).map(str::to_owned)
}

/// The unit whose main process this is. Such a process must be stopped through systemd, which would restart
/// it.
pub fn supervising(pid: i32) -> Option<String> {
    let pid = pid.to_string();
    let unit = service_of(&pid).filter(|_| Manager::detect() == Some(Manager::Systemd))?;
    let main = output("systemctl", &["show", "--property=MainPID", "--value", "--", &unit]).ok()?;
    (main.stdout.trim_ascii() == pid.as_bytes()).then_some(unit)
}

/// The unit whose journal gets this process's standard error.
pub fn own_journal() -> Option<String> {
    let stream = std::env::var("JOURNAL_STREAM").ok()?;
    let errors = nix::sys::stat::fstat(std::io::stderr().as_fd()).ok()?;
    service_of("self").filter(|_| stream == format!("{}:{}", errors.st_dev, errors.st_ino))
}

/// Runs `systemctl VERB UNIT`.
pub fn control(verb: &str, unit: &str) -> Result<()> {
    run("systemctl", &[verb, "--", unit])
}

/// Whether the machine is shutting down. OpenRC says so only to the commands that it runs meanwhile.
pub fn machine_is_stopping() -> bool {
    if std::env::var_os("RC_GOINGDOWN").is_some_and(|value| value == "YES") {
        return true;
    }
    Manager::detect() == Some(Manager::Systemd)
        && output("systemctl", &["is-system-running"])
            .is_ok_and(|result| result.stdout.trim_ascii() == b"stopping")
}

/// Removes the `MemoryMin` that the service has set for itself and its slice. systemd must be reloaded afterwards.
pub(super) fn remove_memory_protection() {
    let file = |unit: &str| PathBuf::from(format!("{RUNTIME_PROPERTIES}/{unit}.d/50-MemoryMin.conf"));
    let last_line = |file: &Path| std::fs::read_to_string(file).ok()?.lines().next_back().map(str::to_owned);
    let Some(own) = last_line(&file(UNIT)) else { return };
    // Another amount is not ours. A file that stays is gone at the next boot.
    for file in [UNIT, "system.slice"].map(file).iter().filter(|file| last_line(file).as_ref() == Some(&own))
    {
        let _ = std::fs::remove_file(file);
        let _ = file.parent().map(std::fs::remove_dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_of_a_process() {
        for (cgroups, expect) in [
            ("0::/system.slice/k8s.service\n", Some("k8s.service")),
            ("0::/system.slice/corten.service/main\n", Some("corten.service")),
            ("4:cpu:/\n1:name=systemd:/system.slice/a.service\n0::/\n", Some("a.service")),
            ("0::/user.slice/user-0.slice/session-1.scope\n", None),
            ("0::/user.slice/user-0.slice/user@0.service/app.slice/terminal.service\n", None),
        ] {
            assert_eq!(service_in(cgroups), expect, "{cgroups}");
        }
    }
}
