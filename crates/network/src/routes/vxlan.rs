//! The VXLAN tunnel. It neither learns nor floods: each peer has a static neighbour and a forwarding entry.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv6Addr};

use futures::TryStreamExt as _;
use linux::netlink::{Link, dump};
use linux::nftables::{self, Batch, ElementChanges, Family, TableMonitor};
use ordered::CollectOrdered;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::link::{InfoData, InfoVxlan, LinkAttribute, LinkInfo};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::{LinkVxlan, NeighbourMessageBuilder};
use sha2::{Digest, Sha256};

use super::Config;
use super::kernel::{Kernel, explain};
use super::peers::Peer;
use super::plan::vxlan_address;
use crate::status::Failure;

pub const PORT: u16 = 8472;
pub const PREFIX: &str = "cvx";
/// The filter's set of node IPs.
const PEERS: &str = "peers";

pub struct Vxlan {
    pub interface: String,
    vni: u32,
    bridge: String,
    pub table: String,
    filter: Option<Filter>,
}

/// The filter that was applied.
struct Filter {
    peers: BTreeSet<IpAddr>,
    /// The name of its version chain.
    version: String,
    monitor: TableMonitor,
}

/// A neighbour maps a gateway to a MAC address, and a forwarding entry maps that to a node IP.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    is_forwarding: bool,
    mac: Vec<u8>,
    address: IpAddr,
}

impl Vxlan {
    pub fn new(config: &Config) -> Vxlan {
        // Clusters that share a machine have different pod CIDRs. The VNI stays clear of the small ones that
        // other software uses.
        let hash = Sha256::digest(config.cluster_cidrs.first().map(ToString::to_string).unwrap_or_default());
        Vxlan {
            interface: config.interface(PREFIX),
            vni: u32::from_be_bytes([0, hash[0] | 0x80, hash[1], hash[2]]),
            bridge: config.bridge.clone(),
            table: config.interface("corten-") + "-vxlan",
            filter: None,
        }
    }

    pub async fn sync(
        &mut self,
        kernel: &Kernel,
        mtu: u32,
        own: &Peer,
        peers: &[&Peer],
    ) -> Result<Option<Failure>, Failure> {
        let link = self.ensure_link(kernel, own).await.map_err(failure)?;
        // Before the interface is up, and so has its socket.
        let addresses = peers.iter().filter_map(|peer| vxlan_address(own, peer)).collect_set();
        let unfiltered = self.apply_filter(addresses).await.err().map(|error| {
            Failure::warning(
                format!("VXLAN packets are accepted from any address: {}", error.chain()),
                format!("make `nft` work, or let a firewall limit the UDP port {PORT} to the nodes"),
            )
        });
        kernel.configure(&link, mtu, &own.pod_cidrs).await.map_err(failure)?;
        sync_entries(kernel, link.index, &entries(own, peers)).await.map_err(failure)?;
        Ok(unfiltered)
    }

    /// Adds, changes or removes one peer after a [`Vxlan::sync`]. No other peer may have its addresses.
    pub async fn change_peer(
        &mut self,
        kernel: &Kernel,
        index: u32,
        own: &Peer,
        peers: [Option<&Peer>; 2],
    ) -> linux::Result<()> {
        let [old, new] = peers.map(|peer| vxlan_address(own, peer?));
        if old != new {
            self.change_filter(old, new).await?;
        }
        let [present, desired] = peers.map(|peer| entries(own, peer.as_slice()));
        change_entries(kernel, index, &present, &desired).await
    }

    /// Creates the interface, or replaces it if the node has another address by now.
    async fn ensure_link(&self, kernel: &Kernel, own: &Peer) -> linux::Result<Link> {
        let (name, doing) = (&self.interface, || format!("creating the VXLAN interface {}", self.interface));
        let node_ip = own.internal_ip(true).or(own.internal_ip(false));
        let local = match (node_ip, node_ip.is_some_and(linux::tcp::is_foreign)) {
            (Some(IpAddr::V4(address)), false) => Some(InfoVxlan::Local(address)),
            (Some(IpAddr::V6(address)), false) => Some(InfoVxlan::Local6(address)),
            _ => None,
        };
        if let Some(link) = kernel.netlink.link(name).await? {
            let message = kernel.handle.link().dump().match_name(name.clone()).execute().try_next().await;
            let attributes = message.map_err(|error| explain(doing(), error))?.map(|it| it.attributes);
            let settings = vxlan_settings(attributes.unwrap_or_default());
            let found = settings.iter().find(|it| matches!(it, InfoVxlan::Local(_) | InfoVxlan::Local6(_)));
            if found == local.as_ref() && settings.contains(&InfoVxlan::Id(self.vni)) && link.mac == own.mac()
            {
                return Ok(link);
            }
            kernel.netlink.delete_link(name).await?;
        }
        // The local address also selects the IP family.
        let any = node_ip.filter(IpAddr::is_ipv6).map(|_| InfoVxlan::Local6(Ipv6Addr::UNSPECIFIED));
        let mut builder = LinkVxlan::new(name, self.vni).port(PORT).learning(false).address(own.mac().into());
        if let Some(local) = local.or(any) {
            builder = builder.append_info_data(local);
        }
        kernel.handle.link().add(builder.build()).execute().await.map_err(|error| explain(doing(), error))?;
        kernel.netlink.expect_link(name).await
    }

