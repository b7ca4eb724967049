//! A synchronous REST client over [`client::HttpTransport`].
//!
//! `client::Client` is made for controllers. This one has what a command line needs instead: client-go's error
//! messages, warnings, request logs, `--request-timeout` and compression.

mod failure;
mod objects;
mod request;
mod request_log;
mod stream;
mod upgrade;

use std::collections::HashSet;
use std::io::Read as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::Duration;

use apimachinery::version::GIT_VERSION;
use bytes::Bytes;
use client::{Access, Body, HttpTransport, Transport as _};
use http::{HeaderMap, HeaderValue, Response, header};
use http_body_util::BodyExt as _;
use tokio::runtime::Runtime;
use tokio::time::Instant;
use tree::Value;

pub use failure::{causes, connection_error};
pub use objects::{ListOptions, PatchType, WriteOptions, complete_items};
pub use request::Request;
pub use stream::{Received, ResponseStream};

use crate::cli::Args;
use crate::object::{ValueExt as _, parse_json};
use crate::{Error, Result, error, fail, output};

/// How often a request is repeated while the server responds with `Retry-After`.
const MAX_RETRIES: usize = 10;

pub const PLATFORM: &str = if cfg!(target_arch = "aarch64") { "linux/arm64" } else { "linux/amd64" };

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap_or_else(|error| {
        crate::errln!("error: starting the runtime: {error}");
        std::process::exit(1)
    })
});

/// Runs asynchronous work to completion. Connections make progress only during such a call.
pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    output::flush();
    RUNTIME.block_on(work)
}

/// Clones share the connections.
#[derive(Clone)]
pub struct Api {
    pub access: Arc<Access>,
    pub transport: Arc<HttpTransport>,
    /// `--request-timeout`.
    timeout: Option<Duration>,
    pub compression: bool,
    common_headers: HeaderMap,
    warnings: Arc<Mutex<HashSet<String>>>,
    changed_discovery: Arc<AtomicBool>,
}

impl Api {
    pub fn new(access: Access, globals: &Args) -> Result<Api> {
        let _runtime = RUNTIME.enter();
        let transport = HttpTransport::new(access.clone()).map_err(|error| error!("{}", causes(&error)))?;
        let mut common_headers = HeaderMap::new();
        let user_agent = format!("kubectl/{GIT_VERSION} ({PLATFORM}) corten/{}", env!("CARGO_PKG_VERSION"));
        common_headers
            .extend(HeaderValue::from_str(&user_agent).ok().map(|value| (header::USER_AGENT, value)));
        if !std::env::var("KUBECTL_COMMAND_HEADERS").is_ok_and(|value| value == "false" || value == "0")
            && let Ok(command) = HeaderValue::from_str(&globals.path)
        {
            common_headers.insert("kubectl-command", command);
        }
        // Over loopback, compression only costs CPU time.
        let is_loopback =
            ["://127.", "://localhost:", "://[::1]"].iter().any(|host| access.server.contains(host));
        Ok(Api {
            access: Arc::new(access),
            transport: Arc::new(transport),
            timeout: request_timeout(globals.string("request-timeout"))?,
            compression: !is_loopback && !globals.bool("disable-compression"),
            common_headers,
            warnings: Arc::default(),
            changed_discovery: Arc::default(),
        })
    }

    pub fn warning_count(&self) -> usize {
        self.warnings.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    pub fn has_changed_discovery(&self) -> bool {
        self.changed_discovery.load(Ordering::Relaxed)
    }

    pub fn require_same_version(&self) -> Result<()> {
        let server = self.json(Request::get("/version"))?;
        match server["gitVersion"].text() {
            GIT_VERSION => Ok(()),
            other => fail!("server version ({other}) differs from client version ({GIT_VERSION})"),
        }
    }

    /// The body of a successful response.
    pub fn bytes(&self, request: Request) -> Result<Bytes> {
        block_on(self.fetch(request))
    }

    pub fn json(&self, request: Request) -> Result<Value> {
        decode(&self.bytes(request)?)
    }

    /// A successful response whose body is read piece by piece: a watch or a log.
    pub fn stream(&self, request: Request) -> Result<ResponseStream> {
        block_on(self.open_stream(request))
    }

    /// [`Api::stream`] for asynchronous code.
    pub async fn open_stream(&self, request: Request) -> Result<ResponseStream> {
        let end = self.timeout.map(|timeout| Instant::now() + timeout);
        let response = self.within_timeout(self.open(&request)).await?;
        Ok(ResponseStream::new(response.into_body(), end))
    }

    /// [`Api::bytes`] for asynchronous code.
    pub async fn fetch(&self, mut request: Request) -> Result<Bytes> {
        if self.compression {
            request = request.header("accept-encoding", "gzip");
        }
        self.within_timeout(async { read_body(self.open(&request).await?).await }).await
    }

    async fn within_timeout<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let Some(timeout) = self.timeout else { return work.await };
        tokio::time::timeout(timeout, work).await.unwrap_or_else(|_| {
            let cause =
                "context deadline exceeded (Client.Timeout exceeded while awaiting headers)".to_owned();
            Err(Error::Connection { host: String::new(), cause, refused: false })
        })
    }

