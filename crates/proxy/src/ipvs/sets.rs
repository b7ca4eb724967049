//! The ipsets that keep the number of iptables rules independent of the number of cluster IPs. The numbers are
//! those of `linux/netfilter/ipset/ip_set.h`.

use std::io;
use std::net::IpAddr;

use nix::libc::{EINVAL, ENOENT, EOPNOTSUPP};
use nix::sys::socket::SockProtocol;

use super::netlink::{
    self, ACK, DUMP, NETWORK_ORDER, Socket, array, attribute, attributes, body, except, find, nested, text,
};
use crate::Protocol;
use crate::iptables::Names;

const SUBSYSTEM: u16 = 6 << 8;
const CREATE: u16 = 2;
const DESTROY: u16 = 3;
const LIST: u16 = 7;
const ADD: u16 = 9;
const DELETE: u16 = 10;

const VERSION: u16 = 1;
const NAME: u16 = 2;
const TYPE: u16 = 3;
const REVISION: u16 = 4;
const FAMILY: u16 = 5;
const DATA: u16 = 7;
const MEMBERS: u16 = 8;

const DATA_IP: u16 = 1;
const DATA_PORT: u16 = 4;
const DATA_PROTOCOL: u16 = 7;
const DATA_MAX_MEMBERS: u16 = 19;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Set {
    ClusterIps,
    /// The addresses of the dummy interface.
    Bound,
    /// Our virtual servers. It is also the record of which ones are ours.
    Servers,
}

impl Set {
    pub const ALL: [Set; 3] = [Set::ClusterIps, Set::Bound, Set::Servers];

    pub fn name(self, names: &Names, ipv4: bool) -> String {
        let kind = match self {
            Set::ClusterIps => "CLUSTER-IPS",
            Set::Bound => "BOUND",
            Set::Servers => "SERVERS",
        };
        names.fixed(&format!("{kind}-{}", if ipv4 { 4 } else { 6 }))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    pub set: Set,
    pub address: IpAddr,
    /// Only in [`Set::Servers`].
    pub port: Option<(Protocol, u16)>,
}

pub struct Sets {
    socket: Socket,
    names: Names,
}

impl Sets {
    pub fn open(names: Names) -> io::Result<Sets> {
        Ok(Sets { socket: Socket::open(SockProtocol::NetlinkNetFilter)?, names })
    }

    /// Without the flag `NLM_F_EXCL`, it is no error that a change has been made already.
    fn request(&mut self, command: u16, set: Set, ipv4: bool, more: &[Vec<u8>]) -> io::Result<Vec<Vec<u8>>> {
        let header = vec![netlink::family(ipv4), 0, 0, 0];
        let payload =
            [header, attribute(VERSION, &[6]), text(NAME, &set.name(&self.names, ipv4)), more.concat()];
        self.socket.request(SUBSYSTEM | command, if command == LIST { DUMP } else { ACK }, &payload.concat())
    }

    pub fn create(&mut self, set: Set, ipv4: bool) -> io::Result<()> {
        let declaration = [
            text(TYPE, if set == Set::Servers { "hash:ip,port" } else { "hash:ip" }),
            // The first with SCTP.
            attribute(REVISION, &[1]),
            attribute(FAMILY, &[netlink::family(ipv4)]),
            nested(DATA, &[attribute(DATA_MAX_MEMBERS | NETWORK_ORDER, &(1u32 << 24).to_be_bytes())]),
        ];
        self.request(CREATE, set, ipv4, &declaration).map(drop)
    }

    /// No rule may refer to it.
    pub fn destroy(&mut self, set: Set, ipv4: bool) -> io::Result<()> {
        except(self.request(DESTROY, set, ipv4, &[]).map(drop), &[ENOENT, EINVAL, EOPNOTSUPP])
    }

    /// Empty if the set does not exist.
    pub fn members(&mut self, set: Set, ipv4: bool) -> io::Result<Vec<Member>> {
        let replies = except(self.request(LIST, set, ipv4, &[]), &[ENOENT, EINVAL, EOPNOTSUPP])?;
        let parse = |(_, data): (u16, &[u8])| {
            let protocol = Protocol::from_number(u8::from_ne_bytes(array(find(data, DATA_PROTOCOL))).into());
            let port = protocol.map(|protocol| (protocol, u16::from_be_bytes(array(find(data, DATA_PORT)))));
            Member { set, address: netlink::address(ipv4, find(find(data, DATA_IP), ip_kind(ipv4))), port }
        };
        Ok(replies.iter().flat_map(|reply| attributes(find(body(reply), MEMBERS))).map(parse).collect())
    }

    pub fn change(&mut self, Member { set, address, port }: Member, is_member: bool) -> io::Result<()> {
        let ip = attribute(ip_kind(address.is_ipv4()) | NETWORK_ORDER, &netlink::octets(address));
        let mut data = vec![nested(DATA_IP, &[ip])];
        if let Some((protocol, port)) = port {
            data.push(attribute(DATA_PORT | NETWORK_ORDER, &port.to_be_bytes()));
            data.push(attribute(DATA_PROTOCOL, &[protocol.number()]));
        }
        let command = if is_member { ADD } else { DELETE };
        self.request(command, set, address.is_ipv4(), &[nested(DATA, &data)]).map(drop)
    }
}

fn ip_kind(ipv4: bool) -> u16 {
    if ipv4 { 1 } else { 2 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_listed_as_they_were_added() {
        if !prerequisites::has_root() || !prerequisites::is_native("netfilter's netlink") {
            return;
        }
        let work = || {
            let mut sets = Sets::open(Names::of("corten-test")).unwrap();
            for (set, address, port) in [
                (Set::Bound, "10.96.0.9", None),
                (Set::Servers, "10.96.0.9", Some((Protocol::Sctp, 80))),
                (Set::Servers, "fd00::9", Some((Protocol::Udp, 53))),
            ] {
                let member = Member { set, address: address.parse().unwrap(), port };
                let ipv4 = member.address.is_ipv4();
                for is_member in [true, true, false, false] {
                    sets.create(set, ipv4).unwrap();
                    sets.change(member, is_member).unwrap();
                    assert_eq!(sets.members(set, ipv4).unwrap(), Vec::from_iter(is_member.then_some(member)));
                }
                sets.destroy(set, ipv4).unwrap();
                sets.destroy(set, ipv4).unwrap();
                assert_eq!(sets.members(set, ipv4).unwrap(), []);
            }
        };
        linux::netns::Namespace::new().unwrap().run(work).unwrap();
    }
}
