//! A cluster with real nodes in the cluster's process: its switch, its ports, its images and its machines' power.

mod snapshot;
mod startup;

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, bail, ensure};
use image_store::shared::ClusterImages;
use process::environment::own_program;
use serde_json::{Value, json};
use test_machine::relay::Relay;
use test_machine::{CgroupParent, Machine, Switch, Uplink};
use tokio_util::task::AbortOnDropHandle;

use super::node::{self, Node, Surroundings};
use super::{in_parallel, ports};
use crate::control::Request;
use crate::records::{NodeState, State, Stored as _};
use crate::spec::Protocol;
use crate::{Cluster, settings};

/// The names of the cluster's own images, in its `data`.
pub const IMAGES: &str = "images";
/// In the cluster's directory; it has the socket of its image service.
const IMAGE_SERVICE: &str = "run";
const API_PORT: u16 = 6443;

pub struct RealCluster {
    cluster: Cluster,
    nodes: Vec<Node>,
    around: Surroundings,
    cgroups: CgroupParent,
    switch: Switch,
    relay: Relay,
    _uplink: Option<Uplink>,
    /// Dropped before its runtime.
    images: Option<(ClusterImages, AbortOnDropHandle<()>)>,
    runtime: tokio::runtime::Runtime,
    state: Mutex<State>,
    /// What a server that starts must be told.
    chaos: Mutex<Option<Value>>,
    snapshotting: Mutex<()>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl RealCluster {
    /// Returns when the cluster is ready, with notices for the user. `is_root` is about the host.
    pub fn start(cluster: Cluster, from: Option<&Path>, is_root: bool) -> Result<(RealCluster, Vec<String>)> {
        let cgroups = CgroupParent::prepare(is_root)?;
        let (last, network) = (cluster.state(), &cluster.record.network);
        // A crash may have left cgroups in another place.
        for (parent, index) in
            last.cgroups.iter().flat_map(|it| (0..last.nodes.len()).map(move |index| (it, index)))
        {
            parent.machine(&cluster.record.cgroup(index)).remove()?;
        }
        let nodes = nodes_of(&cluster)?;
        let switch = Switch::new(&network.gateways())?;
        let relay = Relay::start(&switch)?;
        let mut state = publish_ports(&cluster, &nodes, &relay, &last)?;
        (state.nodes, state.cgroups) = (vec![NodeState::Stopped; nodes.len()], Some(cgroups.clone()));
        state.write(&cluster.directory)?;

        let uplink = Uplink::start(&switch, network.has_ipv6());
        let mut notices = Vec::new();
        let resolv_conf = match &uplink {
            Ok(_) => Uplink::resolv_conf(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default()),
            Err(error) => {
                notices.push(format!("warning: pods reach nothing outside the cluster: {error:#}"));
                // Nothing listens there, so a query fails at once.
                format!("nameserver {}\n", network.gateways()[0].addr())
            }
        };
        let names = nodes
            .iter()
            .flat_map(|node| node.addresses.iter().map(|it| format!("{it} {}\n", node.spec.name)));
        let around = Surroundings {
            program: own_program(),
            data: cluster.data(),
            shared_images: cluster.home.images(),
            image_service: cluster.directory.join(IMAGE_SERVICE),
            hosts: format!("127.0.0.1 localhost\n::1 localhost\n{}", String::from_iter(names)),
            resolv_conf,
            is_root,
        };
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let (state, chaos, _uplink) = (state.into(), Mutex::default(), uplink.ok());
        let mut real = RealCluster {
            cluster,
            nodes,
            around,
            cgroups,
            switch,
            relay,
            _uplink,
            images: None,
            runtime,
            state,
            chaos,
            snapshotting: Mutex::default(),
        };
        notices.extend(match from {
            Some(snapshot) => real.reset(snapshot)?,
            None => real.serve_images().and_then(|()| real.start_nodes())?,
        });
        Ok((real, notices))
    }

    fn serve_images(&mut self) -> Result<()> {
        std::fs::create_dir_all(&self.around.image_service)?;
        let socket = self.cluster.pinned().join(IMAGE_SERVICE).join(image_store::shared::SOCKET);
        let _ = std::fs::remove_file(&socket);
        self.images = Some(self.runtime.block_on(async {
            let images =
                ClusterImages::open(&self.around.shared_images, &self.around.data.join(IMAGES)).await?;
            let (own, listener) = (images.clone(), tokio::net::UnixListener::bind(socket)?);
            let service = tokio::spawn(async move {
                if let Err(error) = own.serve(listener).await {
                    tracing::error!("serving images: {error}");
                }
            });
            anyhow::Ok((images, AbortOnDropHandle::new(service)))
        })?);
        Ok(())
    }

    fn set_state(&self, index: usize, new: NodeState) -> Result<()> {
        for address in self.nodes[index].interface.addresses.iter().map(|it| it.addr()) {
            self.relay.set_reachable(address, new == NodeState::Running);
        }
        let mut state = lock(&self.state);
        state.nodes[index] = new;
        state.write(&self.cluster.directory)
    }

    /// Returns whether it was off.
    fn boot(&self, index: usize) -> Result<bool> {
        let node = &self.nodes[index];
        let mut slot = node.machine();
        if slot.is_some() {
            return Ok(false);
        }
        self.require_program()?;
        let cgroups = self.cgroups.machine(&self.cluster.record.cgroup(index));
        let machine = Machine::boot(&self.around.program, &node.prepare(&self.around)?, cgroups)?;
        self.switch.plug(machine.network(), &node.interface)?;
        *slot = Some(machine);
        self.set_state(index, NodeState::Running).map(|()| true)
    }

    fn cut_power(&self, index: usize) -> Result<()> {
        let node = &self.nodes[index];
        let mut slot = node.machine();
        // First, so that its peers get no goodbye from the kernel.
        self.switch.unplug(&node.interface)?;
        *slot = None;
        self.set_state(index, NodeState::Stopped)
    }

    fn set_connected(&self, index: usize, is_connected: bool) -> Result<()> {
        let node = &self.nodes[index];
        let slot = node.machine();
        ensure!(slot.is_some(), "{} is stopped", node.spec.name);
        self.switch.set_connected(&node.interface, is_connected)?;
        self.set_state(index, if is_connected { NodeState::Running } else { NodeState::Disconnected })
    }

    fn servers_in(&self, states: &[NodeState]) -> Vec<&Node> {
        let present = lock(&self.state).nodes.clone();
        let all = self.nodes.iter().zip(present);
        all.filter(|(node, state)| node.spec.is_server && states.contains(state))
            .map(|(node, _)| node)
            .collect()
    }

    fn send_chaos(&self, server: &Node, body: &Value) -> Result<()> {
        let arguments = ["kubectl", "replace", "--raw", "/corten/chaos", "-f", "-"];
        server.run_with(&arguments, None, &body.to_string()).map(drop)
    }

    fn resume_chaos(&self, node: &Node) -> Result<()> {
        let chaos = lock(&self.chaos).clone().filter(|_| node.spec.is_server);
        chaos.map_or(Ok(()), |body| self.send_chaos(node, &body))
    }

    fn set_chaos(&self, body: Value) -> Result<()> {
        let servers = self.servers_in(&[NodeState::Running, NodeState::Disconnected]);
        servers.into_iter().try_for_each(|server| self.send_chaos(server, &body))?;
        *lock(&self.chaos) = Some(body).filter(|body| *body != json!({}));
        Ok(())
    }

    /// It boots nodes and runs commands in them. An upgrade may have put the new version in another directory.
    fn require_program(&self) -> Result<()> {
        let (program, name) = (&self.around.program, self.cluster.name());
        ensure!(
            program.exists(),
            "{name} was started by {}, which is gone; run `corten cluster stop {name}` and `corten cluster start {name}`",
            program.display()
        );
        Ok(())
    }

    pub fn handle(&self, request: Request) -> Result<Value> {
        if matches!(request, Request::Snapshot(_) | Request::Chaos(_)) {
            self.require_program()?;
        }
        Ok(match request {
            Request::Ping => Value::Null,
            Request::Snapshot(directory) => json!(self.snapshot(&directory)?),
            Request::Load(archive, saved_as) => {
                let (images, _) =
                    self.images.as_ref().context("a reset has failed; reset the cluster again")?;
                json!(self.runtime.block_on(images.load_as(&archive, saved_as.as_deref()))?)
            }
            Request::SetPower { node, is_on: true } => json!(self.start_node(node)?),
            Request::SetPower { node, is_on: false } => self.cut_power(node).map(|()| json!([]))?,
            Request::StartNodes => {
                // Servers wait for each other.
                let notices: Vec<Vec<String>> =
                    in_parallel(0..self.nodes.len(), |node| self.start_node(node))?;
                json!(notices.concat())
            }
            Request::SetConnected { node, is_connected } => json!(self.set_connected(node, is_connected)?),
            Request::Entrance { node } => {
                let node = &self.nodes[node];
                json!(
                    node.machine()
                        .as_ref()
                        .with_context(|| format!("{} is stopped", node.spec.name))?
                        .entrance()
                )
            }
            Request::Chaos(body) => json!(self.set_chaos(body)?),
            Request::AdvanceClock(_) => {
                bail!("real nodes have the host's clock; only a simulated cluster's moves")
            }
            Request::Reset(_) => bail!("a reset needs the cluster to itself"),
        })
    }
}

fn nodes_of(cluster: &Cluster) -> Result<Vec<Node>> {
    let (spec, network) = (cluster.spec(), &cluster.record.network);
    let node = |(own, interface): (&crate::spec::NodeSpec, _)| {
        let addresses = network.node_ips(&interface);
        Ok(Node {
            configuration: serde_json::to_string_pretty(&settings::of_node(spec, own, &addresses))?,
            invocation: node::invocation(spec, vec!["corten".to_owned()]),
            spec: own.clone(),
            interface,
            addresses,
            machine: Mutex::default(),
        })
    };
    spec.nodes.iter().zip(network.interfaces()).map(node).collect()
}

/// Returns a state with the ports that were bound.
fn publish_ports(cluster: &Cluster, nodes: &[Node], relay: &Relay, last: &State) -> Result<State> {
    let spec = cluster.spec();
    let api = ports::bind(spec.api_address, spec.api_port, last.api_port, TcpListener::bind)?;
    let mut state = State { api_port: api.local_addr()?.port(), ..State::default() };
    let servers = nodes.iter().filter(|node| node.spec.is_server);
    relay.add_tcp(api, servers.map(|node| SocketAddr::new(node.addresses[0], API_PORT)).collect())?;
    for (node, port) in nodes.iter().flat_map(|node| node.spec.ports.iter().map(move |port| (node, *port))) {
        let last = last.ports.get(state.ports.len()).map_or(0, |port| port.host_port);
        let of_family = node.addresses.iter().find(|it| it.is_ipv4() == port.host_address.is_ipv4());
        let target = SocketAddr::new(*of_family.unwrap_or(&node.addresses[0]), port.node_port);
        let bound = match port.protocol {
            Protocol::Tcp => {
                let listener = ports::bind(port.host_address, port.host_port, last, TcpListener::bind)?;
                let bound = listener.local_addr()?;
                relay.add_tcp(listener, vec![target]).map(|()| bound)?
            }
            Protocol::Udp => {
                let socket = ports::bind(port.host_address, port.host_port, last, UdpSocket::bind)?;
                let bound = socket.local_addr()?;
                relay.add_udp(socket, target).map(|()| bound)?
            }
        };
        state.ports.push(crate::spec::PublishedPort { host_port: bound.port(), ..port });
    }
    Ok(state)
}
