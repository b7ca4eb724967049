//! Builds HTTP responses: Status bodies, objects in the negotiated format, warnings and compression.

use std::io::Write;

use apimachinery::{codec::json, status::Status};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use futures::FutureExt;
use go_compat::with_causes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body_util::BodyExt;
use tree::Value;

use crate::body::{Body, body, line};
use crate::negotiation::{Format, Output};
use crate::store_format;

/// Bodies of at least this size are compressed if the client accepts gzip (upstream's
/// `defaultGzipThresholdBytes`).
pub const GZIP_FROM: u64 = 128 * 1024;

/// Initial header capacity: type, length, date, caching, audit ID, two for flow control, and warnings.
const USUAL_HEADERS: usize = 8;

/// Boxes a body from hyper.
pub fn incoming(incoming: hyper::body::Incoming) -> Body {
    crate::body::drained(incoming.map_err(Into::into).boxed_unsync())
}

/// Reads a request body of up to `limit` bytes.
///
/// # Errors
/// 413 if it is larger, 400 if the client aborts.
pub async fn read(mut body: Body, limit: usize) -> Result<Bytes, Status> {
    let mut first = Bytes::new();
    let mut all: Vec<u8> = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame
            .map_err(|e| Status::bad_request(format!("reading the request body: {}", with_causes(&*e))))?;
        let Ok(data) = frame.into_data() else { continue };
        if first.len() + all.len() + data.len() > limit {
            return Err(Status::request_entity_too_large(format_args!("limit is {limit}")));
        }
        // Most bodies are one frame: those are not copied.
        if first.is_empty() && all.is_empty() {
            first = data;
        } else {
            if all.is_empty() {
                all = std::mem::take(&mut first).to_vec();
            }
            all.extend_from_slice(&data);
        }
    }
    Ok(if all.is_empty() { first } else { all.into() })
}

/// A response with an in-memory body.
pub fn bytes(code: u16, content_type: &'static str, data: impl Into<Bytes>) -> Response<Body> {
    typed(code, content_type, body(data))
}

fn typed(code: u16, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().reserve(USUAL_HEADERS);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// A response without a body.
pub fn empty(code: u16) -> Response<Body> {
    let mut response = Response::new(body(Bytes::new()));
    *response.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response
}

/// Plain text, as Go's `http.Error` writes it.
pub fn text(code: u16, text: &str) -> Response<Body> {
    let mut response = bytes(code, "text/plain; charset=utf-8", format!("{text}\n"));
    let nosniff = HeaderValue::from_static("nosniff");
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, nosniff);
    response
}