    async fn open(&self, request: &Request) -> Result<Response<Body>> {
        let mut retries = 0..MAX_RETRIES;
        loop {
            let response = self.exchange(request).await?;
            if response.status().is_success() {
                self.changed_discovery.fetch_or(request.changes_discovery(), Ordering::Relaxed);
                return Ok(response);
            }
            if let Some(delay) =
                client::retry_after(&response).filter(|_| request.retries && retries.next().is_some())
            {
                tokio::time::sleep(delay).await;
                continue;
            }
            let (code, headers) = (response.status(), response.headers().clone());
            return Err(failure::response_error(request, code, &headers, &read_body(response).await?));
        }
    }

    async fn exchange(&self, request: &Request) -> Result<Response<Body>> {
        let mut prepared = request.prepare(self.timeout)?;
        prepared.headers_mut().extend(self.common_headers.clone());
        let log = request_log::RequestLog::begin(&self.access.server, &prepared);
        let response = self.transport.send(prepared).await;
        log.finish(response.as_ref().ok());
        let response = response.map_err(|error| connection_error(&self.access.server, &error))?;
        self.print_warnings(response.headers());
        Ok(response)
    }

    /// Prints each `Warning: 299 - "TEXT"` once.
    fn print_warnings(&self, headers: &HeaderMap) {
        for text in headers.get_all(header::WARNING).iter().flat_map(|value| warning_texts(value.as_bytes()))
        {
            if self.warnings.lock().unwrap_or_else(PoisonError::into_inner).insert(text.clone()) {
                output::warn(&output::escape_terminal(&text));
            }
        }
    }
}

pub fn decode(body: &[u8]) -> Result<Value> {
    parse_json(body).map_err(|error| error!("the server's response is not JSON: {error}"))
}

async fn read_body(response: Response<Body>) -> Result<Bytes> {
    let is_compressed =
        response.headers().get(header::CONTENT_ENCODING).is_some_and(|encoding| encoding == "gzip");
    let broken = |cause: &dyn std::error::Error| {
        error!("unexpected error when reading response body. Please retry. Original error: {}", causes(cause))
    };
    let mut body = response.into_body().collect().await.map_err(|error| broken(&*error))?.to_bytes();
    if is_compressed {
        let mut plain = Vec::new();
        flate2::read::MultiGzDecoder::new(&*body).read_to_end(&mut plain).map_err(|error| broken(&error))?;
        body = plain.into();
    }
    request_log::body("Response Body", &body);
    Ok(body)
}

fn request_timeout(flag: &str) -> Result<Option<Duration>> {
    let with_unit = if flag.parse::<i64>().is_ok() { format!("{flag}s") } else { flag.to_owned() };
    match go_compat::parse_duration(&with_unit) {
        Ok(nanoseconds) => Ok(u64::try_from(nanoseconds).ok().filter(|n| *n > 0).map(Duration::from_nanos)),
        Err(_) if flag.is_empty() => Ok(None),
        Err(_) => fail!(
            "Invalid timeout value. Timeout must be a single integer in seconds, or an integer followed by a \
             corresponding time unit (e.g. 1s | 2m | 3h)"
        ),
    }
}

/// The texts with code 299 in a `Warning` header, which a proxy may have joined with commas.
fn warning_texts(header: &[u8]) -> Vec<String> {
    let header = String::from_utf8_lossy(header);
    let (mut texts, mut characters) = (Vec::new(), header.chars());
    loop {
        let prefix: String = characters.by_ref().take_while(|character| *character != '"').collect();
        if prefix.is_empty() {
            return texts;
        }
        let mut text = String::new();
        while let Some(character) = characters.next().filter(|character| *character != '"') {
            text.extend(if character == '\\' { characters.next() } else { Some(character) });
        }
        if prefix.trim_start_matches([',', ' ']).starts_with("299 ") && !text.is_empty() {
            texts.push(text);
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn warnings_are_unquoted_and_other_codes_skipped() {
        let header = br#"299 - "unknown field \"a\"", 110 proxy "stale", 299 - "b" "Mon, 01 Jan 2001""#;
        assert_eq!(super::warning_texts(header), ["unknown field \"a\"", "b"]);
    }
}
