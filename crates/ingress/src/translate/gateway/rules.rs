//! Translates the rules of a route.
//!
//! A rule that asks for something unsupported fails its requests. If it were left out, a shorter path would
//! take them, without the filters that may have protected them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use client::Key;
use http::{HeaderName, HeaderValue, StatusCode};
use ordered::StableSort;
use percent_encoding::percent_decode_str;
use regex::bytes::Regex;
use tree::Value;

use super::Planner;
use super::conditions::{Problem, items};
use super::objects::{GRPC_ROUTE, Kind, Object, Reference, RouteSpec, Rule, UDP_ROUTE};
use super::tls_policies::Requirement;
use crate::model::{
    Backend, Filter, HeaderChanges, Match, PathChange, PathMatch, Port, Protocol, Redirect, Route,
    ServicePort, Source, Timeouts, ValueMatch,
};
use crate::translate::{compile_regex, endpoints};

/// What a timeout of zero stands for.
const NO_TIMEOUT: Duration = Duration::from_secs(366 * 24 * 3600);

#[derive(Default)]
pub struct Rules {
    pub routes: Vec<Arc<Route>>,
    pub has_valid_rule: bool,
    /// The Services that it may refer to, and that exist.
    pub services: BTreeSet<Key>,
    /// The first of each.
    pub unsupported: Option<Problem>,
    pub unresolved: Option<Problem>,
}

impl Planner<'_> {
    pub(super) fn rules(&mut self, kind: Kind, route: &Object<RouteSpec>) -> Rules {
        let mut result = Rules { has_valid_rule: route.spec.rules.is_empty(), ..Rules::default() };
        // A gRPC client reads 503 as UNAVAILABLE.
        let invalid_backend = if kind == GRPC_ROUTE {
            StatusCode::SERVICE_UNAVAILABLE
        } else {
            StatusCode::INTERNAL_SERVER_ERROR
        };
        for (index, rule) in route.spec.rules.iter().enumerate() {
            // Only the alpha versions allow several.
            if kind.is_stream_route() && index > 0 {
                let message =
                    format!("Dropped Rule {index}: the first rule of a {} gets all traffic", kind.name);
                result.unsupported.get_or_insert(Problem::new("UnsupportedValue", message));
                break;
            }
            let (mut matches, mut backends, mut error) = (Vec::new(), Vec::new(), None);
            for condition in rule.matches.iter().chain(rule.matches.is_empty().then_some(&Value::Null)) {
                match read_match(kind, condition) {
                    Ok(condition) => matches.push(condition),
                    Err(cause) => error = Some(cause),
                }
            }
            for reference in &rule.backend_refs {
                backends.push(match self.backend(kind, &route.metadata.namespace, reference) {
                    Ok(backend) => {
                        result.services.insert(reference.key(&route.metadata.namespace));
                        backend
                    }
                    Err(problem) => {
                        result.unresolved.get_or_insert(problem);
                        let weight = reference.weight.unwrap_or(1);
                        Backend { target: None, protocol: None, tls: None, weight }
                    }
                });
            }
            let (filters, mut timeouts) = match error.map_or_else(|| read_options(rule, &matches), Err) {
                Ok(options) => {
                    result.has_valid_rule = true;
                    options
                }
                Err(cause) => {
                    let message =
                        format!("Dropped Rule {index}: {cause}; its requests fail with {invalid_backend}");
                    result.unsupported.get_or_insert(Problem::new("UnsupportedValue", message));
                    backends.clear();
                    Default::default()
                }
            };
            if kind.is_stream_route() {
                (timeouts.send, timeouts.read) = (NO_TIMEOUT, NO_TIMEOUT);
            }
            let source = Source { kind: kind.name.into(), key: route.metadata.key() };
            let route =
                Route { source, matches, filters, backends, invalid_backend, timeouts, affinity: None };
            result.routes.push(Arc::new(route));
        }
        result
    }

    fn backend(&mut self, kind: Kind, namespace: &str, reference: &Reference) -> Result<Backend, Problem> {
        let service = reference.key(namespace);
        if !reference.is("", "Service") {
            return Err(Problem::new(
                "InvalidKind",
                format!("the backend {} is not a Service", reference.name),
            ));
        }
        if !self.objects.may_refer(kind, namespace, "Service", &service) {
            return Err(Problem::new(
                "RefNotPermitted",
                format!("no ReferenceGrant allows the Service {service}"),
            ));
        }
        self.plan.services.insert(service.clone());
        let number = reference.port.unwrap_or_default();
        let port = if kind.is(UDP_ROUTE) { Port::Udp(number) } else { Port::Number(number) };
        let target = ServicePort { service, port };
        let (service, port) = endpoints::find_port(&target, self.context.references)
            .map_err(|message| Problem::new("BackendNotFound", message))?;
        let named = endpoints::app_protocol(&port);
        // The policy's status tells why a backend is unavailable.
        let (target, tls) = match self.tls_policies.requirement(&service, port.name.as_deref()) {
            _ if kind.is(UDP_ROUTE) => (Some(target), None),
            Requirement::None => (Some(target), None),
            Requirement::Tls(settings) => (Some(target), Some(settings)),
            Requirement::Unavailable => (None, None),
        };
        let protocol =
            Some(Protocol { http2: kind == GRPC_ROUTE || named.http2, tls: tls.is_some() || named.tls });
        Ok(Backend { target, protocol, tls, weight: reference.weight.unwrap_or(1) })
    }
}

fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}

/// It must match the whole value.
fn regex(pattern: &str) -> Result<Regex, String> {
    compile_regex(&format!("^(?:{pattern})$"))
        .map_err(|_| format!("{pattern:?} is not a supported regular expression"))
}

fn header_name(name: &str) -> Result<HeaderName, String> {
    HeaderName::try_from(name).map_err(|_| format!("{name:?} is not a header name"))
}

fn read_match(kind: Kind, condition: &Value) -> Result<Match, String> {
    let value = |entry: &Value| match text(entry, "type") {
        "" | "Exact" => Ok(ValueMatch::Exact(text(entry, "value").to_owned())),
        "RegularExpression" => regex(text(entry, "value")).map(ValueMatch::Regex),
        other => Err(format!("the match type {other} is not supported")),
    };
    let path =
        if kind == GRPC_ROUTE { grpc_path(&condition["method"]) } else { http_path(&condition["path"]) };
    let mut result = Match::from(path?);
    result.method = condition["method"].as_str().and_then(|method| method.parse().ok());
    // Of names that differ only in case, the first counts.
    let mut seen = BTreeSet::new();
    for entry in items(&condition["headers"]).filter(|entry| seen.insert(text(entry, "name").to_lowercase()))
    {
        result.headers.push((header_name(text(entry, "name"))?, value(entry)?));
    }
    for entry in items(&condition["queryParams"]) {
        result.query.push((text(entry, "name").to_owned(), value(entry)?));
    }
    Ok(result)
}

fn http_path(path: &Value) -> Result<PathMatch, String> {
    let value = text(path, "value");
    let decoded = || percent_decode_str(value).decode_utf8_lossy();
    match text(path, "type") {
        "" | "PathPrefix" => Ok(PathMatch::SegmentPrefix(decoded().trim_end_matches('/').to_owned())),
        "Exact" => Ok(PathMatch::Exact(decoded().into_owned())),
        "RegularExpression" => Ok(PathMatch::Regex { pattern: regex(value)?, length: value.len() }),
        other => Err(format!("the path type {other} is not supported")),
    }
}

/// A call's path is `/SERVICE/METHOD`.
fn grpc_path(call: &Value) -> Result<PathMatch, String> {
    let (service, method) = (text(call, "service"), text(call, "method"));
    let pattern = |service: &str, method: &str, length| {
        let [service, method] = [service, method].map(|part| if part.is_empty() { "[^/]+" } else { part });
        Ok(PathMatch::Regex { pattern: regex(&format!("/(?:{service})/(?:{method})"))?, length })
    };
    match (text(call, "type"), service, method) {
        ("RegularExpression", ..) => pattern(service, method, service.len() + method.len() + 2),
        (_, "", "") => Ok(PathMatch::SegmentPrefix(String::new())),
        // It ranks below every match that has a service.
        (_, "", _) => pattern("", &regex::escape(method), 2),
        (_, _, "") => Ok(PathMatch::SegmentPrefix(format!("/{service}"))),
        _ => Ok(PathMatch::Exact(format!("/{service}/{method}"))),
    }
}

