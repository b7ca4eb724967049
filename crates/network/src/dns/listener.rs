//! The DNS server's sockets: it reads queries over UDP and TCP, and sends the responses.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, OpCode};
use shedding::{Pool, Share, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::metrics::Arrival;
use super::server::{Core, Reply};
use super::wire_query::udp_limit;

const TCP_IDLE: Duration = Duration::from_secs(10);
/// How long after the shutdown a TCP connection may still send a query: it may have been accepted just before.
const TCP_GRACE: Duration = Duration::from_secs(1);
/// The attempts to pick a port: one that is free for TCP may be taken for UDP.
const BIND_ATTEMPTS: usize = 8;
/// The maximum numbers of questions, answers, authorities and additional records in a query, as in CoreDNS.
const MAX_RECORDS: [u8; 4] = [1, 1, 1, 2];

/// Binds UDP and TCP on one port.
pub fn bind(address: SocketAddr) -> io::Result<(std::net::UdpSocket, std::net::TcpListener)> {
    let both = |at: SocketAddr| {
        let tcp = std::net::TcpListener::bind(at)?;
        Ok((std::net::UdpSocket::bind(tcp.local_addr()?)?, tcp))
    };
    let attempts = [address; BIND_ATTEMPTS - 1].into_iter().filter(|_| address.port() == 0);
    attempts.map(both).find(Result::is_ok).unwrap_or_else(|| both(address))
}

pub(super) async fn serve_udp(core: Arc<Core>, socket: Arc<UdpSocket>, shutdown: CancellationToken) {
    let (mut buffer, mut cached) = (vec![0; 4096], Vec::new());
    // The queries that wait for upstream servers.
    let waiting = Pool::new(Share::DNS_QUERIES.capacity());
    let mut stopped = pin!(shutdown.cancelled());
    loop {
        let received = tokio::select! {
            biased;
            () = &mut stopped => return waiting.closed().await,
            received = socket.recv_from(&mut buffer) => received,
        };
        // An error here refers to an earlier response that could not be delivered.
        let Ok((length, from)) = received else { continue };
        if !core.serves(from) {
            continue;
        }
        let bytes = &buffer[..length];
        let arrival = Arrival::now(bytes, from, false);
        if core.reply_from_cache(bytes, false, &mut cached) {
            core.metrics.record(arrival, &cached, true);
            send_datagram(&socket, from, &cached).await;
            continue;
        }
        let Ok(query) = parse(bytes) else { continue };
        match core.local(bytes, &query) {
            Reply::Done(reply) => send(&core, &socket, (from, arrival), &query, &reply).await,
            Reply::Ask(forwarding) => {
                let Some(admission) = waiting.admit_now(from.ip()).await else { continue };
                let (core, socket) = (core.clone(), socket.clone());
                tokio::spawn(admission.run(async move {
                    let reply = core.complete(&query, *forwarding, false).await;
                    send(&core, &socket, (from, arrival), &query, &reply).await;
                }));
            }
        }
    }
}

async fn send(
    core: &Core,
    socket: &UdpSocket,
    (to, arrival): (SocketAddr, Arrival),
    query: &Message,
    reply: &Message,
) {
    if let Some(bytes) = fit(query, reply) {
        core.metrics.record(arrival, &bytes, false);
        send_datagram(socket, to, &bytes).await;
    }
}

async fn send_datagram(socket: &UdpSocket, to: SocketAddr, bytes: &[u8]) {
    if let Err(error) = socket.send_to(bytes, to).await {
        tracing::debug!(%to, %error, "failed to send a DNS response");
    }
}

/// Encodes a UDP response. One that is too long is truncated and flagged, so that the client retries over
/// TCP.
fn fit(query: &Message, reply: &Message) -> Option<Vec<u8>> {
    let limit = udp_limit(query.edns.as_ref().map(Edns::max_payload));
    let bytes = reply.to_vec().ok()?;
    if bytes.len() <= limit {
        return Some(bytes);
    }
    // The additional records are optional; the response may fit without them.
    let mut shorter = reply.clone();
    shorter.additionals.clear();
    let fitting = |message: &Message| message.to_vec().ok().filter(|bytes| bytes.len() <= limit);
    if let Some(bytes) = fitting(&shorter) {
        return Some(bytes);
    }
    // Include as many answers as fit, for clients that never retry over TCP (musl before 1.2.4). A record has
    // at least twelve bytes.
    let first = |count: usize| {
        let mut cut = reply.truncate();
        cut.add_answers(reply.answers.iter().take(count).cloned());
        fitting(&cut)
    };
    let counts: Vec<usize> = (1..=limit / 12).collect();
    first(counts.partition_point(|count| first(*count).is_some()))
}

pub(super) async fn serve_tcp(core: Arc<Core>, listener: Arc<TcpListener>, shutdown: CancellationToken) {
    let pool = Pool::new(Share::DNS_CONNECTIONS.capacity());
    while let Some(stream) = shutdown.run_until_cancelled(pool.accept(&listener)).await {
        if core.serves(stream.peer()) {
            tokio::spawn(stream.usage().until_shed(serve_connection(core.clone(), stream, shutdown.clone())));
        }
    }
    pool.closed().await;
}

/// Serves queries in sequence, until the client closes or the idle timeout passes.
async fn serve_connection(core: Arc<Core>, mut stream: Stream, shutdown: CancellationToken) {
    let mut closing = pin!(async {
        shutdown.cancelled().await;
        sleep(TCP_GRACE).await;
    });
    loop {
        let read = timeout(TCP_IDLE, async {
            let length = stream.read_u16().await?;
            let mut buffer = vec![0; usize::from(length)];
            stream.read_exact(&mut buffer).await?;
            Ok::<_, io::Error>(buffer)
        });
        let buffer = tokio::select! {
            biased;
            () = &mut closing => return,
            read = read => if let Ok(Ok(buffer)) = read { buffer } else { return },
        };
        let request = stream.usage().request();
        let Some(bytes) = reply_over_tcp(&core, &buffer, stream.peer()).await else { return };
        drop(request);
        let Ok(length) = u16::try_from(bytes.len()) else { return };
        let whole = [&length.to_be_bytes(), bytes.as_slice()].concat();
        if !matches!(timeout(TCP_IDLE, stream.write_all(&whole)).await, Ok(Ok(()))) {
            return;
        }
    }
}

async fn reply_over_tcp(core: &Core, bytes: &[u8], from: SocketAddr) -> Option<Vec<u8>> {
    let (arrival, mut cached) = (Arrival::now(bytes, from, true), Vec::new());
    if core.reply_from_cache(bytes, true, &mut cached) {
        core.metrics.record(arrival, &cached, true);
        return Some(cached);
    }
    let query = parse(bytes).ok()?;
    let reply = match core.local(bytes, &query) {
        Reply::Done(reply) => reply,
        // Boxed, or every idle connection would need the memory of a forwarded query.
        Reply::Ask(forwarding) => Box::pin(core.complete(&query, *forwarding, true)).await,
    };
    reply.to_vec().ok().inspect(|bytes| core.metrics.record(arrival, bytes, false))
}

/// Parses a query. A malformed one that can still get a response becomes an empty query, which gets FORMERR.
fn parse(bytes: &[u8]) -> Result<Message, ()> {
    let Some(&[a, b, flags, _, ref counts @ ..]) = bytes.first_chunk::<12>() else { return Err(()) };
    // Replying to a response could loop for ever.
    let is_response = flags & 0x80 != 0;
    if is_response {
        return Err(());
    }
    // Check before parsing: a two-byte name can expand to a long one through thousands of compression
    // pointers.
    let is_small =
        counts.chunks(2).zip(MAX_RECORDS).all(|(count, most)| matches!(*count, [0, n] if n <= most));
    if is_small && let Ok(message) = Message::from_vec(bytes) {
        return Ok(message);
    }
    // A query without a question gets FORMERR.
    Ok(Message::new(u16::from_be_bytes([a, b]), MessageType::Query, OpCode::Query))
}
