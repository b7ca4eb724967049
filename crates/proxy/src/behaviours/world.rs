//! A node in a network namespace, with pods, a pod of another node and an outside client around it.

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use linux::netns::Namespace;
use linux::sysctl;
use nix::sys::socket::{self, AddressFamily, Backlog, SockFlag, SockProtocol, SockType, SockaddrStorage};

use crate::Protocol;

/// `A`, `B` and `Client` are pods on the node's bridge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    Node,
    A,
    B,
    Client,
    Remote,
    Outside,
}

/// The same address in either family: `10.X.Y.Z` is `fd00:X:Y::Z`.
pub fn address(ipv4: bool, [x, y, z]: [u8; 3]) -> IpAddr {
    if ipv4 { [10, x, y, z].into() } else { [0xfd00, x.into(), y.into(), 0, 0, 0, 0, z.into()].into() }
}

/// The CIDR of the addresses that begin with the first one or two of these numbers.
pub fn cidr(ipv4: bool, numbers: [u8; 3], fixed: u8) -> linux::netlink::IpNet {
    linux::netlink::IpNet::new_assert(address(ipv4, numbers), (fixed + 1) * if ipv4 { 8 } else { 16 })
}

impl Host {
    const ALL: [Host; 6] = [Host::Node, Host::A, Host::B, Host::Client, Host::Remote, Host::Outside];

    fn numbers(self) -> [u8; 3] {
        [[1, 0, 1], [244, 3, 2], [244, 3, 3], [244, 3, 4], [244, 4, 2], [1, 0, 2]][self as usize]
    }

    pub fn address(self, ipv4: bool) -> IpAddr {
        address(ipv4, self.numbers())
    }
}

#[derive(Clone)]
pub struct World(Arc<[Namespace; 6]>);

impl World {
    /// Every host answers on port 8080 with its name and the client's address.
    pub fn new(protocols: &[Protocol]) -> World {
        let world = World(Arc::new(Host::ALL.map(|_| Namespace::new().unwrap())));
        let addresses = |numbers, link: &str| {
            // Without `nodad`, an IPv6 address is tentative for a moment, and cannot be bound.
            let add = |ipv4, flags| format!("address add {} dev {link}{flags}\n", cidr(ipv4, numbers, 2));
            format!("{}{}link set {link} up\n", add(true, ""), add(false, " nodad"))
        };
        let mut node = format!(
            "link set lo up\nlink add crt0 type bridge mcast_snooping 0\n{}",
            addresses([244, 3, 1], "crt0")
        );
        node += "link set crt0 address 02:00:00:00:00:01\n";
        for host in Host::ALL {
            world.set(host, &["ipv6/conf/default/accept_dad=0", "ipv6/conf/all/accept_dad=0"]);
        }
        for &host in &Host::ALL[1..] {
            let ([x, y, _], link) = (host.numbers(), format!("to{host:?}"));
            let namespace = format!("/proc/{}/fd/{}", std::process::id(), world.namespace(host).as_raw_fd());
            node += &format!("link add {link} type veth peer name eth0 netns {namespace}\n");
            node += &match host {
                Host::Remote | Host::Outside => addresses([x, y, 1], &link),
                _ => {
                    format!("link set {link} master crt0 up\nlink set {link} type bridge_slave hairpin on\n")
                }
            };
        }
        let default_routes = |via| {
            [true, false].map(|ipv4| format!("route add default via {}\n", address(ipv4, via))).concat()
        };
        world.run(Host::Node, "ip -batch -", &(node + &default_routes(Host::Outside.numbers())));
        world.set(
            Host::Node,
            &[
                "ipv4/ip_forward=1",
                "ipv6/conf/all/forwarding=1",
                "ipv4/icmp_ratelimit=0",
                "ipv6/icmp/ratelimit=0",
            ],
        );
        world.set(Host::Node, &["bridge/bridge-nf-call-iptables=1", "bridge/bridge-nf-call-ip6tables=1"]);
        for &host in &Host::ALL[1..] {
            let numbers @ [x, y, _] = host.numbers();
            world.run(
                host,
                "ip -batch -",
                &format!("link set lo up\n{}{}", addresses(numbers, "eth0"), default_routes([x, y, 1])),
            );
        }
        for host in Host::ALL {
            for (protocol, ipv4) in protocols.iter().flat_map(|it| [(*it, true), (*it, false)]) {
                world
                    .namespace(host)
                    .run(|| serve(host, protocol, (host.address(ipv4), 8080).into()))
                    .unwrap();
            }
        }
        world
    }

