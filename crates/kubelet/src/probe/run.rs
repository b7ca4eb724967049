//! Executes one exec, HTTP, TCP or gRPC probe.

use std::collections::BTreeMap;
use std::time::Duration;

use api::core::v1::{Container, Probe};
use apimachinery::codec::protobuf::put_bytes;
use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::{TokioExecutor, TokioIo};
use ordered::CollectOrdered;
use tokio::net::TcpStream;

use crate::http_get;
use crate::pod::budget::Budget;
use crate::pod::env;

/// The maximum number of output bytes that are kept.
const MAX_OUTPUT: usize = 10 << 10;

/// The result of one probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeResult {
    Success,
    /// The probe succeeded with a warning.
    Warning(String),
    Failure(String),
}

/// Runs a probe. An error means that it could not be executed.
pub async fn run(
    client: &cri::Client,
    id: &str,
    ip: &str,
    container: &Container,
    probe: &Probe,
) -> Result<ProbeResult, String> {
    let seconds = probe.timeout_seconds.and_then(|s| u64::try_from(s).ok()).filter(|s| *s > 0).unwrap_or(1);
    let timeout = Duration::from_secs(seconds);
    if let Some(action) = &probe.exec {
        // Only literal values from the spec are expanded here.
        let own: BTreeMap<&str, _> =
            container.env.iter().flatten().map(|e| (&*e.name, &e.value)).collect_map();
        let value = |name: &str| own.get(name).map(|value| value.as_deref().unwrap_or_default().to_owned());
        let budget = Budget::of_container("the probe's command");
        let command: Vec<String> = action
            .command
            .iter()
            .flatten()
            .map(|w| env::expand(w, &budget, value))
            .collect::<Result<_, _>>()?;
        exec(client, id, &command, timeout).await
    } else if let Some(action) = &probe.http_get {
        let target = http_get::target(action, container, ip, "probe")?;
        Ok(http(target, timeout).await)
    } else if let Some(action) = &probe.tcp_socket {
        let host = action.host.as_deref().filter(|h| !h.is_empty()).unwrap_or(ip);
        let port = http_get::port(&action.port, container)?;
        Ok(tcp(host, port, timeout).await)
    } else if let Some(action) = &probe.grpc {
        let port = u16::try_from(action.port).map_err(|_| format!("invalid port number: {}", action.port))?;
        let service = action.service.as_deref().unwrap_or_default();
        Ok(grpc(ip, port, service, timeout).await)
    } else {
        Err(format!("missing probe handler for container {}", container.name))
    }
}

async fn exec(
    client: &cri::Client,
    id: &str,
    command: &[String],
    timeout: Duration,
) -> Result<ProbeResult, String> {
    match client.exec_sync(id, command, timeout).await {
        Ok(response) => {
            let mut output = response.stdout;
            output.extend_from_slice(&response.stderr);
            output.truncate(MAX_OUTPUT);
            let output = String::from_utf8_lossy(&output).into_owned();
            Ok(if response.exit_code == 0 { ProbeResult::Success } else { ProbeResult::Failure(output) })
        }
        Err(error) if error.code() == cri::Code::DeadlineExceeded => {
            let command: Vec<String> = command.iter().map(|c| format!("{c:?}")).collect();
            Ok(ProbeResult::Failure(format!(
                "command timed out: {} timed out after {}",
                command.join(" "),
                crate::pod::backoff::go_duration(timeout)
            )))
        }
        Err(error) => Err(crate::images::describe(&error)),
    }
}

async fn http(target: http_get::Target, timeout: Duration) -> ProbeResult {
    let url = target.url();
    match tokio::time::timeout(timeout, http_get::get(target)).await {
        Ok(Ok(response)) => match response.status {
            200..=299 => ProbeResult::Success,
            // A redirect to another host counts as success, because this server did respond.
            300..=399 => {
                ProbeResult::Warning(format!("Probe terminated redirects, Response body: {}", response.body))
            }
            status => ProbeResult::Failure(format!("HTTP probe failed with statuscode: {status}")),
        },
        Ok(Err(error)) => ProbeResult::Failure(error.to_string()),
        Err(_) => ProbeResult::Failure(format!(
            "Get {url:?}: context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
        )),
    }
}

