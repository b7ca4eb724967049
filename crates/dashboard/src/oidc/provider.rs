//! Calls a provider's discovery and token endpoints.

use std::sync::Arc;
use std::time::Duration;

use apimachinery::clock::{Clock, Entropy};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use client::{Access, Client, HttpTransport, Secret};
use http::{Method, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use ring::hmac;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, timeout};
use url::{Position, Url, form_urlencoded};

use super::CALLBACK_PATH;
use super::id_token::IdToken;
use crate::forward::{USER_AGENT, escape};
use crate::public_url::{PublicUrl, parse_https};
use crate::response::{Error, Result};

const TIMEOUT: Duration = Duration::from_secs(30);
const METADATA_LIFETIME: Duration = Duration::from_secs(3600);
const MAX_RESPONSE: usize = 1 << 20;
/// Unauthenticated clients can start this many calls of the token endpoint at a time.
const MAX_EXCHANGES: usize = 32;
/// The reason of an error that the provider would repeat.
pub(super) const REFUSED: &str = "ProviderRefused";

pub struct OidcSettings {
    pub issuer_url: String,
    pub client_id: String,
    /// None for a public client. A file is read for each use.
    pub client_secret: Option<Secret>,
    /// None for the system's CAs.
    pub certificate_authority: Option<Secret>,
    /// Empty for those of the usual scopes that the provider offers.
    pub scopes: Vec<String>,
}

/// The provider's discovery document.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Metadata {
    issuer: String,
    pub authorization_endpoint: String,
    token_endpoint: String,
    pub scopes_supported: Option<Vec<String>>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
    pub authorization_response_iss_parameter_supported: bool,
    /// Only Microsoft Entra has this.
    pub cloud_instance_name: Option<String>,
}

struct Reply {
    status: StatusCode,
    date: Option<Timestamp>,
    /// Null unless it is JSON.
    body: Value,
}

pub struct Tokens {
    pub(super) id: IdToken,
    pub(super) refresh: Option<String>,
}

pub struct Provider {
    pub(super) settings: OidcSettings,
    pub(super) redirect_uri: String,
    pub(super) ticket_key: hmac::Key,
    pub(super) exchanges: Semaphore,
    pub(super) clock: Arc<dyn Clock>,
    issuer: Url,
    metadata: Mutex<Option<(Instant, Arc<Metadata>)>>,
}

pub(super) fn refused(message: impl ToString) -> Error {
    Error::new(400, REFUSED, message)
}

fn unavailable(message: impl ToString) -> Error {
    Error::new(502, "ProviderUnavailable", message)
}

/// An OAuth error, for the user to read.
pub(super) fn describe_error(code: &str, description: &str) -> String {
    let text = if description.is_empty() { code.to_owned() } else { format!("{description} ({code})") };
    format!("The identity provider has refused: {}", text.chars().take(1000).collect::<String>())
}

impl Provider {
    /// Does not contact the provider, which may start later than the dashboard.
    pub fn new(
        settings: OidcSettings,
        public_url: &PublicUrl,
        clock: Arc<dyn Clock>,
        entropy: &dyn Entropy,
    ) -> Result<Arc<Provider>, String> {
        let mut key = [0; 32];
        entropy.fill(&mut key);
        Ok(Arc::new(Provider {
            issuer: parse_https(&settings.issuer_url)?,
            settings,
            redirect_uri: format!("{public_url}{}", &CALLBACK_PATH[1..]),
            ticket_key: hmac::Key::new(hmac::HMAC_SHA256, &key),
            exchanges: Semaphore::new(MAX_EXCHANGES),
            clock,
            metadata: Mutex::default(),
        }))
    }

    /// The URL that the provider must allow for the client.
    pub fn redirect_uri(&self) -> &str {
        &self.redirect_uri
    }

    /// Says why no sign-in could begin at present.
    pub async fn check(&self) -> Result<(), String> {
        self.metadata().await.map(drop).map_err(|error| error.message)
    }

    pub(crate) fn host(&self) -> &str {
        self.issuer.host_str().unwrap_or_default()
    }

    pub(super) async fn metadata(&self) -> Result<Arc<Metadata>> {
        let fetch = async {
            let mut cached = self.metadata.lock().await;
            if let Some((_, metadata)) = cached.as_ref().filter(|(at, _)| at.elapsed() < METADATA_LIFETIME) {
                return Ok(metadata.clone());
            }
            let metadata = Arc::new(self.discover().await?);
            *cached = Some((Instant::now(), metadata.clone()));
            Ok(metadata)
        };
        timeout(TIMEOUT, fetch).await.unwrap_or_else(|_| Err(self.timed_out()))
    }

    fn timed_out(&self) -> Error {
        unavailable(format!("The identity provider at {} does not respond.", self.host()))
    }

    async fn discover(&self) -> Result<Metadata> {
        let issuer = &self.settings.issuer_url;
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let Reply { status, body, .. } = self.send(Method::GET, &url, None, String::new()).await?;
        let metadata = serde_json::from_value::<Metadata>(body).ok();
        match metadata.filter(|metadata| status.is_success() && !metadata.issuer.is_empty()) {
            Some(metadata) if metadata.issuer == *issuer => Ok(metadata),
            Some(Metadata { issuer: own, .. }) => Err(unavailable(format!(
                "The identity provider calls itself {own:?}, but --oidc-issuer-url is {issuer:?}. They must be equal."
            ))),
            None => Err(unavailable(format!(
                "{url} has responded with {status}, and without an OpenID configuration. Check --oidc-issuer-url."
            ))),
        }
    }

