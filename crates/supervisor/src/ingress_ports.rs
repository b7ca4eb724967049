//! Opens the Ingress's ports on a worker, and annotates its Node with whether they are open.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::Node;
use apimachinery::clock::Entropy;
use client::{Client, Patch, SharedInformers};
use ingress::controller::{DivertedPorts, TakenPorts, open_free_ports};
use ingress::model::ListenPort;
use settings::problems::{Problem, Problems};
use tasks::Tasks;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use traffic::Traffic;

use crate::ingress_nodes::{IngressNode, IngressNodes, SERVING_ANNOTATION};

const RETRY: Duration = Duration::from_secs(3);
const API_TIMEOUT: Duration = Duration::from_secs(15);
pub const SUBJECT: &str = "Ingress ports";

#[derive(Clone)]
pub struct WorkerPorts {
    pub traffic: Traffic,
    pub client: Client,
    /// The caller starts them.
    pub informers: SharedInformers,
    pub node_name: String,
    pub bind_address: IpAddr,
    /// This machine's, which can be more than the server's.
    pub reserved_ports: TakenPorts,
    pub problems: Problems,
    pub entropy: Arc<dyn Entropy>,
}

impl WorkerPorts {
    pub fn close(&self) {
        self.traffic.set_ingress_ports(self.bind_address, &[]);
        self.problems.clear(SUBJECT);
    }

    /// The saved ports stay open until `desired` changes. Runs until it is dropped.
    pub async fn run(
        &self,
        mut desired: watch::Receiver<Vec<ListenPort>>,
        mut nodes: watch::Receiver<IngressNodes>,
        tasks: &Tasks,
    ) {
        let ((tasks, _stop), wake) = (tasks.scoped(), Arc::new(Notify::new()));
        let (client, services, entropy) = (self.client.clone(), self.informers.get(), self.entropy.clone());
        let diverted =
            DivertedPorts::start(client, &self.node_name, &services, entropy, wake.clone(), &tasks);
        let (is_serving, serving) = watch::channel(false);
        let keep_open = async {
            let _ = desired.changed().await;
            loop {
                let addresses = nodes.borrow_and_update().get(&self.node_name).map(IngressNode::addresses);
                let ports = desired.borrow_and_update().clone();
                let failures = self.open(&ports, &diverted.of(&addresses.unwrap_or_default(), &ports));
                is_serving.send_replace(!failures.iter().any(|(port, _)| port.has_ingresses));
                tokio::select! {
                    Ok(()) = desired.changed() => {}
                    Ok(()) = nodes.changed() => {}
                    () = wake.notified() => {}
                    () = sleep(RETRY), if !failures.is_empty() => {}
                }
            }
        };
        tokio::select! {
            () = keep_open => {}
            () = self.keep_annotation(serving) => {}
        }
    }

    /// Reports and returns the ports that stay closed.
    fn open(&self, desired: &[ListenPort], diverted: &TakenPorts) -> Vec<(ListenPort, String)> {
        let open = |free: &[ListenPort]| self.traffic.set_ingress_ports(self.bind_address, free);
        let failures = open_free_ports(desired, [&self.reserved_ports, diverted], open);
        match failures.first() {
            Some((port, cause)) => {
                let message = format!("port {} cannot be opened: {cause}", port.transport_port());
                let remedy =
                    format!("free it, or remove this node's label {}", network::policy::INGRESS_LABEL);
                self.problems.report(&Problem::error(SUBJECT, message, remedy));
            }
            None => self.problems.clear(SUBJECT),
        }
        failures
    }

    /// Writes each value that is sent to the Node, so that statuses list it only while it serves.
    async fn keep_annotation(&self, mut serving: watch::Receiver<bool>) {
        let mut written = None;
        while serving.changed().await.is_ok() {
            let is_serving = *serving.borrow_and_update();
            if written != Some(is_serving) {
                self.annotate(is_serving).await;
                written = Some(is_serving);
            }
        }
    }

    /// Tries until it succeeds.
    pub async fn annotate(&self, is_serving: bool) {
        let annotations = tree::json!({SERVING_ANNOTATION: is_serving.to_string()});
        let patch = Patch::Merge(tree::json!({"metadata": {"annotations": annotations}}));
        let write = || timeout(API_TIMEOUT, self.client.patch::<Node>("", &self.node_name, &patch));
        while !matches!(write().await, Ok(Ok(_))) {
            sleep(RETRY).await;
        }
    }
}
