//! The cgroups of a cluster's pods, the driver that creates them, and the pods' graceful stop at a shutdown.
//!
//! **Invariant.** A cluster keeps its driver while its pods run. Their containers cannot move to other
//! cgroups.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use kubelet::CgroupTree;
use kubelet::config::{CgroupDriver, GracefulShutdown};
use linux::cgroup::{Cgroups, Version};
use settings::problems::{Problem, Problems};
use settings::{Directory, Settings, options};

const DRIVERS: [CgroupDriver; 2] = [CgroupDriver::Cgroupfs, CgroupDriver::Systemd];
const DRIVER_SUBJECT: &str = "cgroup driver";
/// How long killed processes may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// An unresponsive runtime must not delay the start: the kubelet asks it again.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(2);
/// At a shutdown, ordinary pods get 60 s and critical ones 30 s. The shutdown waits only while pods run.
const SHUTDOWN_PERIOD: Duration = Duration::from_secs(90);
const CRITICAL_SHUTDOWN_PERIOD: Duration = Duration::from_secs(30);

/// Each cluster on a machine has its own cgroup root.
fn cgroup_root(settings: &Settings) -> String {
    format!("/corten-{}", settings.id)
}

/// `/corten-ID`, or `/corten_ID.slice`.
fn root_group(settings: &Settings, driver: CgroupDriver) -> String {
    CgroupTree::new(&cgroup_root(settings), driver).root()
}

fn logind_drop_in(settings: &Settings) -> PathBuf {
    GracefulShutdown::drop_in(&format!("corten-{}", settings.id))
}

fn requested_driver(settings: &Settings) -> Option<CgroupDriver> {
    crate::configs::kubelet::cgroup_driver(settings).map(|driver| match driver {
        options::CgroupDriver::Cgroupfs => CgroupDriver::Cgroupfs,
        options::CgroupDriver::Systemd => CgroupDriver::Systemd,
    })
}

fn can_use_systemd() -> bool {
    systemd::is_init() && systemd::has_system_bus()
}

/// The driver of a cluster that has no pods running.
fn preferred_driver(settings: &Settings, cgroups: &Cgroups) -> CgroupDriver {
    requested_driver(settings).unwrap_or_else(|| {
        if cgroups.version() == Version::V2 && can_use_systemd() {
            CgroupDriver::Systemd
        } else {
            CgroupDriver::Cgroupfs
        }
    })
}

/// The driver whose groups exist; the preferred one if those of both or neither do.
fn choose_driver(preferred: CgroupDriver, has_groups: impl Fn(CgroupDriver) -> bool) -> CgroupDriver {
    [preferred].into_iter().chain(DRIVERS).find(|driver| has_groups(*driver)).unwrap_or(preferred)
}

fn driver(settings: &Settings) -> CgroupDriver {
    let Ok(cgroups) = Cgroups::discover() else { return CgroupDriver::Cgroupfs };
    choose_driver(preferred_driver(settings, &cgroups), |driver| {
        cgroups.exists(&root_group(settings, driver))
    })
}

/// Whether the cluster's own containerd uses the systemd cgroup driver.
pub fn uses_systemd(settings: &Settings) -> bool {
    driver(settings) == CgroupDriver::Systemd
}

/// Refuses a `--cgroup-driver` that cannot work on this machine.
pub(crate) fn validate(settings: &Settings) -> Result<()> {
    if requested_driver(settings) == Some(CgroupDriver::Systemd) && !can_use_systemd() {
        bail!(
            "--cgroup-driver systemd needs systemd as PID 1 and a system D-Bus (package dbus); \
             give --cgroup-driver cgroupfs"
        );
    }
    Ok(())
}

/// Refuses to create a node on which one pod could use up the machine's memory or PIDs. An existing node starts
/// anyway, so that its containers and its API server stay.
pub fn check_new_node(directory: &Directory) -> Result<()> {
    if directory.settings_path().exists() {
        return Ok(());
    }
    let cgroups = Cgroups::discover().context("mount them with `mount -t cgroup2 cgroup2 /sys/fs/cgroup`")?;
    check_controllers(&cgroups.missing_controllers()?, cgroups.version())
}

fn check_controllers(missing: &[&str], version: Version) -> Result<()> {
    match missing.iter().find(|name| ["memory", "pids"].contains(name)) {
        Some(name) => bail!(
            "this machine lacks the {name} cgroup controller, so pods' {name} limits cannot be enforced: {}",
            missing_controller(name, version).remedy
        ),
        None => Ok(()),
    }
}

