//! Reads and changes everything that the mode has in the kernel, apart from iptables rules. It blocks.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use linux::netlink::IpNet;
use nix::libc::{EADDRNOTAVAIL, EEXIST, RTM_DELADDR, RTM_NEWADDR, RTM_NEWLINK};
use nix::sys::socket::SockProtocol;

use super::netlink::{self, ACK, CREATE, Socket, attribute, except, nested, text};
use super::plan::{State, Step};
use super::servers::Servers;
use super::sets::{Set, Sets};
use crate::iptables::Names;
use crate::{Config, Protocol};

pub struct Kernel {
    pub servers: Servers,
    pub sets: Sets,
    routing: Socket,
    exclude_cidrs: Option<Vec<IpNet>>,
}

impl Kernel {
    pub fn open(config: &Config) -> io::Result<Kernel> {
        Ok(Kernel {
            servers: Servers::open()?,
            sets: Sets::open(Names::of(&config.table))?,
            routing: Socket::open(SockProtocol::NetlinkRoute)?,
            exclude_cidrs: config.ipvs.exclude_cidrs.clone(),
        })
    }

    /// The interface stays down: its addresses are local all the same.
    pub fn create_dummy(&mut self, name: &str) -> io::Result<()> {
        let (link_name, link_info, info_kind) = (3, 18, 1);
        let payload = [vec![0; 16], text(link_name, name), nested(link_info, &[text(info_kind, "dummy")])];
        self.routing.request(RTM_NEWLINK, ACK | CREATE, &payload.concat()).map(drop)
    }

    fn change_address(&mut self, command: u16, interface: u32, address: IpAddr) -> io::Result<()> {
        let (octets, local, without_duplicate_detection) = (netlink::octets(address), 2, 0x2);
        let header =
            [netlink::family(address.is_ipv4()), octets.len() as u8 * 8, without_duplicate_detection, 0];
        let payload = [&header[..], &interface.to_ne_bytes(), &attribute(local, &octets)].concat();
        except(self.routing.request(command, ACK, &payload).map(drop), &[EEXIST, EADDRNOTAVAIL])
    }

    /// Our part of one family's state, without the bound addresses. Also deletes drained real servers.
    pub fn read(&mut self, ipv4: bool) -> io::Result<State> {
        let mut state = State::default();
        for set in Set::ALL {
            state.members.extend(self.sets.members(set, ipv4)?);
        }
        for (key, settings) in self.servers.list()? {
            let is_outside = |cidrs: &Vec<IpNet>| !cidrs.iter().any(|cidr| cidr.contains(&key.address.ip()));
            let is_ours =
                state.members.contains(&key.member()) || self.exclude_cidrs.as_ref().is_some_and(is_outside);
            if is_ours && key.address.is_ipv4() == ipv4 {
                let targets: BTreeSet<_> = self.servers.prune(key)?;
                state.servers.insert(key, (settings, targets));
            }
        }
        Ok(state)
    }

    /// `interface` is the index of the dummy interface.
    pub fn apply(&mut self, interface: u32, steps: &[Step]) -> io::Result<()> {
        steps.iter().try_for_each(|step| {
            let done = match *step {
                Step::AddMember(member) => self.sets.change(member, true),
                Step::DeleteMember(member) => self.sets.change(member, false),
                Step::PutServer(key, ref settings) => self.servers.put_server(key, settings),
                Step::DeleteServer(key) => self.servers.delete_server(key),
                Step::AddRealServer(key, target) => self.servers.put_real_server(key, target, 1),
                // A UDP flow has no end to wait for.
                Step::RemoveRealServer(key, target) if key.protocol == Protocol::Udp => {
                    self.servers.delete_real_server(key, target)
                }
                // Deleting it would cut its connections. A later `read` does that when there are none.
                Step::RemoveRealServer(key, target) => self.servers.put_real_server(key, target, 0),
                Step::Bind(address) => self.change_address(RTM_NEWADDR, interface, address),
                Step::Unbind(address) => self.change_address(RTM_DELADDR, interface, address),
            };
            done.map_err(|error| io::Error::new(error.kind(), format!("{error}, in {step:?}")))
        })
    }
}
