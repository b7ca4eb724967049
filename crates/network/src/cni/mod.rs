//! Sets up the node's pod network: a bridge with the pods' gateway address, IP forwarding, a route for
//! cluster IPs, and the CNI configuration for the container runtime.
//!
//! The reference plugins (`bridge`, `host-local`, `portmap`) create the pods' interfaces, and are configured
//! explicitly. They choose no names or CIDRs, and do not masquerade: `ipMasq` would rewrite the source of
//! traffic between nodes, so the `proxy` crate masquerades the traffic that leaves the cluster.
//!
//! Every name derives from the data directory ([`names`]), so several clusters can run on one machine as long
//! as their pod CIDRs differ.
//!
//! The kernel must pass bridged packets to netfilter (`bridge-nf-call-iptables`, which applies to nftables
//! too). Otherwise the reply from a Service's endpoint on the same bridge would go straight to the client
//! pod, from an address that the client never connected to.

mod address_request;
mod host_port_guard;
mod host_ports;
mod ipv6;
mod leases;
mod reconcile;
mod source_guard;
mod sweep;

pub use address_request::AddressRequest;
pub use host_port_guard::HostPortGuard;
pub use leases::{Leases, sandboxes_with};
pub use reconcile::{BridgeState, reconcile_bridge};
pub use source_guard::SourceGuard;
pub use sweep::sweep;

use linux::netlink::{IpNet, IpNetExt as _, Netlink, Route};
use linux::sysctl;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use tree::{Value, json};

use crate::ip_family::IpFamily;
use crate::status::{Failure, Part};

/// The configuration of a node's pod network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The CNI network name, under which `host-local` stores its leases.
    pub network: String,
    /// The bridge, at most 15 bytes.
    pub bridge: String,
    /// The node's pod CIDRs, at most one per IP family.
    pub pod_cidrs: Vec<IpNet>,
    /// The Service CIDRs. They are routed to the bridge, so that the host reaches Services even without a
    /// default route, and from a source address that pods can reply to.
    pub service_cidrs: Vec<IpNet>,
    /// Where the container runtime looks for network configurations. Must be this cluster's alone.
    pub conf_dir: PathBuf,
    /// Where `host-local` records the addresses in use.
    pub state_dir: PathBuf,
    /// `None` for the kernel's 1500.
    pub mtu: Option<u32>,
}

/// Names that must differ between clusters on one machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Names {
    /// `crt` and eight hexadecimal digits.
    pub bridge: String,
    /// For `proxy::Config::table`.
    pub table: String,
    /// For `proxy::Config::foreign_interfaces`.
    pub all_bridges: &'static str,
}

/// A pure function of the data directory's path, which should be absolute.
pub fn names(data_dir: &Path) -> Names {
    // FNV-1a: short and stable. The hash need not be cryptographic.
    let hash = go_compat::fnv32a(data_dir.as_os_str().as_encoded_bytes());
    Names { bridge: format!("crt{hash:08x}"), table: format!("corten-{hash:08x}"), all_bridges: "crt*" }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Kernel(#[from] linux::Error),
    #[error("writing {path}")]
    Write { path: PathBuf, source: io::Error },
    #[error("the pod CIDR {0} is too small for a gateway address")]
    Range(IpNet),
    #[error("the pod CIDR {0:?} is invalid")]
    NoRange(String),
}

/// The result of [`setup`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Setup {
    /// The node's addresses on the bridge, one per pod CIDR. Pods reach the node at them.
    pub gateways: Vec<IpAddr>,
    /// Failures that do not prevent pods from starting.
    pub failures: Vec<(Part, Failure)>,
    /// The things that had to be created or changed, for the log.
    pub made: Vec<String>,
}

/// The first address of a pod CIDR, which belongs to the node; `None` if the CIDR has fewer than two
/// addresses.
pub fn gateway(pod_cidr: &IpNet) -> Option<IpAddr> {
    pod_cidr.nth(1)
}

/// The network configuration list for the container runtime.
pub fn conflist(config: &Config) -> Result<Value, Error> {
    let mut ranges = Vec::new();
    let mut routes = Vec::new();
    for cidr in &config.pod_cidrs {
        let gateway = gateway(cidr).ok_or(Error::Range(*cidr))?;
        ranges.push(json!([{"subnet": cidr.trunc().to_string(), "gateway": gateway.to_string()}]));
        routes.push(json!({"dst": if cidr.is_ipv4() { "0.0.0.0/0" } else { "::/0" }}));
    }
    let mut bridge = json!({
        "type": "bridge",
        "bridge": config.bridge,
        "isGateway": true,
        "ipMasq": false,
        "hairpinMode": true,
        "ipam": {
            "type": "host-local",
            "dataDir": config.state_dir,
            "ranges": ranges,
            "routes": routes,
        },
    });
    if let (Some(mtu), Some(bridge)) = (config.mtu, bridge.as_object_mut()) {
        bridge.insert("mtu".into(), json!(mtu));
    }
    Ok(json!({
        "cniVersion": "0.4.0",
        "name": config.network,
        "plugins": [bridge, {"type": "portmap", "capabilities": {"portMappings": true}}],
    }))
}