    /// VXLAN has no authentication. Without this, any machine could send packets from a pod's address, and so
    /// could a pod, whose packets are masqueraded as its node's.
    fn filter(&self, peers: &BTreeSet<IpAddr>) -> String {
        let Vxlan { table, bridge, vni, .. } = self;
        let ours = format!("udp dport {PORT} @th,96,24 {vni}");
        let family = if peers.iter().any(IpAddr::is_ipv6) { "ip6" } else { "ip" };
        let data_type = address_type(peers.first());
        let version = nftables::version_chain(peers);
        let peers = Vec::from_iter(peers.iter().map(ToString::to_string)).join(", ");
        format!(
            "add table inet {table}
             delete table inet {table}
             table inet {table} {{
               chain {version} {{}}
               set {PEERS} {{ type {data_type}; elements = {{ {peers} }}; }}
               chain input {{
                 type filter hook input priority 0; policy accept;
                 {ours} iifname != \"{bridge}\" {family} saddr @{PEERS} accept
                 {ours} drop
               }}
               chain forward {{
                 type filter hook forward priority 0; policy accept;
                 {ours} iifname \"{bridge}\" drop
                 {ours} ct status dnat drop
               }}
             }}\n"
        )
    }

    async fn apply_filter(&mut self, peers: BTreeSet<IpAddr>) -> linux::Result<()> {
        if let Some(mut filter) = self.filter.take().filter(|filter| filter.peers == peers)
            && (filter.monitor.is_unchanged() || self.is_intact(&filter).await?)
        {
            filter.monitor.mark_intact();
            self.filter = Some(filter);
            return Ok(());
        }
        let mut monitor = TableMonitor::default();
        monitor.replace(&self.table, nftables::apply(&self.filter(&peers))).await?;
        self.filter = Some(Filter { version: nftables::version_chain(&peers), peers, monitor });
        Ok(())
    }

    /// Without a filter it does nothing: that has been reported, and the next sync tries again.
    async fn change_filter(&mut self, old: Option<IpAddr>, new: Option<IpAddr>) -> linux::Result<()> {
        let Some(mut filter) = self.filter.take() else { return Ok(()) };
        let [deleted, added] = [old, new].map(|address| address.map(|address| address.to_string()));
        let changes = ElementChanges {
            set: PEERS,
            data_type: address_type(old.or(new).as_ref()),
            deleted: Vec::from_iter(deleted.as_deref()),
            added: Vec::from_iter(added.as_deref().map(|address| (address, ""))),
        };
        let batch = Batch::default().with_elements(Family::Inet, &self.table, &changes);
        let mut batch =
            batch.ok_or_else(|| linux::Error::new("encoding a node IP", ErrorKind::InvalidInput))?;
        let version = nftables::version_chain(&(&filter.version, old, new));
        batch.replace_version(Family::Inet, &self.table, &filter.version, &version);
        filter.monitor.change(batch.apply()).await?;
        old.iter().for_each(|address| _ = filter.peers.remove(address));
        filter.peers.extend(new);
        self.filter = Some(Filter { version, ..filter });
        Ok(())
    }

    /// A flush of the table leaves its chains, without their rules.
    async fn is_intact(&self, filter: &Filter) -> linux::Result<bool> {
        let found = nftables::list_table(Family::Inet, &self.table).await?.unwrap_or_default();
        Ok(found.chains.contains_key(&filter.version)
            && !found.has_flags
            && found.sets.get(PEERS).is_some_and(|peers| peers.len() == filter.peers.len())
            && ["input", "forward"].iter().all(|chain| found.chains.get(*chain) == Some(&2)))
    }

    async fn has_filter(&self) -> linux::Result<bool> {
        Ok(nftables::list_tables().await?.contains(&(Family::Inet.name().to_owned(), self.table.clone())))
    }

