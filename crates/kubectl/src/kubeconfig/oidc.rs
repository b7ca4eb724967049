//! The `oidc` auth provider: an ID token in the kubeconfig, renewed with its refresh token when it expires.

use std::path::PathBuf;
use std::sync::Arc;

use apimachinery::percent;
use base64::Engine as _;
use bytes::Bytes;
use client::{Access, ExecCredentials, HttpTransport, Plugin, Secret, Transport as _};
use futures::FutureExt as _;
use http::{Request, StatusCode, Uri, header};
use http_body_util::BodyExt as _;
use jiff::Timestamp;
use tree::{Value, json};

use super::{KubeconfigFiles, Paths, Section};
use crate::settings::schema::{decode_base64, encode_base64};
use crate::settings::text;
use crate::{Result, error, fail};

/// A token is renewed this many seconds before it expires, to allow for clock skew.
const EXPIRY_MARGIN: i64 = 10;
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The credentials for a user's `auth-provider` section. Renewed tokens are saved in `files`.
pub fn plugin(provider: &Value, user: &str, files: &KubeconfigFiles) -> Result<Plugin> {
    match text(provider, "name") {
        "oidc" => {}
        "gcp" => {
            fail!("The gcp auth plugin has been removed.\nUse the gke-gcloud-auth-plugin credential plugin.")
        }
        "azure" => fail!("The azure auth plugin has been removed.\nUse the kubelogin credential plugin."),
        other => fail!("no Auth Provider found for name {}", go_compat::quote(other)),
    }
    for required in ["idp-issuer-url", "client-id"] {
        if text(&provider["config"], required).is_empty() {
            fail!("Must provide {required}");
        }
    }
    let settings = tokio::sync::Mutex::new(provider["config"].clone());
    let session = Arc::new(Session { settings, user: user.to_owned(), files: files.clone() });
    Ok(Plugin::with_runner(move || {
        let session = session.clone();
        async move { ExecCredentials::from_status(&session.status().await.map_err(|why| why.to_string())?) }
            .boxed()
    }))
}

struct Session {
    settings: tokio::sync::Mutex<Value>,
    user: String,
    files: KubeconfigFiles,
}

impl Session {
    async fn status(&self) -> Result<Value> {
        let mut settings = self.settings.lock().await;
        if renewal_time(text(&settings, "id-token")).is_none_or(|time| time <= Timestamp::now()) {
            let tokens = refresh(&settings).await?;
            if text(&tokens, "id_token").is_empty() {
                fail!("token response did not contain an id_token");
            }
            settings["id-token"] = tokens["id_token"].clone();
            if !text(&tokens, "refresh_token").is_empty() {
                settings["refresh-token"] = tokens["refresh_token"].clone();
            }
            let saved = self.files.modify(Paths::Keep, |config| {
                let user = config[Section::Users].get_mut(&self.user);
                if let Some(stored) = user.and_then(|user| user.body.pointer_mut("/auth-provider/config")) {
                    *stored = settings.clone();
                }
                Ok(())
            });
            saved.map_err(|why| error!("could not persist new tokens: {why}"))?;
        }
        let token = text(&settings, "id-token");
        Ok(json!({"token": token, "expirationTimestamp": renewal_time(token).map(|time| time.to_string())}))
    }
}

fn renewal_time(token: &str) -> Option<Timestamp> {
    let claims = base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let expiry = serde_json::from_slice::<Value>(&claims).ok()?["exp"].as_f64()?;
    Timestamp::from_second((expiry as i64).saturating_sub(EXPIRY_MARGIN)).ok()
}

/// Exchanges the refresh token at the issuer's token endpoint.
async fn refresh(settings: &Value) -> Result<Value> {
    let escaped =
        |field| percent::encode(text(settings, field).as_bytes(), const { &percent::all_except(b"-._~") });
    if text(settings, "refresh-token").is_empty() {
        fail!("No valid id-token, and cannot refresh without refresh-token");
    }
    let url = format!(
        "{}/.well-known/openid-configuration",
        text(settings, "idp-issuer-url").trim_end_matches('/')
    );
    let (status, metadata) = send(settings, Request::get(url).body(Bytes::new())).await?;
    let endpoint = text(&metadata, "token_endpoint");
    if !status.is_success() || endpoint.is_empty() {
        fail!("oidc: failed to query metadata endpoint: {status} without a token_endpoint");
    }
    let post = || Request::post(endpoint).header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
    let (id, secret) = (escaped("client-id"), escaped("client-secret"));
    let form = format!("grant_type=refresh_token&refresh_token={}", escaped("refresh-token"));
    let login = format!("Basic {}", encode_base64(format!("{id}:{secret}").as_bytes()));
    let mut response =
        send(settings, post().header(header::AUTHORIZATION, login).body(form.clone().into())).await?;
    if !response.0.is_success() {
        // Some issuers accept the client's credentials only in the form.
        let secret = if secret.is_empty() { secret } else { format!("&client_secret={secret}") };
        response = send(settings, post().body(format!("{form}&client_id={id}{secret}").into())).await?;
    }
    let (status, tokens) = response;
    if !status.is_success() {
        fail!("failed to refresh token: {status} {:?}", text(&tokens, "error"));
    }
    Ok(tokens)
}

async fn send(settings: &Value, request: http::Result<Request<Bytes>>) -> Result<(StatusCode, Value)> {
    let mut request = request.map_err(|why| error!("oidc: {why}"))?;
    let url = std::mem::take(request.uri_mut());
    let (Some(scheme), Some(authority)) = (url.scheme(), url.authority()) else {
        fail!("oidc: {url} is not a URL")
    };
    *request.uri_mut() = url.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    let certificate_authority = match ["idp-certificate-authority-data", "idp-certificate-authority"]
        .map(|field| text(settings, field))
    {
        ["", ""] => None,
        ["", file] => Some(Secret::File(PathBuf::from(file))),
        [data, _] => Some(Secret::Inline(decode_base64(data)?)),
    };
    let access =
        Access { server: format!("{scheme}://{authority}"), certificate_authority, ..Access::default() };
    let failed = |why| error!("oidc: {url}: {}", client::Error::from(why).chain());
    let transport = HttpTransport::new(access.or_proxy_of_environment()).map_err(failed)?;
    let (head, mut body) = transport.send(request).await.map_err(failed)?.into_parts();
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await.filter(|_| bytes.len() < MAX_RESPONSE_BYTES) {
        bytes.extend(frame.map_err(|why| error!("oidc: {url}: {why}"))?.into_data().unwrap_or_default());
    }
    Ok((head.status, serde_json::from_slice(&bytes).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_renewed_shortly_before_it_expires() {
        for (token, expect) in
            [("h.eyJleHAiOjEwMH0.s", Some(90)), ("h.e30.s", None), ("opaque", None), ("", None)]
        {
            assert_eq!(renewal_time(token).map(Timestamp::as_second), expect, "{token}");
        }
    }
}
