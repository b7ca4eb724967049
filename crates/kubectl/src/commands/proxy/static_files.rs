//! Serves the files of `--www`, much as Go's `http.FileServer` does.

use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::ops::Range;
use std::path::Path;

use apimachinery::percent;
use bytes::Bytes;
use client::{Body, BoxError, empty_body, full_body};
use http::request::Parts;
use http::{Response, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use jiff::Timestamp;
use jiff::fmt::rfc2822;
use ordered::StableSort;

use super::response::{redirect, respond, text_error};

const BLOCK_BYTES: u64 = 64 << 10;
const HTML: &str = "text/html; charset=utf-8";

/// `path` is encoded and starts with a slash.
pub fn serve(root: &Path, path: &str, request: &Parts) -> Response<Body> {
    try_serve(root, path, request).unwrap_or_else(|error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory | io::ErrorKind::InvalidInput => {
            text_error(StatusCode::NOT_FOUND, "404 page not found")
        }
        io::ErrorKind::PermissionDenied => text_error(StatusCode::FORBIDDEN, "403 Forbidden"),
        _ => text_error(StatusCode::INTERNAL_SERVER_ERROR, "500 Internal Server Error"),
    })
}

fn try_serve(root: &Path, path: &str, request: &Parts) -> io::Result<Response<Body>> {
    let moved = |to: &str| Ok(redirect(StatusCode::MOVED_PERMANENTLY, to, request.uri.query()));
    if path.ends_with("/index.html") {
        return moved("./");
    }
    // Cleaning an absolute path after decoding it leaves no `..` that could leave the root.
    let cleaned = go_compat::path::clean(&percent::decode(path, false));
    let mut file = root.join(cleaned.trim_start_matches('/'));
    let last_segment = percent::encode_path(cleaned.rsplit('/').next().unwrap_or_default());
    match (file.metadata()?.is_dir(), path.ends_with('/')) {
        (true, false) => return moved(&format!("{}/", relative_link(&last_segment))),
        (false, true) => return moved(&format!("../{last_segment}")),
        (true, true) if file.join("index.html").is_file() => file.push("index.html"),
        (true, true) => return list(&file),
        (false, false) => {}
    }
    serve_file(&file, request)
}

/// Keeps a name with a colon from being read as a URL's scheme.
fn relative_link(encoded_name: &str) -> String {
    format!("{}{encoded_name}", if encoded_name.contains(':') { "./" } else { "" })
}

fn list(directory: &Path) -> io::Result<Response<Body>> {
    let mut entries = Vec::new();
    for entry in directory.read_dir()? {
        let entry = entry?;
        entries.push((entry.file_name().to_string_lossy().into_owned(), entry.file_type()?.is_dir()));
    }
    entries.stable_sort();
    let mut page =
        "<!doctype html>\n<meta name=\"viewport\" content=\"width=device-width\">\n<pre>\n".to_owned();
    for (name, is_directory) in entries {
        let slash = if is_directory { "/" } else { "" };
        let link = relative_link(&percent::encode_path(&name));
        let escapes = [("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ("\"", "&#34;"), ("'", "&#39;")];
        let name = escapes.iter().fold(name, |name, (from, to)| name.replace(from, to));
        page += &format!("<a href=\"{link}{slash}\">{name}{slash}</a>\n");
    }
    Ok(respond(StatusCode::OK, &[(header::CONTENT_TYPE, HTML)], full_body(page + "</pre>\n")))
}

