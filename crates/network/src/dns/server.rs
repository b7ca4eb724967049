//! The half of the DNS that serves: it builds responses, around [`resolve`](super::resolve).

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use apimachinery::clock::Entropy;
use hickory_proto::op::{Edns, Message, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RecordType};
use tasks::Tasks;
use tokio::net::{TcpListener, UdpSocket};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::cache::{Cache, Generation, Lookup};
use super::cached_response::CachedResponse;
use super::entry::Changes;
use super::external_names::Source;
use super::forward::{ForwardError, Resolvers};
use super::listener::{serve_tcp, serve_udp};
use super::metrics::Metrics;
use super::names::Names;
use super::wire_query::{MAX_UDP, WireQuery};
use super::zone::{Question, Resolution, resolve};

/// The maximum length of a CNAME chain, which may be circular.
const MAX_ALIASES: usize = 8;

/// Serves the entries of a [`Feed`](super::Feed). Cheap to clone.
#[derive(Clone)]
pub struct Server {
    core: Arc<Core>,
}

pub(super) struct Core {
    names: RwLock<Names>,
    /// Cancelled once `names` has had the settings.
    configured: CancellationToken,
    /// The responses that come from `names` alone. Every change clears it.
    local_cache: Cache,
    /// The responses of upstream servers. It is asked before `names`, so a change of external names clears it.
    cache: Cache,
    /// Rotates the order of addresses between responses, because most clients use the first.
    turn: AtomicUsize,
    stats: Stats,
    pub metrics: Metrics,
}

#[derive(Default)]
struct Stats {
    questions: AtomicU64,
    cache_hits: AtomicU64,
    forwarded: AtomicU64,
    failed: AtomicU64,
}

impl Server {
    pub fn new(entropy: Arc<dyn Entropy>) -> Server {
        let (configured, local_cache, cache, turn, stats, metrics) = Default::default();
        let names = RwLock::new(Names::new(entropy));
        Server { core: Arc::new(Core { names, configured, local_cache, cache, turn, stats, metrics }) }
    }

    /// Queries see all of the changes or none.
    pub fn apply(&self, changes: Changes) {
        let mut names = self.core.names.write().unwrap_or_else(PoisonError::into_inner);
        if names.apply(changes) {
            self.core.cache.clear();
        }
        self.core.local_cache.clear();
        if names.has_settings() {
            self.core.configured.cancel();
        }
    }

    /// At the shutdown it stops reading and accepting, so that another process can go on with the same sockets. It
    /// returns when the queries in progress have got their responses.
    ///
    /// Queries that arrive before the settings wait in the sockets, because clients would cache a wrong NXDOMAIN.
    pub fn serve(
        &self,
        udp: std::net::UdpSocket,
        tcp: std::net::TcpListener,
        tasks: &Tasks,
    ) -> impl Future<Output = ()> + use<> {
        let (core, shutdown) = (self.core.clone(), tasks.shutdown().clone());
        let tasks = tasks.independent().until(shutdown.clone()).graceful();
        async move {
            if shutdown.run_until_cancelled(core.configured.cancelled()).await.is_none() {
                return;
            }
            if let Err(error) = start_listeners(&core, udp, tcp, &tasks) {
                return tasks.fail("listener", error);
            }
            let free = async { tokio::join!(core.cache.free_when_idle(), core.local_cache.free_when_idle()) };
            tokio::join!(tasks.wait(), shutdown.run_until_cancelled(free));
        }
    }

    /// In Prometheus' text format.
    pub fn metrics(&self) -> String {
        let mut text = String::new();
        for (name, help, count) in [
            ("corten_dns_requests_total", "DNS queries received.", &self.core.stats.questions),
            (
                "corten_dns_cache_hits_total",
                "DNS queries served from the cache, or by another's upstream query.",
                &self.core.stats.cache_hits,
            ),
            (
                "corten_dns_forwarded_total",
                "DNS queries forwarded to upstream servers.",
                &self.core.stats.forwarded,
            ),
            (
                "corten_dns_forward_failures_total",
                "Forwarded DNS queries that failed.",
                &self.core.stats.failed,
            ),
        ] {
            exposition::Samples::counter(&mut text, name, help).sample(&[], count.load(Ordering::Relaxed));
        }
        let Core { metrics, cache, local_cache, .. } = &*self.core;
        metrics.write(
            &mut text,
            [false, true].map(|is_denial| cache.count(is_denial) + local_cache.count(is_denial)),
        );
        text
    }
}

