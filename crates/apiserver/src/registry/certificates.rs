//! Rules for certificate requests. A CertificateSigningRequest records its requester, on which signers rely.
//! Only its signer may write the status of a PodCertificateRequest.

use std::collections::BTreeMap;

use apimachinery::{
    field::{Error, ErrorList, Path, quote},
    status::Status,
};
use ordered::CollectOrdered;
use tree::{Map, Value, json};

use crate::admission::certificates::for_signer;
use crate::allocator::Reservation;
use crate::request::UserInfo;
use crate::state::scope::Scope;

pub fn begin_write(
    scope: &Scope<'_>,
    request: &mut Value,
    old: Option<&Value>,
    _dry_run: bool,
) -> Result<Option<Reservation>, Status> {
    if old.is_none()
        && let Some(spec) = request["spec"].as_object_mut()
    {
        sign(spec, scope.user);
    }
    Ok(None)
}

/// Validates the status of a PodCertificateRequest, and authorizes its writer (KEP-4317).
pub fn validate_pod_request_status(scope: &Scope<'_>, new: &Value, old: Option<&Value>) -> ErrorList {
    let (Some(old), "status") = (old, scope.subresource) else { return ErrorList::new() };
    // `v1` does not show a key that was given as `pkixPublicKey`.
    let in_beta = api::resource("certificates.k8s.io", "v1beta1", "podcertificaterequests")
        .filter(|_| old["spec"]["stubPKCS10Request"].as_str().is_none_or(str::is_empty))
        .and_then(|beta| scope.server.storage.read(beta, scope.namespace, scope.name).ok()?);
    let mut whole = old.clone();
    if let Some(in_beta) = in_beta {
        whole["spec"] = in_beta["spec"].clone();
    }
    let mut errors = kinds::certificates::pod_request::status_update(new, &whole, scope.server.clock.now());
    let signer = old["spec"]["signerName"].as_str().unwrap_or_default();
    let may_sign =
        || for_signer("sign", signer, |a| scope.server.authorizer.decide(scope.user, a).is_allowed());
    if errors.is_empty() && new["status"] != old["status"] && !may_sign() {
        let why = format!(
            "User {} is not permitted to \"sign\" for signer {}",
            quote(&scope.user.name),
            quote(signer)
        );
        errors.push(Error::forbidden(&Path::new("spec.signerName"), why));
    }
    errors
}

/// Overwrites the identity that the client claims with the authenticated user.
fn sign(spec: &mut Map, user: &UserInfo) {
    for field in ["username", "uid", "groups", "extra"] {
        spec.remove(field);
    }
    for (field, text) in [("username", &user.name), ("uid", &user.uid)] {
        if !text.is_empty() {
            spec.insert(field.into(), text.as_str().into());
        }
    }
    if !user.groups.is_empty() {
        spec.insert("groups".into(), user.groups.clone().into());
    }
    if !user.extra.is_empty() {
        let extra: BTreeMap<&str, &Vec<String>> =
            user.extra.iter().map(|(k, v)| (k.as_str(), v)).collect_map();
        spec.insert("extra".into(), json!(extra));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_asks() {
        let mut spec = json!({"username": "system:admin", "groups": ["system:masters"], "request": "AA=="});
        let mut user = UserInfo::new("jane", &["system:authenticated"]);
        user.extra.insert("a/b".into(), vec!["c".into()]);
        let fields = spec.as_object_mut().expect("an object");
        sign(fields, &user);
        assert_eq!(
            spec,
            json!({"username": "jane", "groups": ["system:authenticated"], "extra": {"a/b": ["c"]}, "request": "AA=="})
        );
        let fields = spec.as_object_mut().expect("an object");
        sign(fields, &UserInfo::default());
        assert_eq!(spec, json!({"request": "AA=="}));
    }
}
