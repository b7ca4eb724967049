//! The RBAC authorizer: the stored roles and bindings, indexed by subject.
//!
//! [`Rule`]s match as in upstream's `evaluation_helpers.go`. [`Index`] is the pure compiled state, and
//! [`Rbac`] shares one index between readers and the store watcher. [`escalation`] checks whether a user may
//! grant a role.

pub mod escalation;
mod index;
mod rule;

use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use tree::Value;

pub use index::{Binding, Index, RoleRef, Subject};
pub use rule::Rule;

use crate::authorization::{Attributes, Decision};
use crate::request::UserInfo;

/// The group of every kind here.
pub const GROUP: &str = "rbac.authorization.k8s.io";

/// The shared index. The follower feeds it through [`observe`](Self::observe).
#[derive(Default)]
pub struct Rbac(RwLock<Index>);

impl Rbac {
    /// Updates the index for an object of `clusterroles`, `roles`, `clusterrolebindings` or `rolebindings`;
    /// `None` if it was deleted.
    pub fn observe(&self, resource: &str, namespace: &str, name: &str, object: Option<&Value>) {
        let mut index = self.0.write().unwrap_or_else(PoisonError::into_inner);
        match resource {
            "clusterroles" | "roles" => index.set_role(namespace, name, object.map(Rule::list)),
            "clusterrolebindings" | "rolebindings" => {
                index.set_binding(namespace, name, object.map(Binding::from_value));
            }
            _ => {}
        }
    }

    fn index(&self) -> RwLockReadGuard<'_, Index> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn authorize(&self, user: &UserInfo, a: &Attributes<'_>) -> Decision {
        self.index().authorize(user, a)
    }

    /// Everything a user may do in a namespace (cluster-wide rights included), and what could not be
    /// resolved.
    pub fn rules_for(&self, user: &UserInfo, namespace: &str) -> (Vec<Rule>, Option<String>) {
        self.index().rules_for(user, namespace)
    }

    /// The rules behind a reference from a binding in `namespace`; `Err` is upstream's text.
    pub fn rules(&self, role: &RoleRef, namespace: &str) -> Result<Arc<[Rule]>, String> {
        self.index().rules(role, namespace).cloned()
    }
}

#[cfg(test)]
mod tests;
