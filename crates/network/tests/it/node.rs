//! What the machine keeps of the network, when the Node or the machine changes under it.

use linux::netlink::Netlink;
use network::cni;

use crate::world::{World, root_or_skip};

#[test]
fn another_range_takes_the_place_of_the_old_one() {
    if !root_or_skip("a bridge that gets another range") {
        return;
    }
    let world = World::new(1);
    let moved = cni::Config { pod_cidrs: vec!["10.244.4.0/24".parse().unwrap()], ..world.network.clone() };
    let run = async || {
        let gateway = cni::setup(&moved).await.unwrap().gateways[0];
        let netlink = Netlink::connect().unwrap();
        let bridge = netlink.expect_link(&moved.bridge).await.unwrap().index;
        let mut addresses = netlink.addresses().await.unwrap();
        addresses.retain(|own| own.index == bridge && own.prefix.is_ipv4());
        let addresses: Vec<String> = addresses.iter().map(|own| own.prefix.to_string()).collect();
        assert_eq!(addresses, ["10.244.4.1/24"]);
        let routes = netlink.routes().await.unwrap();
        assert!(routes.iter().any(|r| r.destination == moved.service_cidrs[0] && r.source == Some(gateway)));
    };
    world.host.run_async(run).unwrap();
}
