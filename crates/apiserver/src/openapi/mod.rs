//! OpenAPI v3 (KEP-2896): `/openapi/v3` lists one document per group version, each under a URL with a content
//! hash.
//!
//! A document is generated on request from `api::schema()` and `api::Description`, directly in
//! compressed form, and a few are cached. [`v2`] is the older single document, for kubectl up to 1.27.

mod custom_resources;
mod from_v2;
mod non_resource_paths;
mod operations;
mod parameters;
mod paths;
mod resource_metrics;
mod schemas;
mod v2;
mod v2_paths;
mod v3_protobuf;

use std::{
    collections::BTreeMap,
    io::{self, Read as _, Write as _},
    sync::{Arc, PoisonError},
};

use apimachinery::schema::{Resource, ResourceRef};
use apimachinery::version::Release;
use bytes::Bytes;
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use sha2::{Digest, Sha256};
use tree::{Map, Value, json};

use crate::apiservices::openapi::Specification;
use crate::body::Body;
use crate::request::{Query, RequestInfo};
use crate::response;
use crate::state::{ApiServer, openapi_cache::Documents};

/// The cache size in compressed bytes: enough for the core group and two or three others.
const CACHE_BYTES: usize = 512 << 10;

/// Maximum size in bytes of an extension server's operation bodies after conversion to v3.
const MAX_BODIES_BYTES: u64 = 64 << 20;

const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v3.v1.0+protobuf";

/// The custom resources that are served.
type CustomResources<'a> = &'a [Arc<Resource>];

/// `api/v1`, `apis/apps/v1`
fn path_of(resource: &Resource) -> String {
    match &*resource.group {
        "" => format!("api/{}", resource.version),
        group => format!("apis/{group}/{}", resource.version),
    }
}

