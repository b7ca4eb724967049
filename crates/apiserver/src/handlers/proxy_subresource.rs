//! Handlers for `pods/proxy`, `services/proxy` and `nodes/proxy`, which forward a request to a pod, an
//! endpoint or a node (upstream's `UpgradeAwareHandler` with each kind's `ResourceLocation`).

use std::io::{Read, Write};

use apimachinery::{field::quote, percent, status::Status};
use bytes::Bytes;
use flate2::Compression;
use futures::{StreamExt as _, stream};
use http::{HeaderValue, Method, Request, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};

use super::Call;
use crate::body::{Body, BoxError, body};
use crate::proxy::{
    Route, rewrite,
    target::{self, Target},
};
use crate::{connection, registry, request, response};

/// Links are not rewritten in pages larger than this.
const MAX_PAGE_BYTES: usize = 16 << 20;

/// Splits the path into the prefix up to `/proxy` and the backend's path, which is decoded and has no dot
/// segments. A `path` query parameter is ignored.
pub(super) fn path<'a>(call: &Call<'a>) -> (&'a str, String) {
    // `/api/v1/namespaces/x/pods/y/proxy`, `/api/v1/nodes/y/proxy`.
    let (whole, segments) = (&*call.info.path, if call.resource.namespaced { 7 } else { 5 });
    let rest = target::rest(whole, segments);
    (&whole[..whole.len() - rest.len()], request::clean_path(rest))
}

pub(super) async fn proxy(call: &Call<'_>, mut request: Request<Body>) -> Result<Response<Body>, Status> {
    let id = &*call.info.name;
    let kind = call.resource.kind.to_lowercase();
    let target = Target::parse(id)
        .ok_or_else(|| Status::bad_request(format!("invalid {kind} request {}", quote(id))))?;
    let (backend, address) =
        registry::core::proxy::backend(call.server, call.resource, call.namespace(), &target).await?;

    let uri = request.uri().clone();
    let (prefix, rest) = path(call);
    let (prefix, rest) = (&*percent::encode_path(prefix), &*percent::encode_path(&rest));
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    if rest.is_empty() && matches!(*request.method(), Method::GET | Method::HEAD) {
        // Without the trailing slash, the page's relative links would break (kubernetes issue 4958).
        return redirect(&format!("{prefix}/{query}"));
    }
    let path = if rest.is_empty() { "/" } else { rest };
    let to = connection::Address { host: address.host, port: address.port };
    let route = Route { to, path_and_query: format!("{path}{query}") };
    if let Ok(uri) = HeaderValue::try_from(format!("{prefix}{path}").into_bytes()) {
        request.headers_mut().insert("x-forwarded-uri", uri);
    }
    let host = call.headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let host = host.or(uri.authority().map(|a| a.as_str())).unwrap_or_default().to_owned();
    if let (false, Ok(host)) = (request.headers().contains_key(header::HOST), host.parse()) {
        // HTTP/2 has no `Host` header, but the backend connection needs one.
        request.headers_mut().insert(header::HOST, host);
    }
    let response = backend.forward(&route, request).await?;
    let backend = route.authority();
    rewrite_response(response, rewrite::Page { prefix, backend: &backend, host: &host }).await
}

fn redirect(location: &str) -> Result<Response<Body>, Status> {
    let mut response = response::empty(301);
    let location =
        HeaderValue::from_bytes(location.as_bytes()).map_err(|e| Status::bad_request(e.to_string()))?;
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}