/// Makes the machine's cgroups usable. Must be called before containerd starts.
pub fn prepare(settings: &Settings) -> Result<()> {
    let cgroups = Cgroups::discover()?;
    cgroups
        .evacuate_namespace_root()
        .context("preparing the cgroups of this container, which must be privileged")?;
    let (current, preferred) = (driver(settings), preferred_driver(settings, &cgroups));
    let is_own_runtime = settings.container_runtime_endpoint.is_none();
    if is_own_runtime && current != preferred && cgroups.pids(&root_group(settings, current))?.is_empty() {
        remove_tree(&cgroups, settings, current).context("removing the cgroups of the former driver")?;
    }
    Ok(())
}

/// Tells the kubelet where the pods' cgroups are and how to stop pods at a shutdown, and reports what will
/// not work.
pub async fn configure(config: &mut kubelet::Config, settings: &Settings) -> Result<()> {
    config.cgroup_root = cgroup_root(settings);
    config.cgroup_driver = driver(settings);
    if let Some(endpoint) = &settings.container_runtime_endpoint
        && let runtime = cri::Client::lazy(endpoint)?.with_timeout(RUNTIME_TIMEOUT)
        && let Ok(Some(driver)) = kubelet::runtime_cgroup_driver(&runtime).await
    {
        config.cgroup_driver = driver;
    }
    let mut found = problems();
    found.extend(driver_problem(settings, config.cgroup_driver).await);
    found.extend(configure_shutdown(&mut config.shutdown, settings).await);
    if let Some(root) = &settings.data_dir {
        let reported = Problems::of(&Directory::new(Path::new(root))?);
        found.iter().for_each(|problem| reported.report(problem));
    }
    Ok(())
}

async fn driver_problem(settings: &Settings, driver: CgroupDriver) -> Option<Problem> {
    if driver == CgroupDriver::Systemd
        && let Err(error) = async { systemd::Manager::connect().await?.version().await }.await
    {
        return Some(Problem::blocking(
            DRIVER_SUBJECT,
            format!("pods cannot start, because the driver is systemd and systemd is unreachable: {error}"),
            "check `systemctl status dbus`, then run `corten restart`",
        ));
    }
    let requested = requested_driver(settings).filter(|requested| *requested != driver)?;
    let (reason, remedy) = match settings.container_runtime_endpoint {
        Some(_) => ("the container runtime uses", "change the runtime's driver, or drop --cgroup-driver"),
        None => {
            ("the running pods use", "reboot, or run `corten down` and start again; both restart all pods")
        }
    };
    let message = format!("--cgroup-driver {requested} is not in effect: {reason} {driver}");
    Some(Problem::warning(DRIVER_SUBJECT, message, remedy))
}

/// Turns graceful shutdown on where logind runs, unless the kubelet's configuration decides.
async fn configure_shutdown(shutdown: &mut GracefulShutdown, settings: &Settings) -> Option<Problem> {
    // One machine is often the whole cluster: nothing would replace a pod without a controller.
    shutdown.resume_pods = true;
    shutdown.logind_drop_in = logind_drop_in(settings);
    let is_configured = shutdown.period.is_some() || !shutdown.by_priority.is_empty();
    let is_needed = if is_configured { !shutdown.groups().is_empty() } else { systemd::has_system_bus() };
    if !is_needed {
        return None;
    }
    let logind = systemd::Logind::connect().await;
    if !is_configured {
        // Only a bus error means that logind is absent. It may just be slow during boot, and the kubelet
        // keeps trying.
        if let Err(error @ systemd::Error::Bus { .. }) = &logind {
            tracing::info!("graceful node shutdown is off: {error}");
            return None;
        }
        (shutdown.period, shutdown.critical_period) = (Some(SHUTDOWN_PERIOD), CRITICAL_SHUTDOWN_PERIOD);
    }
    let (delay, drop_in) = (shutdown.max_delay(), &shutdown.logind_drop_in);
    let error = async { logind?.raise_max_delay(delay, drop_in).await }.await.err()?;
    Some(Problem::warning(
        "graceful shutdown",
        format!("a shutdown may not wait for the pods to stop: {error}"),
        format!(
            "make sure that logind runs with InhibitDelayMaxSec={} or more; \
             `systemd-analyze cat-config systemd/logind.conf` shows its settings",
            delay.as_secs()
        ),
    ))
}

/// The problems with this machine's cgroups.
pub fn problems() -> Vec<Problem> {
    let found = Cgroups::discover().and_then(|cgroups| Ok((cgroups.missing_controllers()?, cgroups)));
    match found {
        Err(error) => {
            vec![Problem::blocking("cgroups", error.chain(), "mount -t cgroup2 cgroup2 /sys/fs/cgroup")]
        }
        Ok((_, cgroups)) if cgroups.is_read_only() => vec![Problem::blocking(
            "cgroups",
            "/sys/fs/cgroup is read-only, so no container can start",
            "in a container, run it with --privileged",
        )],
        Ok((missing, cgroups)) => {
            missing.into_iter().map(|name| missing_controller(name, cgroups.version())).collect()
        }
    }
}

