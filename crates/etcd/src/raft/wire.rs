//! The peer transport, the counterpart of upstream's `rafthttp`: HTTP/2, optionally with mutual TLS.
//!
//! Messages to a member are streamed in the body of one long-lived request, and each snapshot has its own
//! request. Messages that cannot be sent at once are dropped: Raft resends its own, and forwarded requests
//! time out. `GET /members` tells a new member its ID, and any peer this member's progress ([`probe`]). A new
//! member may ask to be added as a learner ([`add_learner`]), and one that has lost its data to be [`replace`]d.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use futures::future::BoxFuture;
use http::{HeaderName, Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Empty, Full, StreamBody};
use http_plumbing::client::{Http2, Sender};
use hyper::body::{Frame, Incoming as Body};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use shedding::{Pool, Share, Stream, Usage};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::inbox::Mailbox;
use super::origin::{self, SpawnBlocking};
use super::peer_metrics::PeerTraffic;
use super::transfer::{IncomingSnapshot, Transfer};
use super::{DiskFault, OutgoingMessage, failover};
use crate::boxed_stream::BoxedStream;
use crate::member::{Member, validate_member_url};
use crate::server::Tls;
use crate::store::Store;
use crate::sync::Mutex;

/// A change of the message encoding needs new paths.
const MESSAGES: &str = "/corten/raft/1/messages";
const SNAPSHOT: &str = "/corten/raft/1/snapshot";
const REPLACE: &str = "/corten/raft/1/replace";
const LEARNER: &str = "/corten/raft/1/learner";
const MEMBERS: &str = "/members";
/// Any response to it shows the round-trip time.
const PROBING: &str = "/raft/probing";
/// The header names that upstream's members use.
const CLUSTER: &str = "x-etcd-cluster-id";
const FROM: &str = "x-server-from";
const TO: &str = "x-raft-to";
const PEER_URLS: &str = "x-peerurls";
/// A member's ID, its leader's, its applied index and its [`DiskFault`] or 0, in hexadecimal and with spaces
/// between them.
const PROGRESS: &str = "x-corten-progress";

/// The maximum chunk size, far above a group commit with the largest transaction.
const MAX_CHUNK_BYTES: usize = 64 << 20;
/// The maximum number of queued messages per member. Further ones are dropped.
const MAX_QUEUED_MESSAGES: usize = 4096;
/// The maximum number of self-reported peer addresses, which is above any real cluster size.
const MAX_REPORTED_PEERS: usize = 64;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A connection that is unresponsive for this long is closed.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a connection that may carry a snapshot. On a slow link pings queue behind the data, and
/// each attempt starts from the beginning.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns the TLS configuration for the next connection to a peer.
pub type ClientTls = Arc<dyn Fn() -> Arc<rustls::ClientConfig> + Send + Sync>;

type RequestBody = UnsyncBoxBody<Bytes, Infallible>;

/// Sends a [`super::Replica`]'s messages to its peers, and receives theirs.
#[derive(Clone)]
pub struct Wire {
    store: Store,
    mailbox: Mailbox,
    tls: Option<ClientTls>,
    /// The URLs that peers have reported for themselves. A new member hears from them before it has the
    /// member list.
    met: Arc<Mutex<BTreeMap<u64, Vec<String>>>>,
    /// Runs the DNS lookups for SAN verification. If `None`, peers may connect from any address.
    origins: Option<SpawnBlocking>,
    /// Whether the URLs in `met` are tried before those of the member list.
    follows_moves: bool,
}

/// A transport error, which is only reported.
type TransportError = Box<dyn std::error::Error + Send + Sync>;

impl Wire {
    pub fn new(store: Store, mailbox: Mailbox, tls: Option<ClientTls>) -> Self {
        Wire { store, mailbox, tls, met: Arc::default(), origins: None, follows_moves: false }
    }

    /// Reaches a member at the URL that it reports for itself. A member that has moved can then take part in the
    /// commit that records its new URL.
    pub fn following_moves(self) -> Self {
        Wire { follows_moves: true, ..self }
    }

    /// Requires a peer whose certificate has SANs to connect from one of them.
    pub fn with_san_verification(self, spawn_blocking: SpawnBlocking) -> Self {
        Wire { origins: Some(spawn_blocking), ..self }
    }

