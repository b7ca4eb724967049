//! A joined node's transport to the API servers. It uses one at a time, and switches when that one is not ready
//! and another is. Readiness also catches a server that still responds but is cut off from the others, whose
//! watches would stay silent.
//!
//! A switch breaks the requests and watches on the old server, and informers resume theirs on the new one.
//!
//! A server that has moved is at none of the known URLs. It calls the node, which then tries the [`callers`] too.

mod callers;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use api::discovery::v1::EndpointSlice;
use arc_swap::ArcSwap;
use bytes::Bytes;
use client::{
    Access, Body, BoxError, Client, Event, HttpTransport, Informer, ListParams, Transport, TransportError,
};
use futures::future::{BoxFuture, select_ok};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, StreamBody};
use process::world::World;
use settings::data_dir::known_servers::KnownServers;
use settings::problems::{Problem, Problems};
use settings::{Directory, Settings};
use tasks::Tasks;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// How often the current server is probed, if the cluster has several.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The least time between probes, when failing requests ask for them.
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// How long no server may respond before that is a problem. A restart takes less.
const QUIET_OUTAGE: Duration = Duration::from_secs(5);
const SUBJECT: &str = "servers";
const ABANDONED: &str = "the node has switched to another API server";

/// Creates the transport for a server's URL.
type Connect = Box<dyn Fn(&str) -> Result<Arc<dyn Transport>> + Send + Sync>;
/// Lists the machines that are connected to the kubelet.
type Callers = Box<dyn Fn() -> Vec<IpAddr> + Send + Sync>;
/// Reports why no server responds, or with `None` that one does again.
type ReportOutage = Box<dyn Fn(Option<String>) + Send + Sync>;

struct Server {
    url: String,
    transport: Arc<dyn Transport>,
    /// Cancelled when another server has become the current one.
    abandoned: CancellationToken,
}

struct State {
    connect: Connect,
    current: ArcSwap<Server>,
    known: watch::Sender<KnownServers>,
    request_failed: Notify,
    callers: Callers,
    report_outage: ReportOutage,
    is_outage_reported: AtomicBool,
}

#[derive(Clone)]
struct Failover(Arc<State>);

/// Returns the transport, and starts learning and probing the servers. `access` has the URL of the join.
/// `listed` gets the URLs of the servers that run.
pub fn start(
    directory: &Directory,
    settings: &Settings,
    access: Access,
    listed: watch::Sender<Vec<String>>,
    world: &World,
    tasks: &Tasks,
) -> Result<Arc<dyn Transport>> {
    let known = KnownServers::load(directory, &access.server);
    let connect: Connect = Box::new(move |url| {
        Ok(Arc::new(HttpTransport::new(Access { server: url.to_owned(), ..access.clone() })?))
    });
    let (port, pods) = (settings.kubelet_port, settings.ranges.pods.networks());
    let callers: Callers = Box::new(move || callers::of_port(port, &pods));
    let failover = Failover::new(known, connect, callers, report_outage(directory))?;
    let transport: Arc<dyn Transport> = Arc::new(failover.clone());

    let (client, own) =
        (Client::new(transport.clone(), "kubelet"), ListParams::fields("metadata.name=kubernetes"));
    let slices: Informer<EndpointSlice> = Informer::new(client, "default", own, world.entropy.clone());
    let known = failover.0.known.clone();
    let mut changes = known.subscribe();
    slices.add_handler(move |event| {
        if !matches!(event, Event::Deleted(_)) {
            known.send_modify(|known| known.learn(urls(event.object())));
            listed.send_replace(urls(event.object()));
        }
    });
    let directory = directory.clone();
    let save = async move {
        while changes.changed().await.is_ok() {
            let known = changes.borrow_and_update().clone();
            if let Err(error) = known.save(&directory) {
                tracing::warn!("saving the list of API servers: {error:#}");
            }
        }
    };
    slices.start(tasks);
    tasks.vital("known-servers", save);
    tasks.restarting("failover", move |_| {
        let failover = failover.clone();
        async move { failover.monitor().await }
    });
    Ok(transport)
}

