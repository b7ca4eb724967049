//! Delegated authentication and authorization for a component's endpoints, as in upstream's
//! `k8s.io/apiserver`: the API server decides, through TokenReview and SubjectAccessReview requests.

use std::sync::Arc;

use api::authentication::v1::UserInfo;
use api::authorization::v1::{NonResourceAttributes, SubjectAccessReviewSpec};
use apimachinery::wildcard;
use client::Client;
use futures::future::BoxFuture;
use http::{HeaderMap, Request, StatusCode};

use crate::reviews::{Lifetimes, Reviews};

/// Members of this group need no SubjectAccessReview.
const PRIVILEGED_GROUP: &str = "system:masters";

/// Authenticates a request by its non-empty, unverified certificate chain, and by its headers if it comes
/// from a front proxy. `Ok(None)` means that no user is identified, and `Err(UNAUTHORIZED)` that the
/// certificate is invalid.
pub type CertificateAuthenticator = Box<
    dyn Fn(Arc<[Vec<u8>]>, HeaderMap) -> BoxFuture<'static, Result<Option<UserInfo>, StatusCode>>
        + Send
        + Sync,
>;

/// The settings of a [`Guard`].
pub struct Config {
    /// The paths that skip authorization. A trailing `*` matches any suffix.
    pub always_allow_paths: Vec<String>,
    pub certificates: CertificateAuthenticator,
    /// The client for TokenReviews. Without it, tokens are ignored.
    pub authentication: Option<Client>,
    /// The client for SubjectAccessReviews. Without it, users outside `system:masters` get only the
    /// always-allowed paths.
    pub authorization: Option<Client>,
    pub lifetimes: Lifetimes,
}

/// Authenticates and authorizes the requests to a component's endpoints.
pub struct Guard {
    always_allow_paths: Vec<String>,
    certificates: CertificateAuthenticator,
    authentication: Option<Reviews>,
    authorization: Option<Reviews>,
}

impl Guard {
    pub fn new(config: Config) -> Guard {
        let reviews = |client| Reviews::new(client, config.lifetimes);
        Guard {
            always_allow_paths: config.always_allow_paths,
            certificates: config.certificates,
            authentication: config.authentication.map(reviews),
            authorization: config.authorization.map(reviews),
        }
    }

    /// Authenticates a request: by a front proxy's headers or a valid client certificate, else by a token.
    /// `None` means anonymous.
    async fn sender<B>(
        &self,
        request: &Request<B>,
        chain: &Arc<[Vec<u8>]>,
    ) -> Result<Option<UserInfo>, StatusCode> {
        let token = http_plumbing::server::bearer_token(request.headers()).zip(self.authentication.as_ref());
        if !chain.is_empty() {
            match (self.certificates)(chain.clone(), request.headers().clone()).await {
                Ok(None) => {}
                Err(StatusCode::UNAUTHORIZED) if token.is_some() => {}
                decided => return decided,
            }
        }
        let Some((token, reviews)) = token else { return Ok(None) };
        reviews.user_of(token).await.map_err(failed)?.ok_or(StatusCode::UNAUTHORIZED).map(Some)
    }

    /// Invalid credentials are rejected on every path. Credentials that cannot be checked, as when the API
    /// server is down, still get the always-allowed paths.
    pub async fn check<B>(&self, request: &Request<B>, chain: &Arc<[Vec<u8>]>) -> Result<(), StatusCode> {
        let sender = self.sender(request, chain).await;
        let is_wrong = sender.as_ref().is_err_and(|status| *status == StatusCode::UNAUTHORIZED);
        if !is_wrong && is_open(&self.always_allow_paths, request.uri().path()) {
            return Ok(());
        }
        let user = sender?.unwrap_or_else(|| UserInfo {
            username: Some("system:anonymous".to_owned()),
            groups: Some(vec!["system:unauthenticated".to_owned()]),
            ..UserInfo::default()
        });
        if user.groups.iter().flatten().any(|group| group == PRIVILEGED_GROUP) {
            return Ok(());
        }
        let reviews = self.authorization.as_ref().ok_or(StatusCode::FORBIDDEN)?;
        let question = SubjectAccessReviewSpec {
            user: user.username,
            groups: user.groups,
            uid: user.uid,
            extra: user.extra,
            non_resource_attributes: Some(NonResourceAttributes {
                path: Some(request.uri().path().to_owned()),
                verb: Some(request.method().as_str().to_lowercase()),
            }),
            ..SubjectAccessReviewSpec::default()
        };
        if reviews.allows(question).await.map_err(failed)? { Ok(()) } else { Err(StatusCode::FORBIDDEN) }
    }
}

/// Whether a path matches one of the always-allowed paths. The leading slash is optional in both.
fn is_open(open: &[String], path: &str) -> bool {
    let path = path.strip_prefix('/').unwrap_or(path);
    let covers = |entry: &String| wildcard::covers(entry.strip_prefix('/').unwrap_or(entry), path);
    open.iter().filter(|entry| !entry.is_empty()).any(covers)
}

fn failed(error: client::Error) -> StatusCode {
    tracing::warn!(error = %error.chain(), "delegated authentication or authorization failed");
    StatusCode::INTERNAL_SERVER_ERROR
}
