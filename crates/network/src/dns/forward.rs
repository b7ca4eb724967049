//! Forwards queries for external names to upstream resolvers.

use super::entry::NodeResolvers;
use super::forward_rule::NameServer;
use super::over_tls::TlsConnections;
use apimachinery::clock::Entropy;
use futures::stream::{FuturesUnordered, StreamExt as _};
use hickory_proto::op::{Header, Message, MessageType, ResponseCode};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder};
use rustls::pki_types::CertificateDer;
use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, timeout_at};

/// After this time without a response, the query is sent again, to the next server if there is one.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of all attempts together, as in CoreDNS.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a server that failed is tried last.
const FAILURE_BACKOFF: Duration = Duration::from_secs(10);
/// The shortest time between two log lines about failed queries.
const WARNING_INTERVAL: Duration = Duration::from_secs(300);
/// The largest datagram that we read. Some servers send more than a query allows.
const MAX_DATAGRAM: usize = 4096;

/// The node's resolvers, in order. One that fails is tried last for a while, so that only the first of many
/// queries waits for it. It is still tried when all others fail, because it may have been slow for one name
/// only.
pub struct Resolvers {
    servers: Vec<Server>,
    /// Where the user sets the servers.
    setting: &'static str,
    /// As in [`NodeResolvers`].
    unusable_file: Option<String>,
    /// When a failure was last logged.
    last_warning: Mutex<Option<Instant>>,
    entropy: Arc<dyn Entropy>,
}

struct Server {
    address: SocketAddr,
    /// If it has these, it gets no query in plain text.
    tls: Option<TlsConnections>,
    resting_until: Mutex<Option<Instant>>,
}

/// Why forwarding produced no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForwardError {
    /// No resolver is configured.
    NoServers,
    /// All resolvers failed, or none of those that are configured can be used.
    AllFailed,
}

impl Resolvers {
    pub fn of_node(resolvers: NodeResolvers, entropy: Arc<dyn Entropy>) -> Self {
        let servers = resolvers.servers.into_iter().map(|address| NameServer { address, tls: None });
        let rule = Resolvers::of_rule(servers.collect(), &[], entropy);
        Resolvers { setting: "--resolv-conf", unusable_file: resolvers.unusable_file, ..rule }
    }

