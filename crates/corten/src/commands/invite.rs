//! `corten invite`: the file with which another machine joins.

use std::net::SocketAddr;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::Args;
use components::world::World;
use machine::Role;
use machine::data_dir::invitation::{self, InvitedNode};
use machine::ip::dual_stack::NodeIps;
use machine::ip::node_ips;
use machine::resolve::data_dir_flag::DataDirFlag;
use pki::issue::Subject;

#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    which: DataDirFlag,
    /// The new node's name
    name: String,
    /// The new node's IP address, as this machine reaches it; for dual stack, one of each family with a comma
    /// between them
    address: NodeIps,
}

/// Prints the invitation. It is a secret: its holder can act as this node.
pub fn run(flags: Flags) -> Result<ExitCode> {
    let directory = flags.which.directory()?;
    let settings = directory
        .settings()?
        .with_context(|| format!("no cluster in {}: corten up creates one", directory.root.display()))?;
    if settings.role() == Role::Worker {
        let server = settings.api_server_url();
        bail!("this machine is a node of {server}: run corten invite there");
    }
    let problems = apimachinery::names::is_dns1123_subdomain(&flags.name);
    if !problems.is_empty() || flags.name == settings.node_name {
        bail!("{:?} cannot be the new node's name {}", flags.name, problems.join("; "));
    }
    let address = node_ips::arrange(flags.address, settings.ranges, |_| None)?;
    let now = World::real().clock.now();
    let mut pki = pki::store::Store::open(&directory.pki())?;
    if let Some(seconds) = settings.certificate_validity {
        pki = pki.with_validity(seconds);
    }
    let authority = pki.authority("ca", "kubernetes", now)?;
    // The kubelet uses one certificate as both client and server.
    let user = format!("system:node:{}", flags.name);
    let kubelet = Subject {
        organizations: vec!["system:nodes".to_owned()],
        client: true,
        ..Subject::server(&user, vec![flags.name.clone()], address.iter().collect())
    };
    let kubelet = authority.sign_for(&kubelet, now, pki.validity())?;
    let node = InvitedNode {
        name: flags.name,
        address,
        ranges: settings.ranges,
        cluster_domain: settings.cluster_domain.clone(),
        pod_network: settings.pod_network(),
    };
    directory.invite(&node)?;
    let address = settings.api_server_address();
    let server = format!("https://{}", SocketAddr::new(address, settings.secure_port));
    print!("{}", invitation::render(&server, &node, &authority.pair.certificate, &kubelet));
    Ok(ExitCode::SUCCESS)
}
