//! The `nftables` mode: one table per IP family, changed by one atomic transaction.

mod plan;
pub mod ruleset;
mod tables;

pub use plan::{plan, plan_routes};
pub use tables::Tables;

use linux::nftables::{self, Family};

use crate::model::Node;
use crate::{Config, Endpoint, Policy, Protocol, ServicePort};

/// Checks that nft and the kernel accept every kind of rule that a Service needs. Leaves nothing behind.
pub async fn probe() -> linux::Result<()> {
    const TABLE: &str = "corten-probe";
    let endpoint = |host: u8| Endpoint {
        address: [192, 0, 2, host].into(),
        port: 1,
        local: false,
        ready: true,
        draining: false,
        for_zones: Vec::new(),
        for_nodes: Vec::new(),
    };
    let port = ServicePort {
        namespace: "probe".to_owned(),
        service: "probe".to_owned(),
        protocol: Protocol::Tcp,
        port: 1,
        node_port: 0,
        health_check_port: 0,
        cluster_ip: [192, 0, 2, 1].into(),
        external_ips: Vec::new(),
        load_balancer_ips: Vec::new(),
        unlisted_ips: Vec::new(),
        load_balancer_sources: Vec::new(),
        internal: Policy::Cluster,
        external: Policy::Cluster,
        affinity: None,
        endpoints: vec![endpoint(2), endpoint(3)],
    };
    let config = Config { table: TABLE.to_owned(), ..Config::new("probe") };
    let rules = ruleset::replace(&plan(&config, &Node::default(), &[port])).text;
    nftables::apply(&format!("{rules}delete table ip {TABLE}\n")).await
}

/// Removes our tables.
pub async fn cleanup(config: &Config) -> linux::Result<()> {
    let tables = match nftables::list_tables().await {
        Ok(tables) => tables,
        // Without nft, or without nftables in the kernel, we created none.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound || nftables::generation().is_err() => {
            return Ok(());
        }
        Err(error) => return Err(error),
    };
    for family in [Family::Ip, Family::Ip6] {
        if tables.contains(&(family.name().to_owned(), config.table.clone())) {
            nftables::delete_table(family, &config.table).await?;
        }
    }
    Ok(())
}
