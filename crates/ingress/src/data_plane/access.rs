//! Decides whether a client may use a route: by its address, its password, or another server's word.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Response, StatusCode};

use super::body::Content;
use super::filters::{Effects, RoutedRequest, refusal};
use super::request::respond;
use super::{State, external_auth};
use crate::model::{Filter, PasswordFile};

/// Returns a refusal unless one of the `checks` passes.
pub async fn check_any(
    checks: &[Filter],
    request: &RoutedRequest<'_>,
    headers: &HeaderMap,
    effects: &mut Effects,
) -> Option<Response<Content>> {
    // Also for the checks that an earlier one makes needless.
    for check in checks {
        match check {
            // As in ingress-nginx, the backend does not get the password.
            Filter::BasicAuth { .. } => effects.hidden_headers.push(header::AUTHORIZATION),
            Filter::ExternalAuth(auth) => {
                effects.hidden_headers.extend(auth.response_headers.iter().cloned())
            }
            _ => {}
        }
    }
    let mut result = respond(StatusCode::FORBIDDEN);
    for check in checks {
        let response = match check {
            Filter::AllowSources(_) => refusal(check, request.exchange.origin.client).map(respond),
            Filter::BasicAuth { challenge, users } => {
                let state = &request.exchange.connection.state;
                (authenticate(state, users, headers).await != Some(true)).then(|| {
                    let mut response = respond(StatusCode::UNAUTHORIZED);
                    response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge.clone());
                    response
                })
            }
            Filter::ExternalAuth(auth) => external_auth::check(auth, request, headers, effects).await,
            _ => continue,
        }?;
        // A request for credentials is of more use to the client than a 403.
        if response.status() != StatusCode::FORBIDDEN {
            result = response;
        }
    }
    Some(result)
}

/// The name and the password.
pub fn basic_credentials(header: &HeaderValue) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    let decoded = STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    Some((String::from_utf8(decoded[..colon].to_vec()).ok()?, decoded[colon + 1..].to_vec()))
}

async fn authenticate(state: &State, users: &Arc<PasswordFile>, headers: &HeaderMap) -> Option<bool> {
    let (name, password) = basic_credentials(headers.get(header::AUTHORIZATION)?)?;
    if users.is_verified(&name, &password) {
        return Some(true);
    }
    let (users, permit) = (users.clone(), state.hashing.clone().acquire_owned().await.ok()?);
    #[expect(
        clippy::disallowed_methods,
        reason = "the data plane has its own runtime, and is never simulated"
    )]
    let hashing = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        users.is_verified(&name, &password) || users.verify(&name, &password)
    });
    hashing.await.ok()
}