impl Documents {
    /// The lock that every request for a document holds. Generation occupies a thread for long and is not
    /// preempted, so at most one thread does it. Other such requests wait here with their seats, instead of
    /// delaying all requests.
    pub async fn turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        let turn = self.turns.lock().await;
        // Let other tasks run first, even with only one thread.
        tokio::task::yield_now().await;
        turn
    }

    /// The resources of a document, by its path.
    fn resources(&self, path: &str, added: CustomResources<'_>) -> Vec<ResourceRef> {
        let own: Vec<ResourceRef> =
            self.served.iter().filter(|r| path_of(r) == path).map(ResourceRef::from).collect();
        if !own.is_empty() {
            return own;
        }
        let custom = added.iter().filter(|r| path_of(r) == path).cloned();
        custom.map(ResourceRef::Custom).collect()
    }

    /// A document's content hash, computed without generating it. The contents depend only on the tables,
    /// this code and, for custom resources, the CRDs.
    fn hash(&self, path: &str, added: CustomResources<'_>) -> String {
        self.hash_of(path, added.iter().filter(|r| path_of(r) == path))
    }

    fn hash_of<'a>(&self, path: &str, definitions: impl Iterator<Item = &'a Arc<Resource>>) -> String {
        let fingerprint = self.fingerprint.get_or_init(|| {
            let mut hash = Sha256::new();
            hash.update(apimachinery::version::GIT_VERSION);
            hash.update(self.served.release.to_string());
            hash.update(include_str!("schemas.rs"));
            hash.update(include_str!("enums.txt"));
            for source in [
                include_str!("custom_resources.rs"),
                include_str!("operations.rs"),
                include_str!("non_resource_paths.rs"),
                include_str!("parameters.rs"),
                include_str!("paths.rs"),
                include_str!("v3_protobuf.rs"),
            ] {
                hash.update(source);
            }
            hash.update(include_str!("v2.rs"));
            hash.update(include_str!("v2_paths.rs"));
            for text in api::table_texts() {
                hash.update(text);
            }
            for resource in self.served.iter() {
                hash.update(path_of(resource));
                hash.update(&*resource.plural);
            }
            hex::encode_upper(hash.finalize())
        });
        let mut hash = Sha256::new().chain_update(fingerprint).chain_update(path);
        for custom in definitions.filter_map(|resource| crate::crd::of(resource)) {
            hash.update(&*custom.definition.name);
            hash.update(custom.definition.revision().to_le_bytes());
        }
        hex::encode_upper(hash.finalize())
    }

    fn index(&self, added: CustomResources<'_>) -> Value {
        let others = non_resource_paths::all(&self.served).into_iter().map(|(path, _)| path);
        let mut all: Vec<String> = self.served.iter().map(path_of).chain(others).collect();
        let mut custom: BTreeMap<String, Vec<Arc<Resource>>> = BTreeMap::new();
        for resource in added {
            custom.entry(path_of(resource)).or_default().push(resource.clone());
        }
        all.extend(custom.keys().cloned());
        all.sort();
        all.dedup();
        let mut paths = Map::new();
        for path in all {
            let definitions = custom.get(&path).into_iter().flatten();
            let url = format!("/openapi/v3/{path}?hash={}", self.hash_of(&path, definitions));
            paths.insert(path.into(), json!({ "serverRelativeURL": url }));
        }
        json!({ "paths": paths })
    }

    /// The document in gzip.
    fn get(&self, path: &str, added: CustomResources<'_>, protobuf: bool) -> io::Result<Option<Bytes>> {
        let resources = self.resources(path, added);
        // CRDs can change under the same path.
        let key = match resources.first() {
            Some(ResourceRef::Custom(_)) => format!("{path}?{}", self.hash(path, added)),
            _ => path.to_owned(),
        };
        let lock = || self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, found)) = lock().iter().find(|((p, form), _)| *p == key && *form == protobuf) {
            return Ok(Some(found.clone()));
        }
        let resources: Vec<&Resource> = resources.iter().map(|resource| &**resource).collect();
        let other = non_resource_paths::all(&self.served)
            .into_iter()
            .find(|(p, _)| p == path)
            .map(|(_, other)| other);
        let made: Bytes = match (resources.is_empty(), other) {
            (false, _) => write(
                self.served.release,
                paths::all(&resources),
                &resources,
                &[],
                std::iter::empty(),
                protobuf,
            )?
            .into(),
            (true, Some(other)) => {
                let types: Vec<&str> = other.response_schema.into_iter().collect();
                write(
                    self.served.release,
                    [(other.path, other.item)].into_iter(),
                    &[],
                    &types,
                    std::iter::empty(),
                    protobuf,
                )?
                .into()
            }
            (true, None) => return Ok(None),
        };
        let mut kept = lock();
        kept.push(((key, protobuf), made.clone()));
        while kept.len() > 1 && kept.iter().map(|(_, b)| b.len()).sum::<usize>() > CACHE_BYTES {
            kept.remove(0);
        }
        Ok(Some(made))
    }
}

/// The v3 document of an extension server that has only v2. It is cached with the v2 document, and dropped
/// when that changes.
fn of_older(older: &Specification, protobuf: bool) -> io::Result<Bytes> {
    let make = || converted(older, protobuf).map_err(|error| error.to_string());
    older.as_v3[usize::from(protobuf)].get_or_init(make).clone().map_err(io::Error::other)
}

fn converted(older: &Specification, protobuf: bool) -> io::Result<Bytes> {
    if older.paths.values().map(from_v2::size_of_bodies).sum::<u64>() > MAX_BODIES_BYTES {
        return Err(io::Error::other("too many bodies in too many media types"));
    }
    let paths = older.paths.iter().map(|(path, item)| (path.to_string(), from_v2::path(item)));
    let schemas = older.definitions.iter().map(|(name, of)| (name.to_string(), from_v2::schema(of.clone())));
    Ok(write(Release::BINARY, paths, &[], &[], schemas, protobuf)?.into())
}

