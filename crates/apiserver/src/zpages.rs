//! The `/statusz` and `/flagz` endpoints: version, uptime and flags. They return text, or a `config.k8s.io`
//! object if `Accept` names its kind and version.

use apimachinery::version::GIT_VERSION;
use http::{HeaderMap, Response, header};
use ordered::StableSort;
use tree::{Map, Value, json};

use crate::body::Body;
use crate::negotiation::{self, Format, Output};
use crate::request::{Query, RequestInfo};
use crate::response;
use crate::state::ApiServer;

const COMPONENT: &str = "apiserver";
const GROUP: &str = "config.k8s.io";

struct Page {
    path: &'static str,
    kind: &'static str,
    gate: &'static str,
    /// Adds the endpoint's fields to the object, and returns them as text.
    fill: fn(&ApiServer, &mut Value) -> String,
}

static PAGES: [Page; 2] = [
    Page { path: "/flagz", kind: "Flagz", gate: "ComponentFlagz", fill: flags },
    Page { path: "/statusz", kind: "Statusz", gate: "ComponentStatusz", fill: status },
];

/// Every path that [`handle`] serves.
pub fn paths(server: &ApiServer) -> impl Iterator<Item = &'static str> {
    PAGES.iter().filter(|page| server.gates.enabled(page.gate)).map(|page| page.path)
}

/// Handles the two endpoints; `None` for other paths.
pub fn handle(
    server: &ApiServer,
    info: &RequestInfo,
    query: &Query,
    headers: &HeaderMap,
) -> Option<Response<Body>> {
    let page = PAGES.iter().find(|page| info.path == page.path && server.gates.enabled(page.gate))?;
    let name = page.path.trim_start_matches('/');
    let mut object = json!({"kind": page.kind, "metadata": {"name": COMPONENT}});
    let lines = (page.fill)(server, &mut object);
    let requested = match negotiation::accept_header(headers).trim() {
        "" => Some(Form::Text),
        accept => negotiation::ranked(accept).find_map(|clause| form(clause, page.kind)),
    };
    let output = negotiation::json(headers, query);
    Some(match requested {
        None => response::status(
            &negotiation::not_acceptable("application/json, application/yaml, text/plain"),
            output,
        ),
        Some(Form::Text) => {
            let text = format!(
                "\n{COMPONENT} {name}\nWarning: this output is not meant to be machine-parsed, and \
                 its format may change.\n{lines}"
            );
            response::bytes(200, "text/plain; charset=utf-8", text)
        }
        Some(Form::Object(format, version)) => {
            object["apiVersion"] = format!("{GROUP}/{version}").into();
            let mut response = response::value(200, &object, Output { format, ..output });
            if let Ok(whole) =
                format!("{};g={GROUP};v={version};as={}", format.media_type(), page.kind).parse()
            {
                response.headers_mut().insert(header::CONTENT_TYPE, whole);
            }
            if version == "v1alpha1" {
                let warning = format!("{GROUP}/{version} {} is deprecated; use {GROUP}/v1beta1", page.kind);
                response::add_warnings(response.headers_mut(), &[warning]);
            }
            response
        }
    })
}

enum Form {
    Text,
    /// A structured object, with its version.
    Object(Format, String),
}

/// The form that an `Accept` clause asks for. Plain JSON is not enough, because the client must choose a
/// version.
fn form(clause: &str, kind: &str) -> Option<Form> {
    let [named, group, version] = ["as", "g", "v"].map(|name| {
        negotiation::parameters(clause)
            .find(|(key, _)| key == name)
            .map(|(_, value)| value)
            .unwrap_or_default()
    });
    let bare = named.is_empty() && group.is_empty() && version.is_empty();
    let known = named == kind && group == GROUP && matches!(&*version, "v1alpha1" | "v1beta1");
    match &*negotiation::media_type(clause) {
        "text/plain" | "text/*" | "*/*" | "*" if bare => Some(Form::Text),
        "application/json" | "application/*" | "*/*" | "*" if known => {
            Some(Form::Object(Format::Json, version))
        }
        "application/yaml" if known => Some(Form::Object(Format::Yaml, version)),
        _ => None,
    }
}

fn flags(server: &ApiServer, object: &mut Value) -> String {
    let flags = &server.settings.flags;
    if !flags.is_empty() {
        let all: Map =
            flags.iter().map(|(name, value)| (name.clone(), Value::from(value.as_str()))).collect();
        object["flags"] = Value::Object(all);
    }
    flags.iter().map(|(name, value)| format!("{name}={value}\n")).collect()
}

fn status(server: &ApiServer, object: &mut Value) -> String {
    let up = (server.clock.now().as_second() - server.started.as_second()).max(0);
    let started = apimachinery::time::format(server.started);
    let (binary, emulated) = (GIT_VERSION.trim_start_matches('v'), server.gates.release().to_string());
    let mut others = vec!["/healthz", "/livez", "/metrics", "/readyz", "/version"];
    others.extend(paths(server));
    others.stable_sort();
    let (hours, minutes, seconds, listed) = (up / 3600, up / 60 % 60, up % 60, others.join(" "));
    let lines = format!(
        "\nStarted: {started}\nUp: {hours} hr {minutes:02} min {seconds:02} sec\nBinary version: {binary}\n\
         Emulation version: {emulated}\nPaths: {listed}\n"
    );
    object["startTime"] = started.into();
    object["uptimeSeconds"] = up.into();
    object["goVersion"] = "".into();
    object["binaryVersion"] = binary.into();
    object["emulationVersion"] = emulated.into();
    object["paths"] = json!(others);
    lines
}
