//! Blocking netlink requests, with just enough encoding for IPVS, ipsets and a dummy interface.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

pub use linux::netlink::attribute;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};

pub const ACK: u16 = 0x4;
pub const DUMP: u16 = 0x300;
pub const CREATE: u16 = 0x400;
const REQUEST: u16 = 0x1;
const HEADER_LENGTH: usize = 16;
const ERROR: u16 = 2;
const DONE: u16 = 3;
const NESTED: u16 = 0x8000;
/// Marks an attribute whose value is big-endian.
pub const NETWORK_ORDER: u16 = 0x4000;

/// It belongs to the network namespace of the thread that opens it.
pub struct Socket {
    fd: OwnedFd,
    buffer: Vec<u8>,
}

impl Socket {
    pub fn open(protocol: SockProtocol) -> io::Result<Socket> {
        let fd = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
        Ok(Socket { fd, buffer: vec![0; 64 << 10] })
    }

    /// Returns the payloads of the replies. `flags` must have [`ACK`] or [`DUMP`].
    pub fn request(&mut self, kind: u16, flags: u16, payload: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let length = (HEADER_LENGTH + payload.len()) as u32;
        let header =
            [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &(flags | REQUEST).to_ne_bytes(), &[0; 8]];
        send(self.fd.as_raw_fd(), &[&header.concat(), payload].concat(), MsgFlags::empty())?;
        let mut replies = Vec::new();
        loop {
            let length = recv(self.fd.as_raw_fd(), &mut self.buffer, MsgFlags::empty())?;
            let mut rest = &self.buffer[..length];
            while !rest.is_empty() {
                let length = u32::from_ne_bytes(array(rest)) as usize;
                let body = rest.get(HEADER_LENGTH..length).ok_or(io::ErrorKind::InvalidData)?;
                match (u16::from_ne_bytes(array(&rest[4..])), i32::from_ne_bytes(array(body))) {
                    (ERROR | DONE, 0..) => return Ok(replies),
                    (ERROR | DONE, code) => return Err(io::Error::from_raw_os_error(-code)),
                    _ => replies.push(body.to_vec()),
                }
                rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
            }
        }
    }
}

/// The first bytes, or zeros if there are too few.
pub fn array<const N: usize>(bytes: &[u8]) -> [u8; N] {
    bytes.first_chunk().copied().unwrap_or([0; N])
}

pub fn nested(kind: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NESTED, &attributes.concat())
}

pub fn text(kind: u16, value: &str) -> Vec<u8> {
    attribute(kind, &[value.as_bytes(), &[0]].concat())
}

/// The kinds and values of a list of attributes.
pub fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(array(bytes)));
        let (value, kind) = (bytes.get(4..length)?, u16::from_ne_bytes(array(&bytes[2..])));
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind & !(NESTED | NETWORK_ORDER), value))
    })
}

/// An attribute's value; empty if it is missing.
pub fn find(bytes: &[u8], kind: u16) -> &[u8] {
    attributes(bytes).find(|found| found.0 == kind).map_or(&[], |found| found.1)
}

/// The attributes of a generic netlink or netfilter message, whose header has four bytes.
pub fn body(reply: &[u8]) -> &[u8] {
    reply.get(4..).unwrap_or_default()
}

pub fn family(ipv4: bool) -> u8 {
    (if ipv4 { AddressFamily::Inet } else { AddressFamily::Inet6 }) as u8
}

pub fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

pub fn address(ipv4: bool, bytes: &[u8]) -> IpAddr {
    if ipv4 { array::<4>(bytes).into() } else { array::<16>(bytes).into() }
}

/// Treats these errors as success.
pub fn except<T: Default>(result: io::Result<T>, codes: &[i32]) -> io::Result<T> {
    match result {
        Err(error) if error.raw_os_error().is_some_and(|code| codes.contains(&code)) => Ok(T::default()),
        other => other,
    }
}
