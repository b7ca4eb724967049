//! Gets a bearer token from the server that a challenge names.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use serde_json::value::RawValue;
use url::Url;

use super::auth::{self, Challenge, Login, secret_header};
use super::reply::{Reply, shown};
use super::session::{Redirects, Session, is_same_server};
use crate::json::{self, decode_fields};
use crate::{Credentials, Error, Result};

const MAX_RESPONSE_BYTES: u64 = 1 << 20;
/// What the token protocol assumes if a response has no `expires_in`.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(60);

pub struct Token {
    pub text: String,
    pub lifetime: Duration,
}

#[derive(Default)]
struct TokenResponse {
    token: String,
    access_token: String,
    expires_in: Box<RawValue>,
}

decode_fields!(TokenResponse { "token" => token, "access_token" => access_token, "expires_in" => expires_in });

impl Token {
    /// A server that responds to OAuth with only `token` has not read the form.
    fn parse(bytes: &[u8], is_oauth: bool) -> Option<Token> {
        let TokenResponse { token, access_token, expires_in } = json::parse(bytes).ok()?;
        let token = if is_oauth { String::new() } else { token };
        let seconds = expires_in.get().trim_matches('"').parse::<u32>().ok().filter(|seconds| *seconds > 0);
        Some(Token {
            text: [access_token, token].into_iter().find(|text| !text.is_empty())?,
            lifetime: seconds.map_or(DEFAULT_LIFETIME, |seconds| Duration::from_secs(seconds.into())),
        })
    }
}

struct TokenRequest {
    method: Method,
    url: Url,
    headers: HeaderMap,
    body: Bytes,
}

/// The requests to try, in order. A server may support only `GET` with a query, or only OAuth's `POST`.
fn requests(realm: &Url, challenge: &Challenge, own_scope: &str, login: &Login) -> Result<Vec<TokenRequest>> {
    let service = challenge.parameters.get("service").map(|service| ("service", service.as_str()));
    let mut scopes: Vec<&str> =
        challenge.parameters.get("scope").into_iter().flat_map(|all| all.split_whitespace()).collect();
    if !scopes.contains(&own_scope) {
        scopes.push(own_scope);
    }
    let get = |basic: Option<String>| -> Result<TokenRequest> {
        let (mut url, mut headers) = (realm.clone(), HeaderMap::new());
        url.query_pairs_mut().extend_pairs(service).extend_pairs(scopes.iter().map(|scope| ("scope", scope)));
        if let Some(basic) = basic {
            headers.insert(header::AUTHORIZATION, secret_header(&basic)?);
        }
        Ok(TokenRequest { method: Method::GET, url, headers, body: Bytes::new() })
    };
    let post = |grant: &[(&str, &str)]| {
        let mut form = url::form_urlencoded::Serializer::new(String::new());
        form.extend_pairs(grant).append_pair("client_id", "corten").extend_pairs(service);
        let kind = HeaderValue::from_static("application/x-www-form-urlencoded");
        TokenRequest {
            method: Method::POST,
            url: realm.clone(),
            headers: HeaderMap::from_iter([(header::CONTENT_TYPE, kind)]),
            body: form.append_pair("scope", &scopes.join(" ")).finish().into(),
        }
    };
    Ok(match login {
        Login::Credentials(Credentials::Password { username, password }) => vec![
            get(Some(auth::basic(username, password)))?,
            post(&[("grant_type", "password"), ("username", username), ("password", password)]),
        ],
        Login::Credentials(Credentials::IdentityToken(token)) => vec![
            post(&[("grant_type", "refresh_token"), ("refresh_token", token)]),
            get(Some(auth::basic("", token)))?,
        ],
        Login::Anonymous | Login::RegistryToken(_) => vec![get(None)?],
    })
}

impl Session {
    /// `challenger` is the URL that responded with the challenge.
    pub async fn fetch_token(&self, challenger: &Url, challenge: &Challenge, login: &Login) -> Result<Token> {
        let realm = challenge.parameters.get("realm").and_then(|realm| Url::parse(realm).ok());
        let realm = realm.filter(|realm| matches!(realm.scheme(), "http" | "https"));
        let realm = realm.ok_or_else(|| Error::Refused("the registry names no valid token server".into()))?;
        let no_token = || Error::Refused(format!("{} returned no token", shown(&realm)));
        let drops_tls = realm.scheme() == "http" && challenger.scheme() == "https";
        if *login != Login::Anonymous && drops_tls {
            return Err(Error::Refused(format!(
                "the token server {} would get the credentials without TLS",
                shown(&realm)
            )));
        }
        // As with containerd, the endpoint's headers go where its credentials go.
        let gets_headers = is_same_server(&self.endpoint.url, challenger) && !drops_tls;
        let mut configured = if gets_headers { self.endpoint.headers.clone() } else { HeaderMap::new() };
        configured.remove(header::HOST);
        let mut refusals = Vec::new();
        for mut request in requests(&realm, challenge, &self.scope, login)? {
            let own_headers = std::mem::replace(&mut request.headers, configured.clone());
            request.headers.extend(own_headers);
            let is_fallback_to_oauth = request.method == Method::POST && !refusals.is_empty();
            let reply = self.send_token_request(request).await?;
            let lacks_method =
                matches!(reply.response.status(), StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED);
            match self.check(reply).await {
                Ok(mut reply) => {
                    match Token::parse(&reply.bytes(MAX_RESPONSE_BYTES).await?, is_fallback_to_oauth) {
                        Some(token) => return Ok(token),
                        None => break,
                    }
                }
                Err(Error::NotFound(why) | Error::Refused(why)) => refusals.push((lacks_method, why)),
                Err(error) if refusals.iter().all(|(lacks_method, _)| *lacks_method) => return Err(error),
                Err(_) => {}
            }
        }
        let refusal = refusals.into_iter().min_by_key(|(lacks_method, _)| *lacks_method);
        Err(refusal.map_or_else(no_token, |(_, why)| Error::Refused(why)))
    }

    /// Follows redirects. The credentials, in the headers or the body, go only to the first server.
    async fn send_token_request(&self, request: TokenRequest) -> Result<Reply> {
        let TokenRequest { mut method, mut url, headers, mut body } = request;
        let (first, mut redirects) = (url.clone(), Redirects::new(&url));
        loop {
            let reply = match is_same_server(&first, &url) {
                true => self.exchange(&method, &url, headers.clone(), body.clone()).await?,
                false => self.exchange(&method, &url, HeaderMap::new(), Bytes::new()).await?,
            };
            let Some(next) = redirects.target(&reply)? else { return Ok(reply) };
            if reply.response.status().as_u16() <= 303 {
                (method, body) = (Method::GET, Bytes::new());
            }
            url = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_read_in_any_case() {
        for (text, expect) in [
            (r#"{"Token": "a", "Expires_In": 3}"#, Some(("a", 3))),
            (r#"{"ACCESS_TOKEN": "a", "token": "b", "expires_in": "300"}"#, Some(("a", 300))),
            (r#"{"token": "a", "access_token": null, "token": null, "expires_in": -1}"#, Some(("a", 60))),
            (r#"{"token": ""}"#, None),
        ] {
            let token = Token::parse(text.as_bytes(), false);
            assert_eq!(token.as_ref().map(|token| (token.text.as_str(), token.lifetime.as_secs())), expect);
        }
    }
}
