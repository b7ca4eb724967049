//! The flags of `corten import`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use machine::resolve::data_dir_flag::DataDirFlag;

#[derive(Subcommand)]
pub enum Source {
    /// Take over this machine's k3s server or agent
    K3s {
        #[command(flatten)]
        options: Options,
        /// k3s's data directory [default: as in its configuration, or /var/lib/rancher/k3s]
        #[arg(long, value_name = "DIR")]
        from: Option<PathBuf>,
        /// Rename the local-path volumes instead of copying them. It needs no space, but k3s loses them
        #[arg(long)]
        move_volumes: bool,
        /// Put the volumes into this directory, and new ones too [default: D/volumes; those outside k3s's data
        /// directory stay on their disk]
        #[arg(long, value_name = "DIR")]
        default_local_storage_path: Option<PathBuf>,
    },
    /// Take over this machine's kubeadm control plane or node
    Kubeadm {
        #[command(flatten)]
        options: Options,
    },
}

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    pub which: DataDirFlag,
    /// Print the plan and all that will be different, and change nothing. The old cluster may still run
    #[arg(long)]
    pub dry_run: bool,
    /// Take the objects from this etcd snapshot, plain or zipped, or from this copy of state.db
    #[arg(long, value_name = "FILE")]
    pub snapshot: Option<PathBuf>,
    /// Join this server, which is imported already [default: the one that this machine had joined]
    #[arg(long, value_name = "URL", conflicts_with_all = ["snapshot", "cluster_init"])]
    pub server: Option<String>,
    /// Import the cluster from this server, although it had joined another
    #[arg(long)]
    pub cluster_init: bool,
    /// Leave out a setting that Corten refuses: KEY, or one flag of a component as in kubelet-arg=FLAG
    #[arg(long, value_name = "KEY", value_delimiter = ',')]
    pub without: Vec<String>,
}

impl Source {
    pub fn options(&self) -> &Options {
        let (Source::K3s { options, .. } | Source::Kubeadm { options }) = self;
        options
    }

    pub fn name(&self) -> &'static str {
        match self {
            Source::K3s { .. } => "k3s",
            Source::Kubeadm { .. } => "kubeadm",
        }
    }
}
