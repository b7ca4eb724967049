//! A fast path for repeated no-op applies, including dry runs, which GitOps tools send all the time.
//!
//! The result of an apply depends on the request, the object, and whatever else is read along the way. If
//! that is only the object's namespace (see [`crate::state::scope::Warnings`]), a no-op apply is recorded on
//! the object's revision. The same apply is then answered without decoding the request or the object.
//!
//! **Invariant:** anything else that admission reads goes through `admission::View` or `Warnings::depend`.
//! Otherwise an apply would be mistaken for a no-op.

use std::sync::Arc;

use etcd::KeyValue;
use ring::digest::{Context, SHA256};

use super::{generic::Outcome, hooks};
use crate::crd;
use crate::options::WriteOptions;
use crate::state::scope::Scope;

/// The resources that configure dynamic admission. None of their objects may have changed.
const RULES: [&str; 6] = [
    "mutatingwebhookconfigurations",
    "validatingwebhookconfigurations",
    "mutatingadmissionpolicies",
    "mutatingadmissionpolicybindings",
    "validatingadmissionpolicies",
    "validatingadmissionpolicybindings",
];

/// An apply, and the revision of the object that it found.
pub struct ApplyAttempt<'a> {
    options: &'a WriteOptions,
    config: &'a [u8],
    /// The newest revision that admission could have seen when the apply arrived. Its configuration comes by
    /// watch, slightly after the store has it.
    came: i64,
    /// That of the static webhooks and policies when the apply arrived.
    static_generation: u64,
    object: &'a Arc<KeyValue>,
}

impl Scope<'_> {
    /// `None` if the apply must be processed in full, whatever its earlier result.
    pub fn repeated<'a>(
        &self,
        options: &'a WriteOptions,
        config: &'a [u8],
        object: &'a Arc<KeyValue>,
    ) -> Option<ApplyAttempt<'a>> {
        let storage = &self.server.storage;
        let anew = hooks(self.resource).has_external_inputs
            || crd::needs_webhook(self.resource)
            || storage.is_stale(object);
        (!anew).then(|| ApplyAttempt {
            options,
            config,
            came: storage.store().published(),
            static_generation: self.server.admission.static_generation(),
            object,
        })
    }

    /// The revisions of the other objects that an apply may depend on.
    fn around(&self) -> Option<Vec<i64>> {
        let storage = &self.server.storage;
        let mut around = Vec::new();
        if !self.namespace.is_empty() {
            let namespace =
                storage.get(api::resource("", "v1", "namespaces")?, "", self.namespace).ok()??;
            around.push(namespace.mod_revision);
        }
        for plural in RULES {
            let resource = api::resource("admissionregistration.k8s.io", "v1", plural)?;
            if storage.has_any(resource, "") {
                around.extend(storage.all(resource, "").iter().map(|rule| rule.mod_revision));
            }
            // A separator between resources.
            around.push(0);
        }
        Some(around)
    }

    /// The hash that identifies an apply. Applies that change something rarely need it. `None` if a
    /// dependency was written after the apply arrived, and so may have been missed. A dependency deleted
    /// since then matters only if it was read.
    fn hash(
        &self,
        ApplyAttempt { options, config, came, static_generation, .. }: &ApplyAttempt<'_>,
    ) -> Option<[u8; 32]> {
        let around = self.around().filter(|around| around.iter().all(|revision| revision <= came))?;
        let version = (self.resource.api_version(), crd::of(self.resource).map(|custom| custom.tag));
        // Debug output quotes strings, so different inputs cannot collide.
        let about = format!(
            "{:?}",
            (self.user, self.kind, self.subresource, version, around, static_generation, options)
        );
        // ring's SHA-256 is much faster than `sha2`'s on CPUs without SHA extensions.
        let mut hash = Context::new(&SHA256);
        hash.update(about.as_bytes());
        hash.update(config);
        hash.finish().as_ref().try_into().ok()
    }

    /// The outcome, if the same apply was a no-op before. Its warnings are repeated.
    pub fn cached_outcome(&self, apply: &ApplyAttempt<'_>) -> Option<Outcome> {
        let warnings = self.server.storage.unchanged_by(apply.object, || self.hash(apply))?;
        warnings.iter().for_each(|warning| self.warnings.add(warning.as_str()));
        Some(Outcome::Stored(apply.object.clone()))
    }

    /// Records a no-op apply, unless a repeat could have another result on the same revision.
    pub fn remember(&self, apply: &ApplyAttempt<'_>, outcome: &Outcome) {
        let Outcome::Stored(now) = outcome else { return };
        if now.mod_revision == apply.object.mod_revision
            && let Some(warnings) = self.warnings.lasting()
            && let Some(hash) = self.hash(apply)
        {
            self.server.storage.note_unchanged(apply.object, hash, warnings);
        }
    }
}
