//! Applies that change nothing, asked for again and again, dry runs among them: that is how a cluster is kept as a
//! repository describes it.
//!
//! What comes of an apply follows from the request, the object, and what else is looked at on its way. As long as that
//! is nothing but the object's namespace (see [`super::generic::Warnings`]), the object's revision remembers an apply
//! that changed nothing, and the same one again is answered without reading either.

use std::sync::Arc;

use etcd::KeyValue;
use ring::digest::{Context, SHA256};

use super::{
    generic::{Outcome, Scope},
    hooks,
};
use crate::{custom, handlers::options::WriteOptions};

/// What a cluster's owner adds to admission. None of it may have changed.
const RULES: [&str; 6] = [
    "mutatingwebhookconfigurations",
    "validatingwebhookconfigurations",
    "mutatingadmissionpolicies",
    "mutatingadmissionpolicybindings",
    "validatingadmissionpolicies",
    "validatingadmissionpolicybindings",
];

/// An apply, and the object as it found it.
pub struct Repeated<'a> {
    options: &'a WriteOptions,
    config: &'a [u8],
    /// How far admission could know the rules when it came. They come by watch, a moment after the store has them.
    came: i64,
    object: &'a Arc<KeyValue>,
}

impl Scope<'_> {
    /// `None`: the apply has to be looked at, whatever became of it before.
    pub fn repeated<'a>(
        &self,
        options: &'a WriteOptions,
        config: &'a [u8],
        object: &'a Arc<KeyValue>,
    ) -> Option<Repeated<'a>> {
        let storage = &self.server.storage;
        let anew = hooks(self.resource).looks_around
            || custom::needs_webhook(self.resource)
            || storage.is_stale(object);
        (!anew).then(|| Repeated { options, config, came: storage.store().published(), object })
    }

    /// The revisions of what else an apply may look at.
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
            // No revision: what follows is of the next kind.
            around.push(0);
        }
        Some(around)
    }

    /// What tells an apply apart from all others. One that changes something mostly does without. `None`: something around it was
    /// written since it came, which it may not have seen. What was deleted since then counts only if it was looked at.
    fn hash(&self, Repeated { options, config, came, .. }: &Repeated<'_>) -> Option<[u8; 32]> {
        let around = self.around().filter(|around| around.iter().all(|revision| revision <= came))?;
        let version = (self.resource.api_version(), custom::of(self.resource).map(|custom| custom.tag));
        // Texts are quoted in it, so that no two of them look alike.
        let about = format!("{:?}", (self.user, self.kind, self.subresource, version, around, options));
        // Not `sha2`'s, which is much slower on a processor without instructions for it.
        let mut hash = Context::new(&SHA256);
        hash.update(about.as_bytes());
        hash.update(config);
        hash.finish().as_ref().try_into().ok()
    }

    /// The answer, if the same apply has changed nothing before. What it was warned of, it is warned of again.
    pub fn answer_again(&self, apply: &Repeated<'_>) -> Option<Outcome> {
        let warnings = self.server.storage.unchanged_by(apply.object, || self.hash(apply))?;
        warnings.iter().for_each(|warning| self.warnings.add(warning.as_str()));
        Some(Outcome::Stored(apply.object.clone()))
    }

    /// Remembers an apply that changed nothing, unless it might another time while the object stays as it is.
    pub fn remember(&self, apply: &Repeated<'_>, outcome: &Outcome) {
        let Outcome::Stored(now) = outcome else { return };
        if now.mod_revision == apply.object.mod_revision
            && let Some(warnings) = self.warnings.lasting()
            && let Some(hash) = self.hash(apply)
        {
            self.server.storage.note_unchanged(apply.object, hash, warnings);
        }
    }
}
