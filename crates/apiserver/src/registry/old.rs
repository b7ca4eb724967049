//! The object that a write begins with. An older server may have stored it without the defaults of today. Upstream fills those in
//! whenever it reads; here reads show what is stored, and only a write looks for what is missing.
//!
//! It need not look at what was written lately. So only this module can say that of an object ([`Defaulted`]), and what the server
//! changes on its own account begins here too ([`Scope::amend`]).

use std::sync::Arc;

use apimachinery::status::Status;
use etcd::KeyValue;
use tree::Value;

use super::{
    conversion,
    generic::{Change, Scope},
    hooks,
};
use crate::{
    custom,
    handlers::options::WriteOptions,
    storage::{self, Known},
};

/// A stored object, in the resource's version.
pub(super) struct Old {
    /// With its defaults. The write is held against this, so they are no change, make no generation and get no owner.
    pub(super) object: Value,
    /// What its bytes say. Only by this may the encoder copy from them, or the defaults would not be stored.
    pub(super) stored: Value,
}

/// An object that was just written, and to which [`Scope::old`] would add nothing.
pub(crate) struct Defaulted(Value);

impl Defaulted {
    pub(crate) fn into_value(self) -> Value {
        self.0
    }
}

impl Scope<'_> {
    pub(super) async fn old(&self, kv: &Arc<KeyValue>) -> Result<Old, Status> {
        let kv = self.server.in_version(self.resource, kv.clone()).await?;
        let (stored, written_lately) = self.server.storage.recall(self.resource, &kv)?;
        // The one has got its defaults when it was written, a custom object when it was decoded.
        let has_defaults = written_lately || custom::of(self.resource).is_some();
        let object = if has_defaults { stored.clone() } else { self.with_defaults(&stored) };
        Ok(Old { object, stored })
    }

    fn with_defaults(&self, stored: &Value) -> Value {
        let (resource, mut object) = (self.resource, stored.clone());
        conversion::agree(&resource.group, &resource.kind, &mut object);
        kinds::defaults::apply(resource.object, &mut object);
        (hooks(resource).fill_old)(self.server, &mut object);
        object
    }

    /// Keeps what was just written for the next write. Requests come with their defaults; whoever changes an object after
    /// that, as a plugin or a strategy, has to add those that follow. To look would cost a second walk, so only tests do.
    pub(super) fn note_written(
        &self,
        kv: &KeyValue,
        object: Value,
        replaced: Option<&Arc<KeyValue>>,
        found: Known,
    ) {
        if cfg!(debug_assertions) && storage::keeps_written(self.resource) {
            assert_eq!(self.with_defaults(&object), object, "what was written lacks a default");
        }
        self.server.storage.note_written(self.resource, kv, Defaulted(object), replaced, found);
    }

    /// One attempt of [`Scope::put`], on the version `kv`. The revision that has the change; `None` when the race was lost.
    pub(super) async fn amend(
        &self,
        kv: &Arc<KeyValue>,
        dry_run: bool,
        change: Change<'_>,
    ) -> Result<Option<i64>, Status> {
        let Old { object: old, stored } = self.old(kv).await?;
        let mut new = change(Some(&old))?;
        // Upstream writes a status through its own client, and a binding past all that.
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
        // Without a subresource it is the mark of an eviction: whatever is there can be deleted.
        if !self.subresource.is_empty() {
            storage::check_readable(self.resource, &new, value.len())?;
        }
        let key = storage::key(self.resource, self.namespace, self.name)?;
        let Ok(written) = self.server.storage.put(self.resource, key, value, kv.mod_revision).await? else {
            return Ok(None);
        };
        self.note_written(&written, new, Some(kv), Known::default());
        Ok(Some(written.mod_revision))
    }
}