/// Writes a document: paths, and the schemas of resources, of other types and of `more`. Only one type and
/// one path at a time are in memory as values.
fn write(
    release: Release,
    paths: impl Iterator<Item = (String, Value)>,
    resources: &[&Resource],
    types: &[&str],
    more: impl Iterator<Item = (String, Value)>,
    protobuf: bool,
) -> io::Result<Vec<u8>> {
    let mut out = GzEncoder::new(Vec::new(), Compression::default());
    let security = json!({"type": "apiKey", "description": "Bearer Token authentication", "in": "header",
        "name": "authorization"});
    if protobuf {
        out.write_all(&v3_protobuf::head(&release.to_string()))?;
        for (path, item) in paths {
            out.write_all(&v3_protobuf::path(&path, &item))?;
        }
        schemas::each(resources, types, std::convert::identity, |name, schema| {
            out.write_all(&v3_protobuf::schema(name, &schema))
        })?;
        for (name, schema) in more {
            out.write_all(&v3_protobuf::schema(&name, &schema))?;
        }
        out.write_all(&v3_protobuf::security("BearerToken", &security))?;
        return out.finish();
    }
    let info = json!({"title": "Kubernetes", "version": release.to_string()});
    write!(out, r#"{{"openapi":"3.0.0","info":{info},"paths":{{"#)?;
    let mut separator = "";
    for (path, item) in paths {
        write!(out, "{separator}{}:{item}", Value::from(path))?;
        separator = ",";
    }
    out.write_all(br#"},"components":{"schemas":{"#)?;
    let mut separator = "";
    schemas::each(resources, types, std::convert::identity, |name, schema| {
        write!(out, "{separator}{}:{schema}", Value::from(name))?;
        separator = ",";
        Ok(())
    })?;
    for (name, schema) in more {
        write!(out, "{separator}{}:{schema}", Value::from(name))?;
        separator = ",";
    }
    write!(out, r#"}},"securitySchemes":{{"BearerToken":{security}}}}}}}"#)?;
    out.finish()
}

/// Serves `/openapi/v3` and below; `None` for other paths.
pub fn handle(
    server: &ApiServer,
    info: &RequestInfo,
    query: &Query,
    request: &Request<Body>,
) -> Option<Response<Body>> {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return None;
    }
    if info.path == "/openapi/v2" {
        return Some(v2::respond(server, request.headers()));
    }
    let rest = info.path.strip_prefix("/openapi/v3")?;
    let path = match rest.strip_prefix('/') {
        None if !rest.is_empty() => return None,
        None => "",
        Some("") => return Some(response::empty(404)),
        Some(path) => path.trim_end_matches('/'),
    };
    let headers = request.headers();
    let documents = &server.openapi;
    let added = &server.catalog.all()[..];
    if path.is_empty() {
        // Upstream does not label the index as JSON.
        let mut index = documents.index(added);
        server.aggregator.add_to_index(server.storage.store(), &mut index);
        resource_metrics::add_to_index(server, &mut index);
        return Some(response::bytes(200, "text/plain; charset=utf-8", index.to_string()));
    }
    let vary = |mut response: Response<Body>, to: &'static str| {
        response.headers_mut().insert(header::VARY, HeaderValue::from_static(to));
        Some(response)
    };
    let Some(media_type) = accepted(headers) else {
        return vary(response::empty(406), "Accept");
    };
    let older = server.aggregator.older_document(server.storage.store(), path);
    let older = older.or_else(|| resource_metrics::document(server, path));
    let found = match &older {
        Some(older) => of_older(older, media_type == PROTOBUF).map(Some),
        None => documents.get(path, added, media_type == PROTOBUF),
    };
    let compressed = match found {
        Ok(Some(found)) => found,
        Ok(None) => return Some(response::empty(404)),
        Err(error) => {
            tracing::error!(%error, path, "failed to generate an OpenAPI document");
            return Some(response::text(500, "failed to generate the document"));
        }
    };
    let hash = older.map_or_else(|| documents.hash(path, added), |older| older.sum.clone());
    let tag = format!("\"{hash}\"");
    let known = headers.get(header::IF_NONE_MATCH).is_some_and(|v| v.as_bytes() == tag.as_bytes());
    let requested = query.get("hash");
    let mut response = if requested.is_some_and(|requested| requested != hash) {
        redirect(&format!("/openapi/v3/{path}?hash={hash}"), media_type)
    } else if known {
        response::bytes(304, media_type, Bytes::new())
    } else if response::wants_gzip(headers) {
        let mut response = response::bytes(200, media_type, compressed);
        response::set_gzip(response.headers_mut());
        response
    } else {
        let mut text = Vec::new();
        match GzDecoder::new(&*compressed).read_to_end(&mut text) {
            Ok(_) => response::bytes(200, media_type, text),
            Err(_) => return Some(response::text(500, "failed to read the document")),
        }
    };
    let out = response.headers_mut();
    if let Ok(tag) = HeaderValue::from_str(&tag) {
        out.insert(header::ETAG, tag);
    }
    if requested.is_some_and(|requested| requested == hash) {
        // The URL contains the content hash, so the response never changes.
        out.insert(header::CACHE_CONTROL, HeaderValue::from_static("public, immutable"));
        out.insert(header::EXPIRES, HeaderValue::from_static(FAR_AWAY));
    }
    vary(response, "Accept-Encoding, Accept")
}

/// The expiry date for documents that are addressed by hash.
const FAR_AWAY: &str = "Fri, 31 Dec 2100 23:59:59 GMT";

fn redirect(to: &str, media_type: &'static str) -> Response<Body> {
    let mut response = response::bytes(301, media_type, Bytes::new());
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    if let Ok(to) = HeaderValue::from_str(to) {
        response.headers_mut().insert(header::LOCATION, to);
    }
    response
}

/// The response's media type: the first accepted one that is supported.
fn accepted(headers: &http::HeaderMap) -> Option<&'static str> {
    let clauses =
        headers.get_all(header::ACCEPT).iter().filter_map(|v| v.to_str().ok()).flat_map(|v| v.split(','));
    let mut any = false;
    for clause in clauses {
        any = true;
        match clause.split(';').next().unwrap_or_default().trim() {
            "application/json" | "application/*" | "*/*" | "*" | "" => return Some("application/json"),
            // The second is the valid spelling; clients ask for the first.
            "application/com.github.proto-openapi.spec.v3@v1.0+protobuf" | PROTOBUF => return Some(PROTOBUF),
            _ => {}
        }
    }
    (!any).then_some("application/json")
}

