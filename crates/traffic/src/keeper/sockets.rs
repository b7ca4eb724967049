//! Binds the listeners' sockets, and identifies those that another process hands over.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};

use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{self, AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, sockopt};

use crate::protocol::SocketName;

/// The address need not exist yet: after a boot, the pod bridge comes later.
pub fn bind(name: SocketName) -> io::Result<OwnedFd> {
    bind_with(name, false)
}

/// Other processes may still have `dead` open. Of two UDP sockets on one port, the newer gets the datagrams.
pub fn bind_in_place_of(dead: &OwnedFd, name: SocketName) -> io::Result<OwnedFd> {
    socket::setsockopt(dead, sockopt::ReuseAddr, &true)?;
    bind_with(name, true)
}

fn bind_with(name: SocketName, shares_port: bool) -> io::Result<OwnedFd> {
    let (address, kind) = match name {
        SocketName::Udp(address) => (address, SockType::Datagram),
        SocketName::Tcp(address) => (address, SockType::Stream),
    };
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let socket = socket::socket(family, kind, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None)?;
    socket::setsockopt(&socket, sockopt::IpFreebind, &true)?;
    // For UDP it would let two programs have the port.
    socket::setsockopt(&socket, sockopt::ReuseAddr, &(shares_port || kind == SockType::Stream))?;
    socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(address))?;
    match name {
        SocketName::Udp(_) => socket::setsockopt(&socket, sockopt::ReuseAddr, &false)?,
        SocketName::Tcp(_) => socket::listen(&socket, Backlog::MAXALLOWABLE)?,
    }
    Ok(socket)
}

/// Whether it has been shut down, or connected to one peer.
pub fn is_dead(socket: &OwnedFd) -> bool {
    let hangup = PollFd::new(socket.as_fd(), PollFlags::from_bits_retain(libc::POLLRDHUP));
    poll(&mut [hangup], PollTimeout::ZERO) == Ok(1)
        || socket::getpeername::<SockaddrStorage>(socket.as_raw_fd()).is_ok()
}

/// `None` for anything that [`bind`] cannot have returned.
pub fn name_of(socket: &OwnedFd) -> Option<SocketName> {
    let address = socket::getsockname::<SockaddrStorage>(socket.as_raw_fd()).ok()?;
    let v4 = address.as_sockaddr_in().map(|it| SocketAddr::from(*it));
    let address = v4.or_else(|| address.as_sockaddr_in6().map(|it| SocketAddr::from(*it)))?;
    match socket::getsockopt(socket, sockopt::SockType).ok()? {
        SockType::Datagram => Some(SocketName::Udp(address)),
        SockType::Stream if socket::getsockopt(socket, sockopt::AcceptConn).ok()? => {
            Some(SocketName::Tcp(address))
        }
        _ => None,
    }
}
