//! The exec, attach and port-forward endpoints. The runtime returns a streaming URL, and the client's
//! upgraded connection is proxied to it byte by byte, so SPDY and older WebSocket protocols pass through
//! unchanged. `v5.channel.k8s.io` and tunnelled port-forward, which runtimes do not support, are translated
//! to SPDY here (KEP-4006).

use std::sync::Arc;

use api::core::v1::Pod;
use apimachinery::status::Status;
use bytes::Bytes;
use cri::v1;
use futures::FutureExt as _;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Empty, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use streaming::{SpdyConnection, remote_command, remote_command::Streams, splice, tunnel, websocket};
use tokio::net::TcpStream;

use super::{Body, ServerState, full, query, text};
use crate::pod::runtime_state::{PodRuntimeState, State};
use crate::pod::spec;

/// Parses the streams that the client requests.
fn wants(pairs: &[(String, String)]) -> Result<Streams, &'static str> {
    let flag = |names: [&str; 2]| {
        pairs.iter().any(|(k, v)| names.contains(&k.as_str()) && matches!(v.as_str(), "1" | "true"))
    };
    let tty = flag(["tty", "tty"]);
    let out = Streams {
        stdin: flag(["input", "stdin"]),
        stdout: flag(["output", "stdout"]),
        // A terminal has only one output.
        stderr: flag(["error", "stderr"]) && !tty,
        tty,
    };
    if out.stdin || out.stdout || out.stderr {
        Ok(out)
    } else {
        Err("you must specify at least 1 of stdin, stdout, stderr")
    }
}

/// Finds a pod by name, with its state in the runtime.
async fn observed(
    shared: &ServerState,
    namespace: &str,
    name: &str,
) -> Result<(Arc<Pod>, PodRuntimeState), Response<Body>> {
    let Some(handle) = shared.pods.find(namespace, name) else {
        return Err(text(StatusCode::NOT_FOUND, "pod does not exist"));
    };
    let pod = handle.pod();
    let observed = shared.context.runtime.observe(spec::uid(&pod)).await;
    Ok((pod, observed.map_err(|e| text(StatusCode::INTERNAL_SERVER_ERROR, e.to_string()))?))
}

/// The id of a running container.
fn running(observed: &PodRuntimeState, name: &str) -> Option<String> {
    observed.container(name).filter(|c| c.state == State::Running).map(|c| c.id.clone())
}

/// The container to attach to, and whether it has a TTY. That was fixed when it started, regardless of the
/// client's request.
fn attachment(
    pod: &Pod,
    uid: Option<&str>,
    name: &str,
    id: Option<String>,
) -> Result<(String, bool), String> {
    let full_name = format!("{}_{}", spec::name(pod), spec::namespace(pod));
    let Some((id, container)) = id.zip(spec::container(pod, name)) else {
        return Err(format!("container {name} not found in pod {full_name}"));
    };
    if uid.is_some_and(|uid| uid != spec::uid(pod)) {
        return Err(format!("pod {full_name} not found"));
    }
    Ok((id, container.tty == Some(true)))
}

pub async fn exec(
    request: Request<Incoming>,
    shared: &ServerState,
    namespace: &str,
    pod: &str,
    container: &str,
) -> Response<Body> {
    let pairs = query(request.uri());
    let wants = match wants(&pairs) {
        Ok(wants) => wants,
        Err(error) => return text(StatusCode::BAD_REQUEST, error),
    };
    let cmd: Vec<String> = pairs.into_iter().filter(|(k, _)| k == "command").map(|(_, v)| v).collect();
    let found = match observed(shared, namespace, pod).await {
        Ok((_, observed)) => running(&observed, container),
        Err(refused) => return refused,
    };
    let Some(container_id) = found else {
        return text(StatusCode::INTERNAL_SERVER_ERROR, format!("container not found (\"{container}\")"));
    };
    let Streams { stdin, stdout, stderr, tty } = wants;
    let review_request = v1::ExecRequest { container_id, cmd, tty, stdin, stdout, stderr };
    let address = shared.context.runtime.client.exec(review_request).await;
    command(request, address, wants).await
}

