//! The stored records of `corten user add` and `corten node remove` (docs/decisions/0033-users.md).
//!
//! A record is a ClusterRole that nothing is bound to, with its value in an annotation. It counts only with the
//! rule to impersonate the user that it is about. RBAC's escalation check therefore lets only a client write it
//! that can already act as that user.

use apimachinery::schema::Resource;
use tree::{Value, json};

use crate::authorization::rbac::{GROUP, Rule};

/// What the names of all records begin with.
pub(super) const COMMON_PREFIX: &str = "corten:";
pub const RESOURCE: &str = "clusterroles";

#[derive(Clone, Copy)]
pub struct RecordKind {
    /// The ClusterRole's name is this, and then the name of the user or the node.
    pub prefix: &'static str,
    user_prefix: &'static str,
    /// The key's suffix is the version of the format.
    pub annotation: &'static str,
}

/// The value is the SHA-256 hash of the user's token, in hex.
pub const USER: RecordKind =
    RecordKind { prefix: "corten:user:", user_prefix: "", annotation: "corten.dev/token-sha256.v1" };

/// The value is a time: the node's certificates with that `notBefore` or an earlier one are refused. Any other value
/// refuses all of them.
pub const REMOVED_NODE: RecordKind = RecordKind {
    prefix: "corten:removed-node:",
    user_prefix: "system:node:",
    annotation: "corten.dev/revoked-through.v1",
};

pub(crate) fn resource() -> Option<&'static Resource> {
    api::resource(GROUP, "v1", RESOURCE)
}

impl RecordKind {
    pub fn role_name(&self, name: &str) -> String {
        [self.prefix, name].concat()
    }

    pub fn role(&self, name: &str, value: &str) -> Value {
        json!({"apiVersion": format!("{GROUP}/v1"), "kind": "ClusterRole",
            "metadata": {"name": self.role_name(name), "annotations": {(self.annotation): value}},
            "rules": [self.rule(name).to_value()]})
    }

    /// `None` if the ClusterRole is not a record about `name`.
    pub fn value<'a>(&self, name: &str, role: &'a Value) -> Option<&'a str> {
        let value = role["metadata"]["annotations"][self.annotation].as_str().unwrap_or_default();
        Rule::list(role).contains(&self.rule(name)).then_some(value)
    }

    fn rule(&self, name: &str) -> Rule {
        Rule::resources(&["impersonate"], &[""], &["users"], &[&[self.user_prefix, name].concat()])
    }
}