    /// Sends the messages from `outgoing`, until `shutdown`. Snapshots are read from the disk while they are sent, so
    /// they stay on the caller's runtime, even if the returned future runs on the urgent one.
    #[inline(never)]
    pub fn send(
        self,
        outgoing: mpsc::UnboundedReceiver<OutgoingMessage>,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(self.distribute(outgoing, Handle::try_current().ok(), shutdown))
    }

    async fn distribute(
        self,
        mut outgoing: mpsc::UnboundedReceiver<OutgoingMessage>,
        for_snapshots: Option<Handle>,
        shutdown: CancellationToken,
    ) {
        let for_snapshots = for_snapshots.unwrap_or_else(Handle::current);
        let mut others: BTreeMap<u64, mpsc::Sender<Vec<u8>>> = BTreeMap::new();
        loop {
            let next = tokio::select! {
                biased;
                () = shutdown.cancelled() => return,
                next = outgoing.recv() => next,
            };
            let Some(OutgoingMessage { to, message, snapshot }) = next else { return };
            if let Some(transfer) = snapshot {
                let wire = self.clone();
                for_snapshots.spawn(async move {
                    let sent = wire.send_snapshot(to, message, transfer).await;
                    if let Err(error) = &sent {
                        tracing::warn!(to = format!("{to:x}"), %error, "sending a snapshot failed");
                    }
                    wire.mailbox.sent(to, sent.is_ok());
                });
                continue;
            }
            // A sender that has panicked is replaced.
            others.retain(|_, sender| !sender.is_closed());
            let other = others.entry(to).or_insert_with(|| {
                let (sender, messages) = mpsc::channel(MAX_QUEUED_MESSAGES);
                let (wire, shutdown) = (self.clone(), shutdown.clone());
                tokio::spawn(
                    async move { shutdown.run_until_cancelled(wire.keep_sending(to, messages)).await },
                );
                sender
            });
            // If the peer is too slow, the message is dropped, and Raft resends it.
            if other.try_send(message).is_err() {
                self.traffic(to).failures.fetch_add(1, Relaxed);
            }
        }
    }

    fn traffic(&self, peer: u64) -> Arc<PeerTraffic> {
        self.store.shared().metrics.peers.of(peer)
    }

