//! A further server or a worker, which joins the server that has been imported first.
//!
//! The Node exists already, so no token could claim its name. The old kubelet's certificate proves whose it is.

use std::path::PathBuf;

use anyhow::{Context, Result};
use api::core::v1::Service;
use client::{Gvr, ListParams};
use machine::resolve::up_flags::Flags;
use membership::join::{self, FormerNode};
use pki::issue::CertKeyPair;
use process::text::read;
use settings::{Directory, Settings};
use tree::Value;

use crate::config::Config;
use crate::report::Report;

pub struct NodeFiles {
    pub ca: PathBuf,
    /// The kubelet's client certificate. A server without an agent has none.
    pub certificate: PathBuf,
    pub key: PathBuf,
}

pub struct Joiner {
    is_server: bool,
    /// `None` unless an imported server has responded.
    node: Option<FormerNode>,
    /// The cluster's PersistentVolumes.
    pub volumes: Vec<Value>,
}

impl Joiner {
    /// `is_running` says that this is a dry run beside the old cluster, whose server cannot tell anything yet.
    pub fn new(
        (config, report): (&mut Config, &mut Report),
        url: &str,
        files: NodeFiles,
        is_server: bool,
        is_running: bool,
    ) -> Result<Joiner> {
        let url = join::server_url(url)?;
        config.set("server", &url);
        if is_server {
            config.set("control-plane", "true");
        }
        report.step(format!("join {url} as a {}", if is_server { "server" } else { "worker" }));
        let mut joiner = Joiner { is_server, node: None, volumes: Vec::new() };
        if is_server && !files.certificate.exists() {
            return Ok(joiner);
        }
        let credentials = CertKeyPair { certificate: read(&files.certificate)?, key: read(&files.key)? };
        match joiner.connect(&url, &read(&files.ca)?, credentials, config) {
            Ok(()) => {}
            Err(_) if is_running => {
                report.step("copy this node's volumes, which the imported server will list")
            }
            Err(error) => {
                report.refuse(format!("import the first server first, or name it with --server: {error:#}"))
            }
        }
        Ok(joiner)
    }

    fn connect(&mut self, url: &str, ca: &str, credentials: CertKeyPair, config: &mut Config) -> Result<()> {
        let node = FormerNode::connect(url, ca, credentials)?;
        let (volumes, dns) = node.ask(async |client| {
            let volumes = client.dynamic(&Gvr::new("", "v1", "persistentvolumes"));
            let volumes = volumes.list("", &ListParams::default()).await.context("listing the volumes")?;
            let dns = match client.get::<Service>("kube-system", "kube-dns").await {
                Err(error) if error.is_not_found() => None,
                found => Some(found?),
            };
            Ok((volumes.items, dns))
        })?;
        // The first server has kept the old DNS, which every node must leave its address to.
        if !self.is_server && dns.and_then(|service| service.spec?.selector).is_some() {
            config.add("disable", "dns");
        }
        (self.node, self.volumes) = (Some(node), volumes);
        Ok(())
    }

    pub fn has_reached_server(&self) -> bool {
        self.node.is_some()
    }

    /// Flags with which this machine's own settings can be tried, as those of a lone server.
    pub fn without_cluster(&self, mut flags: Flags) -> Flags {
        (flags.join.server, flags.join.control_plane) = (None, None);
        match self.node.as_ref().map(FormerNode::ranges) {
            Some(ranges) => {
                (flags.cluster_cidr, flags.service_cluster_ip_range) =
                    (Some(ranges.pods), Some(ranges.services))
            }
            None => flags.node_ip = None,
        }
        flags
    }

    pub fn join(self, directory: &Directory, flags: &Flags) -> Result<Settings> {
        let membership = match self.node.filter(|_| !self.is_server) {
            Some(node) => node.join(directory, flags)?,
            None => join::attempt(flags)?.context("the server has not admitted this machine")?,
        };
        membership.save(directory)?;
        Ok(membership.settings().clone())
    }
}