pub async fn attach(
    request: Request<Incoming>,
    shared: &ServerState,
    namespace: &str,
    pod: &str,
    uid: Option<&str>,
    container: &str,
) -> Response<Body> {
    let wants = match wants(&query(request.uri())) {
        Ok(wants) => wants,
        Err(error) => return text(StatusCode::BAD_REQUEST, error),
    };
    let found = match observed(shared, namespace, pod).await {
        Ok((pod, observed)) => attachment(&pod, uid, container, running(&observed, container)),
        Err(refused) => return refused,
    };
    let (container_id, tty) = match found {
        Ok(found) => found,
        Err(why) => return text(StatusCode::INTERNAL_SERVER_ERROR, why),
    };
    let Streams { stdin, stdout, stderr, .. } = wants;
    let review_request = v1::AttachRequest { container_id, stdin, tty, stdout, stderr };
    let address = shared.context.runtime.client.attach(review_request).await;
    command(request, address, wants).await
}

pub async fn port_forward(
    request: Request<Incoming>,
    shared: &ServerState,
    namespace: &str,
    pod: &str,
    uid: Option<&str>,
) -> Response<Body> {
    let pairs = query(request.uri());
    let ports =
        pairs.iter().filter(|(k, _)| matches!(k.as_str(), "port" | "ports")).flat_map(|(_, v)| v.split(','));
    let Ok(port) = ports.map(str::parse::<i32>).collect::<Result<Vec<_>, _>>() else {
        return text(StatusCode::BAD_REQUEST, "unable to parse the ports");
    };
    let observed = match observed(shared, namespace, pod).await {
        Ok((found, _)) if uid.is_some_and(|uid| uid != spec::uid(&found)) => {
            return text(StatusCode::NOT_FOUND, "pod not found");
        }
        Ok((_, observed)) => observed,
        Err(refused) => return refused,
    };
    let Some(sandbox) = observed.ready_sandbox() else {
        return text(StatusCode::NOT_FOUND, format!("failed to find sandboxID for pod {pod}_{namespace}"));
    };
    let review_request = v1::PortForwardRequest { pod_sandbox_id: sandbox.id.clone(), port };
    let address = shared.context.runtime.client.port_forward(review_request).await;
    join(request, address).await
}

/// Proxies exec or attach to the runtime's streaming URL.
async fn command(
    mut request: Request<Incoming>,
    address: Result<String, cri::Error>,
    streams: Streams,
) -> Response<Body> {
    let translated =
        websocket::offers(request.headers(), |protocol| protocol == remote_command::WEBSOCKET_PROTOCOL);
    if !translated {
        return join(request, address).await;
    }
    let address = match address {
        Ok(address) => address,
        Err(error) => return unavailable(&error),
    };
    let upgrade = hyper::upgrade::on(&mut request);
    let response = websocket::handshake(request.method(), request.headers(), |offered| {
        websocket::choose(offered, &[remote_command::WEBSOCKET_PROTOCOL])
    });
    let response = match response {
        Ok(response) => response,
        Err(refusal) => return refusal.map(full_body),
    };
    let relay = async move {
        match upgrade.await {
            Ok(client) => {
                let dial = dial_spdy(&address);
                remote_command::serve(TokioIo::new(client), streams, dial).await;
            }
            Err(error) => tracing::debug!("switching protocols: {error}"),
        }
    };
    tokio::spawn(relay.boxed());
    response.map(|()| full_body(""))
}

