//! `corten cluster-dns`: the cluster DNS as a pod. `corten kubeadm` runs it, since CoreDNS needs a registry.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, Result};
use clap::Args;
use client::{Access, Client, HttpTransport, SharedInformers};
use linux::netlink::IpNet;
use network::dns;

use crate::program::{CommonFlags, execute};

const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    common: CommonFlags,
    /// The address to listen on
    #[arg(long, value_name = "ADDRESS")]
    address: IpAddr,
    /// The UDP and TCP port
    #[arg(long, value_name = "P")]
    port: u16,
    /// The cluster's DNS domain
    #[arg(long, value_name = "DOMAIN")]
    domain: String,
    /// The pod and Service CIDRs, whose reverse lookups are not forwarded
    #[arg(long, value_name = "CIDRS", value_delimiter = ',')]
    reverse: Vec<IpNet>,
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    execute(&flags.common.clone(), |world, tasks| async move {
        let variable = |name: &str| std::env::var(name).with_context(|| format!("{name}: run this in a pod"));
        let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
        let transport = HttpTransport::new(Access::in_cluster(Path::new(SERVICE_ACCOUNT_DIR), &host, &port))?;
        let client = Client::new(Arc::new(transport), "cluster-dns");
        let config = dns::Config {
            domain: flags.domain,
            reverse: flags.reverse,
            resolv_conf: Some(dns::ResolvConf { path: "/etc/resolv.conf".into(), own: vec![flags.address] }),
            ..dns::Config::default()
        };
        let address = SocketAddr::new(flags.address, flags.port);
        let sockets = dns::bind(address).with_context(|| format!("listening for DNS on {address}"))?;
        let informers = SharedInformers::new(client, world.entropy.clone());
        dns::Feed::new(config, &informers).serve(sockets, world.entropy.clone(), tasks).await;
        Ok(())
    })
}
