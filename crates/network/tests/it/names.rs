//! Tests of the DNS server, over real sockets on loopback.

use crate::world::{Api, REPLY_TIMEOUT, service, slice};
use client::{Informer, ListParams, SharedInformers};
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use linux::time::SystemEntropy;
use network::dns::{Batch, Changes, Config, Feed, Server, bind};
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use tasks::Tasks;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tree::json;

const MANY: usize = 40;

async fn server(resolvers: Vec<SocketAddr>, shutdown: &CancellationToken) -> SocketAddr {
    let api = Api::default();
    api.set("services", &*service("n", "web", json!({"clusterIP": "10.96.0.9", "ports": [{"port": 80}]})));
    api.set("services", &*service("n", "many", json!({"clusterIP": "None", "ports": [{"port": 80}]})));
    api.set(
        "services",
        &*service("n", "out", json!({"type": "ExternalName", "externalName": "out.example"})),
    );
    api.set(
        "services",
        &*service("n", "in", json!({"type": "ExternalName", "externalName": "web.n.svc.cluster.local"})),
    );
    api.set(
        "services",
        &*service("n", "loop", json!({"type": "ExternalName", "externalName": "loop.n.svc.cluster.local"})),
    );
    let addresses: Vec<String> = (0..MANY).map(|i| format!("10.244.0.{}", i + 2)).collect();
    api.set("endpointslices", &*slice("n", "many", &addresses));
    serve(feed(&api, None, resolvers, shutdown), shutdown)
}

/// `custom` is the API server that has `coredns-custom`.
fn feed(api: &Api, custom: Option<&Api>, resolvers: Vec<SocketAddr>, shutdown: &CancellationToken) -> Feed {
    let entropy = Arc::new(SystemEntropy::new());
    let informers = SharedInformers::new(api.client(), entropy.clone());
    let mut feed = Feed::new(Config { resolvers, ..Config::default() }, &informers);
    if let Some(api) = custom {
        let custom = Informer::new(api.client(), "kube-system", ListParams::default(), entropy);
        custom.start(&Tasks::new(shutdown.clone()));
        feed.follow_custom(&custom, Vec::new());
    }
    feed
}

fn serve(feed: Feed, shutdown: &CancellationToken) -> SocketAddr {
    let sockets = bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = sockets.0.local_addr().unwrap();
    tokio::spawn(feed.serve(sockets, Arc::new(SystemEntropy::new()), Tasks::new(shutdown.clone())));
    address
}

fn batches(feed: Feed, shutdown: &CancellationToken) -> mpsc::UnboundedReceiver<Batch> {
    let (sender, receiver) = mpsc::unbounded_channel();
    tokio::spawn(feed.run(Tasks::new(shutdown.clone()), move |batch| drop(sender.send(batch))));
    receiver
}

/// The next batch's keys. A removed one has a minus.
async fn next_keys(batches: &mut mpsc::UnboundedReceiver<Batch>) -> (bool, String) {
    let batch = tokio::time::timeout(Duration::from_secs(60), batches.recv()).await.unwrap().unwrap();
    let keys = batch.changes.into_iter().map(|(key, it)| if it.is_some() { key } else { format!("-{key}") });
    (batch.is_complete, Vec::from_iter(keys).join(" "))
}

fn question(name: &str, kind: RecordType) -> Message {
    let mut message = Message::new(4711, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_str(name).unwrap(), kind));
    message
}

async fn udp(server: SocketAddr, bytes: &[u8]) -> Message {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(server).await.unwrap();
    socket.send(bytes).await.unwrap();
    let mut buffer = vec![0; 4096];
    let received = tokio::time::timeout(REPLY_TIMEOUT, socket.recv(&mut buffer)).await;
    Message::from_vec(&buffer[..received.unwrap().unwrap()]).unwrap()
}

async fn tcp(stream: &mut TcpStream, query: &Message) -> Message {
    let bytes = query.to_vec().unwrap();
    stream.set_nodelay(true).unwrap();
    stream.write_u16(bytes.len() as u16).await.unwrap();
    stream.write_all(&bytes).await.unwrap();
    let mut buffer = vec![0; stream.read_u16().await.unwrap().into()];
    stream.read_exact(&mut buffer).await.unwrap();
    Message::from_vec(&buffer).unwrap()
}

