//! Maps a browser's request to its handler.

use std::sync::Arc;

use http::header;
use serde::Deserialize;
use serde_json::json;

use crate::forward::{self, Api};
use crate::request::{self, MAX_BODY, Request, parameter, read_json};
use crate::response::{self, Error, Response, Result, json};
use crate::sessions::Session;
use crate::{Audience, Dashboard, assets, diagnostics, guard, manifests, socket, table};

/// The limit for a request that is not authenticated yet.
const MAX_SIGN_IN_BODY: usize = 64 << 10;

pub async fn respond(dashboard: &Dashboard, request: Request) -> Response {
    response::secure(route(dashboard, request).await.unwrap_or_else(Error::into_response))
}

async fn route(dashboard: &Dashboard, request: Request) -> Result<Response> {
    let certificate = match &dashboard.audience {
        Audience::Local { .. } => None,
        Audience::Team { certificate, .. } => Some(certificate),
    };
    guard::check_host_and_origin(request.headers(), certificate)?;
    match (request.method().as_str(), request.uri().path()) {
        ("GET", "/ui/sign-in") => Ok(json(&json!({ "withToken": certificate.is_some() }))),
        ("POST", "/ui/sign-in") => sign_in(dashboard, read_json(request, MAX_SIGN_IN_BODY).await?).await,
        (_, path) if path.starts_with("/ui/") || path.starts_with("/k8s/") => {
            let authorization = request::header(request.headers(), header::AUTHORIZATION);
            let key = authorization.strip_prefix("Bearer ").or_else(|| socket::session_key(&request));
            let session = dashboard.sessions.find(key.unwrap_or_default())?;
            route_signed_in(dashboard, session, request).await
        }
        ("GET", path) => assets::respond(path, request.headers()).ok_or_else(not_found),
        _ => Err(not_found()),
    }
}

async fn route_signed_in(dashboard: &Dashboard, session: Arc<Session>, request: Request) -> Result<Response> {
    let api = Api::of(&session)?;
    match (request.method().as_str(), request.uri().path()) {
        (_, path) if path.starts_with("/k8s/") => forward::request(session, api, request).await,
        ("GET", "/ui/session") => {
            let user = match api.user_name().await {
                Err(error) if error.code == 401 && matches!(dashboard.audience, Audience::Team { .. }) => {
                    session.sign_out();
                    return Err(Error::no_session("The cluster no longer accepts your token."));
                }
                // Without the cluster, the page still opens and shows that it is disconnected.
                user => user.unwrap_or_default(),
            };
            let access = &session.access;
            Ok(json(&json!({ "user": user, "server": access.server, "namespace": access.namespace })))
        }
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

#[derive(Deserialize)]
struct SignIn {
    /// A one-time code, or for a team the user's token.
    secret: String,
}

async fn sign_in(dashboard: &Dashboard, form: SignIn) -> Result<Response> {
    let secret = form.secret.trim();
    if let Audience::Local { .. } = dashboard.audience {
        return Ok(json(&json!({ "key": dashboard.sessions.redeem(secret)? })));
    }
    let rejected = || Error::no_session("The cluster does not accept this token.");
    let token = secret.strip_prefix("Bearer ").unwrap_or(secret);
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(rejected());
    }
    let session = dashboard.sessions.candidate(token);
    match Api::of(&session)?.user_name().await {
        Ok(user) if !user.is_empty() && user != "system:anonymous" => {
            Ok(json(&json!({ "key": dashboard.sessions.insert(session, &user) })))
        }
        Err(error) if error.code != 401 => Err(error),
        _ => Err(rejected()),
    }
}
