//! Service account tokens: their claims and their validation (upstream `pkg/serviceaccount/claims.go`,
//! `jwt.go`).

use std::sync::Arc;

use arc_swap::ArcSwap;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Deserializer, Serialize, de::DeserializeOwned};
use tree::Value;

use super::{
    CREDENTIAL_ID, Identity, Lookup, TokenError, UserInfo, authenticated, jwt,
    key_set::KeySet,
    legacy_token,
    old_tokens::OldTokens,
    remarks::{Remark, TokenUseCounts},
    signer::Signer,
};

pub use super::token_issuer::Issuer;

/// A pod-bound token with exactly this requested lifetime is for a projected volume, whose client may never
/// reload it. It gets [`EXTENDED_SECONDS`], and later use is only reported.
pub const WARN_ONLY_SECONDS: i64 = 60 * 60 + 7;
/// The minimum lifetime that may be requested.
pub const LEAST_SECONDS: i64 = 600;
/// A year.
pub const EXTENDED_SECONDS: i64 = 365 * 24 * 60 * 60;
/// Allowed clock skew.
const LEEWAY: SignedDuration = SignedDuration::from_secs(60);
/// For this long after a token is issued, its objects may not have been replicated to this server yet.
const RECENT: SignedDuration = SignedDuration::from_mins(5);

/// Every claim of a token, with upstream's names.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Claims {
    #[serde(default, deserialize_with = "one_or_many", skip_serializing_if = "Vec::is_empty")]
    pub aud: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exp: Option<Seconds>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub iat: Option<Seconds>,
    #[serde(default)]
    pub iss: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub jti: String,
    #[serde(default, rename = "kubernetes.io")]
    pub kubernetes: Kubernetes,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nbf: Option<Seconds>,
    #[serde(default)]
    pub sub: String,
}

/// Unix time in seconds. Fractions, which other issuers write, are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(transparent)]
pub struct Seconds(pub i64);

impl<'de> Deserialize<'de> for Seconds {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        f64::deserialize(d).map(|seconds| Self(seconds as i64))
    }
}

impl Seconds {
    fn time(self) -> Timestamp {
        let bounded = self.0.clamp(Timestamp::MIN.as_second(), Timestamp::MAX.as_second());
        Timestamp::from_second(bounded).unwrap_or(Timestamp::MAX)
    }
}

/// The claims that Kubernetes adds to the standard ones.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Kubernetes {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Ref>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<Ref>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<Ref>,
    #[serde(default)]
    pub serviceaccount: Ref,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warnafter: Option<Seconds>,
}

/// An object reference by name and UID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ref {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub uid: String,
}

impl Ref {
    pub fn to(object: &Value) -> Self {
        let text = |key: &str| object["metadata"][key].as_str().unwrap_or_default().to_owned();
        Self { name: text("name"), uid: text("uid") }
    }
}

pub(super) fn one_or_many<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Audience {
        One(String),
        Many(Vec<String>),
    }
    Ok(match Audience::deserialize(d)? {
        Audience::One(one) => vec![one],
        Audience::Many(many) => many,
    })
}

/// The object that a token is bound to. Deleting it revokes the token.
#[derive(Clone, Debug, Default)]
pub enum BoundObject {
    #[default]
    Nothing,
    /// A pod and, where known, its node.
    Pod(Ref, Option<Ref>),
    Secret(Ref),
    Node(Ref),
}

/// The contents of a token to issue.
#[derive(Clone, Debug)]
pub struct Request<'a> {
    pub namespace: &'a str,
    pub service_account: Ref,
    pub bound: BoundObject,
    pub audiences: Vec<String>,
    /// The lifetime in seconds, and the age after which its use is reported.
    pub seconds: i64,
    pub warn_after: Option<i64>,
    pub now: Timestamp,
    /// A fresh uid.
    pub jti: String,
}

/// `system:serviceaccount:ns:name`.
pub fn user_name(namespace: &str, name: &str) -> String {
    format!("system:serviceaccount:{namespace}:{name}")
}

/// The groups of every service account of a namespace.
pub fn groups(namespace: &str) -> [String; 2] {
    ["system:serviceaccounts".into(), format!("system:serviceaccounts:{namespace}")]
}

/// A valid token and its expiry.
pub struct VerifiedToken {
    pub authenticated: Identity,
    pub expires: Timestamp,
}

