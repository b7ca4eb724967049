//! The flags of `corten join`: the credentials, and those of `up` that concern a node. A server takes all of `up`'s.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::Result;
use clap::{Args, Command, FromArgMatches as _};
use components::flags::eviction::EvictionFlags;
use kubeadm::token::JoinToken;

use super::arguments::{self, JOIN_ONLY, Sources};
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
    /// With `--control-plane`, the same arguments as `up` reads them.
    #[arg(skip)]
    pub for_server: Option<Box<up_flags::Flags>>,
}

/// The arguments of `up`, and those that only `join` has.
fn server_command(join: &Command) -> Command {
    let own = join.get_arguments().filter(|flag| flag.get_long().is_none_or(|key| JOIN_ONLY.contains(&key)));
    let own = own.map(|flag| flag.clone().help_heading(None));
    arguments::command::<up_flags::Flags>("corten join").args(own)
}

impl Flags {
    /// Parses the arguments after `join`, and the configuration file.
    pub fn parse(words: &[OsString]) -> Result<Flags> {
        let has = |flag: &str| words.iter().any(|word| word == flag);
        let is_server = has("--control-plane") && !has("--witness");
        let join = arguments::command::<Flags>("corten join");
        let command = if is_server { server_command(&join) } else { join };
        let (matches, sources) = arguments::parse(command.about(ABOUT).after_help(SETTINGS_HELP), words)?;
        let for_server = is_server.then(|| up_flags::Flags::from_arg_matches(&matches)).transpose()?;
        Ok(Flags { sources, for_server: for_server.map(Box::new), ..Flags::from_arg_matches(&matches)? })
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
            joined_ip: Some(node.address),
            cluster_cidr: Some(node.ranges.pods),
            service_cluster_ip_range: Some(node.ranges.services),
            cluster_dns: node.ranges.dns.map(Into::into),
            cluster_domain: Some(node.cluster_domain.clone()),
            // Nothing listens there: the API server is elsewhere.
            secure_port: Some(0),
            joining: Some(Joining::Worker { server: server.to_owned(), pod_network: node.pod_network }),
            ..self.for_machine()
        }
    }

    /// Those of the flags that `up` has too.
    pub fn for_machine(self) -> up_flags::Flags {
        if let Some(all) = self.for_server {
            return up_flags::Flags { sources: self.sources, ..*all };
        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resolve::joining::{check_agreement, check_store};
    use crate::settings::{Replication, example};

    fn parse(root: &std::path::Path, file: &str, line: &str) -> Result<up_flags::Flags> {
        std::fs::write(root.join("c.yaml"), file).unwrap();
        let line = format!("https://a --token t --data-dir {0}/d --config {0}/c.yaml {line}", root.display());
        Ok(Flags::parse(&Vec::from_iter(line.split_whitespace().map(OsString::from)))?.for_machine())
    }

    #[test]
    fn a_server_joins_with_the_file_with_which_it_starts() {
        let temporary = tempfile::tempdir().unwrap();
        let file = "load-balancer-pool: 192.0.2.8/29\nsnapshot-retention: 7\ncluster-cidr: 10.244.0.0/16\n\
                    secure-port: 6443\npod-network: routes\nmax-pods: 9";
        let mut flags = parse(temporary.path(), file, "--control-plane --tls-san api --node-name b").unwrap();
        let mut cluster = example();
        cluster.control_plane.ingress_http_port = Some(8080);
        check_agreement(&flags, &cluster).unwrap();
        flags.joining =
            Some(Joining::Member { cluster: Box::new(cluster), replication: Replication::default() });
        let settings = crate::resolve::resolve(&flags.which.directory().unwrap(), None, &flags).unwrap();
        assert_eq!(settings.control_plane.load_balancer_pool, ["192.0.2.8/29"]);
        assert_eq!(settings.control_plane.tls_san, ["api"]);
        assert_eq!((settings.snapshot_retention, settings.node.max_pods), (Some(7), Some(9)));
        assert_eq!(settings.control_plane.ingress_http_port, Some(8080));
        assert!(settings.keys_from_file.contains(&"load-balancer-pool".to_owned()));

        for line in ["", "--witness", "--witness --control-plane"] {
            let error = format!("{:#}", parse(temporary.path(), file, line).unwrap_err());
            assert!(error.contains("c.yaml:1: load-balancer-pool is a setting of servers"), "{error}");
        }
    }

    #[test]
    fn a_server_cannot_differ_in_what_the_cluster_has_fixed() {
        let temporary = tempfile::tempdir().unwrap();
        for (file, line, expect) in [
            (
                "v: 1\ncluster-cidr: 10.1.0.0/16",
                "",
                "c.yaml:2: cluster-cidr is 10.244.0.0/16 in this cluster",
            ),
            ("service-cidr: 10.2.0.0/16", "", "service-cluster-ip-range is 10.96.0.0/16 in this cluster"),
            ("", "--cluster-domain other", "cluster-domain is cluster.local in this cluster, and not other"),
            ("secure-port: 7443", "", "secure-port is 6443"),
            ("pod-network: vxlan", "", "pod-network is routes"),
            ("etcd-servers: http://e", "", "c.yaml:1: etcd-servers: a server that joins replicates"),
            ("token: t", "", "can only be given on the command line"),
        ] {
            let result = parse(temporary.path(), file, &format!("--control-plane {line}"))
                .and_then(|flags| check_store(&flags).and(check_agreement(&flags, &example())));
            let error = format!("{:#}", result.unwrap_err());
            assert!(error.contains(expect), "{error}");
        }
    }
}
