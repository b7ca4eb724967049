//! etcdutl's command line.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

/// The upstream release whose etcdutl is reproduced.
pub(super) const VERSION: &str = "3.5.30";
pub(super) const API_VERSION: &str = "3.5";

#[derive(Debug, Parser)]
pub struct Flags {
    /// Set the output format (fields, json, protobuf, simple, table)
    #[arg(short, long, global = true, default_value = "simple")]
    pub(super) write_out: String,
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Manage etcd node snapshots
    #[command(subcommand)]
    Snapshot(Snapshot),
    /// Defragment the storage of the etcd
    Defrag {
        /// A data directory not in use by etcd
        #[arg(long)]
        data_dir: PathBuf,
    },
    /// Print the KV history hash of a given file
    Hashkv {
        /// The snapshot file
        #[arg(value_name = "filename")]
        file: PathBuf,
        /// Maximum revision to hash (default: latest revision)
        #[arg(long, default_value_t = 0)]
        rev: i64,
    },
    /// Migrate an upstream etcd data directory to the storage version of another etcd release
    Migrate {
        /// Path to the etcd data dir
        #[arg(long)]
        data_dir: PathBuf,
        /// Target etcd version, as X.Y; 3.5 or later
        #[arg(long)]
        target_version: String,
        /// Set the version even if the checks fail
        #[arg(long)]
        force: bool,
    },
    /// [legacy] offline backup of etcd directory
    Backup {
        /// Path to the etcd data dir
        #[arg(long)]
        data_dir: PathBuf,
        /// Path to the backup dir
        #[arg(long)]
        backup_dir: PathBuf,
        /// Backup v3 backend data
        #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = true, default_missing_value = "true")]
        with_v3: bool,
    },
    /// Generate the autocompletion script for the specified shell
    Completion {
        /// The shell
        #[arg(value_name = "bash|zsh|fish")]
        shell: String,
    },
    /// Print the version of etcdutl
    Version,
}

#[derive(Debug, Subcommand)]
pub(super) enum Snapshot {
    /// Get backend snapshot status of a given file
    Status {
        /// The snapshot file
        #[arg(value_name = "filename")]
        files: Vec<PathBuf>,
    },
    /// Restore an etcd member snapshot to an etcd directory
    Restore(Restore),
    /// Save a snapshot of a data directory not in use; Corten and upstream etcd can both restore it
    Save {
        /// A data directory not in use by etcd
        #[arg(long)]
        data_dir: PathBuf,
        /// The snapshot file to write
        #[arg(value_name = "filename")]
        file: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(super) struct Restore {
    /// The snapshot file, or the data directory of a stopped upstream etcd
    #[arg(value_name = "filename")]
    pub files: Vec<PathBuf>,
    /// Path to the output data directory
    #[arg(long)]
    pub data_dir: PathBuf,
    /// Ignored: the WAL is always stored in the data directory
    #[arg(long)]
    pub wal_dir: Option<PathBuf>,
    /// Initial cluster configuration for restore bootstrap
    #[arg(long, default_value = "default=http://localhost:2380")]
    pub initial_cluster: String,
    /// Initial cluster token for the etcd cluster during restore bootstrap
    #[arg(long, default_value = "etcd-cluster")]
    pub initial_cluster_token: String,
    /// List of this member's peer URLs to advertise to the rest of the cluster
    #[arg(long, default_value = "http://localhost:2380")]
    pub initial_advertise_peer_urls: String,
    /// Human-readable name for this member
    #[arg(long, default_value = "default")]
    pub name: String,
    /// Ignore snapshot integrity hash value (required if copied from data directory)
    #[arg(long)]
    pub skip_hash_check: bool,
    /// Ignored: no file is memory-mapped
    #[arg(long)]
    pub initial_memory_map_size: Option<u64>,
    /// How much to increase the latest revision after restore
    #[arg(long, default_value_t = 0)]
    pub bump_revision: u64,
    /// Mark the latest revision after restore as the point of scheduled compaction (required if
    /// --bump-revision > 0, disallowed otherwise)
    #[arg(long)]
    pub mark_compacted: bool,
}
