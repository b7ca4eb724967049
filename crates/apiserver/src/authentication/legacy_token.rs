//! Legacy service account tokens (upstream `pkg/serviceaccount/legacy.go`). They are stored in a Secret of
//! type `kubernetes.io/service-account-token`, never expire, and usually have no audience. Deleting the
//! Secret revokes them.

use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::Deserialize;
use tree::Value;

use super::{
    Identity, Lookup, UserInfo, authenticated,
    remarks::{Remark, TokenUseCounts},
    same, service_account,
};

pub const ISSUER: &str = "kubernetes/serviceaccount";
/// The token of a Secret with this label is rejected.
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";
/// The day of the last use, `2026-11-21`.
pub const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
/// An annotation with the [`fingerprint`] of the token that a key rotation has replaced in the Secret. That token
/// stays valid for as long as its key does, so that its clients can change over.
pub const PREVIOUS_TOKEN: &str = "corten.dev/previous-token-sha256";

pub fn fingerprint(token: &str) -> String {
    hex::encode(super::hash(token))
}

#[derive(Deserialize)]
pub(super) struct Claims {
    #[serde(default, deserialize_with = "service_account::one_or_many")]
    aud: Vec<String>,
    #[serde(default)]
    sub: String,
    #[serde(default, rename = "kubernetes.io/serviceaccount/namespace")]
    namespace: String,
    #[serde(default, rename = "kubernetes.io/serviceaccount/secret.name")]
    secret: String,
    #[serde(default, rename = "kubernetes.io/serviceaccount/service-account.name")]
    account: String,
    #[serde(default, rename = "kubernetes.io/serviceaccount/service-account.uid")]
    uid: String,
}

/// Secrets whose tokens were used, by namespace and name, until the use is recorded on them.
#[derive(Default)]
pub struct UsedSecrets(Mutex<BTreeSet<(String, String)>>);

impl UsedSecrets {
    /// Returns the Secrets used since the last call.
    pub fn take(&self) -> BTreeSet<(String, String)> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Validates a legacy token whose signature is verified. `shared` returns its accepted audiences, or why
/// there are none. If `lookup` is given, the token's Secret and service account must exist in it.
pub(super) fn authenticate(
    token: &str,
    claims: Claims,
    shared: impl FnOnce(&[String]) -> Result<Vec<String>, String>,
    lookup: Option<&Lookup>,
    used: &UsedSecrets,
    uses: &TokenUseCounts,
) -> Result<Identity, String> {
    let audiences = shared(&claims.aud)?;
    for (claim, name) in [
        (&claims.sub, "sub"),
        (&claims.namespace, "namespace"),
        (&claims.secret, "secretName"),
        (&claims.account, "serviceAccountName"),
        (&claims.uid, "serviceAccountUID"),
    ] {
        if claim.is_empty() {
            return Err(format!("{name} claim is missing"));
        }
    }
    if claims.sub != service_account::user_name(&claims.namespace, &claims.account) {
        return Err("sub claim is invalid".into());
    }
    let mut remarks = Vec::from_iter(claims.aud.is_empty().then(|| Remark::Legacy(claims.sub.clone())));
    uses.count(&remarks);
    if let Some(lookup) = lookup {
        let Claims { namespace, secret: secret_name, account: name, .. } = &claims;
        let (secret, account) = objects(token, &claims, lookup)?;
        // Record the use even if the token is rejected below: the cleaner deletes an invalidated Secret only
        // if it is no longer tried.
        used.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert((namespace.clone(), secret_name.clone()));
        if secret["metadata"]["labels"][INVALID_SINCE].as_str().is_some_and(|since| !since.is_empty()) {
            uses.invalidated();
            return Err(format!(
                "the token in secret {namespace}/{secret_name} for service account {namespace}/{name} has been marked \
                 invalid. Use tokens from the TokenRequest API or manually created secret-based tokens, or remove the \
                 '{INVALID_SINCE}' label from the secret to temporarily allow use of this token"
            ));
        }
        let is_listed =
            account["secrets"].as_array().into_iter().flatten().any(|it| it["name"] == secret_name.as_str());
        let origin = [if is_listed { Remark::Generated } else { Remark::Manual }(secret_name.clone())];
        uses.count(&origin);
        remarks.extend(origin);
    }
    let mut user = UserInfo::new(claims.sub, &[]);
    user.uid = claims.uid;
    user.groups.extend(service_account::groups(&claims.namespace));
    Ok(Identity { user: authenticated(user), audiences, remarks })
}

/// The token's Secret and its service account, if they are still the same.
fn objects(token: &str, claims: &Claims, lookup: &Lookup) -> Result<(Value, Value), String> {
    let Claims { namespace, secret: secret_name, account: name, uid: claimed, .. } = claims;
    let deleted = |object: &Value| object["metadata"].get("deletionTimestamp").is_some_and(Value::is_string);
    let secret = lookup("secrets", namespace, secret_name)
        .filter(|secret| !deleted(secret))
        .ok_or("Token has been invalidated")?;
    let kept =
        secret["data"]["token"].as_str().and_then(|text| STANDARD.decode(text).ok()).unwrap_or_default();
    let previous = secret["metadata"]["annotations"][PREVIOUS_TOKEN].as_str();
    if !same(&kept, token.as_bytes()) && previous.is_none_or(|previous| previous != fingerprint(token)) {
        return Err("Token does not match server's copy".into());
    }
    let account = lookup("serviceaccounts", namespace, name)
        .ok_or_else(|| format!("serviceaccounts {name:?} not found"))?;
    if deleted(&account) {
        return Err(format!("ServiceAccount {namespace}/{name} has been deleted"));
    }
    let uid = account["metadata"]["uid"].as_str().unwrap_or_default();
    if uid != claimed {
        return Err(format!("ServiceAccount UID ({uid}) does not match claim ({claimed})"));
    }
    Ok((secret, account))
}

#[cfg(test)]
mod tests {
    use tree::json;

