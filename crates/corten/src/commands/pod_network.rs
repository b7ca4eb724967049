//! `corten pod-network`, which the DaemonSet of that name runs on the nodes that have joined with kubeadm.

use std::net::IpAddr;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Args;
use process::world::World;
use supervisor::network_pod::{self, NetworkPod};

#[derive(Args)]
pub struct Flags {
    /// Remove the pod network from this machine, after its pods have gone
    #[arg(long, exclusive = true)]
    cleanup: bool,
    /// The node's name
    #[arg(long, value_name = "NAME", required = true)]
    node_name: Option<String>,
    /// The node IP
    #[arg(long, value_name = "ADDRESS", required = true)]
    node_ip: Option<IpAddr>,
    /// The cluster's settings, as its servers write them
    #[arg(long, value_name = "JSON", required = true)]
    config: Option<String>,
}

pub fn run(flags: Flags) -> Result<ExitCode> {
    process::logging::start("info", None)?;
    process::executor::run(async |tasks| match (flags.node_name, flags.node_ip, flags.config) {
        (Some(node_name), Some(node_ip), Some(config)) if !flags.cleanup => {
            let config = serde_json::from_str(&config)
                .context("--config: install the servers' version of Corten here")?;
            NetworkPod { node_name, node_ip, config }.run(World::real(), tasks).await
        }
        _ => cleanup().await,
    })?;
    Ok(ExitCode::SUCCESS)
}

pub async fn cleanup() -> Result<()> {
    if network_pod::cleanup().await? {
        println!("Removed the built-in pod network.");
    }
    Ok(())
}