fn report_outage(directory: &Directory) -> ReportOutage {
    let (problems, which) = (Problems::of(directory), directory.as_flag());
    Box::new(move |cause| match cause {
        Some(cause) => problems.report(&Problem::error(
            SUBJECT,
            cause,
            format!(
                "start a server, or repair the network; if it has a new address, run corten restart --server \
                 ADDRESS{which}"
            ),
        )),
        None => problems.clear(SUBJECT),
    })
}

/// The port on which the servers listen. The URL of the join may be a load balancer's.
pub fn api_port(known: &KnownServers) -> u16 {
    let url = known.learned.first().unwrap_or(&known.current);
    url.parse::<http::Uri>().ok().and_then(|url| url.port_u16()).unwrap_or(settings::SECURE_PORT)
}

fn urls(slice: &EndpointSlice) -> Vec<String> {
    let port = slice.ports.iter().flatten().find_map(|port| u16::try_from(port.port?).ok());
    let addresses = slice.endpoints.iter().flatten().flat_map(|endpoint| &endpoint.addresses);
    addresses.filter_map(|ip| Some(format!("https://{}", SocketAddr::new(ip.parse().ok()?, port?)))).collect()
}

impl Server {
    fn new(url: &str, connect: &Connect) -> Result<Arc<Server>> {
        Ok(Arc::new(Server {
            url: url.to_owned(),
            transport: connect(url)?,
            abandoned: CancellationToken::new(),
        }))
    }

    async fn probe(&self) -> Result<StatusCode> {
        let request = Request::get("/readyz").body(Bytes::new())?;
        Ok(timeout(PROBE_TIMEOUT, self.transport.send(request)).await??.status())
    }

    /// The request, and its response body, fail as soon as the server is abandoned.
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, TransportError> {
        let sent = self.abandoned.run_until_cancelled(self.transport.send(request)).await;
        let response = sent.ok_or_else(|| TransportError::Exchange { source: ABANDONED.into() })??;
        Ok(response.map(|body| {
            let frames = futures::stream::try_unfold(
                (body, self.abandoned.clone()),
                |(mut body, abandoned)| async move {
                    let frame = abandoned.run_until_cancelled(body.frame()).await.ok_or(ABANDONED)?;
                    Ok::<_, BoxError>(frame.transpose()?.map(|frame| (frame, (body, abandoned))))
                },
            );
            StreamBody::new(frames).boxed_unsync()
        }))
    }
}

impl Failover {
    fn new(
        known: KnownServers,
        connect: Connect,
        callers: Callers,
        report_outage: ReportOutage,
    ) -> Result<Failover> {
        Ok(Failover(Arc::new(State {
            current: ArcSwap::new(Server::new(&known.current, &connect)?),
            connect,
            known: watch::Sender::new(known),
            request_failed: Notify::new(),
            callers,
            report_outage,
            is_outage_reported: AtomicBool::new(false),
        })))
    }

    /// Runs until it is dropped.
    async fn monitor(&self) {
        let (mut known, mut outage_began) = (self.0.known.subscribe(), None::<Instant>);
        loop {
            let interval = async {
                // The sender is in `self`, so this cannot fail.
                let _ = known.wait_for(|known| outage_began.is_some() || known.learned.len() > 1).await;
                sleep(PROBE_INTERVAL).await;
            };
            tokio::select! {
                () = interval => {}
                () = self.0.request_failed.notified() => {}
            }
            if self.switch_if_not_ready().await {
                outage_began = None;
                self.0.end_outage();
            } else if outage_began.get_or_insert_with(Instant::now).elapsed() >= QUIET_OUTAGE {
                let url = self.0.current.load().url.clone();
                (self.0.report_outage)(Some(format!("no response from {url}, and no other server is ready")));
                self.0.is_outage_reported.store(true, Ordering::Relaxed);
            }
            sleep(MIN_PROBE_INTERVAL).await;
        }
    }

