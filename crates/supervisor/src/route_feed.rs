//! Copies the Ingress's routing table from a server to the workers that have the label for it.
//!
//! The stream has one JSON list of changes per line. The first is the whole table, and an empty one is a heartbeat.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use apimachinery::clock::Entropy;
use apiserver::proxy::node_feed::{NodeFeed, PATH};
use bytes::Bytes;
use client::{Backoff, Client, Patch};
use futures::StreamExt as _;
use http_body_util::BodyExt as _;
use ingress::controller::PORTS_KEY;
use ingress::model::{ListenPort, TransportPort};
use machine::problems::{Problem, Problems};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use traffic::{Changes, Section, Traffic};

use crate::ingress_nodes::{IngressNodes, SERVING_ANNOTATION};

const HEARTBEAT: Duration = Duration::from_secs(5);
const MAX_SILENCE: Duration = Duration::from_secs(15);
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(2));
const PORT_RETRY: Duration = Duration::from_secs(3);
const ROUTES_SUBJECT: &str = "Ingress routes";
pub const PORTS_SUBJECT: &str = "Ingress ports";

/// A node's stream ends when it loses its label.
pub fn serve(traffic: Traffic, nodes: watch::Receiver<IngressNodes>) -> NodeFeed {
    NodeFeed(Arc::new(move |name| {
        nodes.borrow().get(name)?;
        let (traffic, mut nodes, name) = (traffic.clone(), nodes.clone(), name.to_owned());
        let lines =
            futures::stream::once(async move { traffic.subscribe(Section::Ingress).await }).flat_map(|all| {
                let first = all.take();
                let later = futures::stream::unfold(all, async |all| {
                    Some((timeout(HEARTBEAT, all.next()).await.unwrap_or_default(), all))
                });
                futures::stream::iter([first]).chain(later)
            });
        let lines =
            lines.map(|changes| Bytes::from(serde_json::to_string(&changes).unwrap_or_default() + "\n"));
        let is_revoked = async move { drop(nodes.wait_for(|all| !all.contains_key(&name)).await) };
        Some(lines.take_until(is_revoked).boxed())
    }))
}

/// A worker's copy.
#[derive(Clone)]
pub struct Follower {
    pub traffic: Traffic,
    pub client: Client,
    pub node_name: String,
    /// This machine's `--disable` beats the label.
    pub is_enabled: bool,
    pub bind_address: IpAddr,
    /// This machine's, which can be more than the server's.
    pub reserved_ports: BTreeMap<TransportPort, &'static str>,
    pub problems: Problems,
    pub entropy: Arc<dyn Entropy>,
}

impl Follower {
    /// `nodes` must have synced. Runs until it is dropped.
    pub async fn run(self, mut nodes: watch::Receiver<IngressNodes>) {
        let is_listed = |all: &IngressNodes| all.contains_key(&self.node_name);
        loop {
            if !self.is_enabled || !is_listed(&nodes.borrow()) {
                self.traffic.set_ingress_ports(self.bind_address, &[]);
                self.traffic.publish(Section::Ingress, true, Vec::new());
                [ROUTES_SUBJECT, PORTS_SUBJECT].into_iter().for_each(|subject| self.problems.clear(subject));
                drop(nodes.wait_for(is_listed).await);
            }
            let ((sender, ports), (is_serving, serving)) =
                (watch::channel(Vec::new()), watch::channel(false));
            if !self.is_enabled {
                is_serving.send_replace(false);
            }
            tokio::select! {
                () = async { drop(nodes.wait_for(|all| !is_listed(all)).await) } => {}
                () = self.keep_copying(&sender), if self.is_enabled => {}
                () = self.keep_ports_open(ports, &is_serving) => {}
                () = self.keep_annotation(serving) => {}
            }
        }
    }

    /// Writes each value that is sent to the Node, so that statuses list it only while it serves.
    async fn keep_annotation(&self, mut serving: watch::Receiver<bool>) {
        let mut written = None;
        while serving.changed().await.is_ok() {
            loop {
                let is_serving = *serving.borrow_and_update();
                if written == Some(is_serving) {
                    break;
                }
                let annotations = tree::json!({SERVING_ANNOTATION: is_serving.to_string()});
                let patch = Patch::Merge(tree::json!({"metadata": {"annotations": annotations}}));
                let write = self.client.patch::<api::core::v1::Node>("", &self.node_name, &patch);
                match timeout(MAX_SILENCE, write).await {
                    Ok(Ok(_)) => written = Some(is_serving),
                    _ => sleep(PORT_RETRY).await,
                }
            }
        }
    }