/// Verifies tokens of known issuers with known keys.
pub struct Verifier {
    issuers: Vec<String>,
    audiences: Vec<String>,
    keys: Arc<ArcSwap<KeySet>>,
    /// The external signer, if the keys do not come from files.
    pub(super) signer: Option<Arc<Signer>>,
    /// `--service-account-lookup`: whether the objects of a legacy token must still exist. Those of a bound
    /// token always must.
    lookup: bool,
    /// Secrets whose tokens were used.
    pub legacy_used: legacy_token::UsedSecrets,
    pub old_tokens: OldTokens,
    pub(super) uses: TokenUseCounts,
}

impl Verifier {
    pub fn new(
        issuers: Vec<String>,
        audiences: Vec<String>,
        keys: Vec<jwt::VerifyingKey>,
        lookup: bool,
    ) -> Self {
        Self {
            issuers,
            audiences,
            keys: Arc::new(ArcSwap::from_pointee(KeySet::of_files(keys))),
            signer: None,
            lookup,
            legacy_used: legacy_token::UsedSecrets::default(),
            old_tokens: OldTokens::default(),
            uses: TokenUseCounts::default(),
        }
    }

    /// Creates a verifier with the keys of an external signer.
    pub fn of_signer(
        issuers: Vec<String>,
        audiences: Vec<String>,
        signer: Arc<Signer>,
        lookup: bool,
    ) -> Self {
        Self {
            keys: signer.keys(),
            signer: Some(signer),
            ..Self::new(issuers, audiences, Vec::new(), lookup)
        }
    }

    /// Replaces the verification keys.
    pub fn rotate(&self, keys: Vec<jwt::VerifyingKey>) {
        self.keys.store(Arc::new(KeySet::of_files(keys)));
    }

    pub fn audiences(&self) -> &[String] {
        &self.audiences
    }

    pub fn issuers(&self) -> &[String] {
        &self.issuers
    }

    pub fn keys(&self) -> Arc<KeySet> {
        self.keys.load_full()
    }

    /// `None` if the token does not claim to be from one of our issuers.
    pub fn authenticate(
        &self,
        token: &str,
        audiences: Option<&[String]>,
        lookup: &Lookup,
        now: Timestamp,
    ) -> Result<Option<VerifiedToken>, TokenError> {
        let mut verified = self.validate(token, audiences, lookup, now)?;
        if let Some(verified) = &mut verified
            && self.old_tokens.record(token, &verified.authenticated.user, now)
        {
            // The cache would hide its next uses.
            verified.expires = now;
        }
        Ok(verified)
    }

    fn validate(
        &self,
        token: &str,
        audiences: Option<&[String]>,
        lookup: &Lookup,
        now: Timestamp,
    ) -> Result<Option<VerifiedToken>, TokenError> {
        #[derive(Deserialize)]
        struct ClaimedAccount {
            #[serde(default)]
            iss: String,
        }
        let Some(claimed) = jwt::unverified_claims::<ClaimedAccount>(token) else { return Ok(None) };
        let requested = audiences.unwrap_or(&self.audiences);
        let shared = |named: &[String]| self.shared(named, requested);
        if claimed.iss == legacy_token::ISSUER {
            let (claims, lookup) = (self.verify(token)?, self.lookup.then_some(lookup));
            let authenticated =
                legacy_token::authenticate(token, claims, shared, lookup, &self.legacy_used, &self.uses)?;
            return Ok(Some(VerifiedToken { authenticated, expires: Timestamp::MAX }));
        }
        if !self.issuers.contains(&claimed.iss) {
            return Ok(None);
        }
        let claims: Claims = self.verify(token)?;
        if !self.issuers.contains(&claims.iss) {
            return Err(format!("token issuer {:?} is invalid", claims.iss).into());
        }
        let audiences = shared(&claims.aud)?;
        check_times(&claims, now)?;
        check_objects(&claims.kubernetes, lookup, now).map_err(|why| TokenError {
            may_be_early: claims.iat.is_some_and(|issued| now - RECENT < issued.time()),
            ..TokenError::from(why)
        })?;
        let expires = claims.exp.map_or(Timestamp::MAX, Seconds::time);
        let remarks = self.remarks(&claims, now);
        let authenticated = Identity { user: user(claims), audiences, remarks };
        Ok(Some(VerifiedToken { authenticated, expires }))
    }

    /// The claims of a token that one of the keys has signed.
    fn verify<T: DeserializeOwned>(&self, token: &str) -> Result<T, TokenError> {
        jwt::verify(token, &self.keys.load().verifying).map_err(|error| TokenError {
            lacks_key: self.signer.is_some() && matches!(error, jwt::Error::NoKey),
            ..TokenError::from(error.to_string())
        })
    }

