//! `kube-apiserver`'s `--peer-*` flags, for proxying to the other API servers of the cluster.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use api::feature_gates::Gates;
use apiserver::apiservices::peers::{Config, GATE};
use apiserver::connection::Address;
use apiserver::server::ApiServer;
use clap::Args;
use pki::identity::CaBundle;
use process::text::read;

use crate::reload::FileReloader;

#[derive(Args)]
pub struct PeerFlags {
    /// The CA of the other API servers. With it, requests for resources that only they serve are proxied to
    /// them
    #[arg(long, value_name = "FILE", requires = "proxy_client_cert_file")]
    peer_ca_file: Option<PathBuf>,
    /// The IP address at which peers reach this server; needs --peer-advertise-port [default: the advertised
    /// address]
    #[arg(long, value_name = "ADDRESS")]
    peer_advertise_ip: Option<String>,
    /// The port at which peers reach this server; needs --peer-advertise-ip [default: the secure port]
    #[arg(long, value_name = "P")]
    peer_advertise_port: Option<u16>,
}

impl PeerFlags {
    pub fn config(&self, gates: &Gates) -> Result<Config> {
        let (host, port) = (self.peer_advertise_ip.clone(), self.peer_advertise_port);
        if !gates.enabled(GATE) && (self.peer_ca_file.is_some() || host.is_some() || port.is_some()) {
            bail!(
                "--peer-ca-file, --peer-advertise-ip and --peer-advertise-port need the feature gate {GATE}"
            );
        }
        if host.is_some() != port.is_some() {
            tracing::warn!(
                "--peer-advertise-ip and --peer-advertise-port have no effect unless both are set"
            );
        }
        let authority = self.peer_ca_file.as_deref().map(read).transpose()?;
        authority.as_deref().map(CaBundle::new).transpose().context("--peer-ca-file")?;
        Ok(Config { authority, advertise: host.zip(port).map(|(host, port)| Address { host, port }) })
    }

    pub(super) fn watched(&self, server: &Arc<ApiServer>) -> Option<FileReloader> {
        let server = server.clone();
        Some(FileReloader::new(vec![self.peer_ca_file.clone()?], move |texts| {
            let authority = texts.concat();
            // Rejects an empty file, which would mean the system's CAs.
            CaBundle::new(&authority)?;
            if let Some(peers) = &server.peers {
                peers.trust(&authority);
            }
            Ok(())
        }))
    }
}

#[cfg(test)]
mod tests {
    use clap::{Arg, Command, FromArgMatches as _};

    use super::*;

    #[test]
    fn what_counts() {
        let check = |words: &str, on: bool| {
            let command =
                Command::new("x").arg(Arg::new("proxy_client_cert_file").long("proxy-client-cert-file"));
            let words = ["x"].into_iter().chain(words.split_whitespace());
            let flags = PeerFlags::from_arg_matches(
                &PeerFlags::augment_args(command).try_get_matches_from(words).unwrap(),
            )
            .unwrap();
            let config = flags.config(&Gates::parse(&format!("{GATE}={on}")).unwrap()).ok()?;
            Some(config.advertise.map(|address| address.authority()).unwrap_or_default())
        };
        for (words, on, expect) in [
            ("--peer-advertise-ip=fd00::1 --peer-advertise-port=7", true, Some("[fd00::1]:7")),
            ("--peer-advertise-ip=192.0.2.1", true, Some("")),
            ("", false, Some("")),
            ("--peer-advertise-port=7", false, None),
            ("--peer-ca-file=/dev/null --proxy-client-cert-file=x", true, None),
        ] {
            assert_eq!(check(words, on).as_deref(), expect, "{words}");
        }
    }
}
