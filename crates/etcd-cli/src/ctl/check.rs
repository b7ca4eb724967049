//! `etcdctl check`: tests a cluster's performance under load, and the memory that data takes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use etcd::boxed_stream::BoxedStream;
use etcd::client::{self, Client};
use etcd::proto::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest, RangeRequest,
};
use futures::StreamExt as _;
use futures::stream::{self, FuturesUnordered};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::time::Instant;
use tonic::Status;

use super::{Call, Exit, kv, output};
use crate::go;

/// The timeout for cleanup and compaction.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
const SECONDS: u64 = 60;

/// One of s, m, l, xl.
fn load(call: &Call) -> Result<usize, Exit> {
    match call.flags.text("load") {
        "s" | "small" => Ok(0),
        "m" | "medium" => Ok(1),
        "l" | "large" => Ok(2),
        "xl" | "xLarge" => Ok(3),
        other => Err(Exit::new(Exit::FEATURE, format!("unknown load option {other}"))),
    }
}

/// Generates keys in pseudo-random order. An odd multiplier visits every number once.
fn key(prefix: &str, size: usize, n: u64) -> Bytes {
    let mut key = prefix.as_bytes().to_vec();
    key.extend(n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    key.resize(prefix.len() + size, 0);
    key.into()
}

async fn must_be_empty(client: &Client, prefix: &str) -> Result<(), Exit> {
    let key = Bytes::from(prefix.to_owned());
    let range_end = kv::prefix_end(&key);
    let request = RangeRequest { key, range_end, limit: 1, ..RangeRequest::default() };
    let response = client::within(CLEANUP_TIMEOUT, client.kv().range(request)).await?;
    if response.kvs.is_empty() {
        return Ok(());
    }
    let message = format!(
        "prefix {} has keys. Delete with 'etcdctl del --prefix {prefix}' first",
        go::quote(prefix.as_bytes())
    );
    Err(Exit::new(Exit::INPUT, message))
}

/// Deletes the check's keys, and compacts and defragments if requested.
async fn clean_up(call: &Call, client: &Client) -> Result<(), Exit> {
    let key = Bytes::from(call.flags.text("prefix").to_owned());
    let request = DeleteRangeRequest { range_end: kv::prefix_end(&key), key, prev_kv: false };
    let deleted = match client::within(CLEANUP_TIMEOUT, client.kv().delete_range(request)).await {
        Ok(response) => response,
        Err(status) => {
            let error = etcd::client::error_text(&status);
            output::print(format!("FAIL: Cleanup failed during key deletion: ERROR({error})\n"));
            return Ok(());
        }
    };
    if call.flags.bool("auto-compact") {
        let revision = deleted.header.unwrap_or_default().revision;
        output::print(format!("Compacting with revision {revision}\n"));
        let request = CompactionRequest { revision, physical: true };
        client::within(CLEANUP_TIMEOUT, client.kv().compact(request)).await?;
        output::print(format!("Compacted with revision {revision}\n"));
    }
    if call.flags.bool("auto-defrag") {
        for endpoint in call.flags.list("endpoints") {
            let name = go::quote(endpoint.as_bytes());
            output::print(format!("Defragmenting {name}\n"));
            let client = call.client_at(vec![endpoint]).await?;
            client::within(CLEANUP_TIMEOUT, client.maintenance().defragment(DefragmentRequest {})).await?;
            output::print(format!("Defragmented {name}\n"));
        }
    }
    Ok(())
}

async fn connect(call: &Call, count: usize) -> Result<Vec<Client>, Exit> {
    let clients = stream::iter(0..count).then(|_| call.client()).collect::<Vec<_>>().await;
    clients.into_iter().collect()
}

async fn put(client: &Client, key: Bytes, value: Bytes) -> (Duration, Result<(), Status>) {
    let began = Instant::now();
    let done = client.kv().put(PutRequest { key, value, ..PutRequest::default() }).await;
    (began.elapsed(), done.map(drop))
}

/// Prints each error with its count. Returns false if there were any.
fn no_errors(errors: &BTreeMap<String, usize>) -> bool {
    if !errors.is_empty() {
        output::print("FAIL: too many errors\n");
    }
    for (error, count) in errors {
        output::print(format!("FAIL: ERROR({error}) -> {count}\n"));
    }
    errors.is_empty()
}

pub(super) async fn perf(call: &Call) -> Result<(), Exit> {
    /// Puts per second, and clients.
    const LOADS: [(u64, usize); 4] = [(150, 50), (1000, 200), (8000, 500), (15000, 1000)];
    let (limit, count) = LOADS.get(load(call)?).copied().unwrap_or_default();
    let prefix = call.flags.text("prefix");
    let clients = connect(call, count).await?;
    let Some(first) = clients.first() else { return Ok(()) };
    must_be_empty(first, prefix).await?;

    let value = Bytes::from(vec![0; 1024]);
    let began = Instant::now();
    let mut running = FuturesUnordered::new();
    let mut free: Vec<&Client> = clients.iter().collect();
    let mut times = Vec::new();
    let mut errors = BTreeMap::new();
    let mut sent = 0;
    loop {
        let due = began + Duration::from_secs(1) * u32::try_from(sent).unwrap_or(u32::MAX) / limit as u32;
        let more = due < began + Duration::from_secs(SECONDS);
        if !more && running.is_empty() {
            break;
        }
        tokio::select! {
            biased;
            Some((client, (time, done))) = running.next() => {
                let done: Result<(), Status> = done;
                free.push(client);
                times.push(time);
                if let Err(status) = done {
                    *errors.entry(etcd::client::error_text(&status)).or_insert(0) += 1;
                }
            }
            () = tokio::time::sleep_until(due), if more && !free.is_empty() => {
                if let Some(client) = free.pop() {
                    let key = key(prefix, 256, sent);
                    sent += 1;
                    let value = value.clone();
                    running.push(async move { (client, put(client, key, value).await) });
                }
            }
        }
    }
    let took = began.elapsed().as_secs_f64();
    clean_up(call, first).await?;

    let seconds: Vec<f64> = times.iter().map(Duration::as_secs_f64).collect();
    let number = seconds.len().max(1) as f64;
    let rate = seconds.len() as f64 / took;
    let slowest = seconds.iter().copied().fold(0.0, f64::max);
    let mean = seconds.iter().sum::<f64>() / number;
    let deviation = (seconds.iter().map(|time| (time - mean).powi(2)).sum::<f64>() / number).sqrt();
    let mut ok = no_errors(&errors);
    let mut judge = |good: bool, pass: String, fail: String| {
        ok &= good;
        output::print(if good { pass } else { fail });
    };
    let writes = rate as u64 + 1;
    judge(
        rate / limit as f64 > 0.9,
        format!("PASS: Throughput is {writes} writes/s\n"),
        format!("FAIL: Throughput too low: {writes} writes/s\n"),
    );
    judge(
        slowest <= 0.5,
        format!("PASS: Slowest request took {slowest:.6}s\n"),
        format!("Slowest request took too long: {slowest:.6}s\n"),
    );
    judge(
        deviation <= 0.1,
        format!("PASS: Stddev is {deviation:.6}s\n"),
        format!("Stddev too high: {deviation:.6}s\n"),
    );
    output::print(if ok { "PASS\n" } else { "FAIL\n" });
    if ok { Ok(()) } else { Err(Exit::new(Exit::ERROR, "")) }
}

pub(super) async fn datascale(call: &Call) -> Result<(), Exit> {
    /// Keys, and clients.
    const LOADS: [(u64, usize); 4] = [(10_000, 50), (100_000, 200), (1_000_000, 500), (3_000_000, 1000)];
    let (limit, count) = LOADS.get(load(call)?).copied().unwrap_or_default();
    let prefix = call.flags.text("prefix");
    let clients = connect(call, count).await?;
    let Some(first) = clients.first() else { return Ok(()) };
    must_be_empty(first, prefix).await?;
    let before = memory(call, "before").await?;
    output::print(format!(
        "Start data scale check for work load [{limit} key-value pairs, 1024 bytes per key-value, {count} concurrent \
         clients].\n"
    ));
    let value = Bytes::from(vec![0; 512]);
    let puts = (0..limit).zip(clients.iter().cycle()).map(|(n, client)| {
        let value = value.clone();
        async move { put(client, key(prefix, 512, n), value).await }
    });
    let mut errors = BTreeMap::new();
    let mut puts = stream::iter(puts).buffer_unordered(count);
    while let Some((_, done)) = puts.next().await {
        if let Err(status) = done {
            *errors.entry(etcd::client::error_text(&status)).or_insert(0) += 1;
        }
    }
    let after = memory(call, "after").await?;
    clean_up(call, first).await?;
    if !no_errors(&errors) {
        return Err(Exit::new(Exit::ERROR, ""));
    }
    let used = (after - before) / f64::from(1 << 20);
    output::print(format!("PASS: Approximate system memory used : {used:.2} MB.\n"));
    Ok(())
}

/// The resident memory that the first member reports, in bytes.
async fn memory(call: &Call, when: &str) -> Result<f64, Exit> {
    let endpoint = call.flags.list("endpoints").into_iter().next().unwrap_or_default();
    metrics(&endpoint, "process_resident_memory_bytes").await.map_err(|error| {
        output::print(format!("fetch error: {error}\n"));
        output::print(format!(
            "FAIL: Could not read process_resident_memory_bytes {when} the put operations.\n"
        ));
        Exit::new(Exit::ERROR, "")
    })
}

async fn metrics(endpoint: &str, name: &str) -> Result<f64, Box<dyn std::error::Error + Send + Sync>> {
    if endpoint.starts_with("https://") {
        return Err("reading metrics over https is not supported".into());
    }
    let host = endpoint.trim_start_matches("http://").trim_end_matches('/');
    let stream: BoxedStream = Box::new(tokio::net::TcpStream::connect(host).await?);
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let request = http::Request::get("/metrics").header("host", host).body(Full::new(Bytes::new()))?;
    let read = async {
        let body = sender.send_request(request).await?.into_body().collect().await?.to_bytes();
        let text = std::str::from_utf8(&body)?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.ok_or("the metric is missing")?.trim().parse()?)
    };
    tokio::select! {
        biased;
        value = read => value,
        ended = connection => Err(ended.err().map_or("the connection was closed".into(), Into::into)),
    }
}
