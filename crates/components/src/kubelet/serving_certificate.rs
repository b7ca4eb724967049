//! `serverTLSBootstrap`: requests the serving certificate for the addresses of the Node, and renews it before
//! it expires or when the Node gets another address. The kubelet's server reloads the file.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::Result;
use api::core::v1::Node;
use client::{Client, Informer, ListParams};
use kubelet::Config;
use pki::issue::CertKeyPair;
use process::text::read;
use process::world::World;
use tasks::Tasks;
use tokio::sync::watch;

use crate::certificates::csr::{NodeCertificate, Purpose};
use crate::certificates::metrics::RenewalMetrics;

/// Points `config` at the requested certificate, and keeps that current in the background. A configured
/// certificate is the first one, as upstream.
pub fn start(
    config: &mut Config,
    directory: PathBuf,
    client: Client,
    renewals: RenewalMetrics,
    world: World,
    tasks: &Tasks,
) -> Result<()> {
    let node = config.node_name.clone();
    let any = Purpose::ServingAll { names: Vec::new(), addresses: Vec::new() };
    let stored = NodeCertificate::new(directory.clone(), &node, any, world.clone());
    if !config.tls_cert_file.as_os_str().is_empty() && !stored.current().exists() {
        let (certificate, key) = (read(&config.tls_cert_file)?, read(&config.tls_private_key_file)?);
        stored.offer(Some(&CertKeyPair { certificate, key }))?;
    }
    (config.tls_cert_file, config.tls_private_key_file) = (stored.current(), stored.current());
    tasks.restarting("node-addresses", move |tasks| {
        run(directory.clone(), node.clone(), client.clone(), renewals.clone(), world.clone(), tasks)
    });
    Ok(())
}

async fn run(
    directory: PathBuf,
    node: String,
    client: Client,
    renewals: RenewalMetrics,
    world: World,
    tasks: Tasks,
) {
    let own = ListParams::fields(format!("metadata.name={node}"));
    let nodes: Informer<Node> = Informer::new(client.clone(), "", own, world.entropy.clone());
    let (sender, mut receiver) = watch::channel(None);
    nodes.add_handler(move |event| {
        let new = purpose(event.object());
        sender.send_if_modified(|old| std::mem::replace(old, new) != *old);
    });
    nodes.start(&tasks);
    loop {
        let (round, _end_round) = tasks.scoped();
        let current = receiver.borrow_and_update().clone();
        if let Some(purpose) = current {
            let certificate = NodeCertificate::new(directory.clone(), &node, purpose, world.clone());
            certificate.start_rotation(client.clone(), renewals.clone(), &round);
        }
        if receiver.changed().await.is_err() {
            return;
        }
    }
}

/// As upstream, nothing is requested until the Node has an IP.
fn purpose(node: &Node) -> Option<Purpose> {
    let (mut names, mut addresses) = (BTreeSet::new(), BTreeSet::new());
    for entry in node.status.as_ref()?.addresses.as_ref()? {
        if let Ok(address) = entry.address.parse::<IpAddr>() {
            addresses.insert(address);
        } else if !entry.address.is_empty() && !entry.type_.ends_with("IP") {
            names.insert(entry.address.clone());
        }
    }
    let (names, addresses) = (Vec::from_iter(names), Vec::from_iter(addresses));
    (!addresses.is_empty()).then_some(Purpose::ServingAll { names, addresses })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_certificate_names_all_addresses_of_the_node() {
        for (list, expect) in [
            ("Hostname=n", "None"),
            (
                "InternalIP=192.0.2.2 ExternalIP=192.0.2.1 Hostname=n",
                r#"["n"], addresses: [192.0.2.1, 192.0.2.2]"#,
            ),
            (
                "Hostname=192.0.2.1 InternalIP=192.0.2.1 InternalDNS=a.b ExternalIP=x",
                r#"["a.b"], addresses: [192.0.2.1]"#,
            ),
        ] {
            let pairs = list.split(' ').filter_map(|entry| entry.split_once('='));
            let addresses: tree::List =
                pairs.map(|(kind, at)| tree::json!({"type": kind, "address": at})).collect();
            let node =
                tree::from_value(tree::json!({"metadata": {}, "status": {"addresses": addresses}})).unwrap();
            let found = format!("{:?}", purpose(&node));
            assert!(found.contains(expect), "{list}: {found}");
        }
    }
}
