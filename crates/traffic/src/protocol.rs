//! What the two processes say to each other.
//!
//! A root process configures only the process that it has started, which is of its own release. With those that it
//! finds running it uses [`Command::Ping`], [`Command::HandOver`], [`Command::Status`], their reports,
//! [`Report::AccessLog`] and [`DRAIN_SIGNAL`]. These must never change.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ingress::data_plane::FrontProxies;
use ingress::model::{ListenPort, PortProtocol};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// Makes a process close its ports, and exit when its connections have ended. Unlike a command, it reaches a
/// process that has hung and recovers.
pub const DRAIN_SIGNAL: Signal = Signal::SIGUSR1;

/// The key of the [`IngressSettings`] in [`Section::Ingress`].
pub const INGRESS_SETTINGS: &str = "settings";
/// The key in [`Section::Node`] of the addresses from which the Ingress connects to backends.
pub const SOURCE_ADDRESSES: &str = "source-addresses";

pub const SOCKET_EXTENSION: &str = "sock";

/// Where later root processes reach the process `pid`.
pub fn control_socket_path(run_directory: &Path, pid: u32) -> PathBuf {
    run_directory.join(format!("{pid}.{SOCKET_EXTENSION}"))
}

/// A part of the configuration, which has one publisher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Section {
    Dns,
    /// The same on all nodes that serve the Ingress.
    Ingress,
    /// What the Ingress needs to know of this node.
    Node,
}

/// New values by key. `None` removes the key.
pub type Changes = Vec<(String, Option<Arc<RawValue>>)>;

/// One element of [`Changes`].
///
/// # Panics
/// If `value` has a map whose keys JSON cannot express.
pub fn entry(key: impl Into<String>, value: Option<impl Serialize>) -> (String, Option<Arc<RawValue>>) {
    let encode =
        |value| serde_json::value::to_raw_value(&value).expect("the keys of a map are strings").into();
    (key.into(), value.map(encode))
}

/// A process reads them once, so a change needs a new one.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct IngressSettings {
    /// The port in redirects to HTTPS.
    pub https_port: u16,
    pub front_proxies: FrontProxies,
    pub hsts: bool,
    pub has_access_log: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Listener {
    Dns(SocketAddr),
    Ingress(SocketAddr, ListenPort),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SocketName {
    Udp(SocketAddr),
    Tcp(SocketAddr),
}

impl Listener {
    /// In the order in which they are sent.
    pub fn sockets(self) -> Vec<SocketName> {
        match self {
            Listener::Dns(address) => vec![SocketName::Udp(address), SocketName::Tcp(address)],
            Listener::Ingress(address, port) if port.protocol == PortProtocol::Udp => {
                vec![SocketName::Udp(address)]
            }
            Listener::Ingress(address, _) => vec![SocketName::Tcp(address)],
        }
    }
}

/// What a process has ports for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serving {
    pub dns: bool,
    /// Or a Gateway.
    pub ingress: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    /// Takes effect as a whole.
    Apply(Section, Changes),
    /// All listeners, with their sockets. The report is [`Report::Listening`].
    Listen(Vec<Listener>),
    Metrics,
    Ping,
    /// Asks for the sockets. The process goes on serving them.
    HandOver,
    /// From `corten status`, which gets no other report.
    Status,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Report {
    Listening,
    /// In Prometheus' text format.
    Metrics(String),
    Pong,
    /// With the sockets, of which a process that drains has none.
    Sockets,
    Status(Serving),
    /// Whole lines.
    AccessLog(String),
}