fn show(message: &Message) -> Vec<String> {
    assert_eq!((message.metadata.id, message.metadata.message_type), (4711, MessageType::Response));
    let code = (message.metadata.response_code != ResponseCode::NoError)
        .then(|| format!("{:?}", message.metadata.response_code));
    code.into_iter().chain(message.answers.iter().map(|r| format!("{} {}", r.name, r.data))).collect()
}

async fn ask(server: SocketAddr, name: &str) -> Vec<String> {
    show(&udp(server, &question(name, RecordType::A).to_vec().unwrap()).await)
}

#[tokio::test]
async fn own_names() {
    let shutdown = CancellationToken::new();
    let server = server(vec![], &shutdown).await;
    assert_eq!(ask(server, "web.n.svc.cluster.local.").await, ["web.n.svc.cluster.local. 10.96.0.9"]);
    assert_eq!(ask(server, "gone.n.svc.cluster.local.").await, ["NXDomain"]);
    let alias = ["in.n.svc.cluster.local. web.n.svc.cluster.local.", "web.n.svc.cluster.local. 10.96.0.9"];
    assert_eq!(ask(server, "in.n.svc.cluster.local.").await, alias);
    assert_eq!(ask(server, "loop.n.svc.cluster.local.").await[0], "ServFail");
    // Without resolvers, an external name gets NXDOMAIN at once.
    assert_eq!(ask(server, "www.example.").await, ["NXDomain"]);

    let no_data =
        udp(server, &question("web.n.svc.cluster.local.", RecordType::AAAA).to_vec().unwrap()).await;
    assert_eq!((show(&no_data), no_data.authorities.len()), (vec![], 1));
    assert!(no_data.metadata.authoritative && no_data.metadata.recursion_available);
    assert_eq!(no_data.queries, question("web.n.svc.cluster.local.", RecordType::AAAA).queries);
    shutdown.cancel();
}

#[tokio::test]
async fn what_does_not_fit_is_asked_over_tcp() {
    let shutdown = CancellationToken::new();
    let server = server(vec![], &shutdown).await;
    let mut query = question("many.n.svc.cluster.local.", RecordType::A);
    let short = udp(server, &query.to_vec().unwrap()).await;
    // The header and the question have 42 bytes, a record has 16.
    assert_eq!((short.answers.len(), short.metadata.truncation), (29, true));
    assert!(short.to_vec().unwrap().len() <= 512);
    // With EDNS it fits. The order rotates, which spreads the clients.
    let mut edns = Edns::new();
    edns.set_max_payload(4096);
    query.set_edns(edns);
    let first = udp(server, &query.to_vec().unwrap()).await;
    let second = udp(server, &query.to_vec().unwrap()).await;
    assert_eq!((first.answers.len(), first.metadata.truncation), (MANY, false));
    assert_eq!(first.edns.as_ref().map(Edns::max_payload), Some(1232));
    assert_ne!(first.answers[0], second.answers[0]);
    // Several questions on one connection.
    let mut stream = TcpStream::connect(server).await.unwrap();
    for _ in 0..2 {
        let whole = tcp(&mut stream, &question("many.n.svc.cluster.local.", RecordType::A)).await;
        assert_eq!((whole.answers.len(), whole.metadata.truncation), (MANY, false));
    }
    shutdown.cancel();
}

