//! WireGuard's two generic netlink commands, as `include/uapi/linux/wireguard.h` defines them.

use std::io;
use std::net::{IpAddr, SocketAddr};

use linux::netlink::IpNet;
use linux::netlink::attribute;
use nix::libc::NETLINK_GENERIC;
use ordered::CollectOrdered;
use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, TokioSocket};

use super::plan::{Change, KernelPeer, Key};

const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const NLM_F_REQUEST: u16 = 1;
const NLM_F_ACK: u16 = 4;
const NLM_F_DUMP: u16 = 0x300;
const NLA_F_NESTED: u16 = 0x8000;
const AF_INET: u16 = 2;
const AF_INET6: u16 = 10;

const GENL_ID_CTRL: u16 = 0x10;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;

const WG_CMD_GET_DEVICE: u8 = 0;
const WG_CMD_SET_DEVICE: u8 = 1;
const WGDEVICE_A_IFINDEX: u16 = 1;
const WGDEVICE_A_PRIVATE_KEY: u16 = 3;
const WGDEVICE_A_PUBLIC_KEY: u16 = 4;
const WGDEVICE_A_LISTEN_PORT: u16 = 6;
const WGDEVICE_A_PEERS: u16 = 8;
const WGPEER_A_PUBLIC_KEY: u16 = 1;
const WGPEER_A_FLAGS: u16 = 3;
const WGPEER_A_ENDPOINT: u16 = 4;
const WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL: u16 = 5;
const WGPEER_A_LAST_HANDSHAKE_TIME: u16 = 6;
const WGPEER_A_ALLOWEDIPS: u16 = 9;
const WGPEER_F_REMOVE_ME: u32 = 1;
const WGPEER_F_REPLACE_ALLOWEDIPS: u32 = 2;
const WGALLOWEDIP_A_FAMILY: u16 = 1;
const WGALLOWEDIP_A_IPADDR: u16 = 2;
const WGALLOWEDIP_A_CIDR_MASK: u16 = 3;

/// Keeps a NAT's mapping open, so that the peer can send first.
const KEEPALIVE_SECONDS: u16 = 25;

/// Not `Debug`, because it has the private key.
#[derive(Default)]
pub struct DeviceState {
    pub private_key: Option<Key>,
    pub public_key: Option<Key>,
    pub port: u16,
    pub peers: Vec<KernelPeer>,
}

/// A connection to the kernel for one interface.
pub struct Device {
    socket: TokioSocket,
    family: u16,
    index: u32,
}

impl Device {
    pub async fn open(index: u32) -> io::Result<Device> {
        let mut device = Device { socket: TokioSocket::new(NETLINK_GENERIC)?, family: GENL_ID_CTRL, index };
        let name = attribute(CTRL_ATTR_FAMILY_NAME, b"wireguard\0");
        let response = device.call(CTRL_CMD_GETFAMILY, NLM_F_ACK, &name).await?.concat();
        device.family = field(&response, CTRL_ATTR_FAMILY_ID)
            .map(u16::from_ne_bytes)
            .ok_or(io::ErrorKind::InvalidData)?;
        Ok(device)
    }

    pub async fn read(&self) -> io::Result<DeviceState> {
        let request = attribute(WGDEVICE_A_IFINDEX, &self.index.to_ne_bytes());
        let all = self.call(WG_CMD_GET_DEVICE, NLM_F_DUMP, &request).await?.concat();
        let mut state = DeviceState {
            private_key: field(&all, WGDEVICE_A_PRIVATE_KEY),
            public_key: field(&all, WGDEVICE_A_PUBLIC_KEY),
            port: field(&all, WGDEVICE_A_LISTEN_PORT).map_or(0, u16::from_ne_bytes),
            peers: Vec::new(),
        };
        for peer in nested(&all, WGDEVICE_A_PEERS).filter_map(read_peer) {
            // A peer that does not fit into one message continues in the next.
            match state.peers.last_mut().filter(|last| last.key == peer.key) {
                Some(last) => last.allowed.extend(peer.allowed),
                None => state.peers.push(peer),
            }
        }
        Ok(state)
    }

    pub async fn set_port(&self, port: u16) -> io::Result<()> {
        self.set(&attribute(WGDEVICE_A_LISTEN_PORT, &port.to_ne_bytes())).await
    }

    pub async fn set_private_key(&self, key: &Key) -> io::Result<()> {
        self.set(&attribute(WGDEVICE_A_PRIVATE_KEY, key)).await
    }

    pub async fn change(&self, change: &Change) -> io::Result<()> {
        let flags = |flags: u32| attribute(WGPEER_A_FLAGS, &flags.to_ne_bytes());
        let peer = match change {
            Change::Remove(key) => [attribute(WGPEER_A_PUBLIC_KEY, key), flags(WGPEER_F_REMOVE_ME)].concat(),
            Change::Set { key, endpoint, allowed } => [
                attribute(WGPEER_A_PUBLIC_KEY, key),
                flags(WGPEER_F_REPLACE_ALLOWEDIPS),
                endpoint.map(|it| attribute(WGPEER_A_ENDPOINT, &socket_address(it))).unwrap_or_default(),
                attribute(WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL, &KEEPALIVE_SECONDS.to_ne_bytes()),
                attribute(
                    WGPEER_A_ALLOWEDIPS | NLA_F_NESTED,
                    &Vec::from_iter(allowed.iter().flat_map(allowed_ip)),
                ),
            ]
            .concat(),
        };
        self.set(&attribute(WGDEVICE_A_PEERS | NLA_F_NESTED, &attribute(NLA_F_NESTED, &peer))).await
    }