fn serve_file(path: &Path, request: &Parts) -> io::Result<Response<Body>> {
    // Opening a named pipe would block every other request.
    let metadata = path.metadata()?;
    if !metadata.is_file() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let mut file = File::open(path)?;
    let header_value = |name| request.headers.get(name).and_then(|value| value.to_str().ok());
    let modified = Timestamp::try_from(metadata.modified()?).map_err(io::Error::other)?;
    let date =
        rfc2822::DateTimePrinter::new().timestamp_to_rfc9110_string(&modified).map_err(io::Error::other)?;
    let cached = header_value(header::IF_MODIFIED_SINCE).and_then(|date| rfc2822::parse(date).ok());
    if cached.is_some_and(|cached| modified.as_second() <= cached.timestamp().as_second()) {
        return Ok(respond(StatusCode::NOT_MODIFIED, &[(header::LAST_MODIFIED, &date)], empty_body()));
    }
    let mut start = Vec::new();
    (&mut file).take(512).read_to_end(&mut start)?;
    let is_unchanged = header_value(header::IF_RANGE).is_none_or(|known| known == date);
    let part = header_value(header::RANGE)
        .filter(|_| is_unchanged)
        .and_then(|text| byte_range(text, metadata.len()));
    let range = part.clone().unwrap_or(0..metadata.len());
    file.seek(SeekFrom::Start(range.start))?;
    let length = (range.end - range.start).to_string();
    let content_range = part.map(|part| format!("bytes {}-{}/{}", part.start, part.end - 1, metadata.len()));
    let mut headers = vec![
        (header::ACCEPT_RANGES, "bytes"),
        (header::CONTENT_LENGTH, &length),
        (header::CONTENT_TYPE, content_type(path, &start)),
        (header::LAST_MODIFIED, &date),
    ];
    headers.extend(content_range.as_deref().map(|value| (header::CONTENT_RANGE, value)));
    let code = if content_range.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
    Ok(respond(code, &headers, stream(file.take(range.end - range.start))))
}

fn stream(mut file: impl Read + Send + 'static) -> Body {
    let blocks = std::iter::from_fn(move || {
        let mut block = Vec::new();
        match (&mut file).take(BLOCK_BYTES).read_to_end(&mut block) {
            Ok(0) => None,
            read => Some(read.map(|_| Frame::data(Bytes::from(block))).map_err(BoxError::from)),
        }
    });
    StreamBody::new(futures::stream::iter(blocks)).boxed_unsync()
}

/// A single satisfiable range. For any other request the whole file is sent, which RFC 9110 allows.
fn byte_range(header: &str, length: u64) -> Option<Range<u64>> {
    let range = match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", last) => length.saturating_sub(last.parse().ok()?)..length,
        (first, "") => first.parse().ok()?..length,
        (first, last) => first.parse().ok()?..length.min(last.parse::<u64>().ok()?.saturating_add(1)),
    };
    (!range.is_empty()).then_some(range)
}

fn content_type(path: &Path, start: &[u8]) -> &'static str {
    let extension = path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
    match extension.to_ascii_lowercase().as_str() {
        "htm" | "html" => HTML,
        "css" => "text/css; charset=utf-8",
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "xml" => "text/xml; charset=utf-8",
        "json" => "application/json",
        "pdf" => "application/pdf",
        "wasm" => "application/wasm",
        "avif" => "image/avif",
        "gif" => "image/gif",
        "ico" => "image/vnd.microsoft.icon",
        "jpeg" | "jpg" => "image/jpeg",
        "png" => "image/png",
        "svg" => "image/svg+xml",
        "webp" => "image/webp",
        "woff" => "font/woff",
        "woff2" => "font/woff2",
        _ if start.iter().any(|byte| *byte < b' ' && !b"\t\n\x0c\r\x1b".contains(byte)) => {
            "application/octet-stream"
        }
        _ => "text/plain; charset=utf-8",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_stay_below_the_root() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("www");
        std::fs::create_dir_all(root.join("d")).unwrap();
        std::fs::write(root.join("d/a"), "a").unwrap();
        std::fs::write(directory.path().join("secret"), "s").unwrap();
        let (request, ()) = http::Request::new(()).into_parts();
        for (path, expect) in [
            ("/d/a", 200),
            ("/d/", 200),
            ("/d", 301),
            ("/d/a/", 301),
            ("/%2e%2e/secret", 404),
            ("/d%2f..%2f..%2fsecret", 404),
            ("/%00", 404),
        ] {
            assert_eq!(serve(&root, path, &request).status(), expect, "{path}");
        }
    }

    #[test]
    fn ranges() {
        for (header, expect) in [
            ("bytes=2-4", Some(2..5)),
            ("bytes=2-", Some(2..10)),
            ("bytes=-3", Some(7..10)),
            ("bytes=8-18446744073709551615", Some(8..10)),
            ("bytes=10-", None),
            ("bytes=0-1,4-5", None),
        ] {
            assert_eq!(byte_range(header, 10), expect, "{header}");
        }
    }
}