#[tokio::test]
async fn foreign_names_are_asked_of_others() {
    let shutdown = CancellationToken::new();
    // The first resolver's port is closed, so it fails at once. The second knows two names.
    let closed = UdpSocket::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let other = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let resolvers = vec![closed, other.local_addr().unwrap()];
    let server = server(resolvers, &shutdown).await;
    tokio::spawn(async move {
        let mut buffer = vec![0; 512];
        loop {
            let (length, from) = other.recv_from(&mut buffer).await.unwrap();
            let query = Message::from_vec(&buffer[..length]).unwrap();
            assert_ne!(query.metadata.id, 4711, "the client's identifier must not be passed on");
            let mut reply = Message::response(query.metadata.id, OpCode::Query);
            reply.add_queries(query.queries.iter().cloned());
            match query.queries[0].name.to_string().as_str() {
                "www.example." | "out.example." => {
                    let data = RData::A(A::new(198, 51, 100, 1));
                    reply.add_answer(Record::from_rdata(query.queries[0].name.clone(), 60, data));
                }
                _ => reply.metadata.response_code = ResponseCode::NXDomain,
            }
            // A forged response comes first, and must be ignored.
            let mut forged = reply.clone();
            forged.metadata.id = forged.metadata.id.wrapping_add(1);
            forged.answers.clear();
            other.send_to(&forged.to_vec().unwrap(), from).await.unwrap();
            other.send_to(&reply.to_vec().unwrap(), from).await.unwrap();
        }
    });
    assert_eq!(ask(server, "www.example.").await, ["www.example. 198.51.100.1"]);
    assert_eq!(ask(server, "gone.example.").await, ["NXDomain"]);
    let alias = ["out.n.svc.cluster.local. out.example.", "out.example. 198.51.100.1"];
    assert_eq!(ask(server, "out.n.svc.cluster.local.").await, alias);
    shutdown.cancel();
}

#[tokio::test]
async fn no_resolver_responds() {
    let shutdown = CancellationToken::new();
    let closed = UdpSocket::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let server = server(vec![closed], &shutdown).await;
    for _ in 0..3 {
        assert_eq!(ask(server, "www.example.").await, ["ServFail"]);
    }
    assert_eq!(ask(server, "web.n.svc.cluster.local.").await, ["web.n.svc.cluster.local. 10.96.0.9"]);
    shutdown.cancel();
}

#[tokio::test]
async fn bad_questions() {
    let shutdown = CancellationToken::new();
    let server = server(vec![], &shutdown).await;
    let good = question("web.n.svc.cluster.local.", RecordType::A);
    // A name that extends past the end of the message.
    let mut cut = good.to_vec().unwrap();
    cut.truncate(20);
    assert_eq!(show(&udp(server, &cut).await), ["FormErr"]);
    let mut none = good.clone();
    none.queries.clear();
    assert_eq!(show(&udp(server, &none.to_vec().unwrap()).await), ["FormErr"]);
    let mut status = good.clone();
    status.metadata.op_code = OpCode::Status;
    assert_eq!(show(&udp(server, &status.to_vec().unwrap()).await), ["NotImp"]);
    let transfer = question("cluster.local.", RecordType::AXFR);
    assert_eq!(show(&udp(server, &transfer.to_vec().unwrap()).await), ["Refused"]);
    // Garbage and responses are silently ignored, and the server keeps running.
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut response = good.clone();
    response.metadata.message_type = MessageType::Response;
    for bytes in [vec![], vec![1, 2, 3], response.to_vec().unwrap()] {
        socket.send_to(&bytes, server).await.unwrap();
    }
    assert_eq!(ask(server, "web.n.svc.cluster.local.").await.len(), 1);
    shutdown.cancel();
}

#[tokio::test]
async fn a_query_without_a_response_fails_no_other() {
    let shutdown = CancellationToken::new();
    let other = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let server = server(vec![other.local_addr().unwrap()], &shutdown).await;
    tokio::spawn(async move {
        let mut buffer = vec![0; 512];
        loop {
            let (length, from) = other.recv_from(&mut buffer).await.unwrap();
            let query = Message::from_vec(&buffer[..length]).unwrap();
            if query.queries[0].name.to_string() != "slow.example." {
                other.send_to(&query.into_response().to_vec().unwrap(), from).await.unwrap();
            }
        }
    });
    assert_eq!(ask(server, "slow.example.").await, ["ServFail"]);
    assert_eq!(ask(server, "www.example.").await, Vec::<String>::new());
    shutdown.cancel();
}