fn missing_controller(name: &str, version: Version) -> Problem {
    let subject = format!("cgroup controller {name}");
    let remedy = match (name, version) {
        ("memory", _) => "add `cgroup_memory=1 cgroup_enable=memory` to the kernel's command line and reboot; on \
                          Raspberry Pi OS, at the end of the line in /boot/firmware/cmdline.txt (/boot/cmdline.txt \
                          before Debian 12)"
            .to_owned(),
        (_, Version::V1) => format!("mount it at /sys/fs/cgroup/{name}, or boot with cgroup v2"),
        (_, Version::V2) => {
            "remove it from `cgroup_disable=` on the kernel's command line; in a container, delegate it".to_owned()
        }
    };
    match name {
        "devices" => Problem::blocking(subject, "it is missing, so runc starts no container", remedy),
        "memory" | "cpu" => Problem::error(
            subject,
            format!("it is missing, so no container with a {name} limit starts"),
            remedy,
        ),
        "pids" => Problem::error(subject, "it is missing, so one pod can use up the machine's PIDs", remedy),
        _ => Problem::warning(subject, "it is missing, so pods' CPU usage is not measured", remedy),
    }
}

/// Whether the cluster's cgroups exist, as they do from its start until `corten down` or a reboot.
pub fn has_cgroups(settings: &Settings) -> bool {
    Cgroups::discover()
        .is_ok_and(|cgroups| DRIVERS.iter().any(|driver| cgroups.exists(&root_group(settings, *driver))))
}

/// The directory of the cgroup through which a pod is frozen.
pub fn pod_freezer(settings: &Settings, pod: &api::core::v1::Pod) -> Result<PathBuf> {
    let group = CgroupTree::new(&cgroup_root(settings), driver(settings)).pod(pod);
    Ok(Cgroups::discover()?.directory("freezer", &group)?)
}

/// Whether any of the cluster's containers runs.
pub fn has_processes(settings: &Settings) -> bool {
    let root = root_group(settings, driver(settings));
    Cgroups::discover().and_then(|cgroups| cgroups.pids(&root)).is_ok_and(|pids| !pids.is_empty())
}

/// Removes the cluster's cgroups and its drop-in for logind. The groups are empty by now, unless containerd
/// has lost track of a process.
pub fn remove_cgroups(settings: &Settings) -> Result<()> {
    let cgroups = Cgroups::discover()?;
    for driver in DRIVERS {
        remove_tree(&cgroups, settings, driver)?;
    }
    let drop_in = logind_drop_in(settings);
    if drop_in.exists() {
        block_on(systemd::remove_drop_in(&drop_in))?;
    }
    Ok(())
}

fn remove_tree(cgroups: &Cgroups, settings: &Settings, driver: CgroupDriver) -> Result<()> {
    let root = root_group(settings, driver);
    if !cgroups.exists(&root) {
        return Ok(());
    }
    let begin = Instant::now();
    while cgroups.kill(&root)? > 0 && begin.elapsed() < EXIT_TIMEOUT {
        std::thread::sleep(Duration::from_millis(20));
    }
    if driver == CgroupDriver::Systemd && can_use_systemd() {
        block_on(async {
            systemd::Manager::connect().await?.stop_slice(root.trim_start_matches('/')).await
        })?;
    }
    Ok(cgroups.remove(&root)?)
}

/// Runs on a separate thread, since the caller's may belong to another tokio runtime.
fn block_on(request: impl Future<Output = systemd::Result<()>> + Send) -> Result<()> {
    let run = || -> Result<()> {
        Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(request)?)
    };
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use CgroupDriver::{Cgroupfs, Systemd};
    use settings::problems::Severity;

    use super::*;

    #[test]
    fn running_pods_keep_their_driver() {
        for (preferred, existing, expect) in [
            (Systemd, &[][..], Systemd),
            (Systemd, &[Cgroupfs], Cgroupfs),
            (Cgroupfs, &[Systemd], Systemd),
            (Systemd, &[Cgroupfs, Systemd], Systemd),
        ] {
            assert_eq!(choose_driver(preferred, |driver| existing.contains(&driver)), expect, "{existing:?}");
        }
    }

    #[test]
    fn a_missing_controller_refuses_a_new_node_and_is_an_error_on_an_existing_one() {
        let refusal = check_controllers(&["cpu", "memory"], Version::V2).unwrap_err().to_string();
        assert!(refusal.contains("cgroup_enable=memory") && refusal.contains("cmdline.txt"), "{refusal}");
        assert!(check_controllers(&["pids"], Version::V1).is_err());
        assert!(check_controllers(&["cpuacct"], Version::V1).is_ok());
        let memory = missing_controller("memory", Version::V2);
        assert_eq!((memory.severity, memory.blocks_pods), (Severity::Error, false));
        assert!(missing_controller("devices", Version::V1).blocks_pods);
    }
}
