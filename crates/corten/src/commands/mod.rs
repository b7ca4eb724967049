//! The commands for users of a cluster, such as `up`, `status` and `snapshot`.

pub mod arguments;
pub mod check;
mod cluster_flags;
pub mod config;
pub mod control;
pub mod dashboard;
pub mod detach;
pub mod down;
mod enrollment;
pub mod etcdctl;
pub mod etcdutl;
pub mod explain_pod;
pub mod history;
pub mod image;
pub mod install;
pub mod invite;
pub mod join;
mod join_server;
pub mod kubeadm;
pub mod kubectl;
pub mod logs;
pub mod node;
mod purge;
pub mod recover;
pub mod reference;
mod restore;
pub mod runtime;
mod secret_flags;
mod server_tokens;
mod settings;
pub mod snapshot;
mod snapshot_s3;
pub mod status;
pub mod token;
pub mod undo;
pub mod up;
pub mod up_flags;
pub mod version;
pub mod why;

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use clap::{Args, ValueEnum};

use crate::cluster::{Directory, config_file};
use crate::service::Service;

/// The flag that selects a cluster by its data directory.
#[derive(Args, Clone, Debug, Default)]
pub struct DataDirFlag {
    /// The cluster's data directory; each cluster on a machine has its own [default: /var/lib/corten; or the
    /// configuration file's data-dir]
    #[arg(long, value_name = "D", env = "CORTEN_DATA_DIR", hide_env_values = true)]
    pub data_dir: Option<PathBuf>,
}

impl DataDirFlag {
    /// The path as it was given, which may be a link.
    pub fn path(&self) -> Result<PathBuf> {
        self.data_dir.clone().map_or_else(config_file::default_data_dir, Ok)
    }

    pub fn directory(&self) -> Result<Directory> {
        Ok(Directory::new(&self.path()?)?.under_known_path())
    }

    /// Defaults to the installed service's data directory.
    pub fn or_service(self) -> Result<DataDirFlag> {
        match Service::installed() {
            Some(service) if self.data_dir.is_none() => {
                Ok(DataDirFlag { data_dir: Some(service.directory()?.root) })
            }
            _ => Ok(self),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    Text,
    Json,
}

/// The `--output` flag of commands that print a state.
#[derive(Args, Clone, Copy, Debug)]
pub struct Output {
    /// The output format
    #[arg(short, long, value_name = "FORMAT", default_value = "text")]
    output: Format,
}

impl Output {
    pub fn is_json(self) -> bool {
        self.output == Format::Json
    }
}

fn require_root(command: &str) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        bail!("{command} needs root; run it with sudo");
    }
    Ok(())
}

/// Asks a question on the terminal. Anything but yes is no.
fn ask(question: &str) -> Result<bool> {
    eprint!("{question} [y/N] ");
    let mut reply = String::new();
    std::io::stdin().read_line(&mut reply).context("reading the reply")?;
    Ok(["y", "yes"].contains(&reply.trim().to_lowercase().as_str()))
}
