//! Sends a browser to the provider, and redeems the code with which it returns.
//!
//! A pending sign-in costs the dashboard no memory, so unauthenticated clients can neither fill it nor push out
//! another's sign-in. The browser's tab keeps a random ticket with the time of its issue. The state, the nonce and
//! PKCE's verifier are derived from the ticket with a key of this process, so a code is of use only in that tab.

use std::collections::HashMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use ring::hmac;
use serde::{Deserialize, Serialize};
use url::form_urlencoded;

use super::id_token::GOOGLE;
use super::provider::{Metadata, OidcSettings, Provider, Tokens, describe_error, refused};
use crate::public_url::parse_https;
use crate::response::{Error, Result};

const TICKET_LIFETIME_SECONDS: i64 = 30 * 60;
/// Dex has groups and refresh tokens only with these scopes, and others refuse a scope that they do not know.
const USUAL_SCOPES: [&str; 4] = ["email", "profile", "groups", "offline_access"];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Options {
    /// After Sign out, the provider's own session must not let the next person in.
    ask_again: bool,
}

#[derive(Serialize)]
pub struct Redirect {
    url: String,
    ticket: String,
}

#[derive(Deserialize)]
pub struct Callback {
    ticket: String,
    /// As the provider has sent it.
    query: String,
}

impl Provider {
    /// 43 characters, which is the shortest verifier of RFC 7636.
    fn derive(&self, purpose: &str, ticket: &str) -> String {
        URL_SAFE_NO_PAD.encode(hmac::sign(&self.ticket_key, format!("{purpose} {ticket}").as_bytes()))
    }

    pub(crate) async fn begin(&self, random: String, options: Options) -> Result<Redirect> {
        let metadata = self.metadata().await?;
        let mut url = parse_https(&metadata.authorization_endpoint)
            .map_err(|why| refused(format!("The identity provider's authorization_endpoint: {why}")))?;
        let ticket = format!("{}.{random}", self.clock.now().as_second());
        url.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.settings.client_id)
            .append_pair("redirect_uri", &self.redirect_uri)
            .append_pair("state", &self.derive("state", &ticket))
            .append_pair("nonce", &self.derive("nonce", &ticket))
            .append_pair("code_challenge", &challenge(&self.derive("verifier", &ticket)))
            .append_pair("code_challenge_method", "S256")
            .extend_pairs(scope_and_prompt(&self.settings, &metadata, options.ask_again));
        Ok(Redirect { url: url.into(), ticket })
    }

    pub(crate) async fn finish(&self, callback: Callback) -> Result<Tokens> {
        let ticket = &callback.ticket;
        let query: HashMap<_, _> = form_urlencoded::parse(callback.query.as_bytes()).collect();
        let parameter = |name: &str| query.get(name).map(|value| value.as_ref());
        // Until the state is known to be right, any link could have supplied the query, and an error's text in it.
        let issued = ticket.split_once('.').and_then(|(time, _)| time.parse::<i64>().ok());
        let is_recent =
            |time: i64| self.clock.now().as_second().saturating_sub(time) <= TICKET_LIFETIME_SECONDS;
        if parameter("state") != Some(&self.derive("state", ticket)) || !issued.is_some_and(is_recent) {
            return Err(refused("This sign-in has expired, or did not begin in this tab."));
        }
        // RFC 9207.
        let names_itself = self.metadata().await?.authorization_response_iss_parameter_supported;
        if parameter("iss").map_or(names_itself, |issuer| issuer != self.settings.issuer_url) {
            return Err(refused("The response is not from this dashboard's identity provider."));
        }
        if let Some(code) = parameter("error") {
            return Err(refused(describe_error(code, parameter("error_description").unwrap_or_default())));
        }
        let code = parameter("code").ok_or_else(|| refused("The identity provider has sent no code."))?;
        let busy = |_| Error::new(429, "TooManyRequests", "Too many sign-ins are in progress.");
        let _permit = self.exchanges.try_acquire().map_err(busy)?;
        let verifier = self.derive("verifier", ticket);
        let grant = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &self.redirect_uri),
            ("code_verifier", &verifier),
        ];
        let tokens = self.request_tokens(&grant).await?;
        if tokens.id.nonce != Some(self.derive("nonce", ticket)) {
            return Err(refused("The identity provider's ID token is for another sign-in."));
        }
        Ok(tokens)
    }
}

