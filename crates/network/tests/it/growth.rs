//! Counts the objects that one changed Node makes each loop read, in a small cluster and in a large one.

use std::sync::Arc;
use std::time::Duration;

use api::core::v1::Node;
use client::SharedInformers;
use linux::netlink::Netlink;
use linux::netns::Namespace;
use linux::nftables::{self, Family};
use linux::time::{SystemClock, SystemEntropy};
use network::routes::Mode;
use network::status::Status;
use network::{firewall, load_balancer};
use tokio_util::sync::CancellationToken;
use tree::{Value, json};

use crate::tunnels;
use crate::world::{Api, ip, until};

/// Even nodes are on the link of node 1, and the others behind a router.
fn node(number: u8) -> Value {
    json!({
        "metadata": {"name": format!("n{number}")},
        "spec": {"podCIDRs": [format!("10.244.{number}.0/24")]},
        "status": {"addresses": [{"type": "InternalIP", "address": node_ip(number)}]},
    })
}

fn node_ip(number: u8) -> String {
    format!("192.0.{}.{number}", if number == 1 || number.is_multiple_of(2) { 2 } else { 3 })
}

/// Returns the objects read when none has been for longer than any loop waits after a notification.
async fn settled_reads() -> u64 {
    loop {
        let before = client::objects_read();
        tokio::time::sleep(Duration::from_millis(1500)).await;
        if client::objects_read() == before {
            return before;
        }
    }
}

/// Runs `measure` on node 1 of 10 nodes, and of 100. Neither may read as many objects as the first has nodes.
fn check_reads(measure: impl AsyncFn(&Api) -> u64 + Sync) {
    if !prerequisites::has_root() {
        return;
    }
    let in_cluster = |size: u8| {
        let (host, api) = (Namespace::new().unwrap(), Api::default());
        ip(&host, "link add eth0 up type veth peer name lan");
        ip(&host, "link set lan up");
        ip(&host, "address add 192.0.2.1/24 dev eth0");
        (1..=size).for_each(|number| api.set("nodes", &node(number)));
        host.run_async(async || measure(&api).await).unwrap()
    };
    let reads = [in_cluster(10), in_cluster(100)];
    assert!(reads[0] == reads[1] && reads[0] < 10, "{reads:?}");
}

#[test]
fn a_node_that_joins_or_leaves_changes_only_its_own_routes() {
    check_reads(async |api| {
        let config = tunnels::config("n1", [192, 0, 2, 1].into(), Mode::Auto);
        let has_route = async |number: u8| {
            let destination = format!("10.244.{number}.0/24").parse().unwrap();
            Netlink::connect().unwrap().routes().await.unwrap().iter().any(|it| it.destination == destination)
        };
        let measure = async {
            until("the first sync", async || has_route(9).await).await;
            let before = settled_reads().await;
            [200, 201].iter().for_each(|number| api.set("nodes", &node(*number)));
            ["n2", "n3"].iter().for_each(|name| api.remove("nodes", "", name));
            until("they have joined", async || has_route(200).await && has_route(201).await).await;
            until("they have left", async || !has_route(2).await && !has_route(3).await).await;
            let reads = settled_reads().await - before;

            let filter = nftables::list_table(Family::Inet, "corten-0-vxlan").await.unwrap().unwrap();
            let neighbours = Netlink::connect().unwrap().neighbours().await.unwrap();
            for (number, is_tunneled) in [(3, false), (5, true), (200, false), (201, true)] {
                assert_eq!(filter.sets["peers"].contains(&node_ip(number)), is_tunneled, "{number}");
                let gateway = std::net::IpAddr::from([10, 244, number, 0]);
                assert_eq!(neighbours.iter().any(|it| it.address == gateway), is_tunneled, "{number}");
            }
            reads
        };
        tokio::select! {
            () = tunnels::run(config, api, CancellationToken::new()) => panic!("the routes have stopped"),
            reads = measure => reads,
        }
    });
}

#[test]
fn a_node_costs_an_open_firewall_nothing_and_its_heartbeat_the_load_balancer() {
    check_reads(async |api| {
        let spec = json!({"type": "LoadBalancer", "loadBalancerClass": "other", "ports": [{"port": 80}]});
        let service = json!({"metadata": {"namespace": "n", "name": "web", "uid": "web"}, "spec": spec});
        api.set("services", &service);
        let (entropy, tasks) = (Arc::new(SystemEntropy::new()), tasks::Tasks::default());
        let informers = SharedInformers::new(api.client(), entropy.clone());
        let config = load_balancer::Config { mode: load_balancer::Mode::Enabled, pool: Default::default() };
        let balancer = load_balancer::Controller::build(
            config,
            api.client(),
            &informers,
            Arc::new(SystemClock),
            entropy,
        );
        let (nodes, status) = (informers.get::<Node>(), Status::default());
        informers.start(&tasks);
        let cluster_cidrs = vec!["10.244.0.0/16".parse().unwrap()];
        let config = firewall::Config { bridge: "crt0".into(), cluster_cidrs, ..Default::default() };
        let measure = async {
            nodes.wait_for_sync(tasks.shutdown()).await;
            let before = settled_reads().await;
            let mut heartbeat = node(2);
            heartbeat["status"]["conditions"] = json!([{"type": "DiskPressure", "status": "False"}]);
            api.set("nodes", &heartbeat);
            let of_heartbeat = settled_reads().await - before;

            api.remove("services", "n", "web");
            let before = settled_reads().await;
            api.set("nodes", &node(200));
            of_heartbeat + settled_reads().await - before
        };
        tokio::select! {
            () = balancer.run(tasks.clone()) => panic!("the load balancer has stopped"),
            () = firewall::maintain(config, "n1", &nodes, &status) => panic!("the firewall has stopped"),
            reads = measure => reads,
        }
    });
}