    async fn keep_copying(&self, ports: &watch::Sender<Vec<ListenPort>>) {
        let (mut backoff, mut failures) = (RECONNECT, 0);
        loop {
            let mut has_table = false;
            let Err(error) = self.copy(ports, &mut has_table).await;
            tracing::debug!("copying the Ingress's routes: {error:#}");
            failures = if has_table { 0 } else { failures + 1 };
            if has_table {
                backoff.reset();
            } else if failures == 10 {
                let message = format!("this node serves the routes that it last got: {error:#}");
                self.problems.report(&Problem::warning(
                    ROUTES_SUBJECT,
                    message,
                    "see `corten status` on a server",
                ));
            }
            sleep(backoff.next(&*self.entropy)).await;
        }
    }

    async fn copy(
        &self,
        ports: &watch::Sender<Vec<ListenPort>>,
        has_table: &mut bool,
    ) -> Result<std::convert::Infallible> {
        let response =
            timeout(MAX_SILENCE, self.client.raw(http::Request::get(PATH).body(Bytes::new())?)).await??;
        if !response.status().is_success() {
            bail!("the server has responded with {}", response.status());
        }
        let (mut body, mut line) = (response.into_body(), Vec::new());
        loop {
            let frame =
                timeout(MAX_SILENCE, body.frame()).await?.context("the server has ended the stream")?;
            let data = frame.map_err(anyhow::Error::from_boxed)?.into_data().unwrap_or_default();
            for piece in data.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(piece);
                if !line.ends_with(b"\n") {
                    continue;
                }
                let changes: Changes = serde_json::from_slice(&std::mem::take(&mut line))?;
                let listed =
                    changes.iter().find(|(key, _)| key == PORTS_KEY).and_then(|(_, value)| value.clone());
                let is_first = !std::mem::replace(has_table, true);
                self.traffic.publish(Section::Ingress, is_first, changes);
                if let Some(listed) = listed {
                    ports.send_replace(serde_json::from_str(listed.get())?);
                }
                if is_first {
                    self.problems.clear(ROUTES_SUBJECT);
                }
            }
        }
    }

    /// The saved ports stay open until a server has named its own.
    async fn keep_ports_open(
        &self,
        mut ports: watch::Receiver<Vec<ListenPort>>,
        is_serving: &watch::Sender<bool>,
    ) {
        let mut has_failed = false;
        loop {
            tokio::select! {
                _ = ports.changed() => {}
                () = sleep(PORT_RETRY), if has_failed => {}
            }
            let (free, mut failures) = without_reserved(&ports.borrow_and_update(), &self.reserved_ports);
            let of_binding = self.traffic.set_ingress_ports(self.bind_address, &free);
            has_failed = !of_binding.is_empty();
            failures.extend(of_binding.into_iter().map(|(port, error)| (port, error.to_string())));
            is_serving.send_replace(!failures.iter().any(|(port, _)| port.has_ingresses));
            match failures.first() {
                Some((port, error)) => {
                    let message = format!("port {} cannot be opened: {error}", port.transport_port());
                    let remedy =
                        format!("free it, or remove this node's label {}", network::policy::INGRESS_LABEL);
                    self.problems.report(&Problem::error(PORTS_SUBJECT, message, remedy));
                }
                None => self.problems.clear(PORTS_SUBJECT),
            }
        }
    }
}

/// The ports that may be opened, and the others with the reason. Pure.
fn without_reserved(
    ports: &[ListenPort],
    reserved: &BTreeMap<TransportPort, &str>,
) -> (Vec<ListenPort>, Vec<(ListenPort, String)>) {
    let owner = |port: &ListenPort| reserved.get(&port.transport_port());
    let taken = ports.iter().filter_map(|port| Some((*port, format!("{} has it", owner(port)?))));
    (ports.iter().copied().filter(|port| owner(port).is_none()).collect(), taken.collect())
}

#[cfg(test)]
mod tests {
    use ingress::model::PortProtocol;

    use super::*;

    #[test]
    fn a_worker_leaves_its_own_reserved_ports_closed() {
        let [tcp, udp] = [PortProtocol::Tcp, PortProtocol::Udp].map(|protocol| ListenPort {
            number: 53,
            protocol,
            has_ingresses: false,
        });
        let reserved = [(TransportPort::Udp(53), "the resolver")].into();
        assert_eq!(
            without_reserved(&[tcp, udp], &reserved),
            (vec![tcp], vec![(udp, "the resolver has it".to_owned())])
        );
    }
}
