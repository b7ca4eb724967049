//! Requests for objects that cannot be decrypted or decoded: the errors that name them, and their unsafe deletion
//! (KEP-3926).

use apimachinery::status::{Details, Status};

use super::Call;
use crate::authorization::Attributes;
use crate::options::{DeleteOptions, ListOptions};
use crate::registry::generic::Outcome;
use crate::storage::{self, corruption};
use crate::strategy;

const VERB: &str = "unsafe-delete-ignore-read-errors";

/// The error to send instead of a 500, if the request concerns corrupt objects.
pub(super) async fn error(call: &Call<'_>) -> Option<Status> {
    let (storage, resource) = (&call.server.storage, call.resource);
    if !call.server.gates.enabled(corruption::GATE) || resource.storage.is_none() {
        return None;
    }
    match &*call.info.verb {
        "list" | "deletecollection" => {
            let mut options = ListOptions::parse(call.query, false).ok()?;
            options.fields = strategy::resolve_fields(resource, options.fields).ok()?;
            options.select_name(&call.info.name).ok()?;
            corruption::list_error(
                resource,
                &storage.list(resource, call.namespace(), &options).await.ok()?.items,
            )
        }
        _ => corruption::object_error(
            resource,
            &*storage.get(resource, call.namespace(), &call.info.name).ok()??,
        ),
    }
}

/// Removes a corrupt object's key. Admission, finalizers and the kind's cleanup need the object, and are skipped.
pub(super) async fn delete(call: &Call<'_>, options: &DeleteOptions) -> Result<Outcome, Status> {
    if let Some(trail) = &call.trail {
        trail.annotate("apiserver.k8s.io/unsafe-delete-ignore-read-error", "");
    }
    authorize(call)?;
    let (storage, resource) = (&call.server.storage, call.resource);
    let key = storage::key(resource, call.namespace(), &call.info.name)?;
    let mut latest = storage.store().get(&key);
    loop {
        let kv = latest.ok_or_else(|| call.not_found())?;
        if corruption::cause(resource, &kv).is_none() {
            return Err(call.scope().conflict(format_args!(
                "StorageError: invalid object, Code: 4, Key: {}, ResourceVersion: 0, AdditionalErrorMsg: unsafe \
                 deletion is not allowed because the object is decodable from storage",
                String::from_utf8_lossy(&key)
            )));
        }
        if options.dry_run {
            break;
        }
        match storage.delete_with(resource, key.clone(), kv.mod_revision, Vec::new()).await? {
            Ok(_) => break,
            Err(newer) => latest = newer,
        }
    }
    let details =
        Details { name: call.info.name.to_string(), kind: resource.kind.to_string(), ..Details::default() };
    Ok(Outcome::Done(Box::new(Status::success(Some(details)).with_code(200))))
}

fn authorize(call: &Call<'_>) -> Result<(), Status> {
    let (group, plural, name) = (&*call.resource.group, &*call.resource.plural, &*call.info.name);
    let attributes = Attributes {
        is_resource: true,
        verb: VERB,
        group,
        version: &call.resource.version,
        resource: plural,
        namespace: call.namespace(),
        name,
        ..Attributes::default()
    };
    let decision = call.server.authorizer.decide(call.user, &attributes);
    if decision.is_allowed() {
        return Ok(());
    }
    let why = format!("not permitted to do {VERB:?}, reason: {}", decision.reason());
    Err(Status::forbidden(group, plural, name, why))
}
