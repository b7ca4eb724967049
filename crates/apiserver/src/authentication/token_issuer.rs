//! Issuing of service account tokens: the issuer, the signing key and the lifetime limits.

use std::sync::Arc;

use apimachinery::time::format_duration;
use arc_swap::ArcSwap;

use super::{
    jwt,
    service_account::{BoundObject, Claims, EXTENDED_SECONDS, Kubernetes, Request, Seconds, user_name},
    signer::Signer,
};

/// Issues tokens.
pub struct Issuer {
    pub issuer: String,
    /// `--service-account-max-token-expiration`, in seconds. Longer lifetimes are capped.
    pub longest_seconds: Option<i64>,
    /// `--service-account-extend-token-expiration`: tokens of old clients last [`Issuer::extended_seconds`].
    pub extend: bool,
    key: Key,
}

enum Key {
    Own(ArcSwap<jwt::SigningKey>),
    Signer(Arc<Signer>),
}

impl Issuer {
    pub fn new(issuer: impl Into<String>, key: jwt::SigningKey) -> Self {
        Self {
            issuer: issuer.into(),
            longest_seconds: None,
            extend: true,
            key: Key::Own(ArcSwap::from_pointee(key)),
        }
    }

    /// Creates an issuer with an external signer. Without `longest_seconds`, the signer's limit applies.
    ///
    /// # Errors
    /// If the signer's limit is shorter than `longest_seconds`.
    pub fn of_signer(
        issuer: String,
        signer: Arc<Signer>,
        longest_seconds: Option<i64>,
    ) -> Result<Self, String> {
        let longest = longest_seconds.unwrap_or(signer.longest_seconds);
        if longest > signer.longest_seconds {
            let [given, limit] = [longest, signer.longest_seconds]
                .map(|seconds| format_duration(seconds.saturating_mul(1_000_000_000)));
            return Err(format!(
                "--service-account-max-token-expiration is {given}, but the signer's maximum is {limit}"
            ));
        }
        Ok(Self { issuer, longest_seconds: Some(longest), extend: true, key: Key::Signer(signer) })
    }

    /// Signs with another key from now on, unless there is an external signer.
    pub fn rotate(&self, key: Arc<jwt::SigningKey>) {
        if let Key::Own(own) = &self.key {
            own.store(key);
        }
    }

    /// The lifetime of an extended token.
    pub fn extended_seconds(&self) -> i64 {
        match &self.key {
            Key::Own(_) => EXTENDED_SECONDS,
            Key::Signer(signer) => EXTENDED_SECONDS.min(signer.longest_seconds),
        }
    }

    /// # Errors
    /// If signing fails.
    pub async fn issue(&self, request: Request<'_>) -> Result<String, String> {
        let claims = claims(&self.issuer, request);
        match &self.key {
            Key::Own(key) => key.load().sign(&claims).map_err(|e| e.to_string()),
            Key::Signer(signer) => signer.sign(claims).await,
        }
    }
}

fn claims(issuer: &str, r: Request<'_>) -> Claims {
    let now = r.now.as_second();
    let (pod, secret, node) = match r.bound {
        BoundObject::Nothing => (None, None, None),
        BoundObject::Pod(pod, node) => (Some(pod), None, node),
        BoundObject::Secret(secret) => (None, Some(secret), None),
        BoundObject::Node(node) => (None, None, Some(node)),
    };
    Claims {
        aud: r.audiences,
        exp: Some(Seconds(now.saturating_add(r.seconds))),
        iat: Some(Seconds(now)),
        iss: issuer.into(),
        jti: r.jti,
        nbf: Some(Seconds(now)),
        sub: user_name(r.namespace, &r.service_account.name),
        kubernetes: Kubernetes {
            namespace: r.namespace.into(),
            node,
            pod,
            secret,
            serviceaccount: r.service_account,
            warnafter: r.warn_after.map(|after| Seconds(now.saturating_add(after))),
        },
    }
}