    /// Returns whether the server that is now the current one responds.
    async fn switch_if_not_ready(&self) -> bool {
        let (state, old) = (&self.0, self.0.current.load_full());
        let (why, responds) = match old.probe().await {
            Ok(status) if status.is_success() => return true,
            Ok(status) => (format!("/readyz responds with {status}"), true),
            Err(error) => (format!("{error:#}"), false),
        };
        let (mut others, port) = (state.known.borrow().others(), api_port(&state.known.borrow()));
        if !responds {
            // Each must prove with its certificate that it is an API server of this cluster.
            let urls =
                (state.callers)().into_iter().map(|ip| format!("https://{}", SocketAddr::new(ip, port)));
            others.extend(Vec::from_iter(urls.filter(|url| *url != old.url && !others.contains(url))));
        }
        if others.is_empty() {
            return responds;
        }
        let probes = others.iter().map(|url| {
            Box::pin(async move {
                let server = Server::new(url, &state.connect)?;
                ensure!(server.probe().await?.is_success(), "it is not ready");
                anyhow::Ok(server)
            })
        });
        // Without a ready server the node stays: this one may still serve reads.
        let Ok((new, _)) = select_ok(probes).await else { return responds };
        tracing::warn!("the API server {} is not ready ({why}); switching to {}", old.url, new.url);
        state.known.send_modify(|known| known.current.clone_from(&new.url));
        state.current.store(new);
        old.abandoned.cancel();
        true
    }
}

impl State {
    fn end_outage(&self) {
        if self.is_outage_reported.swap(false, Ordering::Relaxed) {
            (self.report_outage)(None);
        }
    }
}