/// A SPDY connection to the runtime.
#[expect(clippy::result_large_err, reason = "the error is the HTTP response")]
async fn dial_spdy(address: &str) -> Result<SpdyConnection<TokioIo<hyper::upgrade::Upgraded>>, Status> {
    let mut headers = HeaderMap::new();
    spdy_headers(&mut headers, remote_command::PROTOCOLS);
    let failed =
        |why: String| Status::internal(format_args!("error sending request: Post {address:?}: {why}"));
    let response = ask(address, Method::POST, headers).await.map_err(failed)?;
    if !has_switched(&response) {
        let body = response.into_body().collect().await.map(|b| b.to_bytes()).unwrap_or_default();
        let why = streaming::upgrade_error(&body);
        return Err(Status::internal(format_args!("unable to upgrade connection: {why}")));
    }
    let protocol = response.headers().get(streaming::PROTOCOL_VERSION).and_then(|v| v.to_str().ok());
    let protocol = protocol.map(str::to_owned);
    let io = hyper::upgrade::on(response).await;
    let io = io.map_err(|e| Status::internal(format_args!("unable to upgrade connection: {e}")))?;
    Ok(SpdyConnection { io: TokioIo::new(io), protocol })
}

fn spdy_headers<'a>(headers: &mut HeaderMap, protocols: impl IntoIterator<Item = &'a str>) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static(streaming::SPDY));
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    for protocol in protocols {
        headers.extend(
            HeaderValue::from_str(protocol)
                .ok()
                .map(|value| (http::HeaderName::from_static(streaming::PROTOCOL_VERSION), value)),
        );
    }
}

fn has_switched<B>(response: &Response<B>) -> bool {
    let upgrade = response.headers().get(header::UPGRADE).map(|v| v.as_bytes()).unwrap_or_default();
    response.status() == StatusCode::SWITCHING_PROTOCOLS
        && upgrade.eq_ignore_ascii_case(streaming::SPDY.as_bytes())
}

/// The response if the runtime returned no streaming URL.
fn unavailable(error: &cri::Error) -> Response<Body> {
    let status = if error.is_not_found() { StatusCode::NOT_FOUND } else { StatusCode::INTERNAL_SERVER_ERROR };
    text(status, crate::images::describe(error))
}

fn full_body(content: impl Into<Bytes>) -> Body {
    Full::new(content.into()).map_err(|never| match never {}).boxed_unsync()
}

async fn join(request: Request<Incoming>, address: Result<String, cri::Error>) -> Response<Body> {
    let address = match address {
        Ok(address) => address,
        Err(error) => return unavailable(&error),
    };
    match pass_on(request, &address).await {
        Ok(response) => response,
        Err(error) => {
            text(StatusCode::INTERNAL_SERVER_ERROR, format!("connecting to the container runtime: {error}"))
        }
    }
}

/// The headers that belong to the upgrade.
fn passed_on(headers: &HeaderMap) -> HeaderMap {
    let is_needed = |name: &str| {
        matches!(name, "connection" | "upgrade" | "x-stream-protocol-version" | "origin" | "content-length")
            || name.starts_with("sec-websocket-")
    };
    headers.iter().filter(|(name, _)| is_needed(name.as_str())).map(|(n, v)| (n.clone(), v.clone())).collect()
}

/// Sends one request to the runtime's streaming server, on a new connection.
async fn ask(address: &str, method: Method, headers: HeaderMap) -> Result<Response<Incoming>, String> {
    let uri: http::Uri = address.parse().map_err(|_| format!("{address:?} is not a valid URL"))?;
    if uri.scheme_str() == Some("https") {
        return Err("streaming over TLS is not supported: turn it off in the container runtime".into());
    }
    let host = uri.authority().ok_or_else(|| format!("{address:?} has no host"))?.to_string();
    let path = uri.path_and_query().map_or("/", |p| p.as_str()).to_owned();
    let stream = TcpStream::connect(&host).await.map_err(|e| e.to_string())?;
    let _ = stream.set_nodelay(true);
    let (sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|e| e.to_string())?;
    let sender = http_plumbing::client::Sender::spawn(sender, connection.with_upgrades());
    let mut onward = Request::builder().method(method).uri(path);
    if let Some(all) = onward.headers_mut() {
        *all = headers;
        let value = HeaderValue::from_str(&host).map_err(|e| e.to_string())?;
        all.insert(header::HOST, value);
    }
    let onward = onward.body(Empty::<Bytes>::new()).map_err(|e| e.to_string())?;
    sender.send(onward).await.map_err(|failure| failure.error.to_string())
}

