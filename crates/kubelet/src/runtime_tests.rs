//! Reads pods from a server that replies as cri-dockerd 0.4.3 does.

use std::convert::Infallible;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::UnixListener;

use crate::Config;
use crate::pod::runtime_state::PodRuntimeState;
use crate::runtime::Runtime;

/// The protobuf message, or the text of an error with the code `Unknown`. The lists have the sandbox `s` and
/// the container `c`, which are removed before their status is read.
fn reply(method: &str) -> Result<&'static [u8], &'static str> {
    match method {
        "Version" => Ok(b"\x0a\x050.1.0\x12\x06docker\x1a\x0628.5.2\x22\x02v1"),
        "ListPodSandbox" => Ok(b"\x0a\x03\x0a\x01s"),
        "ListContainers" => Ok(b"\x0a\x03\x0a\x01c"),
        "PodSandboxStatus" => Err("Error response from daemon: No such container: s"),
        "ContainerStatus" => Err("Error response from daemon: No such container: c"),
        _ => Err("not recorded"),
    }
}

async fn serve(listener: UnixListener) {
    let respond = |request: Request<Incoming>| async move {
        let reply = reply(request.uri().path().rsplit('/').next().unwrap_or_default());
        let frame = reply.map(|message| [&[0, 0, 0, 0, message.len() as u8], message].concat());
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", if reply.is_ok() { 0_u16 } else { 2 }.into());
        trailers.insert("grpc-message", reply.err().unwrap_or_default().parse().expect("a header"));
        let body = Full::new(Bytes::from(frame.unwrap_or_default()))
            .with_trailers(std::future::ready(Some(Ok::<_, Infallible>(trailers))));
        Response::builder().header("content-type", "application/grpc").body(body)
    };
    let (stream, _) = listener.accept().await.expect("a connection");
    let connection = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .serve_connection(TokioIo::new(stream), hyper::service::service_fn(respond));
    // The client's end closes it.
    let _ = connection.await;
}

#[tokio::test]
async fn cri_dockerd_names_the_ids_and_may_lose_containers() {
    let dir = tempfile::tempdir().expect("tempdir");
    let socket = dir.path().join("cri.sock");
    tokio::spawn(serve(UnixListener::bind(&socket).expect("bind")));
    let client = cri::Client::lazy(&socket.to_string_lossy()).expect("a path");
    let runtime = Runtime::new(client, &Config::new("node"));
    assert_eq!(runtime.observe("uid").await.expect("no error"), PodRuntimeState::default());
    assert_eq!((runtime.name(), runtime.kind()), ("docker", cri::RuntimeKind::Docker));
}