impl Transport for Failover {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'static, Result<Response<Body>, TransportError>> {
        let state = self.0.clone();
        Box::pin(async move {
            let server = state.current.load_full();
            let mut sent = std::pin::pin!(server.send(request.clone()));
            let result = match timeout(PROBE_TIMEOUT, &mut sent).await {
                Ok(result) => result,
                // A machine that has lost its power or its address resets no connection.
                Err(_) => {
                    state.request_failed.notify_one();
                    sent.await
                }
            };
            let error = match result {
                Ok(response) => {
                    state.end_outage();
                    return Ok(response);
                }
                Err(error) => error,
            };
            state.request_failed.notify_one();
            // A write that was sent may have taken effect, so only its caller can repeat it.
            let is_repeatable =
                request.method() == Method::GET || matches!(error, TransportError::Connect { .. });
            let has_others = !state.known.borrow().others().is_empty();
            if is_repeatable
                && has_others
                && timeout(PROBE_TIMEOUT, server.abandoned.cancelled()).await.is_ok()
            {
                return state.current.load_full().send(request).await;
            }
            Err(error)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use futures::StreamExt as _;

    use super::*;

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Health {
        Ready,
        Refusing,
        Silent,
        CutOffFromPeers,
    }

    /// The health of the servers `a` and `b`, and the requests that have reached them.
    type Network = Arc<Mutex<([Health; 2], Vec<String>)>>;

    struct FakeServer(String, Network);

    impl Transport for FakeServer {
        fn send(
            &self,
            request: Request<Bytes>,
        ) -> BoxFuture<'static, Result<Response<Body>, TransportError>> {
            let (name, mut network) = (self.0.clone(), self.1.lock().unwrap());
            let health = network.0[usize::from(name != "a")];
            if health != Health::Refusing {
                network.1.push(format!("{name} {} {}", request.method(), request.uri()));
            }
            Box::pin(async move {
                let mut response = Response::new(client::empty_body());
                match (health, request.uri().path()) {
                    (Health::Refusing, _) => {
                        return Err(TransportError::Connect { address: name, source: "refused".into() });
                    }
                    (Health::Silent, _) => std::future::pending().await,
                    (Health::CutOffFromPeers, "/readyz") => {
                        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR
                    }
                    (_, "/watch") => {
                        let event = client::full_body(name).frame().await;
                        let events = futures::stream::iter(event).chain(futures::stream::pending());
                        *response.body_mut() = StreamBody::new(events).boxed_unsync();
                    }
                    _ => {}
                }
                Ok(response)
            })
        }
    }

    fn node(servers: &[&str]) -> (Failover, Network) {
        called_node(servers, &[])
    }

    /// Every caller has the health of `b`.
    fn called_node(servers: &[&str], callers: &[IpAddr]) -> (Failover, Network) {
        let network = Network::new(Mutex::new(([Health::Ready; 2], Vec::new())));
        let mut known = KnownServers::new("a");
        known.learn(servers.iter().map(ToString::to_string).collect());
        let shared = network.clone();
        let connect: Connect = Box::new(move |url| Ok(Arc::new(FakeServer(url.to_owned(), shared.clone()))));
        let (callers, shared) = (callers.to_vec(), network.clone());
        let report: ReportOutage =
            Box::new(move |cause| shared.lock().unwrap().1.push(format!("outage {}", cause.is_some())));
        let failover = Failover::new(known, connect, Box::new(move || callers.clone()), report).unwrap();
        let monitored = failover.clone();
        tokio::spawn(async move { monitored.monitor().await });
        (failover, network)
    }

    fn request(method: Method, path: &str) -> Request<Bytes> {
        Request::builder().method(method).uri(path).body(Bytes::new()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_breaks_when_its_server_fails_and_another_is_ready() {
        for (health, switches) in [
            ([Health::Refusing, Health::Ready], true),
            ([Health::Silent, Health::Ready], true),
            ([Health::CutOffFromPeers, Health::Ready], true),
            ([Health::Ready, Health::Ready], false),
            ([Health::CutOffFromPeers, Health::CutOffFromPeers], false),
        ] {
            let (failover, network) = node(&["a", "b"]);
            let watch = async || {
                let mut body = failover.send(request(Method::GET, "/watch")).await.unwrap().into_body();
                (body.frame().await.unwrap().unwrap().into_data().unwrap(), body)
            };
            let (_, mut first) = watch().await;
            network.lock().unwrap().0 = health;
            let next = timeout(Duration::from_secs(3600), first.frame()).await;
            assert_eq!(next.is_ok_and(|frame| frame.unwrap().is_err()), switches, "{health:?}");
            let expect = if switches { "b" } else { "a" };
            assert_eq!(watch().await.0, expect, "{health:?}");
            assert_eq!(failover.0.known.borrow().current, expect, "{health:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_read_or_an_unsent_write_is_repeated() {
        for (health, method, expect) in [
            (Health::Refusing, Method::POST, "b POST /x"),
            (Health::Silent, Method::GET, "a GET /x, b GET /x"),
            (Health::Silent, Method::POST, "a POST /x"),
        ] {
            let (failover, network) = node(&["a", "b"]);
            network.lock().unwrap().0[0] = health;
            assert_eq!(failover.send(request(method, "/x")).await.is_ok(), expect.contains('b'));
            let mut seen = network.lock().unwrap().1.clone();
            seen.retain(|line| line.ends_with("/x"));
            assert_eq!(seen.join(", "), expect);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_without_a_server_reports_that_until_a_caller_is_one() {
        let (failover, network) = called_node(&["a"], &[[192, 0, 2, 9].into()]);
        let last_report =
            || network.lock().unwrap().1.iter().rfind(|line| line.starts_with("outage")).cloned();
        network.lock().unwrap().0 = [Health::Silent, Health::Refusing];
        assert!(timeout(Duration::from_secs(60), failover.send(request(Method::PUT, "/x"))).await.is_err());
        assert_eq!(last_report().unwrap(), "outage true");
        network.lock().unwrap().0[1] = Health::Ready;
        sleep(Duration::from_secs(60)).await;
        assert_eq!(last_report().unwrap(), "outage false");
        assert_eq!(failover.0.known.borrow().current, "https://192.0.2.9:6443");
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_server_is_not_probed() {
        let (_failover, network) = node(&["a"]);
        sleep(Duration::from_secs(3600)).await;
        assert_eq!(network.lock().unwrap().1, [""; 0]);
    }
}