/// Creates everything that pods need. It is idempotent, works in the calling thread's network namespace, and
/// needs a tokio runtime.
pub async fn setup(config: &Config) -> Result<Setup, Error> {
    load_module().await;
    repair(config).await
}

/// The part of [`setup`] that other CNI plugins expect too: IP forwarding and bridge netfilter.
pub async fn prepare_kernel(config: &Config) -> Result<Setup, Error> {
    load_module().await;
    let mut done = Setup::default();
    kernel_settings(config, &mut done).map(|()| done)
}

/// Whether the kernel has `br_netfilter`, without which no rule sees the traffic between a node's pods.
pub fn has_bridge_netfilter() -> bool {
    sysctl::exists("net/bridge/bridge-nf-call-iptables")
}

async fn load_module() {
    if !has_bridge_netfilter() {
        // The module is never loaded on demand. If this fails, `repair` reports what is missing.
        let _ = linux::program::command("modprobe").arg("br_netfilter").kill_on_drop(true).output().await;
    }
}

/// [`setup`] without loading the kernel module. It starts no process, so it can run often.
pub async fn repair(config: &Config) -> Result<Setup, Error> {
    let text = conflist(config)?;
    let mut done = Setup::default();
    let (netlink, has_ipv6) = (Netlink::connect()?, !config.pod_cidrs.iter().all(IpNet::is_ipv4));
    if has_ipv6 {
        ipv6::keep_router_advertisements(&netlink).await?;
    }
    kernel_settings(config, &mut done)?;
    if !netlink.link(&config.bridge).await?.is_some_and(|link| link.up) {
        done.made.push(format!("the bridge {}", config.bridge));
    }
    let bridge = netlink.ensure_bridge(&config.bridge).await?;
    if has_bridge_netfilter() {
        // A reload of the sysctls must not switch NetworkPolicy off.
        netlink.ensure_bridge_netfilter(&config.bridge).await?;
    }
    if has_ipv6 {
        ipv6::configure_bridge(&config.bridge)?;
    }
    if let Some(gateway) = config.pod_cidrs.first().and_then(gateway) {
        // Otherwise the bridge takes the lowest MAC address of its ports, which changes while pods are running.
        netlink.ensure_mac(bridge.index, bridge_mac(gateway)).await?;
    }
    for cidr in &config.pod_cidrs {
        let gateway = gateway(cidr).ok_or(Error::Range(*cidr))?;
        let own = IpNet::new_assert(gateway, cidr.prefix_len());
        for found in netlink.addresses().await? {
            if found.index == bridge.index && is_outdated(found.prefix, own) {
                netlink.delete_address(bridge.index, found.prefix).await?;
            }
        }
        if netlink.ensure_address(bridge.index, own).await? {
            done.made.push(format!("the address {own}"));
        }
        if gateway.is_ipv6() {
            ipv6::wait_until_usable(gateway).await;
        }
        done.gateways.push(gateway);
    }
    for cidr in &config.service_cidrs {
        let source = done.gateways.iter().copied().find(|g| g.is_ipv4() == cidr.is_ipv4());
        let Some(source) = source else { continue };
        let mut routes = netlink.routes().await?;
        routes.retain(|route| route.destination == cidr.trunc());
        if routes.iter().any(|route| route.index != Some(bridge.index)) {
            let failure = Failure::warning(
                format!(
                    "the machine has another route to the Service CIDR {cidr}, so the host itself may not reach Services"
                ),
                format!("see `ip route show {cidr}`, and stop the cluster or VPN that has added it"),
            );
            done.failures.push((Part::ServiceRoute, failure));
            continue;
        }
        let (index, source) = (Some(bridge.index), Some(source));
        if !routes.iter().any(|route| route.source == source) {
            netlink
                .ensure_route(Route { destination: cidr.trunc(), gateway: None, index, source, metric: 0 })
                .await?;
            done.made.push(format!("the route to {cidr}"));
        }
    }
    if write_conflist(config, &text)? {
        done.made.push(conflist_path(config).display().to_string());
    }
    Ok(done)
}

