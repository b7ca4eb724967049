//! `kubeletCgroups` and `systemCgroups`: moves the kubelet, and the processes that have no cgroup, into the
//! configured cgroups. They get no limits. As upstream, a failure is logged and tried again.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use linux::cgroup::{Cgroups, Resources, Version};
use tasks::Finished;

use crate::context::Context;

/// As upstream.
const PERIOD: Duration = Duration::from_secs(60);

/// Runs until `shutdown`, unless neither cgroup is configured.
pub async fn run(context: Arc<Context>) -> Finished {
    let (kubelet, system) = (&context.config.kubelet_cgroups, &context.config.system_cgroups);
    if kubelet.is_empty() && system.is_empty() {
        return Finished;
    }
    let Some(files) = &context.cgroups.hierarchies else {
        tracing::warn!("kubeletCgroups and systemCgroups have no effect: no cgroup file system is mounted");
        return Finished;
    };
    let own = i32::try_from(std::process::id()).unwrap_or_default();
    loop {
        // The kubelet goes first, so that it is not taken for a system process.
        if !kubelet.is_empty()
            && let Err(why) = move_into(files, kubelet, &[own])
        {
            tracing::warn!("moving the kubelet into kubeletCgroups {kubelet}: {why}");
        }
        if !system.is_empty()
            && let Err(why) = in_root(files).and_then(|pids| move_into(files, system, &pids))
        {
            tracing::warn!("moving processes into systemCgroups {system}: {why}");
        }
        tokio::time::sleep(PERIOD).await;
    }
}

fn move_into(files: &Cgroups, group: &str, pids: &[i32]) -> Result<(), String> {
    // An existing v2 cgroup may be systemd's, which decides on its controllers.
    if files.version() == Version::V1 || !files.exists(group) {
        files.create(group, &Resources::default()).map_err(|error| error.chain())?;
    }
    // One process that cannot be moved does not hold back the others.
    let errors: Vec<_> = pids.iter().filter_map(|pid| files.add(group, *pid).err()).collect();
    let failure = errors.iter().find(|error| error.errno() != Some(nix::libc::ESRCH));
    failure.map_or(Ok(()), |error| Err(error.chain()))
}

/// The movable processes of the root cgroup. With v1 that is the `devices` hierarchy's, as upstream.
fn in_root(files: &Cgroups) -> Result<Vec<i32>, String> {
    let file = files.directory("devices", "/").map_err(|error| error.chain())?.join("cgroup.procs");
    let listed = std::fs::read_to_string(&file).map_err(|e| format!("reading {}: {e}", file.display()))?;
    let is_kernel_thread =
        |pid| std::fs::read_link(format!("/proc/{pid}/exe")).is_err_and(|e| e.kind() == ErrorKind::NotFound);
    Ok(movable(&listed, is_kernel_thread))
}

/// Init and the kernel's threads stay. A process of another PID namespace is listed as 0.
fn movable(listed: &str, is_kernel_thread: impl Fn(i32) -> bool) -> Vec<i32> {
    let pids = listed.lines().filter_map(|line| line.parse().ok());
    pids.filter(|pid| *pid > 1 && !is_kernel_thread(*pid)).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn init_and_kernel_threads_stay_in_the_root() {
        assert_eq!(super::movable("0\n1\n2\n300\n301\n", |pid| pid == 2), [300, 301]);
    }
}