#[tokio::test]
async fn many_questions_or_records_are_not_read() {
    let shutdown = CancellationToken::new();
    let server = server(vec![], &shutdown).await;
    let good = question("web.n.svc.cluster.local.", RecordType::A);
    let record = Record::from_rdata(Name::root(), 60, RData::A(A::new(198, 51, 100, 1)));
    let (mut questions, mut records) = (good.clone(), good.clone());
    questions.queries = vec![good.queries[0].clone(); 50];
    records.additionals = vec![record; 3];
    for query in [questions, records] {
        let response = udp(server, &query.to_vec().unwrap()).await;
        assert_eq!(show(&response), ["FormErr"]);
        assert!(response.queries.is_empty());
    }
    shutdown.cancel();
}

#[tokio::test]
async fn the_largest_client_loses_its_longest_idle_connection() {
    linux::process::raise_open_files().unwrap();
    let shutdown = CancellationToken::new();
    let server = server(vec![], &shutdown).await;
    let query = question("web.n.svc.cluster.local.", RecordType::A);
    let connect = async |from: &str| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(from.parse().unwrap()).unwrap();
        let mut stream = socket.connect(server).await.unwrap();
        tcp(&mut stream, &query).await;
        stream
    };
    let (mut of_small, mut of_large) = (connect("127.0.0.2:0").await, Vec::new());
    for _ in 1..shedding::Share::DNS_CONNECTIONS.capacity() {
        of_large.push(connect("127.0.0.3:0").await);
    }
    tcp(&mut of_large[0], &query).await;
    let _newcomer = connect("127.0.0.4:0").await;
    assert!(of_large[1].read_u8().await.is_err());
    tcp(&mut of_small, &query).await;
    for index in [0, 2] {
        tcp(&mut of_large[index], &query).await;
    }
    shutdown.cancel();
}

#[tokio::test]
async fn one_clients_slow_queries_fail_no_other_client() {
    let shutdown = CancellationToken::new();
    let other = raw_resolver(|query| {
        let is_slow = query.queries[0].name.to_string() == "slow.example.";
        with_address(query, A::new(192, 0, 2, 1)).to_vec().ok().filter(|_| !is_slow)
    });
    let server = server(vec![other.await], &shutdown).await;
    let large = UdpSocket::bind("127.0.0.3:0").await.unwrap();
    let slow = question("slow.example.", RecordType::A).to_vec().unwrap();
    for batch in 0..12 {
        for _ in 0..50 {
            large.send_to(&slow, server).await.unwrap();
        }
        let name = format!("host{batch}.example.");
        assert_eq!(ask(server, &name).await, [format!("{name} 192.0.2.1")]);
    }
    shutdown.cancel();
}

/// A resolver whose responses come from `reply`.
async fn resolver(reply: fn(Message) -> Message) -> SocketAddr {
    raw_resolver(move |query| Some(reply(query).to_vec().unwrap())).await
}

/// A resolver that sends the datagram that `reply` returns, if any.
async fn raw_resolver(mut reply: impl FnMut(Message) -> Option<Vec<u8>> + Send + 'static) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut buffer = vec![0; 512];
        loop {
            let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
            if let Some(response) = reply(Message::from_vec(&buffer[..length]).unwrap()) {
                socket.send_to(&response, from).await.unwrap();
            }
        }
    });
    address
}

#[tokio::test]
async fn a_resolver_that_rejects_a_name_leaves_it_to_the_next() {
    let shutdown = CancellationToken::new();
    let first = resolver(|query| {
        let mut response = query.clone().into_response();
        response.metadata.response_code = match query.queries[0].name.to_string().as_str() {
            "nas.lan." => return with_address(query, A::new(192, 0, 2, 1)),
            "bare." => return Message::error_msg(query.metadata.id, OpCode::Query, ResponseCode::Refused),
            "refused." => ResponseCode::Refused,
            "failed." => ResponseCode::ServFail,
            "unimplemented." => ResponseCode::NotImp,
            "missing." => ResponseCode::NXDomain,
            _ => ResponseCode::NoError,
        };
        response.metadata.recursion_available = query.queries[0].name.to_string() == "empty.";
        response
    })
    .await;
    let second = resolver(|query| with_address(query, A::new(192, 0, 2, 2))).await;
    let both = server(vec![first, second], &shutdown).await;
    for name in ["refused.", "bare.", "failed.", "unimplemented.", "referral."] {
        assert_eq!(ask(both, name).await, [format!("{name} 192.0.2.2")]);
    }
    assert_eq!(ask(both, "nas.lan.").await, ["nas.lan. 192.0.2.1"]);
    assert_eq!(ask(both, "missing.").await, ["NXDomain"]);
    assert_eq!(ask(both, "empty.").await, Vec::<String>::new());
    assert_eq!(ask(server(vec![first], &shutdown).await, "refused.").await, ["Refused"]);
    shutdown.cancel();
}

