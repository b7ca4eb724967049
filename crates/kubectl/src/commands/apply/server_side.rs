//! Server-side apply, which also takes over an object that client-side apply has managed.

use apimachinery::status::reason;
use tree::{Value, json};

use super::client_side::MAX_RETRIES;
use super::{SERVER_SIDE_MANAGER, migration};
use crate::object::ValueExt as _;
use crate::query::Item;
use crate::rest::{Api, PatchType, WriteOptions};
use crate::{Error, Result, errln, error, last_applied};

const LAST_APPLIED_MANAGER: &str = "kubectl-last-applied";

const CONFLICT_ADVICE: &str = "\
Please review the fields above--they currently have other managers. Here
are the ways you can resolve this warning:
* If you intend to manage all of these fields, please re-run the apply
  command with the `--force-conflicts` flag.
* If you do not intend to manage all of the fields, please edit your
  manifest to remove references to the fields that should keep their
  current managers.
* You may co-own fields by updating your manifest to match the existing
  value; in this case, you'll become the manager if the other manager(s)
  stop managing the field (remove it from their configuration).
See https://kubernetes.io/docs/reference/using-api/server-side-apply/#conflicts";

pub fn apply(api: &Api, item: &Item, options: &WriteOptions) -> Result<Value> {
    let send = || item.patch(api, PatchType::Apply, &item.object, options);
    let mut live = send().map_err(explain)?;
    let unforced = WriteOptions { force: None, ..options.clone() };
    let mut take_over = || {
        keep_last_applied(api, item, &mut live, &unforced).map_err(|error| {
            (
                "failed to migrate kubectl.kubernetes.io/last-applied-configuration for Server-Side Apply",
                error,
            )
        })?;
        let has_migrated = migrate(api, item, &mut live, &unforced)
            .map_err(|error| ("server rejected managed fields migration to Server-Side Apply", error))?;
        // Applying again removes the fields that only the old configuration had.
        if has_migrated {
            live = send().map_err(|error| {
                ("failed to re-apply configuration after performing Server-Side Apply migration", error)
            })?;
        }
        Ok(())
    };
    if let Err((what, error)) = take_over() {
        errln!("Warning: {what}. This is non-fatal and will be retried next time you apply. Error: {error}");
    }
    Ok(live)
}

fn explain(error: Error) -> Error {
    match error.status() {
        Some(status) if status.code == 415 => {
            error!("Server-side apply not available on the server: ({error})")
        }
        _ if error.has_reason(reason::CONFLICT) => error!("{error}\n{CONFLICT_ADVICE}"),
        _ => error,
    }
}

/// Gives the annotation a manager of its own, so that it survives the migration and client-side apply still works.
fn keep_last_applied(api: &Api, item: &Item, live: &mut Value, options: &WriteOptions) -> Result<()> {
    let annotation = &live["metadata"]["annotations"][last_applied::ANNOTATION];
    if options.field_manager != SERVER_SIDE_MANAGER
        || annotation.is_null()
        || !migration::annotation_owners(live["metadata"]["managedFields"].items(), "Apply").is_empty()
    {
        return Ok(());
    }
    let mut claim = json!({"apiVersion": item.resource.api_version(), "kind": item.resource.kind, "metadata": {"name": item.name}});
    *claim.at(&["metadata", "annotations", last_applied::ANNOTATION]) = annotation.clone();
    let options = WriteOptions { field_manager: LAST_APPLIED_MANAGER.to_owned(), ..options.clone() };
    *live = item.patch(api, PatchType::Apply, &claim, &options)?;
    Ok(())
}

/// Returns whether any fields changed their manager.
fn migrate(api: &Api, item: &Item, live: &mut Value, options: &WriteOptions) -> Result<bool> {
    let old_managers = migration::annotation_owners(live["metadata"]["managedFields"].items(), "Update");
    let mut retries = 1..MAX_RETRIES;
    loop {
        let entries = live["metadata"]["managedFields"].items();
        let migrated = migration::migrate(entries, &old_managers, &options.field_manager)?;
        if migrated == entries {
            return Ok(false);
        }
        // Replacing the resource version, unlike testing it, makes a concurrent change a conflict.
        let patch = json!([
            {"op": "replace", "path": "/metadata/managedFields", "value": Value::from(migrated)},
            {"op": "replace", "path": "/metadata/resourceVersion", "value": live["metadata"]["resourceVersion"]},
        ]);
        match item.patch(api, PatchType::Json, &patch, options) {
            Err(error) if error.has_reason(reason::CONFLICT) && retries.next().is_some() => {
                *live = api.get(&item.resource, &item.namespace, &item.name)?;
            }
            patched => {
                *live = patched?;
                return Ok(true);
            }
        }
    }
}