    pub async fn remove_filter(&self) -> linux::Result<()> {
        if self.has_filter().await? {
            nftables::delete_table(Family::Inet, &self.table).await
        } else {
            Ok(())
        }
    }
}

fn address_type(address: Option<&IpAddr>) -> &'static str {
    if address.is_some_and(IpAddr::is_ipv6) { "ipv6_addr" } else { "ipv4_addr" }
}

fn failure(error: linux::Error) -> Failure {
    let remedy = match error.kind() {
        ErrorKind::Unsupported => {
            "install the kernel module vxlan, or put all nodes on one network".to_owned()
        }
        ErrorKind::AddrInUse => format!("stop the program that has the UDP port {PORT} (`sudo ss -lunp`)"),
        _ => "see `ip -d link show type vxlan`; Corten keeps trying".to_owned(),
    };
    Failure::error(format!("pods on another node cannot be reached: {}", error.chain()), remedy)
}

fn vxlan_settings(attributes: Vec<LinkAttribute>) -> Vec<InfoVxlan> {
    let infos = attributes.into_iter().flat_map(|attribute| match attribute {
        LinkAttribute::LinkInfo(infos) => infos,
        _ => Vec::new(),
    });
    let settings = infos.flat_map(|info| match info {
        LinkInfo::Data(InfoData::Vxlan(settings)) => settings,
        _ => Vec::new(),
    });
    settings.collect()
}

fn entries(own: &Peer, peers: &[&Peer]) -> BTreeSet<Entry> {
    let mut entries = BTreeSet::new();
    for peer in peers {
        let entry = |is_forwarding, address| Entry { is_forwarding, mac: peer.mac().into(), address };
        entries.extend(vxlan_address(own, peer).map(|address| entry(true, address)));
        entries.extend(peer.pod_cidrs.iter().map(|cidr| entry(false, peer.tunnel_gateway(cidr))));
    }
    entries
}

impl Entry {
    fn read(message: &NeighbourMessage) -> Option<Entry> {
        let (mut mac, mut address) = (None, None);
        for attribute in &message.attributes {
            match attribute {
                NeighbourAttribute::LinkLayerAddress(bytes) => mac = Some(bytes.clone()),
                NeighbourAttribute::Destination(NeighbourAddress::Inet(ip)) => address = Some((*ip).into()),
                NeighbourAttribute::Destination(NeighbourAddress::Inet6(ip)) => address = Some((*ip).into()),
                NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => {
                    let ipv4 = <[u8; 4]>::try_from(bytes.as_slice()).map(IpAddr::from);
                    address = ipv4.or(<[u8; 16]>::try_from(bytes.as_slice()).map(IpAddr::from)).ok();
                }
                _ => {}
            }
        }
        Some(Entry {
            is_forwarding: message.header.family == AddressFamily::Bridge,
            mac: mac?,
            address: address?,
        })
    }

    fn message(&self, index: u32) -> NeighbourMessage {
        let entry = NeighbourMessageBuilder::new().ifindex(index).link_layer_address(&self.mac);
        let entry = match self.is_forwarding {
            true => entry.family(AddressFamily::Bridge).flags(NeighbourFlags::Own),
            false => entry,
        };
        entry.destination(self.address).build()
    }
}

async fn sync_entries(kernel: &Kernel, index: u32, desired: &BTreeSet<Entry>) -> linux::Result<()> {
    let mut present = BTreeSet::new();
    for family in [AddressFamily::Unspec, AddressFamily::Bridge] {
        let all = dump(|| kernel.handle.neighbour().dump().match_family(family).execute()).await;
        let all = all.map_err(|error| explain("listing neighbours", error))?;
        let own = all
            .iter()
            .filter(|it| it.header.ifindex == index && it.header.state == NeighbourState::Permanent);
        present.extend(own.filter_map(Entry::read));
    }
    change_entries(kernel, index, &present, desired).await
}

async fn change_entries(
    kernel: &Kernel,
    index: u32,
    present: &BTreeSet<Entry>,
    desired: &BTreeSet<Entry>,
) -> linux::Result<()> {
    for entry in present.difference(desired) {
        let deleted = kernel.handle.neighbour().del(entry.message(index));
        deleted
            .execute()
            .await
            .map_err(|error| explain(format!("removing the VXLAN peer {}", entry.address), error))?;
    }
    // One peer with an unusable address must not block the others.
    let mut outcome = Ok(());
    for entry in desired.difference(present) {
        let added = kernel.handle.neighbour().replace(entry.message(index)).execute().await;
        outcome = outcome
            .and(added.map_err(|error| explain(format!("adding the VXLAN peer {}", entry.address), error)));
    }
    outcome
}
