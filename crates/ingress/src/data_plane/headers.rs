//! What a proxy removes from headers and adds to them.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};

use super::origin::Origin;

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

const HOP_BY_HOP: [&str; 8] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];

pub fn items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &[u8]> {
    let values = headers.get_all(name).into_iter();
    values.flat_map(|value| value.as_bytes().split(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
}

fn has_item(headers: &HeaderMap, name: HeaderName, token: &str) -> bool {
    items(headers, name).any(|item| item.eq_ignore_ascii_case(token.as_bytes()))
}

/// The protocol that a request asks to switch to. Never another version of HTTP, whose requests would reach
/// the backend without being routed or filtered.
pub fn upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocol =
        headers.get(header::UPGRADE).filter(|_| has_item(headers, header::CONNECTION, "upgrade"))?;
    let name = protocol.to_str().ok()?.to_ascii_lowercase();
    (!["h2", "http", "tls"].iter().any(|refused| name.contains(refused))).then(|| protocol.clone())
}

pub fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(header::UPGRADE, protocol);
}

fn remove_where(headers: &mut HeaderMap, should_remove: impl Fn(&str) -> bool) {
    let mut names = Vec::from_iter(headers.keys().filter(|name| should_remove(name.as_str())).cloned());
    // The usual one is in `HOP_BY_HOP`.
    let listed = items(headers, header::CONNECTION).filter(|name| *name != b"keep-alive");
    names.extend(listed.filter_map(|name| HeaderName::from_bytes(name).ok()));
    if headers.contains_key(header::TRANSFER_ENCODING) {
        names.push(header::CONTENT_LENGTH);
    }
    for name in names {
        headers.remove(name);
    }
}

pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    remove_where(headers, |name| HOP_BY_HOP.contains(&name));
}

/// Whether a backend would take this header for the proxy's word. CGI and its heirs read `_` as `-`, and turn
/// `Proxy` into the variable `HTTP_PROXY`.
fn is_reserved(name: &str) -> bool {
    if name.contains('_') {
        let name = name.replace('_', "-");
        return is_reserved(&name) || ["content-length", "transfer-encoding"].contains(&name.as_str());
    }
    name.starts_with("x-forwarded-")
        || name.starts_with("x-original-")
        || name.starts_with("ssl-client-")
        || ["forwarded", "x-real-ip", "x-scheme", "proxy"].contains(&name)
}

/// Turns a client's headers into those for a backend, except `Host`.
pub fn prepare_request(headers: &mut HeaderMap, origin: &Origin, host: &HeaderValue) {
    // gRPC servers insist on it.
    let takes_trailers = has_item(headers, header::TE, "trailers");
    // As in nginx, the proxy itself responds to `Expect`. Some backends refuse it.
    remove_where(headers, |name| HOP_BY_HOP.contains(&name) || name == "expect" || is_reserved(name));
    if takes_trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    // HTTP/2 may split cookies, and HTTP/1 may not.
    if headers.get_all(header::COOKIE).iter().nth(1).is_some() {
        let cookies = Vec::from_iter(headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes));
        if let Ok(joined) = HeaderValue::from_bytes(&cookies.join(b"; ".as_slice())) {
            headers.insert(header::COOKIE, joined);
        }
    }
    let scheme = HeaderValue::from_static(if origin.is_https { "https" } else { "http" });
    // For these and the request ID.
    headers.reserve(6);
    headers.insert(X_FORWARDED_FOR, origin.client_header.clone());
    headers.insert(X_REAL_IP, origin.client_header.clone());
    headers.insert(X_FORWARDED_HOST, origin.host.as_ref().unwrap_or(host).clone());
    headers.insert(X_FORWARDED_PORT, origin.port_header.clone());
    headers.insert(X_FORWARDED_PROTO, scheme);
}

/// Also removes the names that differ only in `_` for `-`, which many backends take for the same.
pub fn remove_lookalikes(headers: &mut HeaderMap, names: &[HeaderName]) {
    fn plain(name: &HeaderName) -> impl Iterator<Item = u8> {
        name.as_str().bytes().map(|byte| if byte == b'_' { b'-' } else { byte })
    }
    let found = headers.keys().filter(|own| names.iter().any(|name| plain(name).eq(plain(own))));
    for name in Vec::from_iter(found.cloned()) {
        headers.remove(name);
    }
}

pub fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a [u8]> {
    let pairs =
        headers.get_all(header::COOKIE).into_iter().flat_map(|it| it.as_bytes().split(|byte| *byte == b';'));
    pairs.map(<[u8]>::trim_ascii).find_map(|pair| pair.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}
