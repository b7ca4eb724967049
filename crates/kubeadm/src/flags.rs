//! The command line, with upstream's names. Secrets are plain strings here: clap repeats a rejected value.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};

const ADMIN_KUBECONFIG: &str = "/etc/kubernetes/admin.conf";

#[derive(Subcommand)]
pub enum Command {
    /// Create a cluster, with this machine as its first control plane
    Init(Box<Init>),
    /// Add this machine to a cluster, as a worker or a control plane
    Join(Box<Join>),
    /// Upgrade the cluster to this program, one machine after the other
    #[command(subcommand)]
    Upgrade(Upgrade),
    /// Undo init or join on this machine
    Reset(Reset),
    /// Manage bootstrap tokens
    Token(Tokens),
    /// Check and renew the certificates of a control plane
    #[command(subcommand)]
    Certs(Certs),
}

/// The flags of both `init` and `join`.
#[derive(Args, Default)]
pub struct NodeFlags {
    /// The node IP, at which a control plane also serves the API [default: that of the default route]
    #[arg(long, value_name = "ADDRESS")]
    pub apiserver_advertise_address: Option<IpAddr>,
    /// The API server's port [default: 6443]
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u16).range(1..))]
    pub apiserver_bind_port: Option<u16>,
    /// The node's name [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// The socket of containerd [default: unix:///run/containerd/containerd.sock]
    #[arg(long, value_name = "URL")]
    pub cri_socket: Option<String>,
    /// The key that encrypts the uploaded CA keys: 64 hex digits
    #[arg(long, value_name = "KEY")]
    pub certificate_key: Option<String>,
    /// The checks that only warn, or all
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub ignore_preflight_errors: Vec<String>,
}

#[derive(Args, Default)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Init {
    #[command(subcommand)]
    pub phase: Option<InitCommand>,
    #[command(flatten)]
    pub node: NodeFlags,
    /// A file with kubeadm's v1beta4 documents and the kubelet's and proxy's configuration; flags override it
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// A stable address of all control planes; without it, no other can join
    #[arg(long, value_name = "HOST[:PORT]")]
    pub control_plane_endpoint: Option<String>,
    /// More names and addresses for the API server's certificate
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub apiserver_cert_extra_sans: Vec<String>,
    /// The pod CIDR, of which each node gets a part
    #[arg(long, value_name = "CIDR")]
    pub pod_network_cidr: Option<String>,
    /// The Service CIDR [default: 10.96.0.0/12]
    #[arg(long, value_name = "CIDR")]
    pub service_cidr: Option<String>,
    /// The cluster's DNS domain [default: cluster.local]
    #[arg(long, value_name = "DOMAIN")]
    pub service_dns_domain: Option<String>,
    /// The registry to pull the components from [default: none; their image is made from this program]
    #[arg(long, value_name = "REGISTRY")]
    pub image_repository: Option<String>,
    /// The tag of the components' images [default: this program's Kubernetes version]
    #[arg(long, value_name = "VERSION")]
    pub kubernetes_version: Option<String>,
    /// The first bootstrap token [default: a random one]
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<String>,
    /// How long that token is valid; 0 is for ever [default: 24h]
    #[arg(long, value_name = "DURATION")]
    pub token_ttl: Option<String>,
    /// Do not print the token and the join commands
    #[arg(long)]
    pub skip_token_print: bool,
    /// Store the CA keys in the cluster for two hours, encrypted, for `join --control-plane`
    #[arg(long)]
    pub upload_certs: bool,
    /// The add-ons to leave out
    #[arg(long, value_name = "PHASES", value_delimiter = ',', value_parser = ["addon", "addon/coredns", "addon/kube-proxy"])]
    pub skip_phases: Vec<String>,
}

#[derive(Subcommand)]
pub enum InitCommand {
    /// Repeat one step of init
    #[command(subcommand)]
    Phase(Phase),
}

#[derive(Subcommand)]
pub enum Phase {
    /// Store the CA keys in the cluster for two hours, and print the key that encrypts them
    UploadCerts {
        /// Required, as upstream
        #[arg(long, required = true)]
        upload_certs: bool,
        /// The key: 64 hex digits [default: a random one]
        #[arg(long, value_name = "KEY")]
        certificate_key: Option<String>,
    },
}

