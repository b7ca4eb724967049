//! The ways to get a session, and its end when the cluster stops accepting its credentials.

use std::sync::Arc;

use client::{Access, Secret};
use serde::Deserialize;
use serde_json::json;

use crate::forward::Api;
use crate::oidc::{self, Provider};
use crate::request::{Request, read_body, read_json};
use crate::response::{Error, Response, Result, json};
use crate::sessions::Session;
use crate::{Dashboard, kubeconfig};

pub const PATH: &str = "/ui/sign-in";
/// The limits for requests that are not authenticated yet.
const MAX_FORM: usize = 64 << 10;
const MAX_KUBECONFIG: usize = 1 << 20;

/// Responds to a request at or below [`PATH`].
pub async fn route(dashboard: &Dashboard, request: Request) -> Result<Response> {
    let team = dashboard.team();
    let provider = team.and_then(|team| team.provider.as_ref());
    let key = match (request.method().as_str(), &request.uri().path()[PATH.len()..], provider) {
        ("GET", "", _) => {
            let provider = provider.map(|provider| provider.host());
            return Ok(json(&json!({ "withToken": team.is_some(), "provider": provider })));
        }
        ("POST", "", _) => with_secret(dashboard, read_json(request, MAX_FORM).await?).await?,
        ("POST", "/kubeconfig", _) if team.is_some() => {
            with_kubeconfig(dashboard, &read_body(request.into_body(), MAX_KUBECONFIG).await?).await?
        }
        ("POST", "/oidc/begin", Some(provider)) => {
            let options = read_json(request, MAX_FORM).await?;
            return Ok(json(&provider.begin(dashboard.sessions.new_secret(), options).await?));
        }
        ("POST", "/oidc/finish", Some(provider)) => {
            with_provider(dashboard, provider, read_json(request, MAX_FORM).await?).await?
        }
        _ => return Err(Error::new(404, "NotFound", "this dashboard has no such sign-in")),
    };
    Ok(json(&json!({ "key": key })))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SecretForm {
    /// A one-time code, or for a team the user's token.
    secret: String,
    #[serde(default)]
    is_from_link: bool,
}

async fn with_secret(dashboard: &Dashboard, form: SecretForm) -> Result<String> {
    let secret = form.secret.trim();
    if dashboard.team().is_none() {
        return dashboard.sessions.redeem(secret);
    }
    const REJECTED: &str = "The cluster does not accept this token.";
    let token = secret.strip_prefix("Bearer ").unwrap_or(secret);
    // A link with its author's token would have the reader work in the author's account.
    if form.is_from_link || token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Error::no_session(REJECTED));
    }
    let credentials = Access { token: Some(Secret::Inline(token.into())), ..Access::default() };
    admit(dashboard, dashboard.sessions.candidate(credentials), REJECTED).await
}

async fn with_kubeconfig(dashboard: &Dashboard, file: &[u8]) -> Result<String> {
    let credentials = kubeconfig::credentials(file, dashboard.sessions.cluster());
    let session = dashboard.sessions.candidate(credentials.map_err(Error::bad_request)?);
    let unusable =
        |error: Error| Error::bad_request(format!("This kubeconfig cannot be used: {}", error.message));
    let _transport = session.transport().map_err(unusable)?;
    let rejected = "The cluster does not accept this kubeconfig. Its user has been removed, its credentials \
                    have expired, or it is for another cluster.";
    admit(dashboard, session, rejected).await
}

async fn with_provider(
    dashboard: &Dashboard,
    provider: &Arc<Provider>,
    form: oidc::Callback,
) -> Result<String> {
    let tokens = provider.finish(form).await?;
    let rejected = provider.explain_rejection(&tokens);
    let mut session = dashboard.sessions.candidate(Access::default());
    session.access.plugin = Some(oidc::renewing(provider.clone(), tokens, session.end_signal()));
    admit(dashboard, session, &rejected).await
}

/// Returns the session's key if the cluster knows its user.
async fn admit(dashboard: &Dashboard, session: Session, rejected: &str) -> Result<String> {
    match Api::of(&session)?.user_name().await {
        Ok(user) if !user.is_empty() && user != "system:anonymous" => {
            Ok(dashboard.sessions.insert(session, &user))
        }
        // Every authenticated user may ask for their name, so 403 is for an anonymous request.
        Err(error) if ![401, 403].contains(&error.code) => Err(error),
        _ => Err(Error::no_session(rejected)),
    }
}

/// The session's user, cluster and namespace.
pub async fn describe(session: &Session, api: &Api) -> Result<Response> {
    let user = match api.user_name().await {
        Ok(user) => user,
        Err(error) if session.is_of_team() && (error.code == 401 || !session.is_valid()) => {
            return Err(error);
        }
        // Without the cluster, the page still opens and shows that it is disconnected.
        Err(_) => session.user().to_owned(),
    };
    let access = &session.access;
    Ok(json(&json!({ "user": user, "server": access.server, "namespace": access.namespace })))
}

/// Whether a call that has failed with this status was the session's last. A 401 can also come from an aggregated
/// API, so the API server is asked once more.
pub async fn has_ended(session: &Session, status: u16) -> bool {
    if status == 401
        && session.is_of_team()
        && let Ok(api) = Api::of(session)
        && api.user_name().await.is_err_and(|error| error.code == 401)
    {
        session.sign_out();
    }
    !session.is_valid()
}

/// Replaces the failure of a session that has ended with the error for which the page shows the sign-in.
pub async fn report_end(session: &Session, result: Result<Response>) -> Result<Response> {
    let status = result.as_ref().map_or_else(|error| error.code, |response| response.status().as_u16());
    if (status == 401 || result.is_err()) && has_ended(session, status).await {
        return Err(Error::no_session("Your session has ended."));
    }
    result
}
