//! What `CORTEN_ENVTEST` adds to the `kube-apiserver` of a test suite.
//!
//! Suites create Nodes and bind pods by hand, and no kubelet stands behind them. So nothing here writes a Node that is
//! not hollow, or deletes a pod because its node is silent or missing.

use std::sync::Arc;

use anyhow::Result;
use apiserver::server::{ApiServer, Config};
use components::apiserver::Companion;
use controllers::Config as ControllersConfig;
use futures::future::BoxFuture;
use hollow::node::SIMULATED_LABEL;
use tasks::Tasks;

use crate::{ControlPlane, Node, add_defaults, add_nodes, start_controllers};

const POD_CIDR: &str = "10.244.0.0/16";
const NODE_NAME: &str = "envtest";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Controllers,
    /// Also the scheduler and a hollow node.
    Simulated,
}

struct EnvtestCompanion(ControlPlane);

pub fn companion(mode: Mode) -> Result<Box<dyn Companion>> {
    let mut parts = ControlPlane::new(apimachinery::version::Release::BINARY, POD_CIDR, 1, &[], &[])?;
    let mut selection =
        vec!["*", "-node-ipam-controller", "-pod-garbage-collector-controller", "-ttl-controller"];
    if mode == Mode::Controllers {
        (parts.scheduler, parts.network) = (None, None);
        selection.extend(["-node-lifecycle-controller", "-taint-eviction-controller"]);
    }
    parts.controllers = ControllersConfig {
        controllers: selection.into_iter().map(String::from).collect(),
        monitored_nodes: format!("{SIMULATED_LABEL}=true"),
        ..parts.controllers
    };
    Ok(Box::new(EnvtestCompanion(parts)))
}

impl Companion for EnvtestCompanion {
    fn configure(&self, config: &mut Config) {
        self.0.confine(config);
    }

    fn start(mut self: Box<Self>, server: Arc<ApiServer>, tasks: Tasks) -> BoxFuture<'static, Result<()>> {
        // A suite gives its gates and its emulated version only to the API server.
        self.0.controllers.gates = server.gates.clone();
        self.0.scheduler.iter_mut().for_each(|scheduler| scheduler.gates = server.gates.clone());
        Box::pin(async move {
            let has_node = self.0.network.is_some();
            start_controllers(&server, self.0, &tasks)?;
            if has_node {
                add_defaults(&server).await?;
                add_nodes(&server, &[Node { name: NODE_NAME.into(), ..Node::default() }], false).await?;
            }
            Ok(())
        })
    }
}
