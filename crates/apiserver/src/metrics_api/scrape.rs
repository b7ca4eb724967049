//! Scrapes kubelets on demand, at most once every 15 seconds each, and for the recording of usage.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, MutexGuard, PoisonError},
    time::Duration,
};

use apimachinery::status::Status;
use bytes::Bytes;
use futures::{FutureExt as _, future::join_all};
use http::{Request, header};
use ordered::CollectOrdered;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tree::{List, Value};

use super::{GROUP, Selection, objects};
use crate::body::body;
use crate::connection::Address;
use crate::proxy::{Backend, Route, location};
use crate::response;
use crate::state::{
    ApiServer,
    kubelet_stats::{ScrapeCache, ScrapeResult, Scrapes, Summary},
};

/// How long a result is cached, including a failure.
const CACHE_TTL: Duration = Duration::from_secs(15);
/// Timeout for one scrape.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(10);
/// How many kubelets are scraped concurrently.
const MAX_CONCURRENT_SCRAPES: usize = 32;
const MAX_RESPONSE_BYTES: usize = 16 << 20;
const PATH: &str = "/stats/summary?only_cpu_and_memory=true";

fn lock(last: &ScrapeCache) -> MutexGuard<'_, BTreeMap<String, ScrapeResult>> {
    last.lock().unwrap_or_else(PoisonError::into_inner)
}

/// NodeMetrics of these nodes, or of one.
pub(super) async fn nodes(
    server: &ApiServer,
    selection: &Selection,
    named: Option<&str>,
) -> Result<List, Status> {
    let all = stored(server, "nodes", "", named)?;
    if named.is_none() {
        let names: BTreeSet<&str> =
            all.iter().filter_map(|node| node["metadata"]["name"].as_str()).collect_set();
        lock(&server.scrapes.last).retain(|name, _| names.contains(name.as_str()));
    }
    let chosen: List = all.into_iter().filter(|node| selection.takes(node)).collect();
    let summaries = summaries(server, &chosen).await;
    let now = apimachinery::time::format(server.clock.now());
    let each = chosen.iter().zip(summaries);
    Ok(each.filter_map(|(node, summary)| objects::node(node, &*summary?, &now)).collect())
}

/// PodMetrics of these running pods, or of one.
pub(super) async fn pods(
    server: &ApiServer,
    selection: &Selection,
    namespace: &str,
    named: Option<&str>,
) -> Result<List, Status> {
    let mut chosen = stored(server, "pods", namespace, named)?;
    chosen.retain(|pod| pod["status"]["phase"] == "Running" && selection.takes(pod));
    let names: BTreeSet<&str> =
        chosen.iter().map(location::node_of).filter(|name| !name.is_empty()).collect_set();
    let mut nodes = Vec::new();
    for name in names {
        nodes.extend(stored(server, "nodes", "", Some(name)).unwrap_or_default());
    }
    let summaries = summaries(server, &nodes).await;
    let by_node: BTreeMap<&str, Arc<Summary>> = nodes
        .iter()
        .zip(summaries)
        .filter_map(|(node, summary)| Some((node["metadata"]["name"].as_str()?, summary?)))
        .collect_map();
    let now = apimachinery::time::format(server.clock.now());
    let of = |pod: &Value| objects::pod(pod, by_node.get(location::node_of(pod))?, &now);
    Ok(chosen.iter().filter_map(of).collect())
}

fn stored(server: &ApiServer, plural: &str, namespace: &str, named: Option<&str>) -> Result<List, Status> {
    let resource = api::resource("", "v1", plural).ok_or_else(|| Status::not_found(GROUP, plural, ""))?;
    let Some(name) = named else { return Ok(server.storage.read_all(resource, namespace)) };
    let found = server.storage.read(resource, namespace, name)?;
    Ok(vec![found.ok_or_else(|| Status::not_found("", plural, name))?].into())
}

/// The summaries of these nodes, in order; `None` where the scrape failed.
async fn summaries(server: &ApiServer, nodes: &[Value]) -> Vec<Option<Arc<Summary>>> {
    let mut found = Vec::with_capacity(nodes.len());
    for some in nodes.chunks(MAX_CONCURRENT_SCRAPES) {
        found.extend(join_all(some.iter().map(|node| summary(server, node).boxed())).await);
    }
    found
}

async fn summary(server: &ApiServer, node: &Value) -> Option<Arc<Summary>> {
    let name = node["metadata"]["name"].as_str().unwrap_or_default();
    let Scrapes { last, flights } = &server.scrapes;
    if let Some(scraped) = lock(last).get(name).filter(|scraped| scraped.at.elapsed() < CACHE_TTL) {
        return scraped.summary.clone();
    }
    let settings = &server.settings;
    let at = location::of_node(node, &settings.kubelet_address_types, settings.kubelet_port);
    let scrape = scrape(last.clone(), name.to_owned(), server.kubelet_of(node), at);
    flights.share(name.to_owned(), scrape).await
}

/// Scrapes a node's kubelet, and caches the result.
async fn scrape(
    last: Arc<ScrapeCache>,
    name: String,
    kubelets: Backend,
    at: Result<(String, u16), Status>,
) -> Option<Arc<Summary>> {
    let result = timeout(SCRAPE_TIMEOUT, ask(&kubelets, at)).await;
    let summary = match result.unwrap_or_else(|_| Err("the request timed out".into())) {
        Ok(summary) => Some(Arc::new(summary)),
        Err(why) => {
            tracing::warn!(node = name.as_str(), %why, "failed to scrape resource metrics from a kubelet");
            None
        }
    };
    lock(&last).insert(name, ScrapeResult { at: Instant::now(), summary: summary.clone() });
    summary
}

impl ApiServer {
    /// Records usage until `shutdown`, if that is configured. It blocks on the disk, so give it a thread. `report` is
    /// called when saving fails, and with `None` when it works again.
    pub async fn record_usage(&self, shutdown: &CancellationToken, report: &dyn Fn(Option<&usage::Error>)) {
        let fetch = |node: &Value| {
            let at =
                location::of_node(node, &self.settings.kubelet_address_types, self.settings.kubelet_port);
            let kubelet = self.kubelet_of(node);
            async move { get(&kubelet, at, usage::SUMMARY_PATH).await }.boxed()
        };
        if let Some(usage) = &self.usage {
            usage.run(&fetch, shutdown, report).await;
        }
    }
}

async fn ask(kubelets: &Backend, at: Result<(String, u16), Status>) -> Result<Summary, String> {
    serde_json::from_slice(&get(kubelets, at, PATH).await?).map_err(|e| e.to_string())
}

async fn get(kubelets: &Backend, at: Result<(String, u16), Status>, path: &str) -> Result<Bytes, String> {
    let (host, port) = at.map_err(|status| status.message)?;
    let route = Route { to: Address { host, port }, path_and_query: path.into() };
    let request = Request::get(path).header(header::ACCEPT, "application/json").body(body(Bytes::new()));
    let request = request.map_err(|e| e.to_string())?;
    let response = kubelets.forward(&route, request).await.map_err(|status| status.message)?;
    let code = response.status();
    let text =
        response::read(response.into_body(), MAX_RESPONSE_BYTES).await.map_err(|status| status.message)?;
    if !code.is_success() {
        return Err(format!("{code}: {}", String::from_utf8_lossy(&text).trim()));
    }
    Ok(text)
}
