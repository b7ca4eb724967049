//! A simulated cluster in the cluster's process.

use std::net::TcpListener;
use std::path::Path;

use anyhow::{Result, bail};
use pki::issue::CertKeyPair;
use serde_json::{Value, json};
use simulated_cluster::{Config, Node, SimulatedCluster};

use super::{NO_CONTAINERS, ports, write_kubeconfig};
use crate::control::Request;
use crate::records::{State, Stored as _};
use crate::{Cluster, settings};

pub struct Simulation {
    cluster: Cluster,
    port: u16,
    running: SimulatedCluster,
}

impl Simulation {
    pub fn start(cluster: Cluster, from: Option<&Path>) -> Result<Simulation> {
        let spec = cluster.spec();
        let listener =
            ports::bind(spec.api_address, spec.api_port, cluster.state().api_port, TcpListener::bind)?;
        let port = listener.local_addr()?.port();
        State { api_port: port, ..State::default() }.write(&cluster.directory)?;
        let [api_server_args, controller_args, scheduler_args] =
            settings::COMPONENT_ARGUMENTS.map(|key| settings::values(&spec.settings, key));
        let nodes = spec.nodes.iter().cloned();
        let config = Config {
            directory: cluster.data(),
            nodes: nodes
                .map(|node| Node { name: node.name, labels: node.labels, taints: node.taints })
                .collect(),
            pod_cidr: spec.pod_cidr.clone().unwrap_or_default(),
            service_cidr: spec.service_cidr.clone().unwrap_or_default(),
            api_server_args,
            controller_args,
            scheduler_args,
        };
        let simulation =
            Simulation { running: SimulatedCluster::start(config, listener, from)?, cluster, port };
        simulation.write_kubeconfig().map(|()| simulation)
    }

    fn write_kubeconfig(&self) -> Result<()> {
        let credentials = self.running.credentials();
        let pair = CertKeyPair { certificate: credentials.certificate, key: credentials.key };
        let source = kubeconfig::render::with_certificate(
            "source",
            "https://localhost",
            &credentials.ca,
            "admin",
            &pair,
        );
        write_kubeconfig(&self.cluster, self.port, source.as_bytes())
    }

    pub fn reset(&mut self, snapshot: &Path) -> Result<()> {
        self.running.reset(snapshot)?;
        self.write_kubeconfig()
    }

    pub fn handle(&self, request: Request) -> Result<Value> {
        let set_down =
            |node: usize, is_down| self.running.set_node_down(&self.cluster.spec().nodes[node].name, is_down);
        Ok(match request {
            Request::Ping => Value::Null,
            Request::Snapshot(directory) => json!(self.running.snapshot(&directory)?),
            Request::SetPower { node, is_on } => set_down(node, !is_on).map(|()| json!([]))?,
            Request::StartNodes => self.running.start_nodes().map(|()| json!([]))?,
            Request::SetConnected { node, is_connected } => json!(set_down(node, !is_connected)?),
            Request::AdvanceClock(by) => json!(self.running.advance_clock(by)?),
            Request::Chaos(body) => json!(self.running.set_chaos(&body)?),
            Request::Load(..) | Request::Entrance { .. } => bail!(NO_CONTAINERS),
            Request::Reset(_) => bail!("a reset needs the cluster to itself"),
        })
    }
}