fn challenge(verifier: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.as_bytes()))
}

/// The parameters in which providers differ.
fn scope_and_prompt(
    settings: &OidcSettings,
    metadata: &Metadata,
    ask_again: bool,
) -> Vec<(&'static str, String)> {
    let mut scopes = vec!["openid"];
    if settings.scopes.is_empty() {
        scopes.extend(USUAL_SCOPES.into_iter().filter(|scope| match &metadata.scopes_supported {
            Some(supported) => supported.iter().any(|name| name == scope),
            None => ["email", "profile"].contains(scope),
        }));
        // Keycloak issues refresh tokens anyway. With this scope they would outlive its own session by weeks.
        if metadata.authorization_endpoint.ends_with("/protocol/openid-connect/auth") {
            scopes.retain(|scope| *scope != "offline_access");
        }
    } else {
        let given = settings.scopes.iter().flat_map(|scopes| scopes.split_whitespace());
        scopes.extend(given.filter(|scope| *scope != "openid"));
    }
    let is_google = settings.issuer_url == GOOGLE;
    let mut prompts = Vec::new();
    if ask_again {
        prompts.push(if is_google { "select_account" } else { "login" });
    }
    // OpenID Connect Core, 11, requires consent for a refresh token. Entra issues one without, and would ask for an
    // administrator's approval at every sign-in.
    if is_google || (scopes.contains(&"offline_access") && metadata.cloud_instance_name.is_none()) {
        prompts.push("consent");
    }
    let access_type = if is_google { "offline" } else { "" };
    let all =
        [("scope", scopes.join(" ")), ("prompt", prompts.join(" ")), ("access_type", access_type.into())];
    all.into_iter().filter(|(_, value)| !value.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_challenge_is_that_of_rfc_7636() {
        let verifier = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
        assert_eq!(challenge(verifier), "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM");
    }

    #[test]
    fn each_provider_is_asked_in_its_way() {
        let dex = json!({ "scopes_supported": ["openid", "email", "groups", "profile", "offline_access"] });
        let google = json!({ "scopes_supported": ["openid", "email", "profile"] });
        let entra = json!({
            "scopes_supported": ["openid", "profile", "email", "offline_access"],
            "cloud_instance_name": "microsoftonline.com",
        });
        let keycloak = json!({
            "scopes_supported": ["openid", "offline_access", "email", "profile", "roles"],
            "authorization_endpoint": "https://id.example.com/realms/main/protocol/openid-connect/auth",
        });
        for (issuer, metadata, scopes, ask_again, expected) in [
            ("", &dex, "", false, "openid email profile groups offline_access; consent"),
            ("", &dex, "roles,openid email", true, "openid roles email; login"),
            (GOOGLE, &google, "", true, "openid email profile; select_account consent; offline"),
            ("", &keycloak, "", false, "openid email profile"),
            ("", &entra, "", false, "openid email profile offline_access"),
            ("", &json!({}), "", false, "openid email profile"),
        ] {
            let settings = OidcSettings {
                issuer_url: issuer.into(),
                client_id: String::new(),
                client_secret: None,
                certificate_authority: None,
                scopes: scopes.split_terminator(',').map(str::to_owned).collect(),
            };
            let metadata = serde_json::from_value(metadata.clone()).unwrap();
            let values = scope_and_prompt(&settings, &metadata, ask_again).into_iter().map(|pair| pair.1);
            assert_eq!(values.collect::<Vec<_>>().join("; "), expected);
        }
    }
}
