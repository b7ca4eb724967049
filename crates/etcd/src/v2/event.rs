//! The v2 API's wire format of nodes and events.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    Get,
    Create,
    Set,
    Update,
    Delete,
    CompareAndSwap,
    CompareAndDelete,
    Expire,
}

/// A node as clients see it at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeExtern {
    /// Empty for the root.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dir: bool,
    /// When the node expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiration: Option<String>,
    /// The seconds until it expires, rounded up.
    #[serde(skip_serializing_if = "is_zero")]
    pub ttl: i64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeExtern>,
    #[serde(skip_serializing_if = "is_zero")]
    pub modified_index: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub created_index: u64,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

/// The response to a request. For a change, it is also the event that watchers get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Event {
    pub action: Action,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeExtern>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prev_node: Option<NodeExtern>,
    /// Only the TTL was renewed, so watchers are not notified.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refresh: bool,
}

impl Event {
    /// Whether the event created a node.
    pub(super) fn is_creation(&self) -> bool {
        match self.action {
            Action::Create => true,
            Action::Set => self.prev_node.is_none(),
            _ => false,
        }
    }

    /// The keyspace index of the change.
    pub fn index(&self) -> u64 {
        self.node.as_ref().map_or(0, |node| node.modified_index)
    }

    /// Whether the event matches a watch of `path`. `history` means that it predates the watch, in which case
    /// upstream also reports hidden nodes.
    pub(super) fn concerns(&self, path: &str, recursive: bool, history: bool) -> bool {
        let Some(node) = self.node.as_ref().filter(|_| !self.refresh) else { return false };
        if node.key == path {
            return true;
        }
        if let Some(below) = below(&node.key, path) {
            return recursive && (history || !below.split('/').any(|name| name.starts_with('_')));
        }
        // Deleting a directory deletes everything in it.
        let gone = matches!(self.action, Action::Delete | Action::Expire) && node.dir;
        gone && below(path, &node.key).is_some()
    }
}

/// The part of `path` after `directory`, if it is inside it.
pub(super) fn below<'a>(path: &'a str, directory: &str) -> Option<&'a str> {
    path.strip_prefix(directory.trim_end_matches('/'))?.strip_prefix('/').filter(|rest| !rest.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn which_watchers_are_notified() {
        let event = |action, key: &str, dir| Event {
            action,
            node: Some(NodeExtern { key: key.into(), dir, ..NodeExtern::default() }),
            prev_node: None,
            refresh: false,
        };
        let set = event(Action::Set, "/a/b", false);
        let hidden = event(Action::Set, "/a/_b/c", false);
        let gone = event(Action::Delete, "/a", true);
        let check = |event: &Event, path, recursive, expected| {
            assert_eq!(event.concerns(path, recursive, false), expected, "{event:?} {path}");
        };
        check(&set, "/a/b", false, true);
        check(&set, "/a", false, false);
        check(&set, "/a", true, true);
        check(&set, "/", true, true);
        check(&set, "/a/", true, true);
        check(&set, "/a/b/c", true, false);
        check(&set, "/a/bc", true, false);
        check(&hidden, "/a", true, false);
        check(&hidden, "/a/_b", true, true);
        check(&hidden, "/a/_b/c", false, true);
        assert!(hidden.concerns("/a", true, true));
        check(&gone, "/a/b", false, true);
        check(&gone, "/ab", false, false);
        check(&Event { refresh: true, ..set }, "/a/b", false, false);
    }
}
