//! The health and metrics endpoints of the Service proxy.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use apimachinery::clock::Clock;
use component_base::endpoints::{self, Handler, Reply};
use jiff::Timestamp;
use proxy::{Handle, Health};
use tasks::{Registry, Tasks};
use tree::{Value, json};

/// The default address at which load balancers check this node.
pub const HEALTH: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 10256);
pub const METRICS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 10249);

/// Go's zero `time.Time`.
const NEVER: &str = "0001-01-01T00:00:00Z";

pub(crate) fn health_handler(proxy: Handle, clock: Arc<dyn Clock>) -> Handler {
    Arc::new(move |path: &str| {
        let (well, body) = report(path, proxy.health(), clock.now())?;
        Some(Reply::json(well, body))
    })
}

/// The metrics of the proxy, its API client and its process.
#[derive(Clone, Default)]
pub struct ProxyMetrics {
    pub proxy: Handle,
    pub client: Option<client::Metrics>,
}

impl ProxyMetrics {
    pub fn page(&self) -> String {
        let mut page = self.proxy.metrics();
        page.extend(self.client.as_ref().map(crate::client_metrics::requests));
        exposition::process::write(&mut page);
        page
    }
}

pub(crate) fn metrics_handler(metrics: ProxyMetrics, tasks: Registry) -> Handler {
    Arc::new(move |path: &str| match path {
        "/healthz" => Some(Reply::health(&tasks)),
        "/proxyMode" => Some(Reply::text(metrics.proxy.mode().name())),
        "/metrics" => {
            let mut text = metrics.page();
            tasks.write_metrics(&mut text);
            Some(Reply::metrics(text))
        }
        _ => None,
    })
}

/// For `up` and `join`: with several clusters on a machine, only the first gets the default ports. Returns
/// the bind error, if any, of each of the two addresses.
pub async fn start_where_free(
    [health_at, metrics_at]: [SocketAddr; 2],
    metrics: ProxyMetrics,
    clock: Arc<dyn Clock>,
    tasks: &Tasks,
) -> Vec<Option<anyhow::Error>> {
    let ports = [
        ("health", health_at, health_handler(metrics.proxy.clone(), clock)),
        ("metrics", metrics_at, metrics_handler(metrics, tasks.registry().clone())),
    ];
    let mut errors = Vec::new();
    for (what, address, pages) in ports {
        let started = endpoints::start_plain(address, pages, tasks).await.map_err(anyhow::Error::from);
        errors.push(
            started
                .inspect_err(|error| tracing::info!("the proxy runs without its {what} port: {error:#}"))
                .err(),
        );
    }
    errors
}

/// Whether the check passes, and the response body. `/livez` ignores the node's state: deleting a node is no
/// reason to restart its proxy.
fn report(path: &str, health: Health, now: Timestamp) -> Option<(bool, Value)> {
    let healthy = health.healthy;
    let (well, mut body) = match path {
        "/healthz" => (healthy && health.node_eligible, json!({"nodeEligible": health.node_eligible})),
        "/livez" => (healthy, json!({})),
        _ => return None,
    };
    let synced = health.since_sync.and_then(|ago| now.checked_sub(ago).ok());
    // Upstream's clients treat a recent time as a sign of health, even if there was nothing to sync.
    let updated = if well { Some(now) } else { synced };
    body["lastUpdated"] = json!(updated.map_or_else(|| NEVER.to_owned(), |at| at.to_string()));
    body["currentTime"] = json!(now.to_string());
    body["healthy"] = json!(healthy);
    if let Some(synced) = synced {
        body["status"] = json!({"IPv4": {"lastUpdated": synced.to_string(), "healthy": healthy}});
    }
    Some((well, body))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use process::world::World;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::proxy::health_check_ports::tests::ask;

    #[tokio::test]
    async fn a_port_that_is_taken_does_not_keep_the_other_shut() {
        let taken = TcpListener::bind("127.0.2.49:0").await.unwrap();
        let health_at = taken.local_addr().unwrap();
        let free = SocketAddr::from(([127, 0, 2, 50], health_at.port()));
        let tasks = Tasks::default();
        start_where_free([health_at, free], ProxyMetrics::default(), World::real().clock, &tasks).await;
        let response = ask(TcpStream::connect(free).await.unwrap(), "GET /proxyMode").await.unwrap();
        assert!(response.ends_with("nftables"), "{response}");
    }

    #[test]
    fn a_node_that_goes_fails_healthz_but_not_livez() {
        let (then, now) = ("2026-01-01T00:00:00Z", "2026-01-01T00:01:00Z");
        let of = |path: &str, healthy: bool, node_eligible: bool| {
            let health = Health { healthy, since_sync: Some(Duration::from_secs(60)), node_eligible };
            report(path, health, now.parse().unwrap())
        };
        let status = || json!({"IPv4": {"lastUpdated": then, "healthy": true}});
        let going = json!({"lastUpdated": then, "currentTime": now, "nodeEligible": false, "healthy": true, "status": status()});
        assert_eq!(of("/healthz", true, false), Some((false, going)));
        let alive = json!({"lastUpdated": now, "currentTime": now, "healthy": true, "status": status()});
        assert_eq!(of("/livez", true, false), Some((true, alive)));
        for path in ["/healthz", "/livez"] {
            assert!(of(path, true, true).unwrap().0 && !of(path, false, true).unwrap().0, "{path}");
        }
        assert_eq!(of("/", true, true), None);
    }
}