    /// The servers of a `forward` rule.
    pub fn of_rule(
        servers: Vec<NameServer>,
        system_cas: &[CertificateDer<'static>],
        entropy: Arc<dyn Entropy>,
    ) -> Self {
        let server = |NameServer { address, tls }| Server {
            address,
            tls: tls.map(|tls| TlsConnections::new(tls, system_cas)),
            resting_until: Mutex::new(None),
        };
        Resolvers {
            servers: servers.into_iter().map(server).collect(),
            setting: "the ConfigMap coredns-custom",
            unusable_file: None,
            last_warning: Mutex::new(None),
            entropy,
        }
    }

    /// Tries the servers in turn, and a silent one again. A late response to an earlier attempt counts. The
    /// response has the ID of `query`.
    pub async fn ask(&self, query: &Message, tcp: bool) -> Result<Message, ForwardError> {
        let servers = &self.servers;
        if servers.is_empty() {
            let file = self.unusable_file.as_ref().ok_or(ForwardError::NoServers)?;
            let cause =
                "they lead back to the cluster DNS, have a zone such as %eth0, or are not IP addresses";
            return Err(self.fail(|| format!("no name server in {file} can be used: {cause}")));
        }
        let deadline = Instant::now() + QUERY_TIMEOUT;
        let (mut rejection, mut last_failure) = (None, String::new());
        let mut turns: VecDeque<(&Server, bool)> = servers.iter().map(|server| (server, false)).collect();
        let mut attempts = FuturesUnordered::new();
        while Instant::now() < deadline && (rejection.is_none() || !turns.is_empty()) {
            let latest = next_server(&mut turns);
            if let Some(server) = latest {
                attempts.push(async move { (server, self.ask_server(server, query, tcp).await) });
            }
            let next_attempt = deadline.min(Instant::now() + RETRY_INTERVAL);
            let (server, cause) = match (timeout_at(next_attempt, attempts.next()).await, latest) {
                (Ok(None), _) => break,
                (Ok(Some((server, Ok(response)))), _) => {
                    server.recovered();
                    if !is_rejection(&response) {
                        return Ok(response);
                    }
                    // It keeps its place: it may be the only one that knows the names of the local network.
                    rejection = Some(response);
                    continue;
                }
                (Ok(Some((server, Err(error)))), _) => (server, error.to_string()),
                (Err(_), Some(server)) => {
                    if rejection.is_none() {
                        turns.push_back((server, true));
                    }
                    (server, "no response".to_owned())
                }
                (Err(_), None) => continue,
            };
            last_failure = format!("{}: {cause}", server.address);
            tracing::debug!("a resolver failed: {last_failure}");
            server.rest();
        }
        rejection
            .ok_or_else(|| self.fail(|| format!("every name server failed; the last was {last_failure}")))
    }

    async fn ask_server(&self, server: &Server, query: &Message, tcp: bool) -> io::Result<Message> {
        // Use our own random ID: an attacker who forges responses could guess the client's.
        let mut id = [0; 2];
        self.entropy.fill(&mut id);
        let mut question = query.clone();
        question.metadata.id = u16::from_ne_bytes(id);
        let mut response = if let Some(tls) = &server.tls {
            // Boxed, or every forwarded query would need the memory of a handshake.
            Box::pin(tls.ask(server.address, &question)).await?
        } else if tcp {
            exchange(&mut TcpStream::connect(server.address).await?, &question).await?
        } else {
            ask_udp(server.address, &question).await?
        };
        response.metadata.id = query.metadata.id;
        Ok(response)
    }

    /// Logs the cause, unless one was logged recently.
    fn fail(&self, cause: impl FnOnce() -> String) -> ForwardError {
        let mut last = self.last_warning.lock().unwrap_or_else(|e| e.into_inner());
        if last.is_none_or(|time| time.elapsed() >= WARNING_INTERVAL) {
            *last = Some(Instant::now());
            let setting = self.setting;
            tracing::warn!("queries for names outside the cluster get SERVFAIL: {}; see {setting}", cause());
        }
        ForwardError::AllFailed
    }
}

impl Server {
    /// After the backoff, one query probes the server. Other queries avoid it until that one succeeds.
    fn may_be_asked(&self) -> bool {
        let now = Instant::now();
        let mut until = self.resting_until.lock().unwrap_or_else(|e| e.into_inner());
        match *until {
            None => true,
            Some(end) if now < end => false,
            Some(_) => {
                *until = Some(now + FAILURE_BACKOFF);
                true
            }
        }
    }

    fn recovered(&self) {
        *self.resting_until.lock().unwrap_or_else(|e| e.into_inner()) = None;
    }

    fn rest(&self) {
        *self.resting_until.lock().unwrap_or_else(|e| e.into_inner()) =
            Some(Instant::now() + FAILURE_BACKOFF);
    }
}

/// Takes the next server from `turns`. One that rests is put off, once: the flag tells that it has been.
fn next_server<'a>(turns: &mut VecDeque<(&'a Server, bool)>) -> Option<&'a Server> {
    loop {
        let (server, is_put_off) = turns.pop_front()?;
        if is_put_off || server.may_be_asked() {
            return Some(server);
        }
        turns.push_back((server, true));
    }
}

/// Whether a response says nothing about the name, so that glibc would go on to the next server.
fn is_rejection(response: &Message) -> bool {
    let header = &response.metadata;
    match header.response_code {
        ResponseCode::ServFail | ResponseCode::NotImp | ResponseCode::Refused => true,
        // From a server that neither has the zone nor resolves for others.
        ResponseCode::NoError => {
            response.answers.is_empty()
                && !(header.authoritative || header.recursion_available || header.truncation)
        }
        _ => false,
    }
}

