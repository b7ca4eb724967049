//! The flags of `corten join`: the URL, and those of `up` that concern a node. A server takes all of `up`'s.

use std::ffi::OsString;

use anyhow::Result;
use clap::{ArgMatches, Args, Command, FromArgMatches as _};
use settings::Role;
use settings::eviction_flags::EvictionFlags;
use settings::ip::dual_stack::NodeIps;
use settings::options::NodeOptions;
use settings::tokens::Token;

use super::arguments::{self, Setting, Source, Sources};
use super::data_dir_flag::DataDirFlag;
use super::join_options::JoinOptions;
use super::other_errors;
use super::up_flags::{self, RuntimeFlags, SETTINGS_HELP, StartFlags};

pub const ABOUT: &str = "Join this machine to a cluster, also again after it was removed";

#[derive(Args, Clone, Default)]
pub struct Flags {
    #[command(flatten)]
    pub which: DataDirFlag,
    /// The URL of a server [default: the setting `server`]
    #[arg(value_name = "URL")]
    pub url: Option<String>,
    /// Return once the node is Ready, and leave it running
    #[arg(long)]
    pub detach: bool,
    #[command(flatten)]
    pub start: StartFlags,
    #[command(flatten, next_help_heading = "Joining")]
    pub join: JoinOptions,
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

/// The arguments of `up`, and the URL.
fn server_command(join: &Command) -> Command {
    let own = join.get_positionals().map(|url| url.clone().help_heading(None));
    arguments::command::<up_flags::Flags>("corten join").args(own)
}

impl Flags {
    /// Parses the arguments after `join`, and the configuration file.
    pub fn parse(words: &[OsString]) -> Result<Flags> {
        let parse =
            |command: Command| arguments::parse_partly(command.about(ABOUT).after_help(SETTINGS_HELP), words);
        let join = arguments::command::<Flags>("corten join");
        // The role may be in the file. Without it, the help is a worker's.
        let is_typed_server = words.iter().any(|word| word == "--control-plane");
        let is_server = |matches: &ArgMatches| {
            JoinOptions::from_arg_matches(matches).is_ok_and(|options| options.role() == Role::Server)
        };
        let (matches, sources, mut errors) = match parse(server_command(&join)) {
            Ok(parsed) if is_server(&parsed.0) => parsed,
            Err(error) if is_typed_server || !error.is::<clap::Error>() => return Err(error),
            _ => parse(join)?,
        };
        let for_server =
            is_server(&matches).then(|| up_flags::Flags::from_arg_matches(&matches)).transpose()?;
        let mut flags =
            Flags { sources, for_server: for_server.map(Box::new), ..Flags::from_arg_matches(&matches)? };
        let directory = flags.which.directory();
        errors.keep(directory.and_then(|directory| flags.join.complete(&mut flags.sources, &directory)));
        other_errors::after_parsing(errors, &flags.clone().for_machine()).map(|()| flags)
    }

    /// Whether this is the command that `corten token create` prints. Its server runs, so a failure is not waited out.
    pub fn joins_at_once(&self) -> bool {
        self.url.is_some() && !matches!(self.join.own_token(), Ok(Some(Token::Chosen(_))))
    }

    /// Those of the flags that `up` has too, with the URL as `--server`.
    pub fn for_machine(mut self) -> up_flags::Flags {
        if let Some(url) = self.url.clone() {
            if !self.joins_at_once() {
                // For the service, which may have to wait for that server.
                let setting = Setting { values: vec![url.clone()], source: Source::Flag };
                self.sources.settings.insert("server".to_owned(), setting);
            }
            self.join.server = Some(url);
        }
        if let Some(all) = self.for_server {
            return up_flags::Flags { sources: self.sources, join: self.join, ..*all };
        }
        up_flags::Flags {
            node_name: self.node_name,
            node_ip: self.node_ip,
            which: self.which,
            detach: self.detach,
            start: self.start,
            join: self.join,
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
    use settings::{Replication, example};

    use super::*;
    use crate::resolve::joining::{Joining, check_agreement, check_store};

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
    fn the_file_can_say_that_a_machine_joins_as_a_server() {
        let temporary = tempfile::tempdir().unwrap();
        let flags = parse(temporary.path(), "control-plane: true\ntls-san: api", "").unwrap();
        assert_eq!((flags.join.role(), flags.control_plane.tls_san), (Role::Server, vec!["api".to_owned()]));
        assert!(flags.sources.command_line().contains(&"--server=https://a".to_owned()));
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
        ] {
            let result = parse(temporary.path(), file, &format!("--control-plane {line}"))
                .and_then(|flags| check_store(&flags).and(check_agreement(&flags, &example())));
            let error = format!("{:#}", result.unwrap_err());
            assert!(error.contains(expect), "{error}");
        }
    }

    #[test]
    fn all_errors_of_a_file_come_together_for_a_worker_and_a_server() {
        let temporary = tempfile::tempdir().unwrap();
        let file =
            "docker: true\ntls-san: a/b\nnode-taint: [a]\ncluster-init: true\nnode-ip: 192.0.2.1,2001:db8::1";
        for (line, of_tls_san) in
            [("", "c.yaml:2: tls-san is a setting of servers"), ("--control-plane", "--tls-san \"a/b\"")]
        {
            let error = format!("{:#}", parse(temporary.path(), file, line).unwrap_err());
            for expected in [
                "has 4 errors",
                "c.yaml:1: docker",
                of_tls_san,
                "--node-taint \"a\"",
                "c.yaml:4: cluster-init",
            ] {
                assert!(error.contains(expected), "{expected} is not in {error}");
            }
        }
    }
}
