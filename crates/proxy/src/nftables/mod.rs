//! The `nftables` mode: one table per IP family, changed by one atomic transaction.

mod plan;
pub mod ruleset;
mod tables;

pub use plan::{Layout, plan, plan_routes, plan_services};
pub use tables::Tables;

use linux::nftables::{self, Family};

use crate::model::Node;
use crate::{Config, Endpoint, Policy, Protocol, ServicePort};

/// The first `nft` that is known to handle a key with a number of `numgen` in it. 1.0.2 refuses it.
const SHARED_MAPS_VERSION: [u32; 3] = [1, 0, 6];

/// The best layout that this machine's `nft` can load.
pub async fn usable_layout() -> Layout {
    // If it does not run, loading the rules says why.
    layout_for(&network::program::output("nft", &["--version"], "").await.unwrap_or_default())
}

/// `version` is like `nftables v1.0.6 (Lester Gooch #5)`.
fn layout_for(version: &str) -> Layout {
    let numbers = version.trim_start_matches("nftables v").split(['.', ' ', '-', '\n']);
    let numbers = numbers.map_while(|number| number.parse::<u32>().ok());
    if numbers.ge(SHARED_MAPS_VERSION) { Layout::SharedMaps } else { Layout::OwnChains }
}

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
    let rules =
        ruleset::replace(&plan::plan_with(usable_layout().await, &config, &Node::default(), &[port])).text;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_or_unknown_nft_gets_a_chain_for_each_port() {
        for version in ["1.0.6 (Lester Gooch #5)", "1.0.10\n", "1.1.3-dirty", "2.0"] {
            assert_eq!(layout_for(&format!("nftables v{version}")), Layout::SharedMaps, "{version}");
        }
        for version in ["nftables v1.0.5 (Lester Gooch #4)", "nftables v0.9.8", "nftables v1.0", "other", ""]
        {
            assert_eq!(layout_for(version), Layout::OwnChains, "{version}");
        }
    }
}