async fn pass_on(mut request: Request<Incoming>, address: &str) -> Result<Response<Body>, String> {
    if !request.headers().contains_key(header::UPGRADE) {
        return Ok(text(StatusCode::BAD_REQUEST, "Upgrade request required"));
    }
    let inner: Vec<String> = match websocket::is_request(request.headers()) {
        true => websocket::protocols(request.headers())
            .into_iter()
            .filter_map(tunnel::inner)
            .map(str::to_owned)
            .collect(),
        false => Vec::new(),
    };
    let tunnelled = !inner.is_empty();
    let (method, headers) = if tunnelled {
        let mut headers = HeaderMap::new();
        spdy_headers(&mut headers, inner.iter().map(String::as_str));
        (Method::POST, headers)
    } else {
        (request.method().clone(), passed_on(request.headers()))
    };
    let mut upstream_response = ask(address, method, headers).await?;
    let mut headers = upstream_response.headers().clone();
    if upstream_response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let status = upstream_response.status();
        let body = upstream_response.into_body().collect().await.map_err(|e| e.to_string())?.to_bytes();
        return Ok(full(status, "text/plain; charset=utf-8", body));
    }
    if tunnelled {
        if !has_switched(&upstream_response) {
            let why = "unable to upgrade: missing upgrade headers in response";
            return Ok(text(StatusCode::INTERNAL_SERVER_ERROR, why));
        }
        let agreed = headers.get(streaming::PROTOCOL_VERSION).and_then(|v| v.to_str().ok());
        let agreed = agreed.map(str::trim).filter(|protocol| !protocol.is_empty()).map(tunnel::outer);
        let choose = |offered: &[&str]| Ok(agreed.filter(|agreed| offered.contains(&&**agreed)));
        match websocket::handshake(request.method(), request.headers(), choose) {
            Ok(switched) => headers = switched.headers().clone(),
            Err(refusal) => return Ok(refusal.map(full_body)),
        }
    }
    let runtime = hyper::upgrade::on(&mut upstream_response);
    let client = hyper::upgrade::on(&mut request);
    let relay = async move {
        let (client, runtime) = match tokio::try_join!(client, runtime) {
            Ok((client, runtime)) => (TokioIo::new(client), TokioIo::new(runtime)),
            Err(error) => return tracing::debug!("switching protocols: {error}"),
        };
        match tunnelled {
            true => tunnel::serve(client, runtime).await,
            false => splice::serve(client, runtime).await,
        }
    };
    tokio::spawn(relay.boxed());
    let mut response = Response::new(full_body(""));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *response.headers_mut() = headers;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_attached_to() {
        let pod: Pod =
            tree::from_value(tree::json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {"containers": [{"name": "plain"}, {"name": "shell", "tty": true}]}}))
            .expect("a pod");
        let id = || Some("id".to_owned());
        assert_eq!(attachment(&pod, None, "plain", id()), Ok(("id".to_owned(), false)));
        assert_eq!(attachment(&pod, Some("u"), "shell", id()), Ok(("id".to_owned(), true)));
        assert_eq!(attachment(&pod, Some("other"), "shell", id()), Err("pod p_n not found".to_owned()));
        assert_eq!(
            attachment(&pod, None, "shell", None),
            Err("container shell not found in pod p_n".to_owned())
        );
    }

    #[test]
    fn requested_streams() {
        let pairs = |text: &str| query(&format!("/?{text}").parse().expect("a uri"));
        let on = |stdin, stdout, stderr, tty| Ok(Streams { stdin, stdout, stderr, tty });
        for (text, expect) in [
            ("input=1&output=1&error=1", on(true, true, true, false)),
            ("stdin=true&stdout=true&stderr=true&tty=true", on(true, true, false, true)),
            ("output=0", Err("you must specify at least 1 of stdin, stdout, stderr")),
        ] {
            assert_eq!(wants(&pairs(text)), expect, "{text}");
        }
    }
}