/// `#/components/schemas/…`
fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

/// The group, version and kind as operations and types carry them.
fn gvk(group: &str, version: &str, kind: &str) -> Value {
    json!({"group": group, "version": version, "kind": kind})
}

/// `apps_v1`, `core_v1`, `rbacAuthorization_v1`
fn tag(resource: &Resource) -> String {
    format!("{}_{}", group_tag(&resource.group), lower(&camel(&resource.version)))
}

/// `certManagerIo`; but `ScaleNet` for `3scale.net`, where the dropped digit counts as the first word.
fn group_tag(group: &str) -> String {
    let name = camel_group(group);
    if group.starts_with(|c: char| c.is_ascii_digit()) { name } else { lower(&name) }
}

/// Lower-cases the first letter.
fn lower(word: &str) -> String {
    let mut chars = word.chars();
    chars.next().into_iter().flat_map(char::to_lowercase).chain(chars).collect()
}

/// `Core`, `Apps`, `RbacAuthorization`
fn camel_group(group: &str) -> String {
    let group = if group.is_empty() { "core" } else { group.strip_suffix(".k8s.io").unwrap_or(group) };
    camel(group)
}

/// `CertManagerIo` for `cert-manager.io`. Client generators use it in identifiers, so one leading digit is
/// dropped.
fn camel(name: &str) -> String {
    let name = name.strip_prefix(|c: char| c.is_ascii_digit()).unwrap_or(name);
    name.split(['.', '-']).map(capital).collect()
}

fn capital(word: &str) -> String {
    let mut chars = word.chars();
    chars.next().into_iter().flat_map(char::to_uppercase).chain(chars).collect()
}

#[cfg(test)]
mod tests;
