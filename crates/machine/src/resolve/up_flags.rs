//! The flags of `corten up`, which are also the keys of the configuration file.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{Args, FromArgMatches as _};
use settings::config_file::boolean;
use settings::etcd_flags::EtcdFlags;
use settings::eviction_flags::EvictionFlags;
use settings::ip::dual_stack::NodeIps;
use settings::ip::ranges::Cidrs;
use settings::k3s_options::K3sServerOptions;
use settings::options::{ControlPlaneOptions, NodeOptions};
use settings::s3_options::S3Options;
use settings::{ClusterSettings, Settings};

use super::arguments::{self, Sources};
use super::data_dir_flag::DataDirFlag;
use super::join_options::JoinOptions;
use super::joining::Joining;
use super::other_errors;

/// Set in the environment when the process re-executes itself for a new node IP.
pub const MOVED: &str = "CORTEN_MOVED";

pub const ABOUT: &str = "Start a cluster on this machine or join one, or restart it with its saved settings";

/// Shown below the flags of `up` and `join`.
pub const SETTINGS_HELP: &str = "Settings are saved in the data directory between starts; --reset KEY resets one. Every flag is also \
 a key of the configuration file. `corten config show` prints the result.";

/// The configuration and logging flags of `up` and `join`.
#[derive(Args, Clone, Debug, Default)]
pub struct StartFlags {
    /// Read settings from this file and from FILE.d/*.yaml [default: /etc/corten/config.yaml; only for the
    /// default data directory]
    #[arg(short, long, value_name = "FILE")]
    pub config: Option<String>,
    /// Reset a setting saved in the data directory to its default
    #[arg(long, value_name = "KEY", value_delimiter = ',')]
    pub reset: Vec<String>,
    /// Log verbosity, from 0 to 10
    #[arg(short, long, value_name = "N", default_value_t = 0)]
    pub v: u8,
    /// Log as with -v 2
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = boolean)]
    pub debug: Option<bool>,
}

impl StartFlags {
    pub fn verbosity(&self) -> u8 {
        if self.debug == Some(true) { self.v.max(2) } else { self.v }
    }
}

/// The container runtime's and the kubelet's flags that `up` and `join` share beside [`NodeOptions`].
#[derive(Args, Clone, Debug, Default)]
pub struct RuntimeFlags {
    /// Use this container runtime instead of running one: unix:///run/containerd/containerd.sock
    #[arg(long, value_name = "URL")]
    pub container_runtime_endpoint: Option<String>,
    /// Pull a registry's images from a mirror: docker.io=http://127.0.0.1:5000 ("_default" for all others)
    #[arg(long, value_name = "REGISTRY=URL")]
    pub registry_mirror: Vec<String>,
    /// Unsafe sysctls that pods on this node may set: net.core.somaxconn,kernel.msg*
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub allowed_unsafe_sysctls: Vec<String>,
}

