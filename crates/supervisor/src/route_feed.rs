//! Copies the Ingress's routing table from a server to the workers that have the label for it.
//!
//! The stream has one JSON list of changes per line. The first is the whole table, and an empty one is a heartbeat.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use apimachinery::clock::Entropy;
use apiserver::proxy::node_feed::{NodeFeed, PATH};
use bytes::Bytes;
use client::{Backoff, Client};
use futures::StreamExt as _;
use http_body_util::BodyExt as _;
use ingress::controller::PORTS_KEY;
use ingress::model::ListenPort;
use settings::problems::{Problem, Problems};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use traffic::{Changes, Section, Traffic};

use crate::ingress_nodes::IngressNodes;

const HEARTBEAT: Duration = Duration::from_secs(5);
const MAX_SILENCE: Duration = Duration::from_secs(15);
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(2));
const ROUTES_SUBJECT: &str = "Ingress routes";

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
    pub problems: Problems,
    pub entropy: Arc<dyn Entropy>,
}

impl Follower {
    /// Drops the table, with its keys.
    pub fn clear(&self) {
        self.traffic.publish(Section::Ingress, true, Vec::new());
        self.problems.clear(ROUTES_SUBJECT);
    }

    /// Sends the table's ports to `ports`. Runs until it is dropped.
    pub async fn run(&self, ports: &watch::Sender<Vec<ListenPort>>) {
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
}