    use super::*;
    use crate::authentication::jwt;

    #[test]
    fn tokens_in_secrets() {
        let pem = include_str!("testdata/ec-sec1.pem");
        let key = jwt::SigningKey::from_pem(pem.as_bytes()).unwrap();
        let read = |token: &str| jwt::unverified_claims::<Claims>(token).unwrap();
        let claims = |sub: &str, uid: &str| {
            json!({"iss": ISSUER, "sub": sub, "kubernetes.io/serviceaccount/namespace": "ns",
                "kubernetes.io/serviceaccount/secret.name": "s",
                "kubernetes.io/serviceaccount/service-account.name": "sa",
                "kubernetes.io/serviceaccount/service-account.uid": uid})
        };
        let own = "system:serviceaccount:ns:sa";
        let good = key.sign(&claims(own, "u1")).unwrap();
        let account = json!({"metadata": {"uid": "u1"}});
        let secret = |token: &str| json!({"metadata": {}, "data": {"token": STANDARD.encode(token)}});
        let marked = json!({"metadata": {"labels": {INVALID_SINCE: "2026-01-01"}}, "data": {"token": STANDARD.encode(&good)}});
        let other = key.sign(&claims(own, "u2")).unwrap();
        let foreign = key.sign(&claims("system:serviceaccount:ns:other", "u1")).unwrap();
        let table = [
            ("good", &good, secret(&good), &account, "ok"),
            ("no secret", &good, Value::Null, &account, "Token has been invalidated"),
            ("another copy", &good, secret(&other), &account, "Token does not match server's copy"),
            ("no account", &good, secret(&good), &Value::Null, "serviceaccounts \"sa\" not found"),
            (
                "made anew",
                &other,
                secret(&other),
                &account,
                "ServiceAccount UID (u1) does not match claim (u2)",
            ),
            ("another's", &foreign, secret(&foreign), &account, "sub claim is invalid"),
            (
                "marked",
                &good,
                marked,
                &account,
                "the token in secret ns/s for service account ns/sa has been marked",
            ),
        ];
        for (case, token, secret, account, expect) in table {
            let account = account.clone();
            let lookup = move |resource: &str, _: &str, _: &str| {
                let found = if resource == "secrets" { &secret } else { &account };
                (!found.is_null()).then(|| found.clone())
            };
            let used = UsedSecrets::default();
            let got = authenticate(
                token,
                read(token),
                |_| Ok(Vec::new()),
                Some(&lookup),
                &used,
                &TokenUseCounts::default(),
            );
            assert_eq!(used.take().len(), usize::from(["good", "marked"].contains(&case)), "{case}");
            match got {
                Ok(found) => {
                    assert_eq!((case, expect), ("good", "ok"));
                    assert_eq!(found.user.name, own);
                }
                Err(why) => assert!(why.starts_with(expect), "{case}: {why}"),
            }
        }
        assert!(
            authenticate(
                &good,
                read(&good),
                |_| Ok(Vec::new()),
                None,
                &UsedSecrets::default(),
                &TokenUseCounts::default()
            )
            .is_ok()
        );
    }

    #[test]
    fn a_token_is_for_the_audiences_that_it_names() {
        let key = jwt::SigningKey::from_pem(include_bytes!("testdata/ec-sec1.pem")).unwrap();
        let verifier =
            service_account::Verifier::new(Vec::new(), vec!["api".into()], vec![key.public.clone()], false);
        let lookup = |_: &str, _: &str, _: &str| None::<Value>;
        let shared = |aud: Value, requested: Option<&[String]>| {
            let claims = json!({"iss": ISSUER, "aud": aud, "sub": "system:serviceaccount:ns:sa",
                "kubernetes.io/serviceaccount/namespace": "ns", "kubernetes.io/serviceaccount/secret.name": "s",
                "kubernetes.io/serviceaccount/service-account.name": "sa",
                "kubernetes.io/serviceaccount/service-account.uid": "u"});
            let token = key.sign(&claims).unwrap();
            let found = verifier.authenticate(&token, requested, &lookup, jiff::Timestamp::UNIX_EPOCH);
            found.ok().flatten().map(|found| found.authenticated.audiences.join(","))
        };
        let vault = ["vault".to_owned()];
        assert_eq!(shared(json!("vault"), None), None);
        assert_eq!(shared(json!("vault"), Some(&vault[..])).as_deref(), Some("vault"));
        assert_eq!(shared(json!(["vault", "api"]), None).as_deref(), Some("api"));
        assert_eq!(shared(json!([]), None).as_deref(), Some("api"));
        assert_eq!(shared(json!([]), Some(&vault[..])), None);
    }
}
