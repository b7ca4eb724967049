//! The delete path: graceful, held by finalizers, or immediate (upstream's `Delete` in
//! `registry/generic/registry/store.go` and `BeforeDelete` in `registry/rest/delete.go`).

use apimachinery::status::{Details, Status};
use tree::Value;

use super::{existing_object::ExistingObject, generic::Outcome, hooks};
use crate::admission_attributes::{Operation, Options};
use crate::options::DeleteOptions;
use crate::state::scope::Scope;
use crate::{meta, storage, strategy};

/// How many objects of a collection are deleted concurrently, so that they share one disk sync.
pub const MAX_CONCURRENT_DELETIONS: usize = 64;

/// The plan for a deletion.
pub enum Deletion {
    /// The object is already terminating.
    Nothing,
    /// Remove the object.
    Remove,
    /// Store this state; a kubelet or controller finishes the deletion.
    Mark(Value),
    /// Store this state, so that watchers see it, and remove the object right after.
    MarkAndRemove(Value),
}

impl Scope<'_> {
    /// Deletes an object: gracefully if its kind supports that, immediately if nothing holds it. The boolean
    /// tells whether it was removed.
    pub async fn delete(&self, options: &DeleteOptions) -> Result<(Outcome, bool), Status> {
        self.delete_if(options, true).await
    }

    /// Deletes without admission, for a request that was admitted as an eviction or as the deletion of a CRD.
    pub async fn delete_without_admission(&self, options: &DeleteOptions) -> Result<(Outcome, bool), Status> {
        self.delete_if(options, false).await
    }

    async fn delete_if(&self, options: &DeleteOptions, asks: bool) -> Result<(Outcome, bool), Status> {
        let key = storage::key(self.resource, self.namespace, self.name)?;
        let hooks = hooks(self.resource);
        let (requested_grace, mut options) = (options.grace_period_seconds, options.clone());
        // The object that this request marked, if another write came before its removal.
        let mut ours: Option<Value> = None;
        for _ in 0..self.races() {
            let Some(kv) = self.server.storage.store().get(&key) else {
                return ours.map(|last| (self.after(last, true), true)).ok_or_else(|| self.not_found());
            };
            let ExistingObject { object: old, stored } = self.old(&kv).await?;
            // A new object has taken the name, and must not be deleted.
            if let Some(last) = ours.take_if(|last| meta::text(last, "uid") != meta::text(&old, "uid")) {
                return Ok((self.after(last, true), true));
            }
            let (uid, version) = (options.uid.as_deref(), options.resource_version.as_deref());
            let group = &self.resource.group;
            match hooks.deletion {
                Some(_) => meta::early_preconditions(&old, group, &self.resource.plural, uid, version)?,
                None => meta::preconditions(&old, group, &self.resource.kind, uid, version)?,
            }
            // Recompute the grace period on each attempt: an unscheduled pod may have been bound meanwhile.
            options.grace_period_seconds = requested_grace;
            // Admission sees the effective grace period, and is skipped if the object is already terminating.
            let plan = self.plan_deletion(&old, &mut options, hooks);
            if asks && !matches!(plan, Deletion::Nothing) {
                self.check_deletion(&old, (&options).into()).await?;
            }
            self.check_lost_renewals(&kv, &old, None)?;
            let is_ours = ours.is_some() || matches!(plan, Deletion::MarkAndRemove(_));
            let marked = match plan {
                Deletion::Nothing => return Ok((self.after(old, false), false)),
                Deletion::Remove => None,
                Deletion::Mark(object) => Some((object, false)),
                Deletion::MarkAndRemove(object) => Some((object, true)),
            };
            let (mut last, mut revision, mut kv_now) = (old, kv.mod_revision, None);
            if let Some((mut object, remove)) = marked {
                // Skip the write if nothing changes. Otherwise a controller that deletes the object on each
                // event would loop forever.
                if !options.dry_run && object != last {
                    let value = self.server.encode(self.resource, &mut object, Some((&kv, &stored))).await?;
                    match self.server.storage.put(self.resource, key.clone(), value, revision).await? {
                        Ok(written) => {
                            self.note_written(&written, object.clone(), Some(&kv), Default::default());
                            revision = written.mod_revision;
                            kv_now = Some(written);
                        }
                        Err(_) => continue,
                    }
                }
                last = object;
                meta::set(&mut last, "resourceVersion", Some(revision.to_string().into()));
                if !remove {
                    let outcome = match kv_now {
                        Some(kv) => self.stored(kv).await?,
                        None => Outcome::Object(last),
                    };
                    return Ok((outcome, false));
                }
                // The client's precondition refers to the revision before our own write.
                options.resource_version = None;
            }
            if options.dry_run {
                return Ok((self.after(last, true), true));
            }
            let beside = (hooks.extra_delete_keys)(self.server, &last);
            match self.server.storage.delete_with(self.resource, key.clone(), revision, beside).await? {
                Ok(deleted_at) => {
                    self.gone(hooks, &last);
                    meta::set(&mut last, "resourceVersion", Some(deleted_at.to_string().into()));
                    return Ok((self.after(last, true), true));
                }
                // Our first write caused another client to remove it.
                Err(None) if is_ours => return Ok((self.after(last, true), true)),
                Err(None) => return Err(self.not_found()),
                Err(Some(_)) => ours = is_ours.then_some(last),
            }
        }
        Err(self.conflict("the object is being modified too often; please try again"))
    }

    /// Runs the kind's hook after an object is removed.
    pub(super) fn gone(&self, hooks: &super::Hooks, last: &Value) {
        if let Some(after_delete) = hooks.after_delete {
            after_delete(self.server, last);
        }
    }

    /// Runs mutating and validating admission, with the old object and no new one.
    async fn check_deletion(&self, old: &Value, options: Options<'_>) -> Result<(), Status> {
        // A deletecollection request has no name, which is how policies recognize it.
        let requested = Scope { name: if self.verb == "deletecollection" { "" } else { self.name }, ..*self };
        requested.admit(Operation::Delete, &mut Value::Null, Some(old), options).await?;
        requested.check(Operation::Delete, &Value::Null, Some(old), options).await.map(drop)
    }

    fn plan_deletion(&self, old: &Value, options: &mut DeleteOptions, hooks: &super::Hooks) -> Deletion {
        let now = self.server.clock.now();
        if let Some(plan) = hooks.deletion.and_then(|plan| plan(old, options, now)) {
            return plan;
        }
        let mut object = old.clone();
        let graceful = meta::before_delete(&mut object, options, now, hooks.grace);
        if graceful == meta::GracefulDeletion::Pending {
            return Deletion::Nothing;
        }
        let policy = strategy::garbage_collection(self.resource);
        if let Some(finalizers) = meta::deletion_finalizers(&object, options, policy) {
            meta::set_finalizers(&mut object, finalizers);
        }
        let held = !meta::finalizers(&object).is_empty();
        match graceful {
            meta::GracefulDeletion::No if held => {
                meta::mark_as_deleting(&mut object, now);
                Deletion::Mark(object)
            }
            meta::GracefulDeletion::No => Deletion::Remove,
            _ if held || options.grace_period_seconds.unwrap_or(0) > 0 => Deletion::Mark(object),
            _ => Deletion::MarkAndRemove(object),
        }
    }

    /// The response to a deletion: the object if it still exists or its kind returns deleted objects,
    /// otherwise a Status.
    fn after(&self, last: Value, gone: bool) -> Outcome {
        if !gone || strategy::returns_deleted(self.resource) {
            return Outcome::Object(last);
        }
        Outcome::Done(Box::new(Status::success(Some(Details {
            name: meta::name(&last).to_owned(),
            group: self.resource.group.to_string(),
            kind: self.resource.plural.to_string(),
            uid: meta::text(&last, "uid").to_owned(),
            ..Details::default()
        }))))
    }
}
