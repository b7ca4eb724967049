//! A bridge's netfilter setting, and its ports that lead into other network namespaces.

use futures::TryStreamExt as _;
use rtnetlink::LinkBridge;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::AddressAttribute;
use rtnetlink::packet_route::link::{InfoBridge, InfoData, LinkAttribute, LinkInfo, LinkMessage};

use super::{Netlink, Sources, dump, explain, link_of};
use crate::{Error, Result};

/// A bridge port whose peer is in another network namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VethPort {
    pub index: u32,
    pub name: String,
    peer_index: u32,
    peer_namespace: i32,
}

impl VethPort {
    fn of(message: &LinkMessage, bridge: u32) -> Option<VethPort> {
        let (mut peer_index, mut peer_namespace) = (None, None);
        for attribute in &message.attributes {
            match attribute {
                LinkAttribute::Link(index) => peer_index = Some(*index),
                LinkAttribute::LinkNetNsId(id) => peer_namespace = Some(*id),
                _ => {}
            }
        }
        let link = link_of(message);
        let is_port = link.master == Some(bridge) && link.kind.as_deref() == Some("veth");
        // Some kernels leave out a peer's index that equals the link's own.
        let peer_index = peer_index.unwrap_or(link.index);
        is_port.then_some(VethPort {
            index: link.index,
            name: link.name,
            peer_index,
            peer_namespace: peer_namespace?,
        })
    }

    /// The addresses that the peer has now. Must be called within a tokio runtime.
    pub async fn peer_addresses(&self) -> Result<Sources> {
        let doing = || format!("reading the addresses of the peer of {}", self.name);
        // Otherwise the kernel ignores the namespace of a dump.
        let (connection, handle, _) =
            rtnetlink::new_connection_with_strict_check().map_err(|e| Error::new(doing(), e))?;
        tokio::spawn(connection);

        let mut request = handle.link().dump().match_ifindex(self.peer_index);
        request.message_mut().attributes.push(LinkAttribute::IfNetNsId(self.peer_namespace));
        let peer = request.execute().try_next().await.map_err(|e| explain(doing(), e))?;
        let mac = peer.and_then(|peer| link_of(&peer).mac.try_into().ok()).unwrap_or_default();
        let mut addresses = Vec::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let request = || {
                let mut request = handle.address().dump().match_family(family).match_ifindex(self.peer_index);
                request.message_mut().attributes.push(AddressAttribute::TargetNetNsId(self.peer_namespace));
                request.execute()
            };
            let messages = dump(request).await.map_err(|e| explain(doing(), e))?;
            for attribute in messages.iter().flat_map(|message| &message.attributes) {
                if let AddressAttribute::Address(address) = attribute {
                    addresses.push(*address);
                }
            }
        }
        Ok(Sources { mac, addresses })
    }
}

impl Netlink {
    /// The ports of a bridge that lead into other namespaces; none if there is no such bridge.
    pub async fn veth_ports(&self, bridge: &str) -> Result<Vec<VethPort>> {
        let Some(index) = self.link(bridge).await?.map(|link| link.index) else { return Ok(Vec::new()) };
        let all = dump(|| self.handle.link().dump().execute()).await;
        let all = all.map_err(|e| explain(format!("listing the ports of {bridge}"), e))?;
        Ok(all.iter().filter_map(|message| VethPort::of(message, index)).collect())
    }

    /// Passes the bridge's IP packets to netfilter, whatever the sysctls `bridge-nf-call-*` say.
    pub async fn ensure_bridge_netfilter(&self, bridge: &str) -> Result<()> {
        let failed = |e| explain(format!("enabling netfilter on the bridge {bridge}"), e);
        let found =
            self.handle.link().dump().match_name(bridge).execute().try_next().await.map_err(failed)?;
        let desired = [InfoBridge::NfCallIpTables(true), InfoBridge::NfCallIp6Tables(true)];
        let is_enabled = |info: &LinkInfo| matches!(info, LinkInfo::Data(InfoData::Bridge(all)) if desired.iter().all(|it| all.contains(it)));
        let mut attributes = found.iter().flat_map(|message| &message.attributes);
        if attributes.any(|it| matches!(it, LinkAttribute::LinkInfo(infos) if infos.iter().any(is_enabled))) {
            return Ok(());
        }
        let change = LinkBridge::new(bridge).nf_call_iptables(true).nf_call_ip6tables(true).build();
        self.handle.link().change(change).execute().await.map_err(failed)
    }
}
