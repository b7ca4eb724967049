//! The flags of `corten join`: those of `up` that concern a node, and the credentials.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use components::flags::eviction::EvictionFlags;
use kubeadm::token::JoinToken;

use super::arguments::{self, Sources};
use super::data_dir_flag::DataDirFlag;
use super::joining::Joining;
use super::up_flags::{self, RuntimeFlags, SETTINGS_HELP, StartFlags};
use crate::data_dir::invitation::InvitedNode;
use crate::ip::dual_stack::NodeIps;
use crate::settings::Role;
use crate::settings::options::NodeOptions;

pub const ABOUT: &str = "Join this machine to a cluster, with a token or an invitation file";

#[derive(Args, Default)]
pub struct Flags {
    #[command(flatten)]
    pub which: DataDirFlag,
    /// The URL of a server, or the invitation file that `corten invite` wrote
    #[arg(value_name = "URL|FILE")]
    pub target: PathBuf,
    /// The token that `corten token create` printed
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<String>,
    /// Read the token from this file, which keeps it out of the process list
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    pub token_file: Option<PathBuf>,
    /// Join as a server, with a token from `corten token create --control-plane`
    #[arg(long)]
    pub control_plane: bool,
    /// Join as a witness, which stores the data and votes, but runs no API server and no pods
    #[arg(long)]
    pub witness: bool,
    /// Return once the node is Ready, and leave it running
    #[arg(long)]
    pub detach: bool,
    #[command(flatten)]
    pub start: StartFlags,
    /// The node's name [default: the host name]
    #[arg(long, value_name = "NAME", help_heading = "Node")]
    pub node_name: Option<String>,
    /// The node IP, or one of each IP family with a comma between them [default: the address from which this machine reaches the server]
    #[arg(long, value_name = "ADDRESS", help_heading = "Node")]
    pub node_ip: Option<NodeIps>,
    #[command(flatten, next_help_heading = "Node")]
    pub node: NodeOptions,
    #[command(flatten)]
    pub runtime: RuntimeFlags,
    #[command(flatten, next_help_heading = "Eviction")]
    pub eviction: EvictionFlags,
    #[arg(skip)]
    pub sources: Sources,
}

impl Flags {
    /// Parses the arguments after `join`, and the configuration file.
    pub fn parse(words: &[OsString]) -> Result<Flags> {
        let command = arguments::command::<Flags>("corten join").about(ABOUT).after_help(SETTINGS_HELP);
        let (flags, sources) = arguments::parse(command, words)?;
        Ok(Flags { sources, ..flags })
    }

    /// The token, if one is given. clap does not parse it, since its errors quote the value.
    pub fn token(&self) -> Result<Option<JoinToken>> {
        let from_file = self.token_file.as_deref().map(components::text::read).transpose()?;
        from_file.as_ref().or(self.token.as_ref()).map(|text| text.parse()).transpose()
    }

    pub fn role(&self) -> Role {
        match (self.witness, self.control_plane) {
            (true, _) => Role::Witness,
            (false, true) => Role::Server,
            (false, false) => Role::Worker,
        }
    }

    /// The flags that start this node.
    pub fn for_node(self, server: &str, node: &InvitedNode) -> up_flags::Flags {
        up_flags::Flags {
            node_name: Some(node.name.clone()),
            node_ip: Some(node.address),
            cluster_cidr: Some(node.ranges.pods),
            service_cluster_ip_range: Some(node.ranges.services),
            cluster_domain: Some(node.cluster_domain.clone()),
            // Nothing listens there: the API server is elsewhere.
            secure_port: Some(0),
            joining: Some(Joining::Worker { server: server.to_owned(), pod_network: node.pod_network }),
            ..self.for_machine()
        }
    }

    /// Those of the flags that `up` has too.
    pub fn for_machine(self) -> up_flags::Flags {
        up_flags::Flags {
            node_name: self.node_name,
            node_ip: self.node_ip,
            which: self.which,
            detach: self.detach,
            start: self.start,
            node: self.node,
            runtime: self.runtime,
            eviction: self.eviction,
            sources: self.sources,
            ..up_flags::Flags::default()
        }
    }
}
