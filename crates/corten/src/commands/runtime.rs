//! `corten runtime`: the built-in container runtime alone, for any kubelet.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use clap::Args;
use machine::container_runtime::{builtin, handlers};
use machine::preflight;
use process::{executor, logging};
use settings::data_dir::pid_file;
use settings::options::{CgroupDriver, NodeOptions};
use systemd::notify;

#[derive(Args)]
pub struct Flags {
    /// The socket on which the CRI is served
    #[arg(long, value_name = "FILE", default_value = "/run/corten-runtime/cri.sock")]
    socket: PathBuf,
    /// The directory of images, and of what else must survive a reboot
    #[arg(long, value_name = "DIR", default_value = "/var/lib/corten-runtime")]
    root: PathBuf,
    /// The directory of what a reboot may delete
    #[arg(long, value_name = "DIR", default_value = "/run/corten-runtime")]
    state: PathBuf,
    /// The cgroup driver [default: systemd where it runs]
    #[arg(long, value_name = "DRIVER")]
    cgroup_driver: Option<CgroupDriver>,
    /// The directory of the CNI configuration
    #[arg(long, value_name = "DIR", default_value = "/etc/cni/net.d")]
    cni_conf_dir: PathBuf,
    /// The directories of the CNI plugins
    #[arg(long, value_name = "DIR", value_delimiter = ',', default_values = preflight::CNI_DIRECTORIES)]
    cni_bin_dir: Vec<PathBuf>,
    /// The directory of the registries' mirrors and CAs, as containerd's HOST/hosts.toml files
    #[arg(long, value_name = "DIR", default_value = "/etc/containerd/certs.d")]
    hosts_dir: PathBuf,
    /// How images become file systems [default: overlayfs, or native where that cannot be mounted]
    #[arg(long, value_name = "NAME", value_parser = ["overlayfs", "native"])]
    snapshotter: Option<String>,
    /// Add a runtime handler for RuntimeClasses. runc, crun and nvidia are found on PATH
    #[arg(long, value_name = "NAME=PROGRAM")]
    runtime_handler: Vec<String>,
    /// The runtime handler of pods without a RuntimeClass [default: crun, or else runc]
    #[arg(long, value_name = "NAME")]
    default_runtime: Option<String>,
    /// Give the containers of new pods SELinux labels [default: true where SELinux is enabled]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    selinux: Option<bool>,
    /// Remove all pods and exit. Images stay
    #[arg(long)]
    cleanup: bool,
    /// Log verbosity, from 0 to 10
    #[arg(short, long, value_name = "N", default_value_t = 0)]
    v: u8,
}

fn config(flags: &Flags) -> Result<runtime::Config> {
    let (runtime_handler, default_runtime) = (flags.runtime_handler.clone(), flags.default_runtime.clone());
    let mut node = NodeOptions { runtime_handler, default_runtime, ..NodeOptions::default() };
    node.k3s.selinux = flags.selinux;
    let handlers = handlers::find_for_builtin(&node)?;
    let requested = handlers::requested_default(&node, |name| handlers.contains_key(name))?;
    let default = requested.map_or(handlers::fastest(&handlers), |name| handlers.get(name));
    let absolute = |path: &PathBuf| std::path::absolute(path).with_context(|| format!("resolving {path:?}"));
    let root = absolute(&flags.root)?;
    let mut images = image_store::Config::new(root.join("images"));
    images.snapshotter = builtin::snapshotter(flags.snapshotter.as_deref()).context("--snapshotter")?;
    images.hosts_dirs = vec![absolute(&flags.hosts_dir)?];
    Ok(runtime::Config {
        root: root.join("pods"),
        state: absolute(&flags.state)?,
        scratch: absolute(&flags.state)?.join("scratch"),
        socket: absolute(&flags.socket)?,
        images,
        default_handler: default.context("neither crun nor runc is on PATH: install one of them")?.clone(),
        systemd_cgroup: flags.cgroup_driver.map_or_else(systemd::is_init, |it| it == CgroupDriver::Systemd),
        selinux_labels: machine::selinux::container_labels(&node),
        network: runtime::network::Config {
            conf_dir: absolute(&flags.cni_conf_dir)?,
            bin_dirs: flags.cni_bin_dir.iter().map(absolute).collect::<Result<_>>()?,
            state_dir: root.join("network"),
        },
        netns_dir: runtime::NETNS_DIR.into(),
        cdi_dirs: builtin::CDI_DIRECTORIES.map(PathBuf::from).into(),
        monitor: builtin::monitor_command(),
        handlers,
    })
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    ensure!(linux::is_root(), "the container runtime needs root: run it with sudo");
    let config = config(&flags)?;
    logging::start(logging::level(flags.v), None)?;
    for directory in [Some(flags.root.as_path()), config.socket.parent()].into_iter().flatten() {
        std::fs::create_dir_all(directory).with_context(|| format!("creating {}", directory.display()))?;
    }
    let _claim = pid_file::claim(&flags.root.join("corten.pid"))?.map_err(|pid| {
        anyhow::anyhow!("process {pid} is already running the runtime in {}", flags.root.display())
    })?;
    if let Some(problem) = machine::selinux::prepare(|step| tracing::info!("{step}")) {
        tracing::error!("{problem}");
    }
    supervisor::runtime::lower_oom_score();
    executor::run(|tasks| async move {
        if flags.cleanup {
            return Ok(runtime::teardown(config).await?);
        }
        let socket = config.socket.clone();
        runtime::share_netns_dir().context("preparing the directory of network namespaces")?;
        let runtime = runtime::Runtime::build(config, &tasks).await?;
        tracing::info!("serving the CRI on unix://{}", socket.display());
        notify::ready();
        runtime.run(tasks.shutdown().clone()).await;
        anyhow::Ok(())
    })?;
    Ok(ExitCode::SUCCESS)
}
