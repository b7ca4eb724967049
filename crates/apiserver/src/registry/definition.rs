//! Deletion of CRDs: the first DELETE marks the CRD as terminating, so that its objects are removed first
//! (upstream's `registry/customresourcedefinition/etcd.go`).

use apiextensions::status;
use jiff::Timestamp;
use tree::Value;

use super::deletion::Deletion;
use crate::meta;
use crate::options::DeleteOptions;

pub fn deletion(old: &Value, _: &DeleteOptions, now: Timestamp) -> Option<Deletion> {
    if meta::is_being_deleted(old) {
        return None;
    }
    let mut definition = old.clone();
    definition["status"] =
        status::terminating(&definition, &status::Deletion::Pending, &apimachinery::time::format(now));
    let mut finalizers: Vec<String> = meta::finalizers(old).into_iter().map(str::to_owned).collect();
    if !finalizers.iter().any(|held| held == FINALIZER) {
        finalizers.push(FINALIZER.to_owned());
    }
    meta::set_finalizers(&mut definition, finalizers);
    meta::set(&mut definition, "deletionTimestamp", Some(meta::time(now)));
    Some(Deletion::Mark(definition))
}

/// The finalizer that keeps a CRD until its objects are deleted.
pub const FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";
