//! The `/logs/PATH` endpoint: serves the node's `/var/log` as files and directory listings.
//!
//! **Invariant.** Nothing outside that directory is read. Log collector pods can create symlinks in it.
//! Upstream follows them anywhere, but here they must resolve within the directory.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use apimachinery::percent;
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;

use super::{Body, full, text};
use crate::volumes::pinned_path::PinnedPath;

const BLOCK: u64 = 64 << 10;

/// Handles a request. `path` includes the `/logs` prefix.
pub fn respond(root: Option<&Path>, path: &str) -> Response<Body> {
    let Some(root) = root else {
        return text(StatusCode::METHOD_NOT_ALLOWED, "logs endpoint is disabled.\n");
    };
    // A path outside the directory gets the same response as a missing one.
    serve(root, path).unwrap_or_else(|_| text(StatusCode::NOT_FOUND, "404 page not found\n"))
}

fn serve(root: &Path, path: &str) -> io::Result<Response<Body>> {
    // A plus sign means a space only in a query.
    let below = percent::decode(path.strip_prefix("/logs").unwrap_or(path), false);
    let held = hold(root, below.trim_start_matches('/'))?;
    if held.meta.is_file() {
        return Ok(content(File::open(&held.path)?.take(held.meta.len())));
    }
    if !held.meta.is_dir() {
        return Err(io::ErrorKind::NotFound.into());
    }
    if path.ends_with('/') {
        return Ok(full(StatusCode::OK, "text/html; charset=utf-8", listing(&held.path)?));
    }
    // The links in a listing are relative, so the path needs a trailing slash.
    let to = format!("./{}/", path.rsplit('/').next().unwrap_or_default());
    let mut response = text(StatusCode::MOVED_PERMANENTLY, "");
    response
        .headers_mut()
        .insert(header::LOCATION, HeaderValue::from_bytes(to.as_bytes()).map_err(io::Error::other)?);
    Ok(response)
}

/// Resolves `below`, and then opens the result without following symlinks. A symlink that is inserted
/// meanwhile causes an error.
fn hold(root: &Path, below: &str) -> io::Result<PinnedPath> {
    let root = root.canonicalize()?;
    let real = root.join(below).canonicalize()?;
    let mut held = PinnedPath::new(&root)?;
    for part in real.strip_prefix(&root).map_err(io::Error::other)? {
        held = PinnedPath::new(&held.path.join(part))?;
    }
    Ok(held)
}

fn content(mut file: io::Take<File>) -> Response<Body> {
    let blocks = std::iter::from_fn(move || {
        let mut block = Vec::new();
        match file.by_ref().take(BLOCK).read_to_end(&mut block) {
            Ok(0) => None,
            read => Some(read.map(|_| Frame::data(Bytes::from(block)))),
        }
    });
    let mut response = text(StatusCode::OK, "");
    *response.body_mut() = StreamBody::new(futures::stream::iter(blocks)).boxed_unsync();
    // Log content is untrusted, so browsers must not interpret it as HTML.
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

fn listing(directory: &Path) -> io::Result<String> {
    let line = |entry: fs::DirEntry| {
        // Percent-encoding makes the name safe in both a URL and HTML.
        let name =
            percent::encode(entry.file_name().as_encoded_bytes(), const { &percent::all_except(b"-._") });
        let slash = if entry.file_type().is_ok_and(|kind| kind.is_dir()) { "/" } else { "" };
        format!("<a href=\"{name}{slash}\">{name}{slash}</a>\n")
    };
    let mut lines: Vec<String> = fs::read_dir(directory)?.flatten().map(line).collect();
    lines.sort();
    Ok(format!("<!doctype html>\n<pre>\n{}</pre>\n", lines.concat()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn nothing_outside_the_logs_is_served() {
        let dir = tempfile::tempdir().expect("tempdir");
        let root = dir.path().join("log");
        fs::create_dir_all(root.join("pods")).expect("dir");
        let long = "line\n".repeat(30_000);
        fs::write(root.join("pods/a+<b>"), &long).expect("write");
        fs::write(dir.path().join("log-secret"), "secret").expect("write");
        for (name, to) in
            [("within", root.join("pods/a+<b>")), ("out", "../log-secret".into()), ("up", "..".into())]
        {
            std::os::unix::fs::symlink(to, root.join(name)).expect("link");
        }
        nix::unistd::mkfifo(&root.join("pipe"), nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        let absolute = format!("/logs/{}", dir.path().join("log-secret").display());
        for (path, status, expect) in [
            ("/logs/", 200, "<a href=\"pods/\">pods/</a>"),
            ("/logs/pods/", 200, ">a%2B%3Cb%3E<"),
            ("/logs/pods/a+%3Cb%3E", 200, long.as_str()),
            ("/logs/within", 200, long.as_str()),
            ("/logs", 301, ""),
            ("/logs/none", 404, ""),
            ("/logs/../log-secret", 404, ""),
            ("/logs/%2e%2e%2flog-secret", 404, ""),
            (absolute.as_str(), 404, ""),
            ("/logs/out", 404, ""),
            ("/logs/up/", 404, ""),
            ("/logs/up/log-secret", 404, ""),
            ("/logs/pipe", 404, ""),
        ] {
            let response = respond(Some(root.as_path()), path);
            assert_eq!(response.status().as_u16(), status, "{path}");
            let body = response.into_body().collect().await.expect("a body").to_bytes();
            assert!(String::from_utf8_lossy(&body).contains(expect), "{path}");
        }
        assert_eq!(respond(None, "/logs/").status(), StatusCode::METHOD_NOT_ALLOWED);
    }
}
