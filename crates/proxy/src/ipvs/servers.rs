//! Virtual servers and their real servers, through generic netlink. The numbers are those of `linux/ip_vs.h`.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use nix::libc::{EEXIST, ENOENT, ESRCH};
use nix::sys::socket::SockProtocol;

use super::netlink::{self, ACK, DUMP, Socket, array, attribute, body, except, find, nested, text};
use super::plan::{ServerKey, Settings};
use crate::Protocol;

const NEW_SERVICE: u8 = 1;
const SET_SERVICE: u8 = 2;
const DEL_SERVICE: u8 = 3;
const GET_SERVICE: u8 = 4;
const NEW_DEST: u8 = 5;
const SET_DEST: u8 = 6;
const DEL_DEST: u8 = 7;
const GET_DEST: u8 = 8;
const SET_CONFIG: u8 = 12;

const SERVICE: u16 = 1;
const SERVICE_FAMILY: u16 = 1;
const SERVICE_PROTOCOL: u16 = 2;
const SERVICE_ADDRESS: u16 = 3;
const SERVICE_PORT: u16 = 4;
const SERVICE_SCHEDULER: u16 = 6;
const SERVICE_FLAGS: u16 = 7;
const SERVICE_TIMEOUT: u16 = 8;
const SERVICE_NETMASK: u16 = 9;

const DEST: u16 = 2;
const DEST_ADDRESS: u16 = 1;
const DEST_PORT: u16 = 2;
const DEST_METHOD: u16 = 3;
const DEST_WEIGHT: u16 = 4;
const DEST_UPPER_THRESHOLD: u16 = 5;
const DEST_LOWER_THRESHOLD: u16 = 6;
const DEST_ACTIVE: u16 = 7;
const DEST_INACTIVE: u16 = 8;

/// The timeouts of TCP, of TCP after a FIN, and of UDP follow each other.
const FIRST_TIMEOUT: u16 = 4;

const PERSISTENT: u32 = 0x1;
/// A hashing scheduler skips real servers with the weight 0.
const HASH_FALLBACK: u32 = 0x8;
const HASH_PORT: u32 = 0x10;

pub struct Servers {
    socket: Socket,
    family: u16,
}

pub struct RealServer {
    pub address: SocketAddr,
    pub is_draining: bool,
    pub has_connections: bool,
}

fn number(kind: u16, value: u32) -> Vec<u8> {
    attribute(kind, &value.to_ne_bytes())
}

/// The kernel reads sixteen bytes in both families.
fn endpoint(kinds: [u16; 2], at: SocketAddr) -> Vec<u8> {
    let mut address = netlink::octets(at.ip());
    address.resize(16, 0);
    [attribute(kinds[0], &address), attribute(kinds[1], &at.port().to_be_bytes())].concat()
}

fn identity(key: ServerKey) -> Vec<u8> {
    let family = attribute(SERVICE_FAMILY, &u16::from(netlink::family(key.address.is_ipv4())).to_ne_bytes());
    let protocol = attribute(SERVICE_PROTOCOL, &u16::from(key.protocol.number()).to_ne_bytes());
    [family, protocol, endpoint([SERVICE_ADDRESS, SERVICE_PORT], key.address)].concat()
}

impl Servers {
    /// `NotFound` if the kernel has no IPVS, or its module is not loaded.
    pub fn open() -> io::Result<Servers> {
        let (controller, get_family, id, name) = (0x10, 3, 1, 2);
        let mut servers = Servers { socket: Socket::open(SockProtocol::NetlinkGeneric)?, family: controller };
        let replies = servers.request(get_family, ACK, &[text(name, "IPVS")])?;
        let reply = replies.first().ok_or(io::ErrorKind::InvalidData)?;
        servers.family = u16::from_ne_bytes(array(find(body(reply), id)));
        Ok(servers)
    }

    fn request(&mut self, command: u8, flags: u16, attributes: &[Vec<u8>]) -> io::Result<Vec<Vec<u8>>> {
        self.socket.request(self.family, flags, &[vec![command, 1, 0, 0], attributes.concat()].concat())
    }

    /// Without those that match a packet mark.
    pub fn list(&mut self) -> io::Result<Vec<(ServerKey, Settings)>> {
        let parse = |reply: &Vec<u8>| {
            let field = |kind| find(find(body(reply), SERVICE), kind);
            let ipv4 = u16::from_ne_bytes(array(field(SERVICE_FAMILY))) == u16::from(netlink::family(true));
            let protocol = Protocol::from_number(u16::from_ne_bytes(array(field(SERVICE_PROTOCOL))))?;
            let port = u16::from_be_bytes(array(field(SERVICE_PORT)));
            let address = SocketAddr::new(netlink::address(ipv4, field(SERVICE_ADDRESS)), port);
            let is_persistent = u32::from_ne_bytes(array(field(SERVICE_FLAGS))) & PERSISTENT != 0;
            let settings = Settings {
                scheduler: String::from_utf8_lossy(field(SERVICE_SCHEDULER))
                    .trim_end_matches('\0')
                    .to_owned(),
                persistence: is_persistent.then(|| u32::from_ne_bytes(array(field(SERVICE_TIMEOUT)))),
            };
            Some((ServerKey { protocol, address }, settings))
        };
        Ok(self.request(GET_SERVICE, DUMP, &[])?.iter().filter_map(parse).collect())
    }

