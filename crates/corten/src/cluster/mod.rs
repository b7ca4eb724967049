//! The state of a cluster on this machine: its data directory, settings, CIDRs, prerequisites and reported
//! problems.

pub mod address;
pub mod admin_kubeconfig;
pub mod config_file;
pub mod contents;
pub mod directory;
pub mod dual_stack;
pub mod history_options;
pub mod invitation;
pub mod kept;
pub mod known_servers;
pub mod missing_data;
pub mod mounts;
pub mod node_ips;
pub mod options;
pub mod pid_file;
pub mod preflight;
pub mod problems;
pub mod ranges;
pub mod reserve;
pub mod routing;
pub mod run_record;
pub mod s3_options;
pub mod s3_secrets;
pub mod saved_settings;

pub use directory::Directory;
pub use kubeadm::{kubeconfig, token};