    /// The token's audiences that are in `requested`. A token without audiences is for the API server.
    fn shared(&self, named: &[String], requested: &[String]) -> Result<Vec<String>, String> {
        let own = if named.is_empty() { self.audiences() } else { named };
        let shared: Vec<String> = own.iter().filter(|a| requested.contains(a)).cloned().collect();
        if shared.is_empty() && !self.audiences.is_empty() {
            return Err(format!("token audiences {own:?} is invalid for the target audiences {requested:?}"));
        }
        Ok(shared)
    }

    /// The remarks on a valid token. Also updates the metrics.
    fn remarks(&self, claims: &Claims, now: Timestamp) -> Vec<Remark> {
        let mut remarks = Vec::from_iter(claims.aud.is_empty().then(|| Remark::Legacy(claims.sub.clone())));
        match claims.kubernetes.warnafter.map(Seconds::time) {
            Some(after) if now > after => {
                let seconds = now.as_second() - after.as_second();
                remarks.push(Remark::Stale { subject: claims.sub.clone(), seconds });
            }
            Some(_) => self.uses.fresh(),
            None => {}
        }
        self.uses.count(&remarks);
        remarks
    }
}

fn check_times(claims: &Claims, now: Timestamp) -> Result<(), String> {
    if claims.nbf.is_some_and(|t| now + LEEWAY < t.time()) {
        return Err("service account token is not valid yet".into());
    }
    if claims.exp.is_some_and(|t| now - LEEWAY > t.time()) {
        return Err("service account token has expired".into());
    }
    if claims.iat.is_some_and(|t| now + LEEWAY < t.time()) {
        return Err("service account token is issued in the future".into());
    }
    Ok(())
}

/// The service account and the bound object must exist, have the same UIDs, and not be past their deletion
/// time by more than the leeway.
fn check_objects(k: &Kubernetes, lookup: &Lookup, now: Timestamp) -> Result<(), String> {
    let account = &k.serviceaccount;
    let Some(object) = lookup("serviceaccounts", &k.namespace, &account.name) else {
        return Err(format!("serviceaccounts {:?} not found", account.name));
    };
    let uid = object["metadata"]["uid"].as_str().unwrap_or_default();
    if uid != account.uid {
        return Err(format!("service account UID ({uid}) does not match claim ({})", account.uid));
    }
    if is_deleted(&object, now) {
        return Err(format!("service account {}/{} has been deleted", k.namespace, account.name));
    }
    // The node in a pod's token is informational, not a binding.
    let node = k.node.as_ref().filter(|_| k.pod.is_none());
    let ties = [
        ("secrets", "secret", "secret", k.namespace.as_str(), k.secret.as_ref()),
        ("pods", "pod", "Pod", &k.namespace, k.pod.as_ref()),
        ("nodes", "node", "Node", "", node),
    ];
    for (resource, word, title, namespace, tie) in ties {
        let Some(tie) = tie else { continue };
        let gone = || "service account token has been invalidated".to_owned();
        let object = lookup(resource, namespace, &tie.name).ok_or_else(gone)?;
        let uid = object["metadata"]["uid"].as_str().unwrap_or_default();
        if uid != tie.uid {
            return Err(format!(
                "{title} UID ({uid}) does not match service account {word} ref claim ({})",
                tie.uid
            ));
        }
        if is_deleted(&object, now) {
            return Err(gone());
        }
    }
    Ok(())
}

fn is_deleted(object: &Value, now: Timestamp) -> bool {
    let at = object["metadata"]["deletionTimestamp"].as_str().and_then(apimachinery::time::timestamp);
    at.is_some_and(|at| at < now - LEEWAY)
}

fn user(claims: Claims) -> Arc<UserInfo> {
    let k = claims.kubernetes;
    let mut user = UserInfo::new(user_name(&k.namespace, &k.serviceaccount.name), &[]);
    user.groups.extend(groups(&k.namespace));
    user.uid = k.serviceaccount.uid;
    let mut extra = |key: &str, value: String| {
        if !value.is_empty() {
            user.extra.insert(key.into(), vec![value]);
        }
    };
    if !claims.jti.is_empty() {
        extra(CREDENTIAL_ID, format!("JTI={}", claims.jti));
    }
    if let Some(pod) = k.pod {
        extra("authentication.kubernetes.io/pod-name", pod.name);
        extra("authentication.kubernetes.io/pod-uid", pod.uid);
    }
    if let Some(node) = k.node {
        extra("authentication.kubernetes.io/node-name", node.name);
        extra("authentication.kubernetes.io/node-uid", node.uid);
    }
    authenticated(user)
}
