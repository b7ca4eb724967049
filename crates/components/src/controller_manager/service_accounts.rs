//! Clients that authenticate as service accounts, with tokens from TokenRequests that are renewed
//! automatically. This implements `--use-service-account-credentials`.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use api::authentication::v1::{TokenRequest, TokenRequestSpec};
use api::core::v1::ServiceAccount;
use api::meta::v1::ObjectMeta;
use bytes::Bytes;
use client::{Access, Body, Client, HttpTransport, Transport, TransportError};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, StatusCode, header};
use process::world::World;
use tokio::sync::Mutex;
use tokio::time::Instant;

const NAMESPACE: &str = "kube-system";
/// The requested token lifetime, as upstream.
const LIFETIME_SECONDS: i64 = 3600;
/// The minimum lifetime assumed for a token, whatever the clock skew.
const MIN_LIFETIME: Duration = Duration::from_secs(600);
/// The percentage of its lifetime after which a token is renewed.
const RENEW_AT_PERCENT: u32 = 80;

/// Creates clients for service accounts. They share one connection pool.
#[derive(Clone)]
pub struct ServiceAccounts {
    root: Client,
    plain: Arc<HttpTransport>,
    world: World,
}

impl ServiceAccounts {
    /// `root` must be allowed to create service accounts and their tokens. `access` locates the server; its
    /// credentials are not used.
    pub fn new(root: Client, access: Access, world: World) -> Result<ServiceAccounts> {
        let plain = HttpTransport::new(access.anonymous()).context("creating the API client")?;
        Ok(ServiceAccounts { root, plain: Arc::new(plain), world })
    }

    /// A client for the named account. The first token is requested at once, which creates the account if it
    /// is missing: other components may look for it even if this client stays idle.
    pub fn client(&self, account: &str, agent: &str) -> Client {
        let token = Token { of: self.clone(), account: account.to_owned(), current: Mutex::default() };
        let token = Arc::new(token);
        let first = token.clone();
        #[expect(clippy::disallowed_methods, reason = "one request, on which nothing depends")]
        tokio::spawn(
            async move {
                // The client's first request retries, and reports the error.
                if let Err(error) = first.bearer().await {
                    tracing::debug!(account = first.account, "{error}");
                }
            }
            .boxed(),
        );
        Client::new(Arc::new(WithToken { plain: self.plain.clone(), token }), agent)
    }

    /// A new token, and how long to use it.
    async fn token(&self, account: &str) -> client::Result<(String, Duration)> {
        let request = TokenRequest {
            spec: Some(TokenRequestSpec {
                expiration_seconds: Some(LIFETIME_SECONDS),
                ..TokenRequestSpec::default()
            }),
            ..TokenRequest::default()
        };
        let ask = || {
            self.root
                .create_subresource::<ServiceAccount, _, TokenRequest>(NAMESPACE, account, "token", &request)
        };
        let result = match ask().await {
            Err(error) if error.is_not_found() => {
                self.create(account).await?;
                ask().await?
            }
            result => result?,
        };
        let status = result.status.unwrap_or_default();
        let expires = status.expiration_timestamp.map(|at| at.0).unwrap_or_default();
        let left = expires.duration_since(self.world.clock.now());
        Ok((status.token.unwrap_or_default(), usable(Duration::try_from(left).unwrap_or_default())))
    }

    async fn create(&self, account: &str) -> client::Result<()> {
        let fresh = ServiceAccount {
            metadata: ObjectMeta {
                name: Some(account.to_owned()),
                namespace: Some(NAMESPACE.to_owned()),
                ..ObjectMeta::default()
            },
            ..ServiceAccount::default()
        };
        match self.root.create(&fresh).await {
            // Another instance was faster.
            Err(error) if error.is_already_exists() => Ok(()),
            made => made.map(|_| ()),
        }
    }
}

/// How long to use a token that expires after `left`.
fn usable(left: Duration) -> Duration {
    left.max(MIN_LIFETIME) * RENEW_AT_PERCENT / 100
}

/// One account's current token, and when to renew it.
struct Token {
    of: ServiceAccounts,
    account: String,
    current: Mutex<Option<(HeaderValue, Instant)>>,
}

impl Token {
    /// Concurrent callers share one TokenRequest.
    async fn bearer(&self) -> Result<HeaderValue, TransportError> {
        let mut current = self.current.lock().await;
        if let Some((bearer, until)) = &*current
            && Instant::now() < *until
        {
            return Ok(bearer.clone());
        }
        let fail = |source: client::BoxError| TransportError::Config {
            what: format!("requesting a token for service account {NAMESPACE}/{}", self.account),
            source,
        };
        let (token, used_for) = self.of.token(&self.account).await.map_err(|error| fail(error.into()))?;
        let mut bearer =
            HeaderValue::from_str(&format!("Bearer {token}")).map_err(|error| fail(error.into()))?;
        bearer.set_sensitive(true);
        *current = Some((bearer.clone(), Instant::now() + used_for));
        Ok(bearer)
    }

    /// Drops a token that the server has rejected, because its account was recreated or the signing key
    /// changed.
    async fn refused(&self, bearer: &HeaderValue) {
        let mut current = self.current.lock().await;
        if current.as_ref().is_some_and(|(now, _)| now == bearer) {
            *current = None;
        }
    }
}

struct WithToken {
    plain: Arc<HttpTransport>,
    token: Arc<Token>,
}

impl Transport for WithToken {
    fn send(
        &self,
        mut request: Request<Bytes>,
    ) -> BoxFuture<'static, Result<Response<Body>, TransportError>> {
        let (plain, token) = (self.plain.clone(), self.token.clone());
        Box::pin(async move {
            let bearer = token.bearer().await?;
            request.headers_mut().insert(header::AUTHORIZATION, bearer.clone());
            let response = plain.send(request).await?;
            if response.status() == StatusCode::UNAUTHORIZED {
                token.refused(&bearer).await;
            }
            Ok(response)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal() {
        for (left, expect) in [(3600, 2880), (86_400, 69_120), (60, 480), (0, 480)] {
            assert_eq!(usable(Duration::from_secs(left)), Duration::from_secs(expect), "{left}");
        }
    }
}