async fn tcp(host: &str, port: u16, timeout: Duration) -> ProbeResult {
    let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    match tokio::time::timeout(timeout, TcpStream::connect((host, port))).await {
        Ok(Ok(_)) => ProbeResult::Success,
        Ok(Err(e)) => {
            ProbeResult::Failure(format!("dial tcp {address}: connect: {}", http_get::go_error(&e)))
        }
        Err(_) => ProbeResult::Failure(format!("dial tcp {address}: i/o timeout")),
    }
}

/// A `HealthCheckRequest` in protobuf.
fn health_request(service: &str) -> Vec<u8> {
    let mut message = Vec::new();
    if !service.is_empty() {
        put_bytes(1, service.as_bytes(), &mut message);
    }
    message
}

/// Runs the gRPC health check. The request has the service's name, and the response a status number.
async fn grpc(host: &str, port: u16, service: &str, timeout: Duration) -> ProbeResult {
    let failed = |what: String| ProbeResult::Failure(what);
    let exchange = async {
        let stream = TcpStream::connect((host, port)).await.map_err(|e| http_get::go_error(&e))?;
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
                .await
                .map_err(|e| e.to_string())?;
        let driver = tokio::spawn(connection);
        let message = health_request(service);
        let mut frame = BytesMut::from(&[0u8][..]);
        frame.extend_from_slice(&(message.len() as u32).to_be_bytes());
        frame.extend_from_slice(&message);
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        let request = http::Request::post(format!("http://{host}:{port}/grpc.health.v1.Health/Check"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("user-agent", apimachinery::version::PROBE_AGENT)
            .body(Full::new(Bytes::from(frame)))
            .map_err(|e| e.to_string())?;
        let response = sender.send_request(request).await.map_err(|e| e.to_string())?;
        let headers = response.headers().clone();
        let collected = Limited::new(response.into_body(), MAX_OUTPUT).collect().await;
        driver.abort();
        let collected = collected.map_err(|e| e.to_string())?;
        let code =
            |h: &http::HeaderMap| h.get("grpc-status").and_then(|v| v.to_str().ok()?.parse::<u32>().ok());
        let status = collected.trailers().and_then(code).or_else(|| code(&headers)).unwrap_or_default();
        let body = collected.to_bytes();
        Ok::<_, String>((status, body.get(5..).map(<[u8]>::to_vec).unwrap_or_default()))
    };
    match tokio::time::timeout(timeout, exchange).await {
        Err(_) => failed(format!(
            "timeout: failed to connect service \"{host}:{port}\" within {}",
            crate::pod::backoff::go_duration(timeout)
        )),
        Ok(Err(error)) => failed(format!("error: {error}")),
        Ok(Ok((12, _))) => failed(
            "error: this server does not implement the grpc health protocol (grpc.health.v1.Health)".into(),
        ),
        Ok(Ok((0, body))) => match body.as_slice() {
            [0x08, 1, ..] => ProbeResult::Success,
            [0x08, n, ..] => failed(format!("service unhealthy (responded with {n:?})")),
            _ => failed("service unhealthy (responded with \"UNKNOWN\")".into()),
        },
        Ok(Ok((code, _))) => failed(format!("error: health rpc probe failed with code {code}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// A server with a different response for each path.
    async fn server() -> u16 {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let port = listener.local_addr().expect("address").port();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut buffer = [0; 2048];
                let n = stream.read(&mut buffer).await.unwrap_or_default();
                let text = String::from_utf8_lossy(&buffer[..n]).into_owned();
                let response = match text.split(' ').nth(1) {
                    Some("/ok") if text.contains("kube-probe/1.37") => "200 OK\r\n",
                    Some("/moved") => "302 Found\r\nLocation: /ok\r\n",
                    Some("/away") => "302 Found\r\nLocation: http://192.0.2.1/\r\n",
                    Some("/a/near") => "302 Found\r\nLocation: ../bad\r\n",
                    Some("/far") => "302 Found\r\nLocation: //192.0.2.1/bad\r\n",
                    Some("/round") => "302 Found\r\nLocation: round\r\n",
                    Some("/a%20b?x=%22") => "200 OK\r\nA : b\r\nC: d\r\n e\r\n",
                    Some("/slow") => {
                        tokio::time::sleep(Duration::from_secs(5)).await;
                        "200 OK\r\n"
                    }
                    _ => "500 No\r\n",
                };
                let _ = stream
                    .write_all(format!("HTTP/1.1 {response}Content-Length: 0\r\n\r\n").as_bytes())
                    .await;
            }
        });
        port
    }

    #[tokio::test]
    async fn http_responses() {
        let port = server().await;
        for (path, expect) in [
            ("/ok", ""),
            ("/moved", ""),
            ("/away", "warning"),
            ("/bad", "HTTP probe failed with statuscode: 500"),
            ("/a/near", "statuscode: 500"),
            ("/far", "warning"),
            ("/round", "stopped after 10 redirects"),
            ("/a b?x=\"", ""),
            ("/slow", "context deadline exceeded"),
        ] {
            let action = api::core::v1::HTTPGetAction {
                path: Some(path.into()),
                port: api::intstr::IntOrString::Int(i32::from(port)),
                ..Default::default()
            };
            let target =
                http_get::target(&action, &Container::default(), "127.0.0.1", "probe").expect("a target");
            let got =
                match http(target, Duration::from_millis(if path == "/slow" { 300 } else { 60_000 })).await {
                    ProbeResult::Success => String::new(),
                    ProbeResult::Warning(_) => "warning".into(),
                    ProbeResult::Failure(text) => text,
                };
            assert!(if expect.is_empty() { got.is_empty() } else { got.contains(expect) }, "{path}: {got}");
        }
    }

    /// A gRPC server for one connection, which reports `SERVING` in a response of `length` bytes.
    async fn serving(length: usize) -> u16 {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let port = listener.local_addr().expect("address").port();
        let mut body: Vec<u8> = vec![0, 0, 0, 0, 2, 0x08, 1];
        body.resize(length, 0);
        let body = Bytes::from(body);
        let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
            let response = http::Response::new(Full::new(body.clone()));
            async move { request.into_body().collect().await.map(|_| response) }
        });
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.expect("a connection");
            let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            let _ = builder.serve_connection(TokioIo::new(stream), service).await;
        });
        port
    }

    #[tokio::test]
    async fn a_grpc_response_has_a_limit() {
        let too_long = ProbeResult::Failure("error: length limit exceeded".into());
        for (length, expect) in [(MAX_OUTPUT, ProbeResult::Success), (MAX_OUTPUT + 1, too_long)] {
            let port = serving(length).await;
            assert_eq!(grpc("127.0.0.1", port, "", Duration::from_secs(60)).await, expect);
        }
    }

    #[tokio::test]
    async fn tcp_results() {
        let port = server().await;
        assert_eq!(tcp("127.0.0.1", port, Duration::from_secs(1)).await, ProbeResult::Success);
        let free = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("bind")
            .local_addr()
            .expect("address")
            .port();
        let expect = format!("dial tcp 127.0.0.1:{free}: connect: connection refused");
        assert_eq!(tcp("127.0.0.1", free, Duration::from_secs(1)).await, ProbeResult::Failure(expect));
    }

    #[test]
    fn a_grpc_service_may_have_a_long_name() {
        let cases: [(usize, &[u8]); 4] =
            [(0, &[]), (127, &[0x0a, 0x7f]), (128, &[0x0a, 0x80, 1]), (300, &[0x0a, 0xac, 2])];
        for (length, head) in cases {
            let name = "s".repeat(length);
            assert_eq!(health_request(&name), [head, name.as_bytes()].concat(), "{length}");
        }
    }
}
