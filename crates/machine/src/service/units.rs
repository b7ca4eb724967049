//! Finds the systemd unit that runs a process. It may be one that the user wrote, under any name.

use std::os::fd::AsFd as _;

use anyhow::Result;

use super::{Manager, output, run};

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
