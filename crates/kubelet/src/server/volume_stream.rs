//! Hands an upgraded connection to a new process, through which a server reads and writes this node's volumes. That
//! process authenticates the client itself: the kubelet may see only the API server.

use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};

use futures::FutureExt as _;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tokio::process::Child;

use super::{Body, text};
use crate::context::Context;

pub const PATH: &str = "/corten/volumes";
const BUFFER_BYTES: usize = 128 << 10;

pub struct VolumeStreamProgram {
    /// The value of the `Upgrade` header.
    pub protocol: &'static str,
    /// Its standard input is the stream, as a socket. It exits when that closes.
    pub command: Box<dyn Fn() -> Command + Send + Sync>,
}

fn start(program: &VolumeStreamProgram) -> std::io::Result<(UnixStream, Child)> {
    let (own, other) = UnixStream::pair()?;
    let mut command = tokio::process::Command::from((program.command)());
    Ok((own, command.stdin(OwnedFd::from(other.into_std()?)).stdout(Stdio::null()).spawn()?))
}

pub fn respond(mut request: Request<Incoming>, context: &Context) -> Response<Body> {
    let is_requested = |program: &&VolumeStreamProgram| {
        request.method() == Method::POST
            && request.headers().get(header::UPGRADE).is_some_and(|value| value == program.protocol)
    };
    let Some(program) = context.volume_stream.get().filter(is_requested) else {
        return text(StatusCode::NOT_FOUND, "404 page not found\n");
    };
    let (mut socket, mut child) = match start(program) {
        Ok(started) => started,
        Err(error) => return text(StatusCode::INTERNAL_SERVER_ERROR, format!("starting a process: {error}")),
    };
    let upgrade = hyper::upgrade::on(&mut request);
    let relay = async move {
        if let Ok(client) = upgrade.await {
            let mut client = TokioIo::new(client);
            let _ = tokio::io::copy_bidirectional_with_sizes(
                &mut client,
                &mut socket,
                BUFFER_BYTES,
                BUFFER_BYTES,
            )
            .await;
        }
        drop(socket);
        let _ = child.wait().await;
    };
    tokio::spawn(relay.boxed());
    let mut response = text(StatusCode::SWITCHING_PROTOCOLS, "");
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(header::UPGRADE, HeaderValue::from_static(program.protocol));
    response
}
