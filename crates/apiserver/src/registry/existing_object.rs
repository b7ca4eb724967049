//! Loads the existing object for a write, and adds the defaults that it predates. Upstream applies defaults
//! on every read. Here reads return what is stored, except for other storage versions, and only writes add
//! missing defaults.
//!
//! **Invariant:** an object in the write cache has its defaults, so a write can skip this step for it. Only
//! this module may mark an object so ([`DefaultedObject`]), and the server's own writes start here too
//! ([`Scope::amend`]).

use std::sync::Arc;

use apimachinery::status::Status;
use etcd::KeyValue;
use tree::Value;

use super::{generic::Change, hooks};
use crate::options::WriteOptions;
use crate::state::scope::Scope;
use crate::storage::{self, WriteCache, write_cache::DefaultedObject};
use crate::{conversion, crd};

/// A stored object, in the resource's version.
pub(super) struct ExistingObject {
    /// With defaults. The write is compared with this, so added defaults are not a change, do not bump the
    /// generation, and get no owner.
    pub(super) object: Value,
    /// Exactly as decoded. The encoder may reuse stored bytes only by comparing with this, or the defaults
    /// would not be stored.
    pub(super) stored: Value,
}

impl Scope<'_> {
    pub(super) async fn old(&self, kv: &Arc<KeyValue>) -> Result<ExistingObject, Status> {
        let kv = self.server.in_version(self.resource, kv.clone()).await?;
        let (stored, written_lately) = self.server.storage.recall(self.resource, &kv)?;
        // A cached object got its defaults when it was written, and a custom object when it was decoded.
        let has_defaults = written_lately || crd::of(self.resource).is_some();
        let object = if has_defaults { stored.clone() } else { self.with_defaults(&stored) };
        Ok(ExistingObject { object, stored })
    }

    fn with_defaults(&self, stored: &Value) -> Value {
        let (resource, mut object) = (self.resource, stored.clone());
        conversion::agree(&resource.group, &resource.kind, &mut object);
        crate::strategy::apply_defaults(resource, &self.server.gates, &mut object);
        (hooks(resource).fill_old)(self.server, &mut object);
        object
    }

    /// Caches a written object for the next write. Requests arrive with their defaults, so a plugin or
    /// strategy that changes the object must add any defaults that follow. Verifying that takes another pass,
    /// so only debug builds do.
    pub(super) fn note_written(
        &self,
        kv: &KeyValue,
        object: Value,
        replaced: Option<&Arc<KeyValue>>,
        found: WriteCache,
    ) {
        if cfg!(debug_assertions) && storage::uses_write_cache(self.resource) {
            assert_eq!(self.with_defaults(&object), object, "a written object lacks a default");
        }
        self.server.storage.note_written(
            self.resource,
            kv,
            DefaultedObject::new_unchecked(object),
            replaced,
            found,
        );
    }

    /// One attempt of [`Scope::put`] on the revision `kv`. Returns the revision that has the change, or
    /// `None` on a conflict.
    pub(crate) async fn amend(
        &self,
        kv: &Arc<KeyValue>,
        dry_run: bool,
        change: Change<'_>,
    ) -> Result<Option<i64>, Status> {
        let ExistingObject { object: old, stored } = self.old(kv).await?;
        let mut new = change(Some(&old))?;
        // Upstream writes a status through its loopback client, but a binding bypasses managed fields.
        if self.subresource == "status" {
            let own = Scope { user_agent: "kube-apiserver", ..*self };
            own.manage_fields(Some(&old), &mut new, &WriteOptions::default());
        }
        if dry_run {
            return Ok(Some(kv.mod_revision));
        }
        let value = self.server.encode(self.resource, &mut new, Some((kv, &stored))).await?;
        if value == kv.value {
            return Ok(Some(kv.mod_revision));
        }
        // Without a subresource, this is an eviction's condition. Any stored object must be deletable, so the
        // check is skipped.
        if !self.subresource.is_empty() {
            storage::check_readable(self.resource, &new, value.len())?;
        }
        let key = storage::key(self.resource, self.namespace, self.name)?;
        let Ok(written) = self.server.storage.put(self.resource, key, value, kv.mod_revision).await? else {
            return Ok(None);
        };
        self.note_written(&written, new, Some(kv), WriteCache::default());
        Ok(Some(written.mod_revision))
    }
}