fn start_listeners(
    core: &Arc<Core>,
    udp: std::net::UdpSocket,
    tcp: std::net::TcpListener,
    tasks: &Tasks,
) -> io::Result<()> {
    udp.set_nonblocking(true)?;
    tcp.set_nonblocking(true)?;
    let (udp, tcp) = (Arc::new(UdpSocket::from_std(udp)?), Arc::new(TcpListener::from_std(tcp)?));
    let (of_udp, of_tcp) = (core.clone(), core.clone());
    tasks.restarting("udp", move |run| serve_udp(of_udp.clone(), udp.clone(), run.shutdown().clone()));
    tasks.restarting("tcp", move |run| serve_tcp(of_tcp.clone(), tcp.clone(), run.shutdown().clone()));
    Ok(())
}

pub(super) enum Reply {
    Done(Box<Message>),
    Ask(Box<Forwarding>),
}

/// The rest of a query, for upstream servers.
pub(super) struct Forwarding {
    /// It has the aliases that lead to `name`.
    reply: Message,
    name: Name,
    resolvers: Arc<Resolvers>,
    generation: Generation,
}

/// The response to `query`, without records.
fn empty_reply(query: &Message) -> Message {
    let mut reply = Message::response(query.metadata.id, query.metadata.op_code);
    reply.metadata.recursion_desired = query.metadata.recursion_desired;
    reply.metadata.checking_disabled = query.metadata.checking_disabled;
    reply.metadata.recursion_available = true;
    reply.add_queries(query.queries.iter().cloned());
    if let Some(of_query) = &query.edns {
        let mut edns = Edns::new();
        edns.set_max_payload(MAX_UDP).set_dnssec_ok(of_query.flags().dnssec_ok);
        reply.set_edns(edns);
    }
    reply
}

/// Adds an upstream server's result to `reply`.
fn merge(reply: &mut Message, response: Message) {
    // This tells the client to retry without EDNS (RFC 6891, section 7).
    if response.metadata.response_code == ResponseCode::FormErr && response.edns.is_none() {
        reply.edns = None;
    }
    reply.metadata.response_code = response.metadata.response_code;
    reply.metadata.truncation = response.metadata.truncation;
    reply.metadata.authentic_data = response.metadata.authentic_data;
    reply.add_answers(response.answers);
    reply.add_authorities(response.authorities);
    reply.add_additionals(response.additionals);
}

impl Core {
    fn names(&self) -> RwLockReadGuard<'_, Names> {
        self.names.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn serves(&self, client: SocketAddr) -> bool {
        self.names().serves(client.ip())
    }

    /// Writes the response to `out`, if it is in the cache and needs no truncation.
    pub(super) fn reply_from_cache(&self, bytes: &[u8], is_tcp: bool, out: &mut Vec<u8>) -> bool {
        let Some(query) = WireQuery::parse(bytes) else { return false };
        let now = Instant::now();
        query.write_canonical(out);
        let Some(response) = self.local_cache.get(out, now).or_else(|| self.cache.get(out, now)) else {
            return false;
        };
        response.write(&query, now, self.turn.fetch_add(1, Ordering::Relaxed), out);
        let fits = is_tcp || out.len() <= query.udp_limit();
        if fits {
            self.stats.questions.fetch_add(1, Ordering::Relaxed);
            self.stats.cache_hits.fetch_add(1, Ordering::Relaxed);
        }
        fits
    }

    /// Resolves as much of a query as possible without forwarding.
    pub(super) fn local(&self, bytes: &[u8], query: &Message) -> Reply {
        self.stats.questions.fetch_add(1, Ordering::Relaxed);
        let generation = self.local_cache.generation();
        let reply = self.resolve(query);
        if let (Reply::Done(reply), Some(query)) = (&reply, WireQuery::parse(bytes)) {
            self.cache_local(&query, reply, generation);
        }
        reply
    }

    fn cache_local(&self, query: &WireQuery<'_>, reply: &Message, generation: Generation) {
        // The cache rotates only addresses.
        let is_address = reply.queries.first().is_some_and(|question| question.query_type.is_ip_addr());
        let (mut key, now) = (Vec::new(), Instant::now());
        query.write_canonical(&mut key);
        if (is_address || reply.answers.len() <= 1)
            && self.local_cache.get(&key, now).is_none()
            && let Some(response) = CachedResponse::new(reply, now)
        {
            self.local_cache.insert(key.into(), Arc::new(response), generation);
        }
    }