#[tokio::test]
async fn a_lost_query_is_sent_again() {
    let shutdown = CancellationToken::new();
    let mut is_first = true;
    let other = raw_resolver(move |query| {
        let response = with_address(query, A::new(192, 0, 2, 1)).to_vec().unwrap();
        (!std::mem::take(&mut is_first)).then_some(response)
    });
    let server = server(vec![other.await], &shutdown).await;
    assert_eq!(ask(server, "www.example.").await, ["www.example. 192.0.2.1"]);
    shutdown.cancel();
}

#[tokio::test]
async fn a_response_that_is_cut_off_sends_the_client_to_tcp() {
    let shutdown = CancellationToken::new();
    let other = raw_resolver(|query| {
        let response = (1..=60).fold(query, |message, last| with_address(message, A::new(192, 0, 2, last)));
        Some(response.to_vec().unwrap()[..512].to_vec())
    });
    let server = server(vec![other.await], &shutdown).await;
    let response = udp(server, &question("big.example.", RecordType::A).to_vec().unwrap()).await;
    assert_eq!((show(&response), response.metadata.truncation), (vec![], true));
    shutdown.cancel();
}

/// A resolver whose address for any name ends in the number of queries that it has had.
async fn counting_resolver() -> SocketAddr {
    let mut count = 0;
    raw_resolver(move |query| {
        count += 1;
        with_address(query, A::new(192, 0, 2, count)).to_vec().ok()
    })
    .await
}

#[tokio::test]
async fn equal_queries_are_forwarded_once() {
    let shutdown = CancellationToken::new();
    let server = server(vec![counting_resolver().await], &shutdown).await;
    for response in futures::future::join_all((0..50).map(|_| ask(server, "out.example."))).await {
        assert_eq!(response, ["out.example. 192.0.2.1"]);
    }
    assert_eq!(ask(server, "out.n.svc.cluster.local.").await[1], "out.example. 192.0.2.1");
    let mut query = question("out.example.", RecordType::A);
    query.queries[0].name = Name::from_ascii("oUt.ExamplE.").unwrap();
    let response = tcp(&mut TcpStream::connect(server).await.unwrap(), &query).await;
    assert_eq!(response.queries[0].name.to_ascii(), "oUt.ExamplE.");
    assert_eq!(show(&response), ["oUt.ExamplE. 192.0.2.1"]);
    assert!(response.answers[0].ttl <= 30);

    // Each combination of the DNSSEC bits has its own response, which echoes them.
    for (dnssec_ok, checking_disabled, last) in
        [(true, false, 2), (true, true, 3), (false, false, 4)].repeat(2)
    {
        query.metadata.checking_disabled = checking_disabled;
        query.edns.get_or_insert_default().set_dnssec_ok(dnssec_ok);
        let response = udp(server, &query.to_vec().unwrap()).await;
        assert_eq!(show(&response), [format!("oUt.ExamplE. 192.0.2.{last}")]);
        assert_eq!(response.metadata.checking_disabled, checking_disabled);
        assert_eq!(response.edns.unwrap().flags().dnssec_ok, dnssec_ok);
    }
    query.edns.get_or_insert_default().set_version(1);
    let response = udp(server, &query.to_vec().unwrap()).await;
    assert_eq!(u16::from(response.metadata.response_code), u16::from(ResponseCode::BADVERS));
    shutdown.cancel();
}

