//! Tests that malformed requests get a clear error, and do not affect other clients.

use bytes::{BufMut as _, Bytes, BytesMut};
use etcd::server::Config;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tonic::Code;

use super::*;

/// Sends a call with an arbitrary body, and returns its status.
async fn call(address: SocketAddr, path: &str, body: Vec<u8>) -> (i32, String) {
    let stream = tokio::net::TcpStream::connect(address).await.expect("connects");
    let http2 = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut sender, connection) = http2.await.expect("speaks HTTP/2");
    tokio::spawn(connection);
    let request =
        http::Request::post(format!("http://{address}{path}")).header("content-type", "application/grpc");
    let request = request.body(Full::new(Bytes::from(body))).expect("a request");
    let response = sender.send_request(request).await.expect("a response");
    let (head, body) = response.into_parts();
    let trailers = body.collect().await.expect("a body").trailers().cloned().unwrap_or_default();
    let header = |name: &str| {
        let value = head.headers.get(name).or(trailers.get(name));
        value.map(|value| value.to_str().expect("text").to_owned()).unwrap_or_default()
    };
    (header("grpc-status").parse().expect("a status"), header("grpc-message"))
}

fn framed(compressed: u8, length: u32, message: &[u8]) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    bytes.put_u8(compressed);
    bytes.put_u32(length);
    bytes.put_slice(message);
    bytes.to_vec()
}

#[tokio::test]
async fn messages_that_make_no_sense() {
    let mut served = TestServer::new(Config::default()).await;
    served.client.put("a", "1").await;
    let put = "/etcdserverpb.KV/Put";
    // A transaction in a transaction, two hundred deep.
    let mut deep = Vec::new();
    for _ in 0..200 {
        let op = [&[0x22][..], &length(deep.len()), &deep].concat();
        deep = [&[0x12][..], &length(op.len()), &op].concat();
    }
    for (path, body, code, text) in [
        (put, vec![], Code::Internal, "no message"),
        (put, framed(0, 10, b"short"), Code::Internal, "unexpected EOF"),
        (put, framed(0, u32::MAX, b""), Code::ResourceExhausted, "larger than max (4294967295 vs. 2097152)"),
        (put, framed(1, 1, b"x"), Code::Internal, "compressed flag"),
        (put, framed(0, 3, &[0x0a, 0xff, 0x01]), Code::Internal, "error unmarshalling request"),
        // A bytes field whose declared length is the maximum integer.
        (
            put,
            framed(0, 11, &[0x0a, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01]),
            Code::Internal,
            "error unmarshalling request",
        ),
        ("/etcdserverpb.KV/Txn", framed(0, deep.len() as u32, &deep), Code::Internal, "recursion limit"),
        (
            "/etcdserverpb.KV/Nothing",
            vec![],
            Code::Unimplemented,
            "unknown method Nothing for service etcdserverpb.KV",
        ),
        // On this code, upstream's API server lists in pages instead.
        (
            "/etcdserverpb.KV/RangeStream",
            framed(0, 0, &[]),
            Code::Unimplemented,
            "unknown method RangeStream",
        ),
        ("/nobody.Nothing/Put", vec![], Code::Unimplemented, "unknown service nobody.Nothing"),
    ] {
        let (got, message) = call(served.address, path, body).await;
        assert!(got == code as i32 && message.contains(text), "{path} {text}: {got} {message}");
    }
    assert_eq!(served.client.put("a", "2").await, 3);
}

/// Encodes a protobuf varint.
fn length(mut length: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while length >= 0x80 {
        bytes.push(length as u8 | 0x80);
        length >>= 7;
    }
    bytes.push(length as u8);
    bytes
}

#[tokio::test]
async fn more_than_is_allowed() {
    let mut served = TestServer::new(Config::default()).await;
    let put = |length: usize| pb::PutRequest {
        key: bytes("a"),
        value: vec![0; length].into(),
        ..Default::default()
    };
    served.client.kv.put(put((3 << 19) - 100)).await.expect("just fits");
    let long = refused(Code::InvalidArgument, "etcdserver: request is too large");
    assert_eq!(error_of(served.client.kv.put(put(3 << 19)).await), long);
    assert_eq!(error_of(served.client.kv.put(put(4 << 20)).await).0, Code::ResourceExhausted);
    let op = |n: i32| {
        let put = pb::PutRequest { key: n.to_string().into(), ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    };
    let many = pb::TxnRequest { success: (0..10_000).map(op).collect(), ..Default::default() };
    let too_many = refused(Code::InvalidArgument, "etcdserver: too many operations in txn request");
    assert_eq!(error_of(served.client.kv.txn(many).await), too_many);
    // Numbers at their limits.
    let key = || pb::RangeRequest { key: bytes("a"), ..Default::default() };
    assert_eq!(
        error_of(served.client.kv.range(pb::RangeRequest { revision: i64::MAX, ..key() }).await).0,
        Code::OutOfRange
    );
    served
        .client
        .kv
        .range(pb::RangeRequest { revision: i64::MIN, limit: i64::MIN, ..key() })
        .await
        .expect("the newest");
    let compact = pb::CompactionRequest { revision: i64::MAX, physical: true };
    assert_eq!(error_of(served.client.kv.compact(compact).await).0, Code::OutOfRange);
    assert_eq!(served.store.revision(), 2, "nothing has changed");
}