    /// Empty if the virtual server does not exist.
    pub fn real_servers(&mut self, key: ServerKey) -> io::Result<Vec<RealServer>> {
        let parse = |reply: &Vec<u8>| {
            let field = |kind| find(find(body(reply), DEST), kind);
            let is_zero = |kind| array(field(kind)) == [0; 4];
            let ip = netlink::address(key.address.is_ipv4(), field(DEST_ADDRESS));
            RealServer {
                address: SocketAddr::new(ip, u16::from_be_bytes(array(field(DEST_PORT)))),
                is_draining: is_zero(DEST_WEIGHT),
                has_connections: !is_zero(DEST_ACTIVE) || !is_zero(DEST_INACTIVE),
            }
        };
        Ok(self.request(GET_DEST, DUMP, &[nested(SERVICE, &[identity(key)])])?.iter().map(parse).collect())
    }

    /// Creates an object, or changes it if it exists.
    fn put(&mut self, [create, change]: [u8; 2], attributes: &[Vec<u8>]) -> io::Result<()> {
        match self.request(create, ACK, attributes) {
            Err(error) if error.raw_os_error() == Some(EEXIST) => {
                self.request(change, ACK, attributes).map(drop)
            }
            other => other.map(drop),
        }
    }

    pub fn put_server(
        &mut self,
        key: ServerKey,
        Settings { scheduler, persistence }: &Settings,
    ) -> io::Result<()> {
        let hashing = match scheduler.as_str() {
            "mh" => HASH_FALLBACK | HASH_PORT,
            "sh" => HASH_FALLBACK,
            _ => 0,
        };
        let flags = hashing | persistence.map_or(0, |_| PERSISTENT);
        let service = [
            identity(key),
            text(SERVICE_SCHEDULER, scheduler),
            attribute(SERVICE_FLAGS, &[flags.to_ne_bytes(), [0xff; 4]].concat()),
            number(SERVICE_TIMEOUT, persistence.unwrap_or(0)),
            number(SERVICE_NETMASK, if key.address.is_ipv4() { u32::MAX } else { 128 }),
        ];
        self.put([NEW_SERVICE, SET_SERVICE], &[nested(SERVICE, &service)]).map_err(|error| {
            match error.kind() {
                io::ErrorKind::NotFound => {
                    io::Error::other(format!("the kernel lacks the module ip_vs_{scheduler}"))
                }
                _ => error,
            }
        })
    }

    pub fn delete_server(&mut self, key: ServerKey) -> io::Result<()> {
        except(self.request(DEL_SERVICE, ACK, &[nested(SERVICE, &[identity(key)])]).map(drop), &[ESRCH])
    }

    /// With the weight 0, it keeps its connections and gets no new ones.
    pub fn put_real_server(&mut self, key: ServerKey, address: SocketAddr, weight: u32) -> io::Result<()> {
        let destination = [
            endpoint([DEST_ADDRESS, DEST_PORT], address),
            // NAT
            number(DEST_METHOD, 0),
            number(DEST_WEIGHT, weight),
            number(DEST_UPPER_THRESHOLD, 0),
            number(DEST_LOWER_THRESHOLD, 0),
        ];
        self.put([NEW_DEST, SET_DEST], &[nested(SERVICE, &[identity(key)]), nested(DEST, &destination)])
    }

    pub fn delete_real_server(&mut self, key: ServerKey, address: SocketAddr) -> io::Result<()> {
        let attributes = [
            nested(SERVICE, &[identity(key)]),
            nested(DEST, &[endpoint([DEST_ADDRESS, DEST_PORT], address)]),
        ];
        except(self.request(DEL_DEST, ACK, &attributes).map(drop), &[ESRCH, ENOENT])
    }

    /// Deletes the draining real servers that have no connection left, and returns the active ones.
    pub fn prune(&mut self, key: ServerKey) -> io::Result<BTreeSet<SocketAddr>> {
        let all = self.real_servers(key)?;
        for real in all.iter().filter(|real| real.is_draining && !real.has_connections) {
            self.delete_real_server(key, real.address)?;
        }
        Ok(all.iter().filter(|real| !real.is_draining).map(|real| real.address).collect())
    }

    /// Zero leaves a timeout unchanged.
    pub fn set_timeouts(&mut self, timeouts: [Duration; 3]) -> io::Result<()> {
        let seconds = timeouts.map(|timeout| u32::try_from(timeout.as_secs()).unwrap_or(u32::MAX));
        let attributes = Vec::from_iter((FIRST_TIMEOUT..).zip(seconds).map(|(kind, it)| number(kind, it)));
        self.request(SET_CONFIG, ACK, &attributes).map(drop)
    }
}