    pub fn namespace(&self, host: Host) -> &Namespace {
        &self.0[host as usize]
    }

    fn set(&self, host: Host, settings: &[&str]) {
        for (name, value) in settings.iter().filter_map(|setting| setting.split_once('=')) {
            self.namespace(host).run(|| sysctl::ensure(&format!("net/{name}"), value).unwrap()).unwrap();
        }
    }

    /// Runs a shell command that must succeed, and returns its output.
    pub fn run(&self, host: Host, command: &str, input: &str) -> String {
        let work = || {
            let mut shell = Command::new("sh");
            shell.args(["-ec", &format!("PATH=$PATH:/usr/sbin; {command}")]);
            let mut child = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
            child.wait_with_output().unwrap()
        };
        let output = self.namespace(host).run(work).unwrap();
        assert!(output.status.success(), "{command}: {input}");
        String::from_utf8(output.stdout).unwrap()
    }
}

fn spawn(work: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().spawn(work).unwrap();
}

fn bound_socket(protocol: Protocol, at: SocketAddr) -> io::Result<OwnedFd> {
    let family = if at.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let kind = if protocol == Protocol::Udp { SockType::Datagram } else { SockType::Stream };
    let protocol = (protocol == Protocol::Sctp).then_some(SockProtocol::Sctp);
    let fd = socket::socket(family, kind, SockFlag::SOCK_CLOEXEC, protocol)?;
    socket::bind(fd.as_raw_fd(), &SockaddrStorage::from(at))?;
    Ok(fd)
}

pub fn has_sctp() -> bool {
    bound_socket(Protocol::Sctp, ([127, 0, 0, 1], 0).into()).is_ok()
}

fn serve(host: Host, protocol: Protocol, at: SocketAddr) {
    let (fd, reply) = (bound_socket(protocol, at).unwrap(), move |from: SocketAddr| {
        format!("{} {}", host as usize, from.ip())
    });
    if protocol == Protocol::Udp {
        let socket = UdpSocket::from(fd);
        return spawn(move || {
            while let Ok((_, from)) = socket.recv_from(&mut [0]) {
                let _ = socket.send_to(reply(from).as_bytes(), from);
            }
        });
    }
    socket::listen(&fd, Backlog::MAXCONN).unwrap();
    let listener = TcpListener::from(fd);
    spawn(move || {
        while let Ok((mut stream, from)) = listener.accept() {
            spawn(move || {
                while matches!(stream.read(&mut [0]), Ok(1))
                    && stream.write_all(reply(from).as_bytes()).is_ok()
                {}
            });
        }
    });
}

/// A connected socket of any protocol.
pub struct Connection(TcpStream);

impl Connection {
    /// Call it in the namespace of `from`. No two connections have the same source port, so none inherits an earlier
    /// one's translation.
    pub fn open(from: Host, protocol: Protocol, to: SocketAddr, timeout: Duration) -> io::Result<Connection> {
        static PORTS: AtomicU16 = AtomicU16::new(0);
        let source = match from {
            Host::Node if to.is_ipv4() => [0u8; 4].into(),
            Host::Node => [0u8; 16].into(),
            _ => from.address(to.is_ipv4()),
        };
        let port = 10_000 + PORTS.fetch_add(1, Ordering::Relaxed) % 20_000;
        let stream = TcpStream::from(bound_socket(protocol, SocketAddr::new(source, port))?);
        stream.set_write_timeout(Some(timeout))?;
        stream.set_read_timeout(Some(timeout))?;
        match socket::connect(stream.as_raw_fd(), &SockaddrStorage::from(to)) {
            Err(nix::Error::EINPROGRESS) => Err(io::ErrorKind::WouldBlock.into()),
            connected => Ok(connected.map(|()| Connection(stream))?),
        }
    }

    /// The host that answers, and the source address that it sees.
    pub fn ask(&mut self) -> io::Result<(Host, IpAddr)> {
        let mut reply = [0; 64];
        self.0.write_all(b"?")?;
        let length = self.0.read(&mut reply)?;
        let reply = String::from_utf8_lossy(&reply[..length]);
        let (host, source) = reply.split_once(' ').ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok((Host::ALL[host.parse::<usize>().unwrap()], source.parse().unwrap()))
    }
}
