//! Maps a browser's request to its handler.

use std::sync::Arc;

use http::header;
use serde_json::json;

use crate::forward::{self, Api};
use crate::request::{self, MAX_BODY, Request, parameter, read_json};
use crate::response::{self, Error, Response, Result, json};
use crate::sessions::Session;
use crate::{Dashboard, assets, diagnostics, drain, guard, helm, manifests, sign_in, socket, table};

pub async fn respond(dashboard: &Dashboard, request: Request) -> Response {
    response::secure(route(dashboard, request).await.unwrap_or_else(Error::into_response))
}

async fn route(dashboard: &Dashboard, mut request: Request) -> Result<Response> {
    let public_url = dashboard.team().and_then(|team| team.public_url.as_ref());
    let key = dashboard.team().and_then(|team| team.tls.as_ref()).map(|tls| tls.identity.key());
    let certificate = key.as_ref().and_then(|key| key.cert.first());
    guard::check_host_and_origin(request.headers(), certificate, public_url)?;
    if let Some(url) = public_url {
        if request.uri().path() == url.prefix() {
            return response::redirect(&format!("{}/", url.prefix()));
        }
        let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
        let target = format!("{}{query}", url.strip(request.uri().path()));
        *request.uri_mut() = target.parse().map_err(Error::bad_request)?;
    }
    match (request.method().as_str(), request.uri().path()) {
        (_, path) if path.starts_with(sign_in::PATH) => sign_in::route(dashboard, request).await,
        (_, path) if path.starts_with("/ui/") || path.starts_with("/k8s/") => {
            let authorization = request::header(request.headers(), header::AUTHORIZATION);
            let key = authorization.strip_prefix("Bearer ").or_else(|| socket::session_key(&request));
            let session = dashboard.sessions.find(key.unwrap_or_default())?;
            // The API server compresses its own responses.
            let compresses = path.starts_with("/ui/") && request::accepts_gzip(request.headers());
            let result = route_signed_in(dashboard, session.clone(), request).await;
            let response = sign_in::report_end(&session, result).await?;
            if compresses { response::compressed(response).await } else { Ok(response) }
        }
        ("GET", path) => assets::respond(path, request.headers()).ok_or_else(not_found),
        _ => Err(not_found()),
    }
}

async fn route_signed_in(dashboard: &Dashboard, session: Arc<Session>, request: Request) -> Result<Response> {
    let api = Api::of(&session)?;
    match (request.method().as_str(), request.uri().path()) {
        (_, path) if path.starts_with("/k8s/") => forward::request(session, api, request).await,
        ("GET", "/ui/session") => sign_in::describe(&session, &api).await,
        ("DELETE", "/ui/session") => {
            session.sign_out();
            Ok(json(&json!({})))
        }
        ("GET", "/ui/resources") => crate::resources::list(&api).await,
        ("GET", "/ui/resources/tag") => crate::resources::tag(&api, &parameter(&request, "known")).await,
        ("GET", "/ui/table") => {
            let source = table::Source {
                path: parameter(&request, "path"),
                can_watch: parameter(&request, "watch") != "false",
            };
            socket::accept(session, request, |sender| table::stream(api, source, sender))
        }
        ("GET", "/ui/log") => {
            let path = parameter(&request, "path");
            socket::accept(session, request, |sender| forward::log(api, path, sender))
        }
        (_, "/ui/drain" | "/ui/drain/plan") => drain::route(dashboard, session, api, request).await,
        ("POST", path) if path.starts_with("/ui/helm/") => helm::route(&api, request).await,
        ("GET", "/ui/yaml") => manifests::show(&api, &parameter(&request, "path")).await,
        ("POST", "/ui/diff") => Ok(manifests::diff(&read_json(request, MAX_BODY).await?)),
        ("POST", "/ui/edit") => manifests::edit(&api, read_json(request, MAX_BODY).await?).await,
        ("POST", "/ui/create") => manifests::create(&api, read_json(request, MAX_BODY).await?).await,
        ("POST", "/ui/why") => diagnostics::why(dashboard, &api, read_json(request, MAX_BODY).await?).await,
        ("POST", "/ui/history") => diagnostics::history(&api, read_json(request, MAX_BODY).await?).await,
        ("POST", "/ui/undo") => diagnostics::undo(&api, read_json(request, MAX_BODY).await?).await,
        (_, "/ui/undo-namespace") => crate::namespace_undo::respond(session, api, request).await,
        _ => Err(not_found()),
    }
}

fn not_found() -> Error {
    Error::new(404, "NotFound", "there is no such page")
}
