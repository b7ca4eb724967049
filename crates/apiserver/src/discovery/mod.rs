//! Discovery endpoints: `/api`, `/apis` and below (unaggregated and aggregated), `/version`, and the list of
//! paths at `/`.
//!
//! The documents are built from [`crate::runtime_config::ServedResources`] on each request; nothing is
//! cached.

mod aggregated;
mod legacy;

use apimachinery::{status::Status, version};
use http::{HeaderMap, HeaderValue, Method, Request, Response, header};
use ordered::StableSort;
use sha2::{Digest, Sha512};
use tree::{Value, json};

use crate::authentication::issuer;
use crate::body::Body;
use crate::negotiation::{self, Format, Output};
use crate::request::{Query, RequestInfo};
use crate::state::ApiServer;
use crate::{health, response};

/// `/` and `/version` are always indented, because scripts extract lines with `grep`.
const INDENTED: Output = Output { pretty: true, ..Output::JSON };

/// Handles discovery paths; `None` for other paths.
pub fn handle(
    server: &ApiServer,
    info: &RequestInfo,
    query: &Query,
    request: &Request<Body>,
) -> Option<Response<Body>> {
    let path = info.path.strip_suffix('/').unwrap_or(&info.path);
    let parts: Vec<&str> = path.split('/').skip(1).collect();
    let headers = request.headers();
    let all = server.resources();
    let served = &all[..];
    let refused = |status: &Status| Some(response::status(status, negotiation::for_error(headers, query)));
    let is_get = *request.method() == Method::GET;
    // Routes accept only GET; the group lists accept any method.
    let route =
        |forms| if is_get { negotiation::route(headers, forms) } else { Err(response::wrong_method()) };
    let mut document = match parts.as_slice() {
        [] => return Some(response::value(200, &json!({ "paths": paths(server) }), INDENTED)),
        ["version"] => {
            return match route(negotiation::Route::Json) {
                Ok(()) => Some(response::json_text(200, version(server.gates.release()).into(), INDENTED)),
                Err(status) => refused(&status),
            };
        }
        ["api"] | ["apis"] => {
            let core = parts == ["api"];
            match requested_form(headers) {
                Form::Aggregated(_) | Form::Own(_) if core && !is_get => {
                    return refused(&response::wrong_method());
                }
                form @ (Form::Aggregated(format) | Form::Own(format)) => {
                    let mut document = aggregated::document(core, served);
                    if !core {
                        server.aggregator.add_to_aggregated(server.storage.store(), &mut document);
                        if let (Form::Aggregated(_), Some(peers)) = (form, &server.peers) {
                            peers.add_to_aggregated(server, &mut document);
                        }
                    }
                    return Some(aggregated::respond(&document, format, headers));
                }
                Form::Legacy if core => legacy::versions(server),
                Form::Legacy => {
                    let mut document = legacy::groups(served);
                    server.aggregator.add_to_groups(server.storage.store(), &mut document);
                    document
                }
            }
        }
        ["api", "v1"] => legacy::resources(served, "", "v1")?,
        ["apis", group] => {
            let own = legacy::group(served, group);
            server.aggregator.group(server.storage.store(), group, own)?
        }
        ["apis", group, version] => legacy::resources(served, group, version)?,
        [".well-known", "openid-configuration"] if is_get => return open_id(server, headers),
        ["openid", "v1", "jwks"] if is_get => {
            let keys = issuer::jwks(server.authenticator.service_accounts()?);
            return public(server, issuer::JWKS_MEDIA_TYPE, &keys);
        }
        [".well-known", "openid-configuration"] | ["openid", "v1", "jwks"] => {
            return refused(&response::wrong_method());
        }
        _ => return None,
    };
    if !matches!(parts.as_slice(), ["apis"] | ["apis", _])
        && let Err(status) = route(negotiation::Route::Object)
    {
        return refused(&status);
    }
    Some(match negotiation::output(headers, query) {
        Ok(output) => {
            if output.format == Format::Protobuf && document.get("apiVersion").is_none() {
                // The oldest documents omit it in JSON, but the protobuf envelope needs it.
                document["apiVersion"] = "v1".into();
            }
            response::value(200, &document, output)
        }
        Err(status) => response::status(&status, negotiation::for_error(headers, query)),
    })
}

fn open_id(server: &ApiServer, headers: &HeaderMap) -> Option<Response<Body>> {
    let verifier = server.authenticator.service_accounts()?;
    let uri = match (&server.settings.jwks_uri, server.settings.advertise) {
        (Some(uri), _) => uri.clone(),
        (None, Some((address, port))) => {
            format!("https://{}{}", std::net::SocketAddr::new(address, port), issuer::JWKS_PATH)
        }
        (None, None) => {
            format!("https://{}{}", headers.get(header::HOST)?.to_str().ok()?, issuer::JWKS_PATH)
        }
    };
    let document = issuer::configuration(verifier, &uri);
    public(server, "application/json", &document)
}

