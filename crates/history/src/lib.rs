//! The client of the history that a Corten API server keeps: revisions, diffs and undo.
//!
//! [`list`] reads a page of changes. [`plan_undo`] finds an earlier state of an object, and [`Undo::apply`] writes
//! it through the ordinary API, with the user's own permissions. `restore` decides which fields go back,
//! and `merge` reverts one change alone. [`plan_namespace_undo`] brings back a deleted namespace with its objects.
//! It selects and orders them as the restore of a backup does, with [`namespace_plan`].

mod diff;
mod line_diff;
mod list;
mod merge;
mod namespace;
pub mod namespace_plan;
mod restore;
mod schema;
mod undo;

pub use self::diff::diff;
pub use self::line_diff::{diff_lines, diff_lines_with_context};
pub use self::list::{Action, Change, Page, Query, list};
pub use self::namespace::{NamespaceOutcome, NamespaceUndo, UNDO_IN_PROGRESS, plan_namespace_undo};
pub use self::undo::{MANAGER, Revisions, Undo, plan_undo};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "this cluster keeps no history: that needs a cluster of `corten up` with --history-retention above 0"
    )]
    NotSupported,
    /// With the server's message.
    #[error("{0}")]
    Forbidden(String),
    /// The history has no state to go back to, or the object cannot take it.
    #[error("{0}")]
    CannotUndo(String),
    #[error("the object has changed since the diff was made, so nothing was written; try again")]
    Conflict,
    #[error("{}", .0.chain())]
    Request(client::Error),
}

impl From<client::Error> for Error {
    fn from(error: client::Error) -> Self {
        if error.is_forbidden() {
            Self::Forbidden(error.to_string())
        } else if error.is_conflict() || error.is_already_exists() {
            Self::Conflict
        } else {
            Self::Request(error)
        }
    }
}

/// Removes fields from the object at a JSON pointer.
fn remove(object: &mut tree::Value, parent: &str, names: &[&str]) {
    if let Some(fields) = object.pointer_mut(parent).and_then(tree::Value::as_object_mut) {
        fields.retain(|name, _| !names.contains(&name.as_str()));
    }
}

/// Removes a field of the metadata if it is an empty map.
fn remove_if_empty(object: &mut tree::Value, name: &str) {
    if object["metadata"][name].as_object().is_some_and(tree::Map::is_empty) {
        remove(object, "/metadata", &[name]);
    }
}
