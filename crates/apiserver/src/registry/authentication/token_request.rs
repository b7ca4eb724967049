//! The `serviceaccounts/token` subresource (upstream's `registry/core/serviceaccount/storage/token.go`).

use apimachinery::{
    field::{self, Path},
    gvk,
    status::Status,
};
use jiff::SignedDuration;
use tree::{Value, json};

use crate::admission_attributes::Operation;
use crate::authentication::service_account::{BoundObject, LEAST_SECONDS, Ref, Request, WARN_ONLY_SECONDS};
use crate::meta;
use crate::options::WriteOptions;
use crate::state::scope::Scope;

const GROUP: &str = "authentication.k8s.io";
const KIND: &str = "TokenRequest";
const DEFAULT_SECONDS: i64 = 3600;
const MAX_SECONDS: i64 = 1 << 32;

/// Handles a TokenRequest for the service account that the scope names.
pub async fn token_request(
    scope: &Scope<'_>,
    mut object: Value,
    options: &WriteOptions,
) -> Result<Value, Status> {
    let server = scope.server;
    let Some(issuer) = &server.issuer else {
        return Err(Status::method_not_supported("", "serviceaccounts", "create"));
    };
    let api_version = format!("{GROUP}/v1");
    let ty = api::object_type(GROUP, "v1", KIND).ok_or_else(|| Status::internal("no such kind"))?;
    scope.with_writer_of(ty, &api_version, options, |writer| writer.update(None, &mut object));
    scope.admit(Operation::Create, &mut object, None, options.into()).await?;
    for (key, own, word) in [("name", scope.name, "name"), ("namespace", scope.namespace, "namespace")] {
        let given = meta::text(&object, key);
        if !given.is_empty() && given != own {
            let metadata = Path::new("metadata");
            let why = format!("must match the service account {word} if specified");
            let error = field::Error::invalid(&metadata.child(key), given, why);
            return Err(Status::invalid(GROUP, KIND, scope.name, &[error]));
        }
    }
    let account = read(scope, "serviceaccounts", scope.namespace, scope.name)?;
    let uid = meta::text(&account, "uid");
    let given = meta::text(&object, "uid");
    if !given.is_empty() && given != uid {
        let why = format!(
            "the UID in the token request ({given}) does not match the UID of the service account ({uid})"
        );
        return Err(Status::conflict(GROUP, KIND, scope.name, why));
    }
    let now = server.clock.now();
    meta::set(&mut object, "name", Some(scope.name.into()));
    meta::set(&mut object, "namespace", Some(scope.namespace.into()));
    meta::set(&mut object, "uid", Some(uid.into()));
    meta::set(&mut object, "creationTimestamp", Some(meta::time(now)));
    if !object["spec"].is_object() {
        object["spec"] = json!({});
    }
    let own_audiences = server.authenticator.audiences();
    let spec = &mut object["spec"];
    if spec["audiences"].as_array().is_none_or(|a| a.is_empty()) {
        spec["audiences"] = own_audiences.into();
    }
    if spec["expirationSeconds"].is_null() {
        spec["expirationSeconds"] = DEFAULT_SECONDS.into();
    }
    let requested = spec["expirationSeconds"].as_i64().unwrap_or(0);
    check_attestations(spec)?;
    check_seconds(requested)?;
    let seconds = issuer.longest_seconds.map_or(requested, |longest| requested.min(longest));
    if seconds < requested {
        scope
            .warnings
            .add(format!("requested expiration of {requested} seconds shortened to {seconds} seconds"));
        spec["expirationSeconds"] = seconds.into();
    }
    scope.check(Operation::Create, &object, None, options.into()).await?;

    let bound = bound(scope, &object["spec"]["boundObjectRef"])?;
    let audiences = super::audiences_of(&object);
    // Legacy clients never reload their token, so they get an extended one and only cause warnings. As
    // upstream, the maximum limits the requested lifetime, not the extension.
    let extended = issuer.extend
        && matches!(bound, BoundObject::Pod(..))
        && seconds == WARN_ONLY_SECONDS
        && audiences.iter().all(|a| own_audiences.contains(a));
    let jti = meta::uid(&*server.entropy);
    let token = issuer
        .issue(Request {
            namespace: scope.namespace,
            service_account: Ref::to(&account),
            bound,
            audiences,
            seconds: if extended { issuer.extended_seconds() } else { seconds },
            warn_after: extended.then_some(seconds),
            now,
            jti: jti.clone(),
        })
        .await
        .map_err(|e| Status::internal(format_args!("failed to generate token: {e}")))?;
    // Audit events of requests with this token carry the same ID, which links them to this event (KEP-4193).
    if let Some(trail) = scope.trail {
        trail.annotate("authentication.kubernetes.io/issued-credential-id", format!("JTI={jti}"));
    }
    let expires = now.saturating_add(SignedDuration::from_secs(seconds)).unwrap_or(now);
    object["status"] = json!({"token": token, "expirationTimestamp": meta::time(expires)});
    object["kind"] = KIND.into();
    object["apiVersion"] = api_version.into();
    Ok(object)
}