/// A response for OIDC relying parties, which may cache it while the keys are valid. `None` if the external
/// signer has no key for them.
fn public(server: &ApiServer, media_type: &'static str, document: &Value) -> Option<Response<Body>> {
    let keys = server.authenticator.service_accounts()?.keys();
    if keys.published.is_empty() {
        return None;
    }
    let cache = format!("public, max-age={}", keys.seconds_left(server.clock.now()));
    let mut response = response::bytes(200, media_type, document.to_string());
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_str(&cache).ok()?);
    Some(response)
}

fn version(emulated: version::Release) -> Vec<u8> {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let info = Info {
        major: "1",
        minor: version::MINOR,
        emulation_major: "1",
        emulation_minor: &emulated.minor.to_string(),
        min_compatibility_major: "1",
        min_compatibility_minor: &emulated.previous().minor.to_string(),
        git_version: version::GIT_VERSION,
        git_commit: "",
        git_tree_state: "clean",
        build_date: "1970-01-01T00:00:00Z",
        go_version: "",
        compiler: "rustc",
        platform: &format!("linux/{arch}"),
    };
    serde_json::to_vec(&info).unwrap_or_default()
}

/// `version.Info`, in Go's field order.
#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Info<'a> {
    major: &'a str,
    minor: &'a str,
    emulation_major: &'a str,
    emulation_minor: &'a str,
    min_compatibility_major: &'a str,
    min_compatibility_minor: &'a str,
    git_version: &'a str,
    git_commit: &'a str,
    git_tree_state: &'a str,
    build_date: &'a str,
    go_version: &'a str,
    compiler: &'a str,
    platform: &'a str,
}

fn paths(server: &ApiServer) -> Vec<String> {
    let mut all: Vec<String> = [
        issuer::CONFIGURATION_PATH,
        "/api",
        "/api/v1",
        "/apis",
        "/apis/",
        "/metrics",
        "/metrics/slis",
        "/openapi/v2",
        "/openapi/v3",
        "/openapi/v3/",
        issuer::JWKS_PATH,
        "/version",
    ]
    .map(String::from)
    .into();
    all.extend(health::paths(server));
    all.extend(crate::zpages::paths(server).map(String::from));
    for resource in server.resources().iter().filter(|r| !r.group.is_empty()) {
        all.push(format!("/apis/{}", resource.group));
        all.push(format!("/apis/{}/{}", resource.group, resource.version));
    }
    all.extend(server.aggregator.paths(server.storage.store()));
    all.stable_sort();
    all.dedup();
    all
}

/// Which form of `/api` and `/apis` a client asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Legacy,
    /// `apidiscovery.k8s.io/v2`, the only version since v1.36.
    Aggregated(Format),
    /// The same, without the resources that only peers serve: `profile=nopeer`.
    Own(Format),
}

/// Selects the aggregated form if `Accept` lists it anywhere.
fn requested_form(headers: &HeaderMap) -> Form {
    let accept = headers.get_all(header::ACCEPT).iter().filter_map(|v| v.to_str().ok());
    for clause in accept.flat_map(|v| v.split(',')) {
        let mut parts = clause.split(';').map(str::trim);
        let format = match parts.next() {
            Some("application/json" | "application/*" | "*/*" | "*") => Format::Json,
            Some("application/yaml") => Format::Yaml,
            Some(other) if other == Format::Protobuf.media_type() => Format::Protobuf,
            _ => continue,
        };
        let (mut kind, mut group, mut version, mut profile) = ("", "", "", "");
        for parameter in parts {
            match parameter.split_once('=') {
                Some(("as", v)) => kind = v,
                Some(("g", v)) => group = v,
                Some(("v", v)) => version = v,
                Some(("profile", v)) => profile = v,
                _ => {}
            }
        }
        if (kind, group, version) == ("APIGroupDiscoveryList", "apidiscovery.k8s.io", "v2") {
            return if profile == "nopeer" { Form::Own(format) } else { Form::Aggregated(format) };
        }
    }
    Form::Legacy
}

/// The quoted ETag of a document: an upper-case SHA-512 hash, as upstream.
fn etag(document: &[u8]) -> String {
    let sum = hex::encode_upper(Sha512::digest(document));
    format!("\"{sum}\"")
}

#[cfg(test)]
mod tests;
