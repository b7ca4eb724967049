//! The request logs of `-v=6` and higher. Credentials are added below this layer, and so are never logged.

use bytes::Bytes;
use go_compat::quote;
use http::{HeaderMap, Request, Response};
use tokio::time::Instant;

use crate::log;

pub(super) struct RequestLog {
    /// `verb="GET" url="…"`; empty if requests are not logged.
    target: String,
    start: Instant,
}

impl RequestLog {
    pub fn begin(server: &str, request: &Request<Bytes>) -> RequestLog {
        let mut target = String::new();
        if log::enabled(6) {
            let url = format!("{}{}", server.trim_end_matches('/'), request.uri());
            target = format!("verb=\"{}\" url={}", request.method(), quote(&url));
            body("Request Body", request.body());
            log::info(7, || format!("\"Request\" {target} headers={}", headers(request.headers())));
        }
        RequestLog { target, start: Instant::now() }
    }

    pub fn finish<B>(self, response: Option<&Response<B>>) {
        log::info(6, || {
            let status = response.map(|response| response.status().to_string()).unwrap_or_default();
            let shown = response.filter(|_| log::enabled(8));
            let shown =
                shown.map(|response| format!(" headers={}", headers(response.headers()))).unwrap_or_default();
            let milliseconds = self.start.elapsed().as_millis();
            // At levels 7 and 8, upstream names the target only in the request's line.
            let target =
                if log::enabled(7) && !log::enabled(9) { String::new() } else { format!(" {}", self.target) };
            format!("\"Response\"{target} status=\"{status}\"{shown} milliseconds={milliseconds}")
        });
    }
}

pub(super) fn body(label: &str, body: &[u8]) {
    log::info(8, || {
        let limit = if log::enabled(10) {
            usize::MAX
        } else if log::enabled(9) {
            10240
        } else {
            1024
        };
        let mut text = String::from_utf8_lossy(&body[..body.len().min(limit)]).into_owned();
        if body.len() > limit {
            text = format!("{text} [truncated {} chars]", body.len() - limit);
        }
        format!("\"{label}\" body={}", quote(&text))
    });
}

fn headers(headers: &HeaderMap) -> String {
    let capitalize =
        |word: &str| word.chars().take(1).flat_map(char::to_uppercase).chain(word.chars().skip(1)).collect();
    let line = |(name, value): (&http::HeaderName, &http::HeaderValue)| {
        let name: Vec<String> = name.as_str().split('-').map(capitalize).collect();
        format!("\t{}: {}\n", name.join("-"), String::from_utf8_lossy(value.as_bytes()))
    };
    let mut lines: Vec<String> = headers.iter().map(line).collect();
    lines.sort();
    format!("<\n{} >", lines.concat())
}