#[derive(Args)]
pub struct Join {
    /// The API server
    #[arg(value_name = "HOST:PORT")]
    pub endpoint: String,
    /// A bootstrap token
    #[arg(long, value_name = "TOKEN")]
    pub token: String,
    /// The hash of the cluster CA's public key
    #[arg(
        long,
        value_name = "sha256:HEX",
        value_delimiter = ',',
        required_unless_present = "discovery_token_unsafe_skip_ca_verification"
    )]
    pub discovery_token_ca_cert_hash: Vec<String>,
    /// Trust any server that knows the token
    #[arg(long)]
    pub discovery_token_unsafe_skip_ca_verification: bool,
    /// Run a control plane and an etcd member here
    #[arg(long)]
    pub control_plane: bool,
    #[command(flatten)]
    pub node: NodeFlags,
}

#[derive(Subcommand)]
pub enum Upgrade {
    /// Check the cluster, and show what runs now and what would run
    Plan {
        #[command(flatten)]
        target: Target,
        /// The checks that only warn, or all
        #[arg(long, value_name = "NAMES", value_delimiter = ',')]
        ignore_preflight_errors: Vec<String>,
        /// The format
        #[arg(short, long, value_name = "FORMAT", default_value = "text", value_parser = ["text", "json", "yaml"])]
        output: String,
    },
    /// Show how this control plane's manifests would change
    Diff {
        #[command(flatten)]
        target: Target,
        /// The unchanged lines around each change
        #[arg(short, long, value_name = "N", default_value_t = 3)]
        context_lines: usize,
    },
    /// Upgrade the first control plane, and the cluster's configuration
    Apply {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        steps: UpgradeSteps,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Do not ask, and only warn of failed checks
        #[arg(short, long)]
        force: bool,
    },
    /// Upgrade a further control plane, or a worker
    Node {
        /// The kubeconfig [default: admin.conf, or a worker's kubelet.conf, in /etc/kubernetes]
        #[arg(long, value_name = "FILE")]
        kubeconfig: Option<PathBuf>,
        #[command(flatten)]
        steps: UpgradeSteps,
    },
}

#[derive(Args)]
pub struct Target {
    /// The Kubernetes version [default: this program's]
    pub version: Option<String>,
    /// An administrator's kubeconfig
    #[arg(long, value_name = "FILE", default_value = ADMIN_KUBECONFIG)]
    pub kubeconfig: PathBuf,
}

/// The flags of both `upgrade apply` and `upgrade node`.
#[derive(Args)]
pub struct UpgradeSteps {
    /// Renew this control plane's certificates
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub certificate_renewal: bool,
    /// Upgrade this control plane's etcd member too
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub etcd_upgrade: bool,
    /// Run the checks, show how the files would change, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// The checks that only warn, or all
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub ignore_preflight_errors: Vec<String>,
}

#[derive(Args)]
pub struct Reset {
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub force: bool,
    /// The socket of the container runtime [default: the kubelet's]
    #[arg(long, value_name = "URL")]
    pub cri_socket: Option<String>,
}

#[derive(Args)]
pub struct Tokens {
    /// An administrator's kubeconfig
    #[arg(long, value_name = "FILE", global = true, default_value = ADMIN_KUBECONFIG)]
    pub kubeconfig: PathBuf,
    #[command(subcommand)]
    pub command: TokenCommand,
}

#[derive(Subcommand)]
pub enum TokenCommand {
    /// Create a token, and print it
    Create {
        /// The token [default: a random one]
        token: Option<String>,
        /// How long it is valid; 0 is for ever
        #[arg(long, value_name = "DURATION", default_value = "24h")]
        ttl: String,
        /// What it is for
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        description: String,
        /// Print the whole join command
        #[arg(long)]
        print_join_command: bool,
        /// Print the join command for a control plane, with this key
        #[arg(long, value_name = "KEY", requires = "print_join_command")]
        certificate_key: Option<String>,
    },
    /// List the tokens
    List,
    /// Delete tokens
    Delete {
        /// Tokens, or their IDs
        #[arg(required = true)]
        tokens: Vec<String>,
    },
    /// Print a random token without creating it
    Generate,
}

#[derive(Subcommand)]
pub enum Certs {
    /// Print when each certificate expires
    CheckExpiration,
    /// Issue certificates anew, for a year, with the same names
    Renew {
        /// A name that check-expiration prints, or all
        name: String,
    },
}