/// Attestations are for tokens that are bound to a webhook configuration, which [`bound`] refuses.
fn check_attestations(spec: &Value) -> Result<(), Status> {
    if spec["attestations"].as_object().is_none_or(tree::Map::is_empty) || is_webhook(&spec["boundObjectRef"])
    {
        return Ok(());
    }
    let why = "attestations may only be specified with a webhook bound object reference";
    let error = field::Error::invalid(&Path::new("spec.attestations"), spec["attestations"].clone(), why);
    Err(Status::invalid(GROUP, KIND, "", &[error]))
}

fn is_webhook(reference: &Value) -> bool {
    reference["apiVersion"] == "admissionregistration.k8s.io/v1"
        && matches!(
            reference["kind"].as_str(),
            Some("ValidatingWebhookConfiguration" | "MutatingWebhookConfiguration")
        )
}

fn check_seconds(seconds: i64) -> Result<(), Status> {
    let why = match seconds {
        s if s < LEAST_SECONDS => "may not specify a duration less than 10 minutes",
        s if s > MAX_SECONDS => "may not specify a duration larger than 2^32 seconds",
        _ => return Ok(()),
    };
    let spec = Path::new("spec");
    let error = field::Error::invalid(&spec.child("expirationSeconds"), seconds, why);
    Err(Status::invalid(GROUP, KIND, "", &[error]))
}

fn read(scope: &Scope<'_>, plural: &str, namespace: &str, name: &str) -> Result<Value, Status> {
    let resource = api::resource("", "v1", plural).ok_or_else(|| Status::internal("no such resource"))?;
    let found = scope.server.storage.read(resource, namespace, name)?;
    found.ok_or_else(|| Status::not_found("", plural, name))
}

/// Resolves the object that the token is bound to. It must exist, and have the given UID.
fn bound(scope: &Scope<'_>, reference: &Value) -> Result<BoundObject, Status> {
    if reference.is_null() {
        return Ok(BoundObject::Nothing);
    }
    let text = |key: &str| reference[key].as_str().unwrap_or_default();
    let (api_version, kind, name) = (text("apiVersion"), text("kind"), text("name"));
    let (group, version) = gvk::split(api_version).unwrap_or(("", api_version));
    let (bound, uid) = match (group, kind) {
        ("", "Pod") => {
            let pod = read(scope, "pods", scope.namespace, name)?;
            if pod["spec"]["serviceAccountName"].as_str().unwrap_or_default() != scope.name {
                return Err(Status::bad_request(format!(
                    "cannot bind token for serviceaccount {:?} to pod running with different serviceaccount name.",
                    scope.name
                )));
            }
            let node = match pod["spec"]["nodeName"].as_str().unwrap_or_default() {
                "" => None,
                node => Some(match read(scope, "nodes", "", node) {
                    Ok(found) => Ref::to(&found),
                    // The node is gone or not registered yet, but its name is still useful.
                    Err(status) if status.is_not_found() => Ref { name: node.into(), uid: String::new() },
                    Err(status) => return Err(status),
                }),
            };
            let pod = Ref::to(&pod);
            (BoundObject::Pod(pod.clone(), node), pod.uid)
        }
        ("", "Node") => {
            let node = Ref::to(&read(scope, "nodes", "", name)?);
            (BoundObject::Node(node.clone()), node.uid)
        }
        ("", "Secret") => {
            let secret = Ref::to(&read(scope, "secrets", scope.namespace, name)?);
            (BoundObject::Secret(secret.clone()), secret.uid)
        }
        _ => {
            let why = if is_webhook(reference) {
                " (feature gate APIServerWebhookAuthenticationToken is disabled)"
            } else {
                ""
            };
            return Err(Status::bad_request(format!(
                "cannot bind token to object of type {group}/{version}, Kind={kind}{why}"
            )));
        }
    };
    let expected = text("uid");
    if !expected.is_empty() && expected != uid {
        let why = format!(
            "the UID in the bound object reference ({expected}) does not match the UID in record. The object might \
             have been deleted and then recreated"
        );
        return Err(Status::conflict(group, kind, name, why));
    }
    Ok(bound)
}