    async fn set(&self, attributes: &[u8]) -> io::Result<()> {
        let request = [&attribute(WGDEVICE_A_IFINDEX, &self.index.to_ne_bytes()), attributes].concat();
        self.call(WG_CMD_SET_DEVICE, NLM_F_ACK, &request).await.map(drop)
    }

    /// Returns the attributes of each message of the response.
    async fn call(&self, command: u8, flags: u16, attributes: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        const HEADERS: usize = 20;
        let length = ((HEADERS + attributes.len()) as u32).to_ne_bytes();
        let (family, flags) = (self.family.to_ne_bytes(), (NLM_F_REQUEST | flags).to_ne_bytes());
        let request = [&length[..], &family, &flags, &[0; 8], &[command, 1, 0, 0], attributes].concat();
        self.socket.send(&request).await?;
        let mut messages = Vec::new();
        loop {
            let (datagram, _) = self.socket.recv_from_full().await?;
            let mut rest = datagram.as_slice();
            while let Some(length) = at(rest, 0).map(|length| u32::from_ne_bytes(length) as usize) {
                let payload = rest.get(HEADERS..length).ok_or(io::ErrorKind::InvalidData)?;
                if matches!(at(rest, 4).map(u16::from_ne_bytes), Some(NLMSG_ERROR | NLMSG_DONE)) {
                    return match at(rest, 16).map_or(0, i32::from_ne_bytes) {
                        0 => Ok(messages),
                        code => Err(io::Error::from_raw_os_error(-code)),
                    };
                }
                messages.push(payload.to_vec());
                rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
            }
        }
    }
}

fn at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let (length, kind) =
            (usize::from(u16::from_ne_bytes(at(bytes, 0)?)), u16::from_ne_bytes(at(bytes, 2)?));
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind & !NLA_F_NESTED, value))
    })
}

fn values(bytes: &[u8], attribute_type: u16) -> impl Iterator<Item = &[u8]> {
    attributes(bytes).filter(move |(kind, _)| *kind == attribute_type).map(|(_, value)| value)
}

fn field<const N: usize>(bytes: &[u8], kind: u16) -> Option<[u8; N]> {
    at(values(bytes, kind).next()?, 0)
}

/// The items of the lists of this kind.
fn nested(bytes: &[u8], kind: u16) -> impl Iterator<Item = &[u8]> {
    values(bytes, kind).flat_map(attributes).map(|(_, item)| item)
}

fn read_peer(bytes: &[u8]) -> Option<KernelPeer> {
    let allowed = nested(bytes, WGPEER_A_ALLOWEDIPS).filter_map(|item| {
        let address = field::<16>(item, WGALLOWEDIP_A_IPADDR).map(IpAddr::from);
        let address = address.or(field::<4>(item, WGALLOWEDIP_A_IPADDR).map(IpAddr::from))?;
        IpNet::new(address, u8::from_ne_bytes(field(item, WGALLOWEDIP_A_CIDR_MASK)?)).ok()
    });
    let endpoint = values(bytes, WGPEER_A_ENDPOINT).next().and_then(|raw| {
        let address = match u16::from_ne_bytes(at(raw, 0)?) {
            AF_INET => IpAddr::from(at::<4>(raw, 4)?),
            _ => IpAddr::from(at::<16>(raw, 8)?),
        };
        Some(SocketAddr::new(address, u16::from_be_bytes(at(raw, 2)?)))
    });
    Some(KernelPeer {
        key: field(bytes, WGPEER_A_PUBLIC_KEY)?,
        endpoint,
        allowed: allowed.collect_set(),
        last_handshake: field(bytes, WGPEER_A_LAST_HANDSHAKE_TIME).map_or(0, i64::from_ne_bytes),
    })
}

/// A `sockaddr_in` or `sockaddr_in6`.
fn socket_address(address: SocketAddr) -> Vec<u8> {
    let port = address.port().to_be_bytes();
    match address.ip() {
        IpAddr::V4(ip) => [&AF_INET.to_ne_bytes()[..], &port, &ip.octets(), &[0; 8]].concat(),
        IpAddr::V6(ip) => [&AF_INET6.to_ne_bytes()[..], &port, &[0; 4], &ip.octets(), &[0; 4]].concat(),
    }
}

fn allowed_ip(cidr: &IpNet) -> Vec<u8> {
    let (family, address) = match cidr.addr() {
        IpAddr::V4(ip) => (AF_INET, ip.octets().to_vec()),
        IpAddr::V6(ip) => (AF_INET6, ip.octets().to_vec()),
    };
    let fields = [
        attribute(WGALLOWEDIP_A_FAMILY, &family.to_ne_bytes()),
        attribute(WGALLOWEDIP_A_IPADDR, &address),
        attribute(WGALLOWEDIP_A_CIDR_MASK, &[cidr.prefix_len()]),
    ];
    attribute(NLA_F_NESTED, &fields.concat())
}