#[derive(Args, Clone, Debug, Default)]
pub struct Flags {
    #[command(flatten)]
    pub which: DataDirFlag,
    /// Return once the node is Ready, and leave the cluster running
    #[arg(long)]
    pub detach: bool,
    #[command(flatten)]
    pub start: StartFlags,
    #[command(flatten, next_help_heading = "Joining")]
    pub join: JoinOptions,
    /// The node's name [default: the host name]
    #[arg(long, value_name = "NAME", help_heading = "Node")]
    pub node_name: Option<String>,
    /// The node IP, or one of each IP family with a comma between them [default: the address of the default route; it is updated when that changes]
    #[arg(long, value_name = "ADDRESS", help_heading = "Node")]
    pub node_ip: Option<NodeIps>,
    #[command(flatten, next_help_heading = "Node")]
    pub node: NodeOptions,
    #[command(flatten)]
    pub runtime: RuntimeFlags,
    #[command(flatten, next_help_heading = "Control plane")]
    pub control_plane: ControlPlaneOptions,
    #[command(flatten)]
    pub own_server: K3sServerOptions,
    /// The API server's port [default: 6443]
    #[arg(long, value_name = "P", alias = "https-listen-port", value_parser = clap::value_parser!(u16).range(1..))]
    pub secure_port: Option<u16>,
    /// Also merge the administrator's credentials into this kubeconfig [default: only D/admin.conf]
    #[arg(long, value_name = "FILE")]
    pub write_kubeconfig: Option<PathBuf>,
    /// The pod CIDR, IPv4 or IPv6, or one of each with a comma between them [default: a free one, 10.244.0.0/16 first]
    #[arg(long, value_name = "CIDR")]
    pub cluster_cidr: Option<Cidrs>,
    /// The Service CIDR, or one for each IP family of the pods [default: a free one, 10.96.0.0/16 first]
    #[arg(long, value_name = "CIDR", alias = "service-cidr")]
    pub service_cluster_ip_range: Option<Cidrs>,
    /// The cluster IP of the Service kube-dns [default: the tenth of the Service CIDR]
    #[arg(long, value_name = "ADDRESS")]
    pub cluster_dns: Option<NodeIps>,
    /// The cluster's DNS domain [default: cluster.local]
    #[arg(long, value_name = "DOMAIN")]
    pub cluster_domain: Option<String>,
    /// Treat requests without credentials as system:anonymous [default: true]
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set)]
    pub anonymous_auth: Option<bool>,
    /// How long the cluster's certificates are valid; each is renewed when a third of that is left [default:
    /// 8760h]
    #[arg(long, value_name = "DURATION", value_parser = validity)]
    pub certificate_validity_period: Option<Duration>,
    #[command(flatten, next_help_heading = "Datastore")]
    pub etcd: EtcdFlags,
    /// When to take snapshots, in cron syntax; empty for never [default: "0 */12 * * *"]
    #[arg(long, value_name = "SCHEDULE", value_parser = settings::options::schedule, alias = "etcd-snapshot-schedule-cron")]
    pub snapshot_schedule: Option<String>,
    /// How many snapshots are kept; 0 for all [default: 5]
    #[arg(long, value_name = "N", alias = "etcd-snapshot-retention")]
    pub snapshot_retention: Option<usize>,
    /// Where snapshots are stored; several clusters may share it [default: D/snapshots]
    #[arg(long, value_name = "DIR", alias = "etcd-snapshot-dir")]
    pub snapshot_dir: Option<PathBuf>,
    /// An EncryptionConfiguration: which resources are encrypted at rest, and how. It is reloaded when it
    /// changes; empty for none
    #[arg(long, value_name = "FILE")]
    pub encryption_provider_config: Option<String>,
    #[command(flatten, next_help_heading = "Snapshots in S3")]
    pub s3: S3Options,
    #[command(flatten, next_help_heading = "Eviction")]
    pub eviction: EvictionFlags,
    /// The process has restarted itself, because the node IP has changed.
    #[arg(skip = std::env::var_os(MOVED).is_some())]
    pub moved: bool,
    /// Set by `corten join`.
    #[arg(skip)]
    pub joining: Option<Joining>,
    /// The node IPs with which `corten join` has just been admitted, which the user may not have chosen.
    #[arg(skip)]
    pub joined_ip: Option<NodeIps>,
    #[arg(skip)]
    pub sources: Sources,
    /// Replaces the saved copy of the cluster's settings, to see what a change would do.
    #[arg(skip)]
    pub cluster_settings: Option<ClusterSettings>,
}

impl Flags {
    /// Parses the arguments after `up`, and the configuration file.
    pub fn parse(words: &[OsString]) -> Result<Flags> {
        let command = arguments::command::<Flags>("corten up").about(ABOUT).after_help(SETTINGS_HELP);
        let (matches, sources, mut errors) = arguments::parse_partly(command, words)?;
        let mut flags = Flags { sources, ..Flags::from_arg_matches(&matches)? };
        let directory = flags.which.directory();
        errors.keep(directory.and_then(|directory| flags.join.complete(&mut flags.sources, &directory)));
        other_errors::after_parsing(errors, &flags).map(|()| flags)
    }

    /// Whether this start has `--disable-agent`, before its settings are resolved.
    pub fn is_agentless(&self, kept: Option<&Settings>) -> bool {
        self.own_server.disable_agent.unwrap_or(kept.is_some_and(Settings::is_agentless))
    }
}

/// The minimum is what a renewal takes on a busy machine; the maximum is a third of the CA's lifetime.
fn validity(text: &str) -> Result<Duration> {
    let given = settings::flag_values::duration(text)?;
    let longest = Duration::from_secs(pki::issue::CA_DAYS.unsigned_abs() * 86_400 / 3);
    if given < Duration::from_secs(15) || given > longest {
        bail!("must be between 15s and {}h", longest.as_secs() / 3600);
    }
    Ok(given)
}
