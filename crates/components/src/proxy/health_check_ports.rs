//! Serves the health check node ports of Services, as listed by the proxy's plan.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api::core::v1::ObjectReference;
use client::{Client, EventType, Recorder};
use component_base::endpoints::{self, Handler, Reply};
use nix::sys::socket::{setsockopt, sockopt};
use process::world::World;
use proxy::{Handle, HealthCheck, HealthChecks};
use tasks::Tasks;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Serves them in the background until shutdown.
pub fn start(proxy: Handle, client: Client, node: &str, world: &World, tasks: &Tasks) {
    let events = Recorder::start(client, "kube-proxy", node, world.clock.clone(), tasks);
    let node = node.to_owned();
    let complain = move |check: &HealthCheck, fault: String| {
        let message = format!("node {node} cannot serve health checks on {fault}; retrying");
        tracing::warn!(namespace = %check.namespace, service = %check.service, "{message}");
        let about = ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Service".to_owned()),
            namespace: Some(check.namespace.clone()),
            name: Some(check.service.clone()),
            ..ObjectReference::default()
        };
        events.record(about, EventType::Warning, "FailedToStartServiceHealthcheck", message);
    };
    let receiver = proxy.health_checks();
    let healthy: HealthProbe = Arc::new(move || proxy.health().healthy);
    tasks.restarting("health-check-ports", move |tasks| {
        keep_open(receiver.clone(), healthy.clone(), complain.clone(), tasks)
    });
}

/// Reports whether the proxy's rules are up to date.
type HealthProbe = Arc<dyn Fn() -> bool + Send + Sync>;

/// Opens and closes ports as `receiver` changes. `complain` is called once for each port that cannot be bound.
async fn keep_open(
    mut receiver: watch::Receiver<HealthChecks>,
    healthy: HealthProbe,
    complain: impl Fn(&HealthCheck, String),
    tasks: Tasks,
) {
    let mut open: BTreeMap<SocketAddr, AbortOnDropHandle<()>> = BTreeMap::new();
    let mut failed: BTreeSet<SocketAddr> = BTreeSet::new();
    loop {
        let mut missing = HealthChecks::clone(&receiver.borrow_and_update());
        // Closes the ports that are no longer needed, and leaves in `missing` those that are still to be
        // opened.
        open.retain(|address, _| missing.remove(address).is_some());
        let known = std::mem::take(&mut failed);
        for (address, check) in missing {
            match listen(address) {
                Ok(listener) => {
                    let pages = pages(address, receiver.clone(), healthy.clone());
                    open.insert(address, endpoints::serve_plain(listener, pages, &tasks));
                }
                Err(error) => {
                    if !known.contains(&address) {
                        complain(&check, format!("{address}: {error}"));
                    }
                    failed.insert(address);
                }
            }
        }
        tokio::select! {
            biased;
            changed = receiver.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY_AFTER), if !failed.is_empty() => {}
        }
    }
}

/// Each IP family has its own count of endpoints, so an IPv6 socket must leave the IPv4 port free.
fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if address.is_ipv6() {
        setsockopt(&socket, sockopt::Ipv6V6Only, &true)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(1024)
}

/// The same response for every path, formatted as upstream's.
fn pages(address: SocketAddr, receiver: watch::Receiver<HealthChecks>, healthy: HealthProbe) -> Handler {
    Arc::new(move |_: &str| {
        let HealthCheck { namespace, service, local_endpoints } = receiver.borrow().get(&address)?.clone();
        let healthy = healthy();
        let body = format!(
            "{{\n\t\"service\": {{\n\t\t\"namespace\": {namespace:?},\n\t\t\"name\": {service:?}\n\t}},\n\
             \t\"localEndpoints\": {local_endpoints},\n\t\"serviceProxyHealthy\": {healthy}\n}}"
        );
        Some(Reply::json(healthy && local_endpoints > 0, body).with_weight(local_endpoints))
    })
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::net::TcpStream;

    use super::*;

    /// The raw response to a request such as `GET /`.
    pub async fn ask(mut stream: tokio::net::TcpStream, request: &str) -> std::io::Result<String> {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        stream.write_all(format!("{request} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response)
    }

    async fn until_open(address: SocketAddr, open: bool) {
        for _ in 0..3000 {
            if TcpStream::connect(address).await.is_ok() == open {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("{address} should be open: {open}");
    }

    async fn get(address: SocketAddr) -> String {
        ask(TcpStream::connect(address).await.unwrap(), "GET /any").await.unwrap()
    }

    #[tokio::test]
    async fn both_families_listen_on_one_port() {
        let ipv4 = listen(([0, 0, 0, 0], 0).into()).unwrap();
        let ipv6 = listen(([0u16; 8], ipv4.local_addr().unwrap().port()).into());
        assert_ne!(ipv6.err().map(|error| error.kind()), Some(std::io::ErrorKind::AddrInUse));
    }

    #[tokio::test]
    async fn a_port_opens_once_it_is_free_follows_its_service_and_closes() {
        // A loopback address of its own, so that no other test takes the port meanwhile.
        let other = TcpListener::bind("127.0.2.56:0").await.unwrap();
        let address = other.local_addr().unwrap();
        let checks = |local_endpoints: usize| {
            let check = HealthCheck { namespace: "n".into(), service: "web".into(), local_endpoints };
            HealthChecks::from([(address, check)])
        };
        let (plan, receiver) = watch::channel(checks(2));
        let (complaints, mut heard) = tokio::sync::mpsc::unbounded_channel();
        let complain = move |_: &HealthCheck, fault: String| complaints.send(fault).unwrap();
        let healthy = Arc::new(AtomicBool::new(true));
        let seen = healthy.clone();
        tokio::spawn(keep_open(
            receiver,
            Arc::new(move || seen.load(Ordering::Relaxed)),
            complain,
            Tasks::default(),
        ));
        assert!(heard.recv().await.unwrap().starts_with(&address.to_string()));
        drop(other);
        until_open(address, true).await;

        let response = get(address).await;
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        for line in [
            "HTTP/1.1 200 OK",
            "content-type: application/json",
            "x-content-type-options: nosniff",
            "x-load-balancing-endpoint-weight: 2",
        ] {
            assert!(head.lines().any(|header_line| header_line == line), "{line} in {head}");
        }
        assert_eq!(
            body.split_whitespace().collect::<String>(),
            r#"{"service":{"namespace":"n","name":"web"},"localEndpoints":2,"serviceProxyHealthy":true}"#
        );
        for (endpoints, well) in [(0, true), (2, false)] {
            plan.send_replace(checks(endpoints));
            healthy.store(well, Ordering::Relaxed);
            let response = get(address).await;
            assert!(response.starts_with("HTTP/1.1 503"), "{response}");
        }

        plan.send_replace(HealthChecks::new());
        until_open(address, false).await;
        assert!(heard.try_recv().is_err());
    }
}