/// A response with a Status.
pub fn status(status: &Status, output: Output) -> Response<Body> {
    let code = if status.code == 0 { 500 } else { status.code };
    let mut response = value(code, &tree::to_value(status).unwrap_or_default(), output);
    if let Some(seconds) = status.retry_after_seconds() {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}

/// Upstream's response for a path that nothing serves.
pub fn not_found() -> Response<Body> {
    text(404, "404 page not found")
}

/// Upstream's error for a path that matches no route of a served version.
pub fn no_route() -> Status {
    Status::generic_server_response(404, "", ("", "", ""), "", 0, false)
}

/// Upstream's error for a method that a path's routes do not accept.
pub fn wrong_method() -> Status {
    Status::generic_server_response(405, "", ("", "", ""), "405: Method Not Allowed", 0, false)
}

/// A response with an object or a list.
pub fn value(code: u16, value: &Value, output: Output) -> Response<Body> {
    if output.format == Format::Protobuf
        && let Some(packed) = protobuf(value)
    {
        return bytes(code, Format::Protobuf.media_type(), packed);
    }
    let mut json = Vec::with_capacity(512);
    write_json(value, &mut json);
    json_text(code, json.into(), output)
}

/// Appends an object or list as Go writes it. Built-in kinds keep upstream's field order, on which scripts
/// rely.
pub fn write_json(value: &Value, out: &mut Vec<u8>) {
    // The oldest discovery documents have no apiVersion.
    let (api_version, kind) = (value["apiVersion"].as_str().unwrap_or("v1"), value["kind"].as_str());
    match kind.and_then(|kind| store_format::type_of(api_version, kind)) {
        Some(ty) => json::write(api::schema(), ty, value, out),
        None => json::write_value(value, out),
    }
}

/// A response with JSON text, converted to the negotiated format. As upstream, it ends with a newline unless
/// it is indented, because scripts concatenate responses.
pub fn json_text(code: u16, json: Bytes, output: Output) -> Response<Body> {
    match (output.format, output.pretty) {
        (Format::Json, false) => typed(code, "application/json", line(json)),
        (Format::Json, true) => bytes(code, "application/json", indent(&json, 0)),
        (Format::Yaml, _) => bytes(code, "application/yaml", yaml(&json).map_or(json, Bytes::from)),
        (Format::Protobuf, _) => match json::parse(&json).ok().and_then(|(value, _)| protobuf(&value)) {
            Some(packed) => bytes(code, Format::Protobuf.media_type(), packed),
            None => bytes(code, "application/json", json),
        },
    }
}

/// Converts JSON text to YAML; `None` if it is too large to parse. It can then be sent unchanged, since JSON
/// is valid YAML.
pub fn yaml(text: &[u8]) -> Option<Vec<u8>> {
    let (value, _) = json::parse(text).ok()?;
    Some(apimachinery::codec::yaml::to_string(&value).into_bytes())
}

/// Encodes an object or list in upstream's protobuf envelope; `None` if it has no protobuf form.
pub fn protobuf(value: &Value) -> Option<Bytes> {
    let (api_version, kind) = (value["apiVersion"].as_str()?, value["kind"].as_str()?);
    let ty = store_format::type_of(api_version, kind)?;
    store_format::codec::encode(ty, api_version, kind, value).ok()
}

/// Whether the client accepts gzip.
pub fn wants_gzip(headers: &HeaderMap) -> bool {
    headers
        .get_all(header::ACCEPT_ENCODING)
        .iter()
        .filter_map(|v| v.to_str().ok())
        .flat_map(|v| v.split(','))
        .any(|token| token.trim() == "gzip")
}

/// An incremental gzip encoder.
pub struct Gzip(GzEncoder<Vec<u8>>);

impl Default for Gzip {
    fn default() -> Self {
        // The fastest level, as upstream: the output is nearly as small, and takes a third of the time.
        Self(GzEncoder::new(Vec::new(), Compression::new(1)))
    }
}

impl Gzip {
    /// Compresses a chunk, and returns the output that is ready, which may be empty.
    pub fn push(&mut self, piece: &[u8]) -> Bytes {
        // Writing to a Vec cannot fail.
        let _ = self.0.write_all(piece);
        std::mem::take(self.0.get_mut()).into()
    }

    pub fn finish(self) -> Bytes {
        self.0.finish().unwrap_or_default().into()
    }
}

/// Compresses an in-memory response if it is large and the client accepts gzip.
pub fn compress(headers: &HeaderMap, response: &mut Response<Body>) {
    let length = http_body::Body::size_hint(response.body()).exact().unwrap_or(0);
    if length < GZIP_FROM || !wants_gzip(headers) {
        return;
    }
    let plain = std::mem::replace(response.body_mut(), body(Bytes::new()));
    // All of the body is there: collecting it never waits.
    let Some(Ok(collected)) = plain.collect().now_or_never() else { return };
    let mut gzip = Gzip::default();
    let mut packed = gzip.push(&collected.to_bytes()).to_vec();
    packed.extend_from_slice(&gzip.finish());
    *response.body_mut() = body(packed);
    response.headers_mut().remove(header::CONTENT_LENGTH);
    set_gzip(response.headers_mut());
}

/// Sets the headers of a compressed response.
pub fn set_gzip(headers: &mut HeaderMap) {
    headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
}

/// Character limits for all warnings of a response, and for each warning once that total is exceeded
/// (upstream's `filters/warning.go`).
const MAX_WARNING_CHARS: usize = 4096;
const LONGEST_WARNING: usize = 256;

/// Adds one `Warning: 299 - "text"` header per warning. Warnings that are empty, contain control characters
/// or exceed the limits are dropped, since some come from untrusted sources.
pub fn add_warnings(headers: &mut HeaderMap, warnings: &[String]) {
    let is_printable = |warning: &&String| !warning.is_empty() && !has_control(warning);
    let warnings: Vec<&String> = warnings.iter().filter(is_printable).collect();
    // Characters need counting only if there are too many bytes.
    let is_short = warnings.iter().map(|warning| warning.len()).sum::<usize>() <= MAX_WARNING_CHARS;
    let length = |text: &str| if is_short { text.len() } else { text.chars().count() };
    let total: usize = warnings.iter().map(|warning| length(warning)).sum();
    let longest = if total > MAX_WARNING_CHARS { LONGEST_WARNING } else { MAX_WARNING_CHARS };
    let mut written = 0;
    for warning in warnings {
        if written >= MAX_WARNING_CHARS {
            break;
        }
        let end = (warning.len() > longest).then(|| warning.char_indices().nth(longest)).flatten();
        let warning = &warning[..end.map_or(warning.len(), |(at, _)| at)];
        written += length(warning);
        let mut text = String::with_capacity(warning.len() + 16);
        text.push_str("299 - \"");
        escape(warning, &mut text);
        text.push('"');
        if let Ok(value) = HeaderValue::try_from(text.into_bytes()) {
            headers.append(header::WARNING, value);
        }
    }
}

fn has_control(text: &str) -> bool {
    // Without an early exit, the loop is vectorized.
    let is_plain = text.bytes().fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
    !is_plain && text.contains(char::is_control)
}

/// Appends text, escaped for a quoted header value.
fn escape(mut text: &str, out: &mut String) {
    while let Some(at) = memchr::memchr2(b'"', b'\\', text.as_bytes()) {
        out.extend([&text[..at], "\\", &text[at..=at]]);
        text = &text[at + 1..];
    }
    out.push_str(text);
}

/// Indents valid JSON by two spaces, like Go's `json.MarshalIndent`, starting at nesting level `depth`.
pub fn indent(json: &[u8], mut depth: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(json.len() * 2);
    let (mut in_string, mut escaped) = (false, false);
    let newline = |out: &mut Vec<u8>, depth: usize| {
        out.push(b'\n');
        out.resize(out.len() + 2 * depth, b' ');
    };
    let mut bytes = json.iter().copied().peekable();
    while let Some(b) = bytes.next() {
        if in_string {
            out.push(b);
            match b {
                _ if escaped => escaped = false,
                b'\\' => escaped = true,
                b'"' => in_string = false,
                _ => {}
            }
            continue;
        }
        match b {
            b'"' => {
                in_string = true;
                out.push(b);
            }
            b'{' | b'[' => {
                out.push(b);
                while bytes.next_if(u8::is_ascii_whitespace).is_some() {}
                if let Some(close) = bytes.next_if(|b| matches!(b, b'}' | b']')) {
                    out.push(close);
                } else {
                    depth += 1;
                    newline(&mut out, depth);
                }
            }
            b'}' | b']' => {
                depth = depth.saturating_sub(1);
                newline(&mut out, depth);
                out.push(b);
            }
            b',' => {
                out.push(b);
                newline(&mut out, depth);
            }
            b':' => out.extend_from_slice(b": "),
            b if b.is_ascii_whitespace() => {}
            b => out.push(b),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indentation() {
        let json = br#"{"a":[1,{"b":"x,:{\"y"}],"c":{},"d":[ ],"e":null}"#;
        let expect = "{\n  \"a\": [\n    1,\n    {\n      \"b\": \"x,:{\\\"y\"\n    }\n  ],\n  \"c\": {},\n  \"d\": [],\n  \"e\": null\n}";
        assert_eq!(String::from_utf8(indent(json, 0)).unwrap(), expect);
    }

    #[test]
    fn a_deep_object_goes_out_as_protobuf() {
        let deep = r#"{"a":"#.repeat(150) + "{}" + &"}".repeat(150);
        let text =
            format!(r#"{{"apiVersion":"apps/v1","kind":"ControllerRevision","data":{deep},"revision":1}}"#);
        let response = json_text(200, text.into(), Output { format: Format::Protobuf, ..Output::JSON });
        assert_eq!(response.headers()[header::CONTENT_TYPE], Format::Protobuf.media_type());
    }

    #[test]
    fn warnings() {
        let mut headers = HeaderMap::new();
        let all = ["two\nlines", "", "unknown field \"spec.x\"", "a\tb", "c\u{85}d", "\u{7f}"];
        add_warnings(&mut headers, &all.map(String::from));
        let got: Vec<_> = headers.get_all("warning").iter().map(|v| v.to_str().unwrap()).collect();
        assert_eq!(got, [r#"299 - "unknown field \"spec.x\"""#]);
        let mut headers = HeaderMap::new();
        add_warnings(&mut headers, &["ä\\ö".into(), "é".repeat(MAX_WARNING_CHARS)]);
        let got: Vec<_> = headers.get_all("warning").iter().map(HeaderValue::as_bytes).collect();
        let cut = format!("299 - \"{}\"", "é".repeat(LONGEST_WARNING));
        assert_eq!(got, [r#"299 - "ä\\ö""#.as_bytes(), cut.as_bytes()]);
        // Warnings over the limit are truncated, and then dropped.
        for (count, length, expect) in [(2, 2000, (2, 2008)), (3, 2000, (3, 264)), (100, 2000, (16, 264))] {
            let mut headers = HeaderMap::new();
            add_warnings(&mut headers, &vec!["w".repeat(length); count]);
            let got: Vec<usize> = headers.get_all("warning").iter().map(HeaderValue::len).collect();
            assert_eq!((got.len(), got.first().copied().unwrap_or(0)), expect);
        }
    }
}