#[tokio::test]
async fn a_cached_response_is_truncated_for_udp_only() {
    let shutdown = CancellationToken::new();
    // It has no TCP, so that only the cache can serve that.
    let other = resolver(|query| (1..=60).fold(query, |it, last| with_address(it, A::new(192, 0, 2, last))));
    let (server, query) =
        (server(vec![other.await], &shutdown).await, question("big.example.", RecordType::A));
    for _ in 0..2 {
        let short = udp(server, &query.to_vec().unwrap()).await;
        assert_eq!((short.answers.len(), short.metadata.truncation), (30, true));
    }
    let whole = tcp(&mut TcpStream::connect(server).await.unwrap(), &query).await;
    assert_eq!((whole.answers.len(), whole.metadata.truncation), (60, false));
    shutdown.cancel();
}

#[tokio::test]
async fn new_nodes_and_custom_names_replace_cached_responses() {
    let (api, shutdown) = (Api::default(), CancellationToken::new());
    let address = serve(feed(&api, Some(&api), vec![counting_resolver().await], &shutdown), &shutdown);
    // Shorter than the TTL, or expiry could pass for clearing.
    let until = async |name: &str, expect: &str| {
        let wait = async { while ask(address, name).await != [format!("{name} {expect}")] {} };
        tokio::time::timeout(Duration::from_secs(25), wait).await.expect(expect);
    };
    until("node.", "192.0.2.1").await;

    let status = json!({"addresses": [{"type": "InternalIP", "address": "198.51.100.1"}]});
    api.set("nodes", &json!({"metadata": {"name": "node"}, "status": status}));
    until("node.", "198.51.100.1").await;
    assert!(ask(address, "host.").await[0].starts_with("host. 192.0.2."));

    let metadata = json!({"namespace": "kube-system", "name": "coredns-custom"});
    api.set(
        "configmaps",
        &json!({"metadata": metadata, "data": {"a.override": "hosts {\n198.51.100.2 host\n}"}}),
    );
    until("host.", "198.51.100.2").await;
    shutdown.cancel();
}

/// Queries an external name with EDNS and the largest payload size.
async fn ask_large(server: SocketAddr) -> Message {
    let mut query = question("www.example.", RecordType::A);
    let mut edns = Edns::new();
    edns.set_max_payload(u16::MAX);
    query.set_edns(edns);
    udp(server, &query.to_vec().unwrap()).await
}

#[tokio::test]
async fn others_are_asked_for_no_more_than_is_sent_on() {
    let shutdown = CancellationToken::new();
    let other = resolver(|query| {
        assert_eq!(query.edns.as_ref().map(Edns::max_payload), Some(1232));
        query.into_response()
    });
    let server = server(vec![other.await], &shutdown).await;
    assert_eq!(show(&ask_large(server).await), Vec::<String>::new());
    shutdown.cancel();
}

#[tokio::test]
async fn a_resolver_that_knows_no_edns() {
    let shutdown = CancellationToken::new();
    let other = resolver(|query| Message::error_msg(query.metadata.id, OpCode::Query, ResponseCode::FormErr));
    let response = ask_large(server(vec![other.await], &shutdown).await).await;
    assert_eq!(show(&response), ["FormErr"]);
    assert!(response.edns.is_none());
    shutdown.cancel();
}