/// Whether `response` is the response to `question`, since datagrams can be forged. A server that has not read
/// the question does not echo it.
fn fits(question: &Message, response: &Message) -> bool {
    use ResponseCode::{FormErr, NotImp, Refused, ServFail};
    let is_unread = response.queries.is_empty()
        && matches!(response.metadata.response_code, FormErr | ServFail | NotImp | Refused);
    response.metadata.id == question.metadata.id
        && response.metadata.message_type == MessageType::Response
        && (is_unread || response.queries == question.queries)
}

/// Some servers cut a long response off in the middle of a record. As in CoreDNS, such a datagram counts as
/// truncated and empty, so that the client retries over TCP.
fn decode_datagram(bytes: &[u8]) -> Option<Message> {
    Message::from_vec(bytes).ok().or_else(|| {
        let mut decoder = BinDecoder::new(bytes);
        let Header { metadata, counts } = Header::read(&mut decoder).ok()?;
        let mut response = Message::response(metadata.id, metadata.op_code);
        response.metadata = metadata;
        response.queries = Message::read_queries(&mut decoder, counts.queries.min(1).into()).ok()?;
        Some(response.truncate())
    })
}

fn encode(message: &Message) -> io::Result<Vec<u8>> {
    message.to_vec().map_err(io::Error::other)
}

pub(super) async fn ask_udp(server: SocketAddr, question: &Message) -> io::Result<Message> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    // One socket, and so one source port, per query. It is connected, so that ICMP errors arrive at once.
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(&encode(question)?).await?;
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        let length = socket.recv(&mut buffer).await?;
        match buffer.get(..length).and_then(decode_datagram) {
            Some(response) if fits(question, &response) => return Ok(response),
            _ => continue,
        }
    }
}

/// Sends a query over TCP or TLS, and reads its response.
pub(super) async fn exchange(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    question: &Message,
) -> io::Result<Message> {
    let bytes = encode(question)?;
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), bytes.as_slice()].concat()).await?;
    stream.flush().await?;
    let length = stream.read_u16().await?;
    let mut buffer = vec![0; usize::from(length)];
    stream.read_exact(&mut buffer).await?;
    let response = Message::from_vec(&buffer).map_err(io::Error::other)?;
    if fits(question, &response) {
        Ok(response)
    } else {
        Err(io::Error::other("the response does not match the query"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Zeros;

    impl Entropy for Zeros {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_server_rests_and_is_tried_by_one() {
        let resolvers = NodeResolvers { servers: vec!["127.0.0.1:1".parse().unwrap()], unusable_file: None };
        let server = &Resolvers::of_node(resolvers, Arc::new(Zeros)).servers[0];
        assert!(server.may_be_asked() && server.may_be_asked());
        server.rest();
        assert!(!server.may_be_asked());
        tokio::time::advance(FAILURE_BACKOFF).await;
        assert!(server.may_be_asked() && !server.may_be_asked());
        server.recovered();
        assert!(server.may_be_asked() && server.may_be_asked());
    }

    #[tokio::test]
    async fn servers_that_cannot_be_used_are_a_failure_and_having_none_is_not() {
        for (unusable_file, expect) in
            [(None, ForwardError::NoServers), (Some("/etc/resolv.conf".to_owned()), ForwardError::AllFailed)]
        {
            let resolvers = NodeResolvers { servers: Vec::new(), unusable_file };
            let resolvers = Resolvers::of_node(resolvers, Arc::new(Zeros));
            assert_eq!(resolvers.ask(&Message::query(), false).await.unwrap_err(), expect);
            assert_eq!(resolvers.last_warning.lock().unwrap().is_some(), expect == ForwardError::AllFailed);
        }
    }
}