    /// Times a request on the connection of the messages, until it is dropped.
    async fn time_round_trips(&self, to: u64, connection: &Http2<RequestBody>) -> Infallible {
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let began = tokio::time::Instant::now();
            if let Ok(request) = self.request(to, PROBING, Empty::new().boxed_unsync())
                && connection.send(request).await.is_ok()
            {
                self.traffic(to).round_trips.observe_duration(began.elapsed());
            }
        }
    }

    async fn keep_sending(self, to: u64, mut messages: mpsc::Receiver<Vec<u8>>) {
        let mut is_reported = false;
        loop {
            // The queued messages are stale by now.
            let stale = std::iter::from_fn(|| messages.try_recv().ok()).count();
            if is_reported {
                self.traffic(to).failures.fetch_add(stale as u64, Relaxed);
            }
            if let Err(error) = self.send_messages(to, &mut messages).await
                && !std::mem::replace(&mut is_reported, true)
            {
                tracing::warn!(to = format!("{to:x}"), %error, "peer is unreachable");
            }
            if messages.is_closed() {
                return;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn send_messages(
        &self,
        to: u64,
        messages: &mut mpsc::Receiver<Vec<u8>>,
    ) -> Result<(), TransportError> {
        let connection = self.connect(to, PEER_TIMEOUT).await?;
        let (body, pieces) = mpsc::channel::<Bytes>(16);
        let pieces = futures::stream::unfold(pieces, |mut pieces| async move {
            let piece = pieces.recv().await?;
            Some((Ok::<_, Infallible>(Frame::data(piece)), pieces))
        });
        let response = connection.send(self.request(to, MESSAGES, StreamBody::new(pieces).boxed_unsync())?);
        let (round_trips, traffic) = (self.time_round_trips(to, &connection), self.traffic(to));
        tokio::pin!(response, round_trips);
        let mut waiting: Vec<Vec<u8>> = Vec::new();
        loop {
            tokio::select! {
                biased;
                // The response arrives only when the peer ends the stream.
                response = &mut response => {
                    let status = response.map_err(|failure| failure.error)?.status();
                    if status == StatusCode::MISDIRECTED_REQUEST {
                        self.met.lock().remove(&to);
                    }
                    return Err(status.to_string().into());
                }
                never = &mut round_trips => match never {},
                count = messages.recv_many(&mut waiting, 256) => {
                    if count == 0 {
                        return Ok(());
                    }
                    let mut piece = BytesMut::with_capacity(waiting.iter().map(|message| message.len() + 4).sum());
                    waiting.drain(..).for_each(|message| put(&mut piece, &message));
                    traffic.sent_bytes.fetch_add(piece.len() as u64, Relaxed);
                    if timeout(PEER_TIMEOUT, body.send(piece.freeze())).await.is_err() {
                        return Err("timed out sending to the peer".into());
                    }
                }
            }
        }
    }

    async fn send_snapshot(
        &self,
        to: u64,
        message: Vec<u8>,
        transfer: Transfer,
    ) -> Result<(), TransportError> {
        let connection = self.connect(to, SNAPSHOT_TIMEOUT).await?;
        let mut first = BytesMut::new();
        put(&mut first, &message);
        let pieces = transfer.map_while(|piece| match piece {
            Ok(piece) => {
                let mut framed = BytesMut::with_capacity(piece.len() + 4);
                put(&mut framed, &piece);
                Some(framed.freeze())
            }
            // The peer will notice that the end marker is missing.
            Err(error) => {
                tracing::warn!(%error, "reading a snapshot for another member failed");
                None
            }
        });
        let traffic = self.traffic(to);
        let pieces = std::iter::once(first.freeze()).chain(pieces).inspect(move |piece| {
            traffic.sent_bytes.fetch_add(piece.len() as u64, Relaxed);
        });
        let body = futures::stream::iter(pieces.map(|piece| Ok::<_, Infallible>(Frame::data(piece))));
        let response =
            connection.send(self.request(to, SNAPSHOT, StreamBody::new(body).boxed_unsync())?).await;
        let response = response.map_err(|failure| failure.error)?;
        if response.status().is_success() { Ok(()) } else { Err(response.status().to_string().into()) }
    }

    fn request(&self, to: u64, path: &str, body: RequestBody) -> Result<Request<RequestBody>, http::Error> {
        let status = self.store.status();
        Request::builder()
            .method(Method::POST)
            .uri(format!("http://member{path}"))
            .header(CLUSTER, format!("{:x}", status.cluster_id))
            .header(FROM, format!("{:x}", status.member_id))
            .header(TO, format!("{to:x}"))
            .header(PEER_URLS, self.store.shared().config.member.peer_urls.join(","))
            .body(body)
    }

    fn urls(&self, peer: u64) -> Vec<String> {
        let members = self.store.members();
        let listed = members.into_iter().find(|member| member.id == peer).map(|member| member.peer_urls);
        let met = self.met.lock().get(&peer).filter(|_| self.follows_moves || listed.is_none()).cloned();
        let mut urls = Vec::from_iter(met.into_iter().chain(listed).flatten());
        urls.dedup();
        urls
    }

    async fn connect(&self, to: u64, silence: Duration) -> Result<Http2<RequestBody>, TransportError> {
        let mut lost: TransportError = "the peer has no known URL".into();
        for url in self.urls(to) {
            match timeout(CONNECT_TIMEOUT, connect(&url, self.tls.as_ref(), silence)).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(error)) => lost = error,
                Err(_) => lost = format!("{url} does not respond").into(),
            }
        }
        Err(lost)
    }

    /// Receives from peers, until `shutdown`. `tls` is called for each handshake.
    #[inline(never)]
    pub fn serve(
        self,
        listener: TcpListener,
        tls: Option<Tls>,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(self.accept(listener, tls, shutdown))
    }

    async fn accept(self, listener: TcpListener, tls: Option<Tls>, shutdown: CancellationToken) {
        let pool = Pool::new(Share::STORE_PEERS.capacity());
        while let Some(stream) = shutdown.run_until_cancelled(pool.accept(&listener)).await {
            let (from, usage) = (stream.peer(), stream.usage());
            let (wire, config, shutdown) = (self.clone(), tls.as_ref().map(|tls| tls()), shutdown.clone());
            tokio::spawn(async move {
                let served = async {
                    match config {
                        None => wire.drive(Box::new(stream), &usage).await,
                        Some(config) => match timeout(CONNECT_TIMEOUT, tls::accept(&config, stream)).await {
                            Ok(Ok(stream)) => wire.admit(stream, from.ip(), &usage).await,
                            // A follower has checked whether this machine is up.
                            Ok(Err(error)) if error.kind() == std::io::ErrorKind::UnexpectedEof => {}
                            Ok(Err(error)) => tracing::warn!(%error, "peer TLS handshake failed"),
                            Err(_) => {}
                        },
                    }
                };
                shutdown.run_until_cancelled(usage.until_shed(served)).await;
            });
        }
    }

    async fn admit(self, stream: tokio_rustls::server::TlsStream<Stream>, from: IpAddr, usage: &Arc<Usage>) {
        // Without a CA, as with self-signed peer certificates, no client certificate is requested.
        let shown =
            stream.get_ref().1.peer_certificates().and_then(|chain| chain.first()).map(|own| own.to_vec());
        if let (Some(certificate), Some(spawn_blocking)) = (&shown, &self.origins)
            && let Err(why) = origin::check(certificate, from, spawn_blocking).await
        {
            tracing::warn!(%from, "peer rejected: {why}");
            return;
        }
        self.drive(Box::new(stream), usage).await;
    }

    async fn drive(self, stream: BoxedStream, usage: &Arc<Usage>) {
        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder
            .http2()
            .timer(TokioTimer::new())
            // Each frame costs its sender a system call.
            .max_frame_size(1 << 20)
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(8 << 20)
            .keep_alive_interval(PEER_TIMEOUT)
            .keep_alive_timeout(SNAPSHOT_TIMEOUT);
        let service = service_fn(move |request| {
            let (wire, in_use) = (self.clone(), usage.request());
            async move { Ok::<_, Infallible>(in_use.until_sent(wire.respond(request).await)) }
        });
        if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
            tracing::debug!(%error, "peer connection closed");
        }
    }

    async fn respond(self, request: Request<Body>) -> Response<Full<Bytes>> {
        let status = self.store.status();
        let number = |name: &str| {
            let value = request.headers().get(name)?.to_str().ok()?;
            u64::from_str_radix(value, 16).ok()
        };
        let respond = |code: StatusCode, body: String| {
            let mut response = Response::new(Full::new(Bytes::from(body)));
            *response.status_mut() = code;
            if let Ok(cluster) = format!("{:x}", status.cluster_id).parse() {
                response.headers_mut().insert(CLUSTER, cluster);
            }
            response
        };
        let (method, path) = (request.method().clone(), request.uri().path().to_owned());
        match (method, path.as_str(), number(FROM)) {
            (Method::GET, MEMBERS, _) => {
                let mut response = respond(StatusCode::OK, members(&self.store));
                let fault = DiskFault::of(&self.store).await.map_or(0, |fault| fault as u64);
                let numbers = [status.member_id, status.leader, status.raft_applied_index, fault];
                let progress = numbers.map(|number| format!("{number:x}")).join(" ");
                response
                    .headers_mut()
                    .extend(progress.parse().ok().map(|value| (HeaderName::from_static(PROGRESS), value)));
                response
            }
            (Method::POST, PROBING, _) => respond(StatusCode::OK, String::new()),
            (Method::POST, LEARNER, _) => {
                let url =
                    request.headers().get(PEER_URLS).and_then(|url| url.to_str().ok()).unwrap_or_default();
                let url = match validate_member_url(url) {
                    Ok(url) => url,
                    Err(why) => return respond(StatusCode::BAD_REQUEST, why),
                };
                match self.store.member_add(vec![url], true).await {
                    Ok(member) => respond(StatusCode::OK, format!("{:x}", member.id)),
                    Err(error) => respond(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
                }
            }
            (Method::POST, MESSAGES | SNAPSHOT | REPLACE, Some(from)) => {
                if number(CLUSTER) != Some(status.cluster_id) {
                    return respond(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch".into());
                }
                if path == REPLACE {
                    return match self.store.member_replace(from).await {
                        Ok(id) => respond(StatusCode::OK, format!("{id:x}")),
                        Err(error) => respond(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
                    };
                }
                if let Some(Ok(urls)) = request.headers().get(PEER_URLS).map(|urls| urls.to_str()) {
                    self.meet(from, urls);
                }
                // This machine has the address that another member had.
                if number(TO).is_some_and(|to| to != status.member_id) {
                    return respond(StatusCode::MISDIRECTED_REQUEST, "this is another member".into());
                }
                let taken = match path.as_str() {
                    MESSAGES => {
                        let taken = self.take_messages(from, request.into_body()).await;
                        // In a task of its own, because this one may end with the connection.
                        tokio::spawn(async move { self.check_leader(from).await });
                        taken
                    }
                    _ => self.take_snapshot(from, request.into_body()).await,
                };
                match taken {
                    Ok(()) => respond(StatusCode::OK, String::new()),
                    Err(error) => respond(StatusCode::BAD_REQUEST, error.to_string()),
                }
            }
            _ => respond(StatusCode::NOT_FOUND, "not found".into()),
        }
    }

    /// Notes where a member is now. `urls` have commas between them.
    pub fn meet(&self, from: u64, urls: &str) {
        let mut met = self.met.lock();
        if met.len() < MAX_REPORTED_PEERS || met.contains_key(&from) {
            met.insert(from, urls.split(',').map(str::to_owned).collect());
        }
    }

    async fn take_messages(&self, from: u64, body: Body) -> Result<(), TransportError> {
        let mut pieces = ChunkReader { body, there: BytesMut::new(), traffic: self.traffic(from) };
        loop {
            let piece = tokio::select! {
                biased;
                piece = pieces.next() => piece?,
                never = self.watch_silence(from) => match never {},
            };
            let Some(piece) = piece else { return Ok(()) };
            if !self.mailbox.deliver(from, &piece) {
                return Err("malformed message".into());
            }
        }
    }

    /// Runs between two messages of a peer. If that is the leader and stays silent, it checks whether it is down.
    async fn watch_silence(&self, peer: u64) -> Infallible {
        while self.store.status().leader == peer {
            tokio::time::sleep(failover::silence_before_probe(self.mailbox.heartbeat)).await;
            self.check_leader(peer).await;
        }
        std::future::pending().await
    }

    async fn check_leader(&self, peer: u64) {
        if self.store.status().leader != peer {
            return;
        }
        let addresses = self.urls(peer).iter().filter_map(|url| address_of(&url.parse().ok()?)).collect();
        if failover::is_down(addresses, self.mailbox.heartbeat).await {
            self.mailbox.report_down(peer);
        }
    }

    async fn take_snapshot(&self, from: u64, body: Body) -> Result<(), TransportError> {
        let mut pieces = ChunkReader { body, there: BytesMut::new(), traffic: self.traffic(from) };
        let message = pieces.next().await?.ok_or("empty snapshot request")?;
        let mut incoming = IncomingSnapshot::default();
        while let Some(piece) = pieces.next().await? {
            if !incoming.push(&piece) {
                return Err("malformed snapshot chunk".into());
            }
        }
        match incoming.is_complete() && self.mailbox.deliver_snapshot(from, &message, incoming) {
            true => Ok(()),
            false => Err("incomplete snapshot".into()),
        }
    }
}

/// Appends a length-prefixed chunk.
fn put(into: &mut BytesMut, piece: &[u8]) {
    into.extend_from_slice(&(piece.len() as u32).to_le_bytes());
    into.extend_from_slice(piece);
}

/// Splits a body into the chunks that [`put`] wrote.
struct ChunkReader {
    body: Body,
    there: BytesMut,
    traffic: Arc<PeerTraffic>,
}

impl ChunkReader {
    async fn next(&mut self) -> Result<Option<Bytes>, TransportError> {
        loop {
            if let Some(len) = self.there.first_chunk().map(|len| u32::from_le_bytes(*len) as usize) {
                if len > MAX_CHUNK_BYTES {
                    return Err("chunk is too long".into());
                }
                if self.there.len() >= len + 4 {
                    self.there.advance(4);
                    return Ok(Some(self.there.split_to(len).freeze()));
                }
            }
            match self.body.frame().await {
                Some(frame) => {
                    if let Ok(data) = frame?.into_data() {
                        self.traffic.received_bytes.fetch_add(data.len() as u64, Relaxed);
                        self.there.extend_from_slice(&data);
                    }
                }
                None if self.there.is_empty() => return Ok(None),
                None => return Err("chunk is truncated".into()),
            }
        }
    }
}

/// The member list, in the form that upstream's members serve to new ones.
fn members(store: &Store) -> String {
    let members = store.members().into_iter().map(|member| {
        serde_json::json!({
            "id": member.id,
            "name": member.name,
            "peerURLs": member.peer_urls,
            "clientURLs": member.client_urls,
            "isLearner": member.is_learner,
        })
    });
    serde_json::Value::from_iter(members).to_string()
}

/// The host and port of a peer URL.
fn address_of(url: &http::Uri) -> Option<(String, u16)> {
    let host = url.host()?.trim_start_matches('[').trim_end_matches(']');
    Some((host.to_owned(), url.port_u16().unwrap_or(2380)))
}

/// Opens an HTTP/2 connection to a peer URL. It is closed if a ping gets no response within `silence`.
async fn connect(
    url: &str,
    tls: Option<&ClientTls>,
    silence: Duration,
) -> Result<Http2<RequestBody>, TransportError> {
    let uri: http::Uri = url.parse()?;
    let (host, port) = address_of(&uri).ok_or("the URL has no host")?;
    let secure = uri.scheme_str() == Some("https");
    let stream = linux::tcp::connect(&host, port).await?;
    if !secure {
        return handshake(Box::new(stream), silence).await;
    }
    let tls = tls.ok_or("no peer certificate is configured")?;
    let name = rustls::pki_types::ServerName::try_from(host)?;
    let stream = tokio_rustls::TlsConnector::from(tls()).connect(name, stream).await?;
    handshake(Box::new(stream), silence).await
}

async fn handshake(stream: BoxedStream, silence: Duration) -> Result<Http2<RequestBody>, TransportError> {
    let (sender, connection) = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(PEER_TIMEOUT / 2)
        .keep_alive_timeout(silence)
        .keep_alive_while_idle(true)
        .handshake(TokioIo::new(stream))
        .await?;
    Ok(Sender::spawn(sender, connection))
}

/// What a member knows of its cluster.
#[derive(Debug, Clone)]
pub struct PeerReport {
    pub cluster_id: u64,
    pub members: Vec<Member>,
    /// The member's own ID. This and the next two fields are 0 from a version that does not report them.
    pub member_id: u64,
    /// 0 while it has no leader.
    pub leader: u64,
    pub applied_index: u64,
    pub disk_fault: Option<DiskFault>,
}

/// Asks the member at `url` for its view of the cluster.
pub async fn probe(url: &str, tls: Option<&ClientTls>) -> Result<PeerReport, TransportError> {
    let connection = timeout(CONNECT_TIMEOUT, connect(url, tls, PEER_TIMEOUT)).await??;
    let request =
        Request::builder().uri(format!("http://member{MEMBERS}")).body(Empty::new().boxed_unsync())?;
    let response =
        timeout(CONNECT_TIMEOUT, connection.send(request)).await?.map_err(|failure| failure.error)?;
    let cluster = response.headers().get(CLUSTER).ok_or("the response has no cluster ID")?.to_str()?;
    let cluster_id = u64::from_str_radix(cluster, 16)?;
    let progress = response.headers().get(PROGRESS).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let mut numbers = progress.split(' ').map(|number| u64::from_str_radix(number, 16).unwrap_or_default());
    let [member_id, leader, applied_index, fault] =
        std::array::from_fn(|_| numbers.next().unwrap_or_default());
    let body =
        timeout(CONNECT_TIMEOUT, http_body_util::Limited::new(response.into_body(), 1 << 20).collect())
            .await??;
    let texts = |list: &serde_json::Value| {
        list.as_array().into_iter().flatten().filter_map(|text| Some(text.as_str()?.to_owned())).collect()
    };
    let member = |listed: &serde_json::Value| {
        Some(Member {
            id: listed["id"].as_u64()?,
            name: listed["name"].as_str().unwrap_or_default().to_owned(),
            peer_urls: texts(&listed["peerURLs"]),
            client_urls: texts(&listed["clientURLs"]),
            is_learner: listed["isLearner"] == true,
        })
    };
    let members: Vec<serde_json::Value> = serde_json::from_slice(&body.to_bytes())?;
    Ok(PeerReport {
        cluster_id,
        members: members.iter().filter_map(member).collect(),
        member_id,
        leader,
        applied_index,
        disk_fault: DiskFault::from_number(fault),
    })
}

/// Asks an existing member for the cluster ID, and for the ID of the member with the peer URLs `own`.
pub async fn introduce(
    url: &str,
    tls: Option<&ClientTls>,
    own: &[String],
) -> Result<(u64, u64), TransportError> {
    let PeerReport { cluster_id, members, .. } = probe(url, tls).await?;
    let member = members.iter().find(|member| member.peer_urls.iter().any(|url| own.contains(url)));
    Ok((
        cluster_id,
        member.ok_or("the cluster has no member with these peer URLs: it has to be added first")?.id,
    ))
}

/// Asks the member at `url` to add a learner with the peer URL `own`, and returns its ID.
pub async fn add_learner(url: &str, tls: Option<&ClientTls>, own: &str) -> Result<u64, TransportError> {
    request_id(url, tls, Request::post(format!("http://member{LEARNER}")).header(PEER_URLS, own)).await
}

/// Asks the member at `url` to run [`Store::member_replace`], and returns the new ID.
pub async fn replace(
    url: &str,
    tls: Option<&ClientTls>,
    cluster: u64,
    member: u64,
) -> Result<u64, TransportError> {
    let request = Request::post(format!("http://member{REPLACE}"))
        .header(CLUSTER, format!("{cluster:x}"))
        .header(FROM, format!("{member:x}"));
    request_id(url, tls, request).await
}

/// Sends a membership change, whose response is a member ID or an error message.
async fn request_id(
    url: &str,
    tls: Option<&ClientTls>,
    request: http::request::Builder,
) -> Result<u64, TransportError> {
    let connection = timeout(CONNECT_TIMEOUT, connect(url, tls, PEER_TIMEOUT)).await??;
    let request = request.body(Empty::new().boxed_unsync())?;
    let (head, body) = connection.send(request).await.map_err(|failure| failure.error)?.into_parts();
    let body = http_body_util::Limited::new(body, 1 << 10).collect().await?.to_bytes();
    let message = String::from_utf8_lossy(&body);
    if head.status.is_success() { Ok(u64::from_str_radix(&message, 16)?) } else { Err(message.into()) }
}

#[cfg(test)]
mod tests {
    use super::super::{Config, Replica, Start};
    use super::*;
    use crate::disk::SimDisk;
    use crate::mvcc::View;

    #[test]
    fn a_snapshot_is_sent_on_the_callers_runtime() {
        let member =
            Member { id: 1, name: "m".into(), peer_urls: vec!["http://m".into()], ..Member::default() };
        let raft = Config { start: Start::Bootstrap(vec![member.clone()]), ..Config::default() };
        let config = crate::Config { cluster_id: 7, member, ..crate::Config::default() };
        let (store, replica) = Replica::open(config, raft, Arc::new(SimDisk::seeded(1)), drop).unwrap();
        let snapshot = Some(Transfer::new(&replica.shared, View::clone(&store.view()), Default::default()));
        let (sender, outgoing) = mpsc::unbounded_channel();
        assert!(sender.send(OutgoingMessage { to: 2, message: Vec::new(), snapshot }).is_ok());
        drop(sender);
        let [ordinary, urgent] =
            [(); 2].map(|()| tokio::runtime::Builder::new_current_thread().build().unwrap());
        let entered = ordinary.enter();
        let sending = Wire::new(store, replica.mailbox(), None).send(outgoing, CancellationToken::new());
        drop(entered);
        urgent.block_on(sending);
        assert_eq!(ordinary.metrics().num_alive_tasks(), 1);
    }
}
