//! What `k3s` and `kubeadm` fill in while they look at the machine.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use settings::Directory;

use crate::config::Config;
use crate::files::Files;
use crate::host::{self, Process};
use crate::joining::Joiner;
use crate::objects::Objects;
use crate::report::Report;

pub struct Draft {
    pub directory: Directory,
    /// Takes `config.yaml`, and the copies of the files that it names.
    pub config_dir: PathBuf,
    pub config: Config,
    pub files: Files,
    pub report: Report,
    pub runtime: tokio::runtime::Runtime,
}

pub enum Role {
    /// Its datastore becomes the cluster's.
    FirstServer(Objects),
    /// A further server, or a worker.
    Joining(Box<Joiner>),
}

/// What they have found besides.
pub struct Survey {
    pub role: Role,
    /// The root directory of the old containerd, if its images are needed.
    pub containerd: Option<PathBuf>,
    /// The old distribution's own directory for volumes.
    pub storage: Option<PathBuf>,
    /// Whether the rules of its kube-proxy are still in the kernel.
    pub has_proxy_rules: bool,
    /// The services that would start the old distribution at the next boot.
    pub services: Vec<String>,
    /// The HTTP proxy variables of that service.
    pub proxies: BTreeMap<String, String>,
}

impl Draft {
    pub fn new(directory: Directory) -> Result<Draft> {
        let config_dir: PathBuf =
            if directory.is_default() { "/etc/corten".into() } else { directory.root.join("config") };
        let mut files = Files::default();
        files.doomed.push((host::KUBELET_DIR.into(), config_dir.join("kubelet")));
        Ok(Draft {
            config_dir,
            directory,
            config: Config::default(),
            files,
            report: Report::default(),
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build()?,
        })
    }

    /// Returns whether the old distribution or a pod still runs, which only a dry run allows.
    pub fn check_stopped(
        &mut self,
        is_own: impl Fn(&Process) -> bool,
        remedy: &str,
        is_dry_run: bool,
    ) -> Result<bool> {
        let Some(process) = host::processes().into_iter().find(|it| it.is_in_pod || is_own(it)) else {
            return Ok(false);
        };
        let text = format!("{process} still runs: {remedy}");
        ensure!(is_dry_run, "{text}; nothing was changed");
        self.report.step(format!("first, stop the old cluster; {text}"));
        Ok(true)
    }

    /// Where a volume goes that is in the directory `old`. One that the user has put on another disk stays there.
    pub fn volume_parent(&self, old: &std::path::Path) -> PathBuf {
        let old = &crate::files::resolve(old);
        match self.config.get("default-local-storage-path") {
            Some(chosen) if self.files.is_doomed(old) => chosen.into(),
            None if self.files.is_doomed(old) => self.directory.volumes(),
            _ => old.to_owned(),
        }
    }
}
