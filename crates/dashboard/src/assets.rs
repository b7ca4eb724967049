//! The embedded pages, scripts and styles, and the pages' Content-Security-Policy.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::full_body;
use http::{HeaderMap, StatusCode, header};
use ring::digest::{SHA256, digest};

use crate::oidc::CALLBACK_PATH;
use crate::request;
use crate::response::{Response, gzip};

/// The URL path and the content of each file in `web/src` and `web/vendor`.
const FILES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

const INDEX: &str = "/src/index.html";
const CALLBACK: &str = "/src/oidc-callback.html";

/// A page's first script. It is put into the page, because a request for it could fail like those that it watches.
const RECOVERY: &str = include_str!("../web/src/recovery.js");
const RECOVERY_ELEMENT: &str = "<script data-recovery></script>";

fn with_recovery<'a>(path: &str, text: &'a str) -> Cow<'a, str> {
    if path.ends_with(".html") {
        text.replace(RECOVERY_ELEMENT, &format!("<script>{RECOVERY}</script>")).into()
    } else {
        text.into()
    }
}

fn sha256(text: &str) -> String {
    STANDARD.encode(digest(&SHA256, text.as_bytes()))
}

/// Scripts come only from the dashboard, and Trusted Types turn off `innerHTML` and its like.
fn policy(path: &str, page: &str) -> String {
    let scripts =
        page.split("<script").skip(1).filter_map(|rest| rest.split_once('>')?.1.split_once("</script>"));
    let inline = scripts.filter(|(text, _)| !text.is_empty());
    let hashes: String = inline.map(|(text, _)| format!(" 'sha256-{}'", sha256(text))).collect();
    let own = match path {
        INDEX | CALLBACK => "style-src 'self'; frame-src 'self'; frame-ancestors 'none'",
        // xterm.js writes style elements, which is why the terminal is a frame of its own.
        _ => "style-src 'self' 'unsafe-inline'; frame-ancestors 'self'",
    };
    format!(
        "default-src 'none'; script-src 'self'{hashes}; connect-src 'self'; img-src 'self'; base-uri 'none'; \
         form-action 'none'; require-trusted-types-for 'script'; {own}"
    )
}

pub fn respond(path: &str, headers: &HeaderMap) -> Option<Response> {
    let path = match path {
        "/" => INDEX,
        CALLBACK_PATH => CALLBACK,
        path => path,
    };
    let (_, text) = FILES.iter().find(|(name, _)| *name == path)?;
    let text = &with_recovery(path, text);
    let content_type = match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js" | "mjs") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    let tag = format!("W/\"{}\"", sha256(text));
    let mut response = http::Response::builder()
        .header(header::CONTENT_TYPE, content_type)
        .header(header::CACHE_CONTROL, "no-cache")
        .header(header::VARY, "accept-encoding")
        .header(header::ETAG, &tag);
    if path.ends_with(".html") {
        response = response.header(header::CONTENT_SECURITY_POLICY, policy(path, text));
    }
    let response = if request::header(headers, header::IF_NONE_MATCH) == tag {
        response.status(StatusCode::NOT_MODIFIED).body(full_body(""))
    } else if request::accepts_gzip(headers) {
        response.header(header::CONTENT_ENCODING, "gzip").body(full_body(gzip(text.as_bytes())))
    } else {
        response.body(full_body(text.to_string()))
    };
    response.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_allows_no_inline_code_and_no_framing() {
        let response = respond("/", &HeaderMap::new()).unwrap();
        let policy = request::header(response.headers(), header::CONTENT_SECURITY_POLICY);
        assert!(policy.contains("script-src 'self' 'sha256-") && policy.contains("frame-ancestors 'none'"));
        assert!(!policy.contains("unsafe"), "{policy}");
    }

    #[test]
    fn only_embedded_files_are_served() {
        for path in ["/package.json", "/src/../package.json", "/src", ""] {
            assert!(respond(path, &HeaderMap::new()).is_none(), "{path}");
        }
    }
}
