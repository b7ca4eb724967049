//! The object that a write begins with. An older server may have stored it without the defaults of today. Upstream fills those in
//! whenever it reads; here reads show what is stored, and only a write looks for what is missing.

use std::sync::Arc;

use apimachinery::status::Status;
use etcd::KeyValue;
use tree::Value;

use super::{conversion, generic::Scope, hooks};
use crate::custom;

/// A stored object, in the resource's version.
pub(super) struct Old {
    /// With its defaults. The write is held against this, so they are no change, make no generation and get no owner.
    pub(super) object: Value,
    /// What its bytes say. Only by this may the encoder copy from them, or the defaults would not be stored.
    pub(super) stored: Value,
}

impl Scope<'_> {
    pub(super) async fn old(&self, kv: &Arc<KeyValue>) -> Result<Old, Status> {
        let resource = self.resource;
        let kv = self.server.in_version(resource, kv.clone()).await?;
        let (stored, written_lately) = self.server.storage.recall(resource, &kv)?;
        let mut object = stored.clone();
        // The one has got its defaults when it was written, a custom object when it was decoded.
        if !written_lately && custom::of(resource).is_none() {
            conversion::agree(&resource.group, &resource.kind, &mut object);
            kinds::defaults::apply(resource.object, &mut object);
            (hooks(resource).fill_old)(self.server, &mut object);
        }
        Ok(Old { object, stored })
    }
}