#[tokio::test]
async fn the_feed_publishes_what_it_knows_and_then_only_what_changes() {
    let (api, custom_api, shutdown) = (Api::default(), Api::default(), CancellationToken::new());
    let db = |port: u16, affinity: &str| {
        let spec = json!({"clusterIP": "None", "ports": [{"port": port}], "sessionAffinity": affinity});
        api.set("services", &*service("n", "db", spec));
    };
    db(80, "None");
    let (away, custom_away) = (api.away().await, custom_api.away().await);
    let resolvers = vec!["127.0.0.1:1".parse().unwrap()];
    let mut batches = batches(feed(&api, Some(&custom_api), resolvers, &shutdown), &shutdown);
    let mut expect = async |is_complete: bool, keys: &str| {
        assert_eq!(next_keys(&mut batches).await, (is_complete, keys.to_owned()));
    };
    expect(false, "resolvers").await;
    drop(away);
    expect(false, "service/n/db settings").await;
    drop(custom_away);
    expect(true, "custom resolvers service/n/db settings").await;

    db(80, "ClientIP");
    api.set("services", &*service("n", "web", json!({"clusterIP": "10.96.0.9"})));
    expect(false, "service/n/web").await;
    db(81, "ClientIP");
    expect(false, "service/n/db").await;
    let one = slice("n", "db", &["10.244.0.2".to_owned()]);
    let key = format!("endpointslice/n/db/{}", one.metadata.name.as_ref().unwrap());
    api.set("endpointslices", &*one);
    expect(false, &key).await;
    api.set("endpointslices", &*slice("n", "db", &[]));
    expect(false, &format!("-{key}")).await;
    for (server, keys) in
        [("tls://127.0.0.1", "ca-certificates custom"), ("127.0.0.1", "-ca-certificates custom")]
    {
        let metadata = json!({"namespace": "kube-system", "name": "coredns-custom"});
        let rule = format!("forward corp {server}");
        custom_api.set("configmaps", &json!({"metadata": metadata, "data": {"a.override": rule}}));
        expect(false, keys).await;
    }
    shutdown.cancel();
}

/// A server with entries as they are stored, and `resolver` for external names.
fn stored_server(resolver: SocketAddr) -> Server {
    let stored = serde_json::json!([
        ["ca-certificates", {"systemCas": []}],
        ["custom", {"custom": {"files": {"a.override": "hosts {\n192.0.2.7 nas\n}"}, "own": ["10.96.0.10"]}}],
        ["endpointslice/n/db/db-1", {"slice": {"ports": [], "hosts": [{"address": "10.244.0.2", "hostname": "db-0"}]}}],
        ["node/one", {"node": ["192.0.2.8"]}],
        ["resolvers", {"resolvers": {"servers": [resolver], "unusableFile": null}}],
        ["service/n/db", {"service": {
            "clusterIps": [], "externalName": null, "ports": [{"name": "sql", "protocol": "tcp", "number": 5432}],
        }}],
        ["settings", {"settings": {"domain": "cluster.local", "ttl": 30, "clients": [], "reverse": ["10.244.0.0/16"]}}],
    ]);
    let server = Server::new(Arc::new(SystemEntropy::new()));
    server.apply(serde_json::from_value::<Changes>(stored).unwrap());
    server
}

#[tokio::test]
async fn stored_entries_are_served_from_the_cache_until_they_change() {
    let (server, tasks) = (stored_server(counting_resolver().await), Tasks::default());
    let (socket, listener) = bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(server.serve(socket, listener, &tasks));
    let db = "db-0.db.n.svc.cluster.local.";
    let names = [(db, "10.244.0.2"), ("nas.", "192.0.2.7"), ("one.", "192.0.2.8"), ("out.", "192.0.2.1")];
    for (name, ip) in names.repeat(2) {
        assert_eq!(ask(address, name).await, [format!("{name} {ip}")]);
    }
    assert!(server.metrics().contains("corten_dns_cache_hits_total 4\n"));
    server.apply(vec![("endpointslice/n/db/db-1".to_owned(), None)]);
    assert_eq!(ask(address, db).await, ["NXDomain"]);
    let reverse = question("2.0.244.10.in-addr.arpa.", RecordType::PTR).to_vec().unwrap();
    assert_eq!(show(&udp(address, &reverse).await), ["NXDomain"]);
    assert_eq!(ask(address, "out.").await, ["out. 192.0.2.1"]);
    tasks.shutdown().cancel();
}

