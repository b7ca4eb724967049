//! WebSocket endpoints: exec, attach and port-forward (which reach the kubelet over SPDY), logs, and watches.
//!
//! The protocols are in crate `streaming`; this module connects them to requests. After the 101 response,
//! each stream runs in its own task.

mod watch;

use std::sync::Arc;

use apimachinery::status::Status;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use http::{HeaderMap, Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use streaming::{
    PROTOCOL_VERSION,
    remote_command::{self, Streams},
    tunnel,
    websocket::{self, Message},
};

use crate::body::{Body, body};
use crate::proxy::{Backend, Route, backend};
use crate::response;
use crate::state::ApiServer;
use crate::upgrade::{Connection, Upgrade};

pub(crate) use self::watch::watch;

/// The subprotocols for logs, as in upstream's `wsstream`.
const READER_PROTOCOLS: [&str; 3] = ["", "binary.k8s.io", BASE64];
const BASE64: &str = "base64.binary.k8s.io";
/// Size limit for one log message.
const BLOCK: usize = 32 << 10;

/// Runs `stream` on the client's connection once the upgrade completes.
fn take_over<F>(upgrade: Upgrade, stream: impl FnOnce(Connection) -> F + Send + 'static)
where
    F: Future<Output = ()> + Send,
{
    tasks::spawn(async move {
        match upgrade.connection().await {
            Ok(connection) => stream(connection).await,
            Err(error) => tracing::debug!(%error, "switching protocols"),
        }
    });
}

/// Handles exec and attach with `v5.channel.k8s.io`. The upgrade succeeds immediately, and later errors are
/// reported in the stream.
pub(crate) fn command(
    server: &Arc<ApiServer>,
    kubelet: &Backend,
    route: Route,
    streams: Streams,
    mut request: Request<Body>,
) -> Response<Body> {
    let upgrade = Upgrade::of(request.extensions_mut());
    let served = [remote_command::WEBSOCKET_PROTOCOL];
    let response = websocket::handshake(request.method(), request.headers(), |offered| {
        websocket::choose(offered, &served)
    });
    let response = match response {
        Ok(response) => response,
        Err(refusal) => {
            server.metrics.translated(400);
            return refusal.map(body);
        }
    };
    let (server, kubelet) = (server.clone(), kubelet.clone());
    take_over(upgrade, async move |connection| {
        let dial = kubelet.dial_spdy(&route, &remote_command::PROTOCOLS);
        let code = remote_command::serve(connection, streams, dial).await;
        server.metrics.translated(code);
    });
    response.map(|()| body(Bytes::new()))
}

/// Tunnels a port-forward over a WebSocket. The kubelet is dialed first, so that its rejection becomes the
/// response.
pub(crate) async fn port_forward(
    server: &Arc<ApiServer>,
    kubelet: &Backend,
    route: &Route,
    mut request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let upgrade = Upgrade::of(request.extensions_mut());
    let offered = websocket::protocols(request.headers());
    let inner: Vec<&str> = offered.into_iter().filter_map(tunnel::inner).collect();
    let dialed = kubelet.ask_for_spdy(route, &inner).await;
    let mut dialed =
        dialed.map_err(|what| Status::failure(500, "", format!("error dialing backend: {what}")))?;
    if dialed.status() != StatusCode::SWITCHING_PROTOCOLS {
        let code = dialed.status().as_u16();
        server.metrics.tunnelled(code);
        if code < 400 {
            return Err(Status::failure(500, "", format!("invalid upgrade response: status code {code}")));
        }
        backend::clean_response(dialed.headers_mut());
        return Ok(dialed.map(|b| b.map_err(Into::into).boxed_unsync()));
    }
    if !backend::has_switched(&dialed) {
        server.metrics.tunnelled(500);
        return Ok(response::text(500, "unable to upgrade: missing upgrade headers in response"));
    }
    let agreed = dialed.headers().get(PROTOCOL_VERSION).and_then(|v| v.to_str().ok());
    let agreed = agreed.map(str::trim).filter(|protocol| !protocol.is_empty()).map(tunnel::outer);
    // A client that did not offer the agreed protocol gets none, as with upstream's upgrader.
    let choose = |offered: &[&str]| Ok(agreed.filter(|agreed| offered.contains(&&**agreed)));
    let response = match websocket::handshake(request.method(), request.headers(), choose) {
        Ok(response) => response,
        Err(refusal) => {
            server.metrics.tunnelled(500);
            return Ok(refusal.map(body));
        }
    };
    server.metrics.tunnelled(101);
    let dialed = hyper::upgrade::on(dialed);
    take_over(upgrade, async move |connection| match dialed.await {
        Ok(kubelet) => tunnel::serve(connection, TokioIo::new(kubelet)).await,
        Err(error) => tracing::debug!(%error, "switching protocols"),
    });
    Ok(response.map(|()| body(Bytes::new())))
}

/// Streams a log over WebSocket. `response` is the HTTP response with the log.
pub(crate) fn log(
    method: &Method,
    headers: &HeaderMap,
    upgrade: Upgrade,
    response: Response<Body>,
) -> Response<Body> {
    let choose = |offered: &[&str]| websocket::choose(offered, &READER_PROTOCOLS);
    let switched = match websocket::handshake(method, headers, choose) {
        Ok(switched) => switched,
        Err(refusal) => return refusal.map(body),
    };
    let base64 =
        switched.headers().get(header::SEC_WEBSOCKET_PROTOCOL).is_some_and(|chosen| chosen == BASE64);
    let message = move |block: Bytes| match base64 {
        true => Message::text(STANDARD.encode(block)),
        false => Message::Binary(block),
    };
    // An empty first message tells the client that it is connected.
    let blocks = bytes_of(response.into_body()).flat_map(|bytes| stream::iter(blocks(bytes)));
    let messages = stream::iter([Bytes::new()]).chain(blocks).map(message);
    take_over(upgrade, async move |connection| websocket::send(connection, messages).await);
    switched.map(|()| body(Bytes::new()))
}

/// The bytes of a body, up to its end or its first error.
fn bytes_of(body: Body) -> BoxStream<'static, Bytes> {
    let next = |mut body: Body| async move {
        loop {
            let frame = body.frame().await?.ok()?;
            if let Ok(bytes) = frame.into_data() {
                return Some((bytes, body));
            }
        }
    };
    stream::unfold(body, next).boxed()
}

/// Splits bytes into pieces of at most [`BLOCK`].
fn blocks(mut bytes: Bytes) -> Vec<Bytes> {
    let mut out = Vec::new();
    while !bytes.is_empty() {
        out.push(bytes.split_to(bytes.len().min(BLOCK)));
    }
    out
}