/// Rewrites links and redirects in the response so that they go through the proxy.
async fn rewrite_response(
    mut response: Response<Body>,
    page: rewrite::Page<'_>,
) -> Result<Response<Body>, Status> {
    if response.status() == http::StatusCode::SWITCHING_PROTOCOLS {
        return Ok(response);
    }
    let text = |response: &Response<Body>, name: header::HeaderName| {
        response.headers().get(name).and_then(|v| v.to_str().ok()).unwrap_or_default().to_owned()
    };
    let location = text(&response, header::LOCATION);
    if !location.is_empty() {
        if let Ok(location) = HeaderValue::from_bytes(page.link(&location).as_bytes()) {
            response.headers_mut().insert(header::LOCATION, location);
        }
        return Ok(response);
    }
    let kind = text(&response, header::CONTENT_TYPE);
    let encoding = text(&response, header::CONTENT_ENCODING);
    if kind.split(';').next().unwrap_or_default().trim() != "text/html"
        || !matches!(&*encoding, "" | "gzip" | "deflate")
    {
        return Ok(response);
    }
    let (mut parts, mut rest) = response.into_parts();
    let mut content: Vec<u8> = Vec::new();
    while let Some(frame) = rest.frame().await {
        let frame =
            frame.map_err(|e| Status::service_unavailable(format!("error trying to reach service: {e}")))?;
        let Ok(data) = frame.into_data() else { continue };
        content.extend_from_slice(&data);
        if content.len() > MAX_PAGE_BYTES {
            return Ok(Response::from_parts(parts, joined(content, rest)));
        }
    }
    if let Some(new) = rewritten(&content, &encoding, page) {
        // For HEAD, the length of the rewritten page is unknown.
        parts.headers.remove(header::CONTENT_LENGTH);
        return Ok(Response::from_parts(parts, body(new)));
    }
    Ok(Response::from_parts(parts, body(content)))
}

/// Prepends the bytes that were already read to the rest of a body.
fn joined(begin: Vec<u8>, rest: Body) -> Body {
    let begin = stream::iter([Ok::<_, BoxError>(Frame::data(Bytes::from(begin)))]);
    StreamBody::new(begin.chain(BodyStream::new(rest))).boxed_unsync()
}

/// Rewrites a page's links, keeping its content encoding. `None` if it cannot be decoded, or would be too
/// large.
fn rewritten(content: &[u8], encoding: &str, page: rewrite::Page<'_>) -> Option<Vec<u8>> {
    if content.is_empty() {
        return None;
    }
    let limit = MAX_PAGE_BYTES as u64 + 1;
    let mut text = String::new();
    match encoding {
        "gzip" => flate2::read::MultiGzDecoder::new(content).take(limit).read_to_string(&mut text),
        "deflate" => flate2::read::DeflateDecoder::new(content).take(limit).read_to_string(&mut text),
        _ => { content }.read_to_string(&mut text),
    }
    .ok()
    .filter(|length| *length <= MAX_PAGE_BYTES)?;
    // Every link grows by the prefix, which a client can make long.
    if text.matches('=').count().saturating_mul(page.prefix.len()) > 2 * MAX_PAGE_BYTES {
        return None;
    }
    let html = page.html(&text);
    match encoding {
        "gzip" => {
            let mut packed = flate2::write::GzEncoder::new(Vec::new(), Compression::fast());
            packed.write_all(html.as_bytes()).ok()?;
            packed.finish().ok()
        }
        "deflate" => {
            let mut packed = flate2::write::DeflateEncoder::new(Vec::new(), Compression::fast());
            packed.write_all(html.as_bytes()).ok()?;
            packed.finish().ok()
        }
        _ => Some(html.into_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packed(text: &[u8]) -> Vec<u8> {
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), Compression::fast());
        packed.write_all(text).unwrap();
        packed.finish().unwrap()
    }

    async fn passed(content: Body, encoding: &str) -> Bytes {
        let response = Response::builder()
            .header(header::CONTENT_TYPE, "text/html")
            .header(header::CONTENT_ENCODING, encoding);
        let page = rewrite::Page { prefix: "/proxy", backend: "b", host: "h" };
        let response = rewrite_response(response.body(content).unwrap(), page).await.unwrap();
        response::read(response.into_body(), usize::MAX).await.unwrap()
    }

    #[tokio::test]
    async fn nothing_of_a_page_is_lost() {
        let long = vec![b'x'; MAX_PAGE_BYTES + 2];
        let got = passed(joined(long.clone(), body("end")), "").await;
        assert!(got.len() == long.len() + 3 && got.ends_with(b"xend"));

        let small = packed(&long);
        assert!(passed(body(small.clone()), "gzip").await[..] == small[..]);

        let got = passed(body([packed(b"one"), packed(b"<a href=/two>")].concat()), "gzip").await;
        let mut text = String::new();
        flate2::read::GzDecoder::new(&got[..]).read_to_string(&mut text).unwrap();
        assert_eq!(text, "one<a href=/proxy/two>");
    }
}