    /// Redeems a code or a refresh token. A client with a secret tries HTTP Basic first, and then the form: discovery
    /// says what the provider supports, but not which of these this client is registered for.
    pub(super) async fn request_tokens(&self, grant: &[(&str, &str)]) -> Result<Tokens> {
        let metadata = self.metadata().await?;
        let (id, secret) = (self.settings.client_id.as_str(), self.client_secret()?);
        let post = async |login: Option<String>, client: &[(&str, &str)]| {
            let form = form_urlencoded::Serializer::new(String::new())
                .extend_pairs(grant)
                .extend_pairs(client)
                .finish();
            let response =
                timeout(TIMEOUT, self.send(Method::POST, &metadata.token_endpoint, login, form)).await;
            response.unwrap_or_else(|_| Err(self.timed_out()))
        };
        let Some(secret) = secret else { return self.read_tokens(post(None, &[("client_id", id)]).await?) };
        let methods = metadata.token_endpoint_auth_methods_supported.as_ref();
        if methods.is_none_or(|methods| methods.iter().any(|method| method == "client_secret_basic")) {
            let login = STANDARD.encode(format!("{}:{}", escape(id), escape(&secret)));
            let response = post(Some(format!("Basic {login}")), &[]).await?;
            if response.status != StatusCode::UNAUTHORIZED && response.body["error"] != "invalid_client" {
                return self.read_tokens(response);
            }
        }
        self.read_tokens(post(None, &[("client_id", id), ("client_secret", &secret)]).await?)
    }

    fn client_secret(&self) -> Result<Option<String>> {
        let Some(secret) = &self.settings.client_secret else { return Ok(None) };
        let bytes =
            secret.read("the client secret").map_err(|error| unavailable(Error::from(error).message))?;
        let text = apimachinery::codec::text::decode(&bytes);
        Ok(Some(
            text.map_err(|error| unavailable(format!("reading the client secret: {error}")))?.trim().into(),
        ))
    }

    fn read_tokens(&self, Reply { status, date, body }: Reply) -> Result<Tokens> {
        let text = |field: &str| body[field].as_str().filter(|text| !text.is_empty());
        let is_temporary = status.is_server_error()
            || status == StatusCode::TOO_MANY_REQUESTS
            || matches!(text("error"), Some("server_error" | "temporarily_unavailable"));
        match (text("error"), text("id_token")) {
            (Some(code), _) if !is_temporary => {
                Err(refused(describe_error(code, text("error_description").unwrap_or_default())))
            }
            _ if !status.is_success() => Err(unavailable(format!(
                "The identity provider's token endpoint has responded with {status}."
            ))),
            (_, None) => Err(refused("The identity provider has sent no ID token.")),
            (_, Some(token)) => {
                let id = IdToken::read(token, &self.settings.issuer_url, &self.settings.client_id, date);
                let id = id.map_err(|why| refused(format!("The identity provider's ID token {why}.")))?;
                Ok(Tokens { id, refresh: text("refresh_token").map(str::to_owned) })
            }
        }
    }

    /// Redirects are not followed.
    async fn send(&self, method: Method, url: &str, login: Option<String>, form: String) -> Result<Reply> {
        let failed = |why: String| {
            unavailable(format!("The dashboard cannot use the identity provider's {url}: {why}"))
        };
        let target = parse_https(url).map_err(failed)?;
        let mut request = http::Request::builder()
            .method(method)
            .uri(&target[Position::BeforePath..])
            .header(header::ACCEPT, "application/json");
        if !form.is_empty() {
            request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        if let Some(login) = login {
            request = request.header(header::AUTHORIZATION, login);
        }
        let request = request.body(Bytes::from(form)).map_err(|error| failed(error.to_string()))?;
        let access = Access {
            server: target.origin().ascii_serialization(),
            certificate_authority: self.settings.certificate_authority.clone(),
            ..Access::default()
        };
        let transport = HttpTransport::new(access.or_proxy_of_environment());
        let transport = transport.map_err(|error| failed(Error::from(error).message))?;
        let client = Client::new(Arc::new(transport), USER_AGENT);
        let response = client.raw(request).await.map_err(|error| failed(Error::from(error).message))?;
        let status = response.status();
        let date = crate::request::header(response.headers(), header::DATE);
        let date = DateTimeParser::new().parse_timestamp(date).ok();
        let mut body = Limited::new(response.into_body(), MAX_RESPONSE);
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            bytes.extend(frame.map_err(|error| failed(error.to_string()))?.into_data().unwrap_or_default());
        }
        Ok(Reply { status, date, body: serde_json::from_slice(&bytes).unwrap_or_default() })
    }

    /// The message for a user whose tokens the API server does not accept.
    pub(crate) fn explain_rejection(&self, tokens: &Tokens) -> String {
        let OidcSettings { issuer_url, client_id, .. } = &self.settings;
        let unverified = match tokens.id.has_unverified_email {
            true => " Your email address is not verified, so it cannot be your user name.",
            false => "",
        };
        format!(
            "The identity provider has signed you in, but the cluster does not accept its token.{unverified} The API \
             server needs oidc-issuer-url={issuer_url} and oidc-client-id={client_id}, and must reach and trust the \
             provider. The token has the claims {}.",
            tokens.id.claim_names.join(", ")
        )
    }
}