#[tokio::test]
async fn a_server_that_stops_completes_its_queries_and_leaves_later_ones_to_the_next() {
    let upstream = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (server, tasks) = (stored_server(upstream.local_addr().unwrap()), Tasks::default());
    let (socket, listener) = bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    let old = tokio::spawn(server.serve(socket.try_clone().unwrap(), listener.try_clone().unwrap(), &tasks));
    let mut idle = TcpStream::connect(address).await.unwrap();
    tcp(&mut idle, &question("nas.", RecordType::A)).await;
    let (slow, mut buffer) = (tokio::spawn(ask(address, "slow.")), vec![0; 512]);
    let (length, from) = upstream.recv_from(&mut buffer).await.unwrap();

    tasks.shutdown().cancel();
    let later = tokio::spawn(ask(address, "nas."));
    assert!(idle.read_u8().await.is_err() && !old.is_finished());
    let response = with_address(Message::from_vec(&buffer[..length]).unwrap(), A::new(192, 0, 2, 1));
    upstream.send_to(&response.to_vec().unwrap(), from).await.unwrap();
    assert_eq!(slow.await.unwrap(), ["slow. 192.0.2.1"]);
    old.await.unwrap();
    assert!(!later.is_finished());
    tokio::spawn(server.serve(socket, listener, &Tasks::default()));
    assert_eq!(later.await.unwrap(), ["nas. 192.0.2.7"]);
}

fn with_address(query: Message, address: A) -> Message {
    let name = query.queries[0].name.clone();
    let mut response = query.into_response();
    response.add_answer(Record::from_rdata(name, 300, RData::A(address)));
    response
}

/// A resolver for DNS over TLS that closes a connection after two responses, and its certificate for `dns.test`.
async fn tls_resolver() -> (SocketAddr, String) {
    let own = rcgen::generate_simple_self_signed(["dns.test".to_owned()]).unwrap();
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    let builder = tls::HandshakeOptions::default().server().unwrap().with_no_client_auth();
    let config = builder.with_single_cert(vec![own.cert.der().clone()], key).unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serve = |stream, acceptor: tokio_rustls::TlsAcceptor| async move {
        let mut stream = acceptor.accept(stream).await?;
        for turn in 1..=2 {
            let mut buffer = vec![0; stream.read_u16().await?.into()];
            stream.read_exact(&mut buffer).await?;
            let response = with_address(Message::from_vec(&buffer).unwrap(), A::new(192, 0, 2, turn));
            let bytes = response.to_vec().unwrap();
            stream.write_u16(bytes.len() as u16).await?;
            stream.write_all(&bytes).await?;
        }
        stream.shutdown().await
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, acceptor.clone()));
        }
    });
    (address, own.cert.pem())
}

#[tokio::test]
async fn names_for_tls_never_reach_the_nodes_resolver() {
    let (api, shutdown) = (Api::default(), CancellationToken::new());
    let plain = resolver(|query| with_address(query, A::new(192, 0, 2, 99))).await;
    let start = |custom_api: &Api| serve(feed(&api, Some(custom_api), vec![plain], &shutdown), &shutdown);
    let without = start(&api);
    assert_eq!(ask(without, "a.good.").await, ["a.good. 192.0.2.99"]);

    let ((secure, pem), custom_api) = (tls_resolver().await, Api::default());
    let ca = "tls /etc/coredns/custom/ca";
    let rules = format!(
        "forward good tls://{secure} {{\n{ca}\ntls_servername dns.test\n}}\n\
         forward wrong-name tls://{secure} {{\n{ca}\n}}\nforward wrong-ca tls://127.0.0.1%dns.test:{}",
        secure.port()
    );
    let metadata = json!({"namespace": "kube-system", "name": "coredns-custom"});
    custom_api.set("configmaps", &json!({"metadata": metadata, "data": {"a.override": rules, "ca": pem}}));
    let server = start(&custom_api);
    // The last number counts the queries of a connection.
    for (name, last) in [("a.good.", 1), ("b.good.", 2), ("c.good.", 1)] {
        assert_eq!(ask(server, name).await, [format!("{name} 192.0.2.{last}")]);
    }
    for name in ["a.wrong-name.", "a.wrong-ca."] {
        assert_eq!(ask(server, name).await, ["ServFail"]);
    }
    assert_eq!(ask(server, "a.other.").await, ["a.other. 192.0.2.99"]);

    let _away = custom_api.away().await;
    assert_eq!(ask(start(&custom_api), "a.good.").await, ["ServFail"]);
    shutdown.cancel();
}