fn read_options(rule: &Rule, matches: &[Match]) -> Result<(Vec<Filter>, Timeouts), String> {
    if !rule.retry.is_null() || !rule.session_persistence.is_null() {
        return Err("retry and sessionPersistence are not supported".into());
    }
    if rule.backend_refs.iter().any(|backend| !backend.filters.is_empty()) {
        return Err("filters of a backend are not supported".into());
    }
    let mut filters =
        rule.filters.iter().map(|filter| read_filter(filter, matches)).collect::<Result<Vec<_>, _>>()?;
    // A redirect ends the request, and the other filters still apply to its response.
    filters.stable_sort_by_key(|filter| matches!(filter, Filter::Redirect(_)));
    let mut limits = Vec::new();
    for text in rule.timeouts.values() {
        let nanoseconds = go_compat::parse_duration(text).ok().and_then(|it| u64::try_from(it).ok());
        let limit = Duration::from_nanos(nanoseconds.ok_or_else(|| format!("{text:?} is not a duration"))?);
        limits.push(if limit.is_zero() { NO_TIMEOUT } else { limit.min(NO_TIMEOUT) });
    }
    let (default, limit) = (Timeouts::default(), limits.into_iter().min());
    Ok((filters, limit.map_or(default, |limit| Timeouts { send: limit, read: limit, ..default })))
}

fn read_filter(filter: &Value, matches: &[Match]) -> Result<Filter, String> {
    Ok(match text(filter, "type") {
        "RequestHeaderModifier" => Filter::RequestHeaders(header_changes(&filter["requestHeaderModifier"])?),
        "ResponseHeaderModifier" => {
            Filter::ResponseHeaders(header_changes(&filter["responseHeaderModifier"])?)
        }
        "RequestRedirect" => {
            let to = &filter["requestRedirect"];
            let number = |field: &str| to[field].as_u64().and_then(|number| u16::try_from(number).ok());
            let status = StatusCode::from_u16(number("statusCode").unwrap_or(302)).ok();
            Filter::Redirect(Redirect {
                status: status
                    .filter(StatusCode::is_redirection)
                    .ok_or("statusCode is not that of a redirect")?,
                is_tls: to["scheme"].as_str().map(|scheme| scheme == "https"),
                host: to["hostname"].as_str().map(str::to_owned),
                port: number("port"),
                path: path_change(&to["path"], matches)?,
            })
        }
        "URLRewrite" => {
            let to = &filter["urlRewrite"];
            let host =
                to["hostname"].as_str().map(str::parse).transpose().map_err(|_| "hostname is invalid")?;
            Filter::RewriteUrl { host, path: path_change(&to["path"], matches)? }
        }
        other => return Err(format!("the filter {other} is not supported")),
    })
}

fn header_changes(modifier: &Value) -> Result<Arc<HeaderChanges>, String> {
    let name = |text: &str| match header_name(text)? {
        name if crate::model::FIXED_HEADERS.contains(&name.as_str()) => {
            Err(format!("the header {name} cannot be changed"))
        }
        name => Ok(name),
    };
    let pairs = |field: &str| {
        let pair = |entry: &Value| {
            let name = name(text(entry, "name"))?;
            let value = HeaderValue::from_bytes(text(entry, "value").as_bytes());
            value
                .map(|value| (name.clone(), value))
                .map_err(|_| format!("the value of {name} is not one line"))
        };
        items(&modifier[field]).map(pair).collect::<Result<Vec<_>, String>>()
    };
    let remove = items(&modifier["remove"]).filter_map(Value::as_str).map(name).collect::<Result<_, _>>()?;
    Ok(Arc::new(HeaderChanges { set: pairs("set")?, add: pairs("add")?, remove }))
}

fn path_change(change: &Value, matches: &[Match]) -> Result<Option<PathChange>, String> {
    let path = |field: &str| {
        let path = text(change, field);
        let is_plain = path.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte));
        is_plain.then_some(path).ok_or_else(|| format!("{field} is not an encoded path"))
    };
    match (text(change, "type"), matches) {
        ("", _) => Ok(None),
        ("ReplaceFullPath", _) => Ok(Some(PathChange::Full(path("replaceFullPath")?.to_owned()))),
        ("ReplacePrefixMatch", [Match { path: PathMatch::SegmentPrefix(old), .. }]) => {
            let new = path("replacePrefixMatch")?.trim_end_matches('/').to_owned();
            Ok(Some(PathChange::Prefix { old: old.clone(), new }))
        }
        ("ReplacePrefixMatch", _) => Err("ReplacePrefixMatch needs exactly one PathPrefix match".into()),
        (other, _) => Err(format!("the path modifier {other} is not supported")),
    }
}