    fn resolve(&self, query: &Message) -> Reply {
        let mut reply = empty_reply(query);
        let mut done = |code: ResponseCode| {
            let mut reply = std::mem::replace(&mut reply, Message::response(0, OpCode::Query));
            reply.metadata.response_code = code;
            Reply::Done(Box::new(reply))
        };
        if query.metadata.op_code != OpCode::Query {
            return done(ResponseCode::NotImp);
        }
        if query.version() != 0 {
            return done(ResponseCode::BADVERS);
        }
        let [first_query] = query.queries.as_slice() else { return done(ResponseCode::FormErr) };
        if first_query.query_class != DNSClass::IN {
            return done(ResponseCode::Refused);
        }
        if matches!(first_query.query_type, RecordType::AXFR | RecordType::IXFR) {
            return done(ResponseCode::Refused);
        }
        let mut question = Question { name: first_query.name.clone(), kind: first_query.query_type };
        let names = self.names();
        let zone = &names.zone;
        for _ in 0..MAX_ALIASES {
            match resolve(zone, &question) {
                Resolution::Records { mut answers, additionals } => {
                    if answers.len() > 1 {
                        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % answers.len();
                        answers.rotate_left(turn);
                    }
                    reply.metadata.authoritative = true;
                    reply.add_answers(answers);
                    reply.add_additionals(additionals);
                    return Reply::Done(Box::new(reply));
                }
                Resolution::Alias { record, target } => {
                    reply.metadata.authoritative = true;
                    reply.add_answer(*record);
                    question.name = target;
                }
                Resolution::NoData(soa) => {
                    reply.metadata.authoritative = true;
                    reply.add_authority(*soa);
                    return Reply::Done(Box::new(reply));
                }
                Resolution::NoSuchName(soa) => {
                    reply.metadata.authoritative = true;
                    reply.metadata.response_code = ResponseCode::NXDomain;
                    reply.add_authority(*soa);
                    return Reply::Done(Box::new(reply));
                }
                Resolution::Foreign => {
                    let generation = self.cache.generation();
                    match names.external.source(&question) {
                        Source::Addresses(all) => {
                            reply.add_answers(zone.address_records(&question.name, all, question.kind));
                        }
                        Source::NoSuchName => reply.metadata.response_code = ResponseCode::NXDomain,
                        Source::Failure => reply.metadata.response_code = ResponseCode::ServFail,
                        Source::Servers(resolvers) => {
                            let name = question.name;
                            return Reply::Ask(Box::new(Forwarding { reply, name, resolvers, generation }));
                        }
                    }
                    reply.metadata.authoritative = true;
                    return Reply::Done(Box::new(reply));
                }
            }
        }
        reply.metadata.response_code = ResponseCode::ServFail;
        Reply::Done(Box::new(reply))
    }

    /// Adds the result of upstream servers to the reply.
    pub(super) async fn complete(
        &self,
        query: &Message,
        forwarding: Forwarding,
        is_tcp: bool,
    ) -> Box<Message> {
        let result = self.look_up(query, &forwarding, is_tcp).await;
        let mut reply = Box::new(forwarding.reply);
        match result {
            Ok(response) => merge(&mut reply, response),
            Err(ForwardError::NoServers) => reply.metadata.response_code = ResponseCode::NXDomain,
            Err(ForwardError::AllFailed) => reply.metadata.response_code = ResponseCode::ServFail,
        }
        reply
    }

    /// The response for the forwarded name, through the cache.
    async fn look_up(
        &self,
        query: &Message,
        forwarding: &Forwarding,
        is_tcp: bool,
    ) -> Result<Message, ForwardError> {
        // Only the header, the question and EDNS. The canonical form has no TC bit.
        let mut onward = query.truncate();
        for question in &mut onward.queries {
            question.name = forwarding.name.clone();
        }
        let onward = onward.to_vec().map_err(|_| ForwardError::AllFailed)?;
        let onward = WireQuery::parse(&onward).ok_or(ForwardError::AllFailed)?;
        let mut bytes = Vec::new();
        onward.write_canonical(&mut bytes);
        let lookup = Lookup { key: bytes.as_slice().into(), is_tcp, generation: forwarding.generation };
        let mut is_hit = true;
        let fetch = async {
            is_hit = false;
            self.fetch(&lookup, &forwarding.resolvers).await
        };
        let response = self.cache.get_or_fetch(&lookup, fetch).await?;
        self.stats.cache_hits.fetch_add(is_hit.into(), Ordering::Relaxed);
        response.write(&onward, Instant::now(), self.turn.fetch_add(1, Ordering::Relaxed), &mut bytes);
        Message::from_vec(&bytes).map_err(|_| ForwardError::AllFailed)
    }

    async fn fetch(&self, lookup: &Lookup, resolvers: &Resolvers) -> Result<CachedResponse, ForwardError> {
        self.stats.forwarded.fetch_add(1, Ordering::Relaxed);
        let query = Message::from_vec(&lookup.key).map_err(|_| ForwardError::AllFailed)?;
        let response = resolvers.ask(&query, lookup.is_tcp).await.inspect_err(|_| {
            self.stats.failed.fetch_add(1, Ordering::Relaxed);
        })?;
        let mut reply = empty_reply(&query);
        merge(&mut reply, response);
        CachedResponse::new(&reply, Instant::now()).ok_or(ForwardError::AllFailed)
    }
}