/// A recreated Node gets another CIDR while the bridge still exists. As long as the bridge has an address in
/// the old CIDR, the plugin rejects every pod.
fn is_outdated(found: IpNet, own: IpNet) -> bool {
    let link_local = matches!(found.addr(), IpAddr::V6(v6) if v6.is_unicast_link_local());
    found != own && found.is_ipv4() == own.is_ipv4() && !link_local
}

/// A locally administered MAC address, derived from the gateway.
fn bridge_mac(gateway: IpAddr) -> [u8; 6] {
    let [a, b, c, d] = match gateway {
        IpAddr::V4(address) => address.octets(),
        IpAddr::V6(address) => {
            let bits = u128::from(address);
            ((bits >> 64) as u32 ^ bits as u32).to_be_bytes()
        }
    };
    [0x0a, 0x58, a, b, c, d]
}

fn kernel_settings(config: &Config, done: &mut Setup) -> Result<(), Error> {
    let mut switch_on = |name: &str| {
        sysctl::ensure(name, "1").map(|changed| done.made.extend(changed.then(|| name.to_owned())))
    };
    if config.pod_cidrs.iter().any(IpNet::is_ipv4) {
        switch_on("net/ipv4/ip_forward")?;
    }
    if config.pod_cidrs.iter().any(|c| !c.is_ipv4()) {
        switch_on("net/ipv6/conf/all/forwarding")?;
    }
    for family in ["iptables", "ip6tables"] {
        let name = format!("net/bridge/bridge-nf-call-{family}");
        if sysctl::exists(&name) {
            switch_on(&name)?;
        } else if family == "iptables" {
            let failure = Failure::error(
                "the kernel has no bridge netfilter, so pods do not reach Services whose endpoint is on the same node",
                "sudo modprobe br_netfilter (in a container: on its host)",
            );
            done.failures.push((Part::BridgeNetfilter, failure));
        }
    }
    Ok(())
}

fn conflist_path(config: &Config) -> PathBuf {
    config.conf_dir.join("10-corten.conflist")
}

/// The container runtime watches the directory, and recognizes its files by their extensions.
fn write_conflist(config: &Config, value: &Value) -> Result<bool, Error> {
    let path = conflist_path(config);
    fs::create_dir_all(&config.conf_dir)
        .and_then(|()| linux::file::update_unsynced(&path, format!("{value:#}\n").as_bytes(), 0o644))
        .map_err(|source| Error::Write { path, source })
}

/// Removes the bridge (with its addresses and routes), the CNI configuration, the address leases, the host
/// ports and the plugins' cached results. Call it when no pod is left. IP forwarding stays on, because other
/// programs may rely on it by now.
pub async fn cleanup(config: &Config) -> Result<(), Error> {
    Netlink::connect()?.delete_link(&config.bridge).await?;
    let gone = |path: PathBuf, result: io::Result<()>| match result {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(Error::Write { path, source: e }),
        _ => Ok(()),
    };
    let path = conflist_path(config);
    let removed = fs::remove_file(&path);
    gone(path, removed)?;
    let path = leases::directory(config);
    let removed = fs::remove_dir_all(&path);
    gone(path, removed)?;
    sweep::remove_results(&config.network);
    for family in IpFamily::ALL {
        let mut cidrs = config.pod_cidrs.iter().chain(&config.service_cidrs);
        if family == IpFamily::V4 || cidrs.any(|cidr| family.has(cidr.addr())) {
            host_ports::remove(&config.network, family).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(dir: &Path) -> Config {
        Config {
            network: "test".into(),
            bridge: "crt0".into(),
            pod_cidrs: vec!["10.244.3.0/24".parse().unwrap()],
            service_cidrs: vec!["10.96.0.0/12".parse().unwrap()],
            conf_dir: dir.join("net.d"),
            state_dir: "/state".into(),
            mtu: None,
        }
    }

    #[test]
    fn names_differ_by_directory_and_fit() {
        let (a, b) = (names(Path::new("/var/lib/corten")), names(Path::new("/tmp/x")));
        assert_eq!(a.bridge, "crt4700f01b");
        assert_ne!(a, b);
        assert!(a.bridge.len() <= 15 && a.table == format!("corten-{}", &a.bridge[3..]));
    }

    #[test]
    fn conflists() {
        let mut c = config(Path::new("/c"));
        insta::assert_snapshot!(format!("{:#}", conflist(&c).unwrap()));
        c.pod_cidrs.push("fd00:3::/64".parse().unwrap());
        c.mtu = Some(1400);
        insta::assert_snapshot!(format!("{:#}", conflist(&c).unwrap()));
        c.pod_cidrs = vec!["10.0.0.1/32".parse().unwrap()];
        assert_eq!(
            conflist(&c).unwrap_err().to_string(),
            "the pod CIDR 10.0.0.1/32 is too small for a gateway address"
        );
    }
}
