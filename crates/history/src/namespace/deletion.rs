//! Reads from the history what a namespace held when its deletion began.

use std::collections::{BTreeMap, BTreeSet};

use client::Client;
use tree::Value;

use super::UNDO_IN_PROGRESS;
use crate::Error;
use crate::list::{Action, Change, Changes, Query};
use crate::namespace_plan::{name, text};
use crate::undo::{Revisions, is_latest};

#[derive(Default)]
pub struct Deletion {
    /// The revision at which the namespace was gone.
    pub revision: String,
    /// Its last state.
    pub namespace: Value,
    /// Everything in it, as it was when the deletion began. Secrets have no values.
    pub objects: Vec<Value>,
    /// The objects whose states cannot be read, each with the reason.
    pub unreadable: Vec<String>,
    /// Whether the history lacks the beginning of the deletion, and so perhaps some objects.
    pub is_incomplete: bool,
    pub warnings: Vec<String>,
}

impl Deletion {
    pub fn began(&self) -> &str {
        text(&self.namespace, "/metadata/deletionTimestamp")
    }
}

/// `None` if the revisions select no deletion.
pub async fn read(
    client: &Client,
    namespace: &str,
    live: &Value,
    revisions: Revisions<'_>,
) -> Result<Option<Deletion>, Error> {
    let query = Query { resource: "namespaces".to_owned(), name: namespace.to_owned(), ..Query::default() };
    let mut changes = Changes::new(client, query, "");
    let Some(last) = select(&mut changes, live, revisions).await? else { return Ok(None) };
    let mut deletion =
        Deletion { namespace: last.states()?.0, revision: last.revision, ..Deletion::default() };
    if !deletion.namespace.is_object() {
        return Ok(None);
    }
    // The change that set the deletion timestamp, or else the newest before it.
    let (mut first, mut is_exact) = (0, false);
    while let Some(change) = changes.next().await? {
        let (before, after) = change.states()?;
        if before["metadata"]["deletionTimestamp"].is_null() {
            first = change.number();
            is_exact = change.action == Action::Updated && !after["metadata"]["deletionTimestamp"].is_null();
            break;
        }
    }
    deletion.is_incomplete = !is_exact;

    // An object's oldest change since then starts from the state that it had.
    let mut oldest = BTreeMap::new();
    let mut changes = before_end(client, &deletion, "");
    while let Some(change) = changes.next().await? {
        if change.number() <= first || (!is_exact && change.time.as_str() < deletion.began()) {
            break;
        }
        let group = change.api_version.rsplit_once('/').unwrap_or_default().0.to_owned();
        oldest.insert((group, change.resource.clone(), change.name.clone()), change);
    }
    deletion.warnings = changes.warnings;
    for change in oldest.into_values().filter(|change| change.action != Action::Created) {
        match change.states()?.0 {
            state if state.is_object() => deletion.objects.push(state),
            _ => deletion.unreadable.push(format!(
                "{}/{}: its state cannot be read: {}",
                change.resource,
                change.name,
                change.error.unwrap_or_default()
            )),
        }
    }
    Ok(Some(deletion))
}

/// The deletion that the user has named, or whose undo was cut off. Otherwise the newest, unless the namespace has
/// been created again and changed since.
async fn select(
    changes: &mut Changes<'_>,
    live: &Value,
    revisions: Revisions<'_>,
) -> Result<Option<Change>, Error> {
    let named = revisions.only.or(live["metadata"]["annotations"][UNDO_IN_PROGRESS].as_str());
    let mut has_latest = false;
    while let Some(change) = changes.next().await? {
        if !has_latest && is_latest(&change, revisions.latest)? {
            has_latest = true;
            if named.is_none() && change.action == Action::Updated {
                break;
            }
        }
        if change.action == Action::Deleted && named.is_none_or(|named| named == change.revision) {
            return Ok(Some(change));
        }
    }
    Ok(None)
}

/// The changes in the namespace until it was gone. An empty `resource` means all.
fn before_end<'a>(client: &'a Client, deletion: &Deletion, resource: &str) -> Changes<'a> {
    let query = Query {
        resource: resource.to_owned(),
        namespaces: vec![name(&deletion.namespace).to_owned()],
        limit: 1000,
        continue_token: deletion.revision.clone(),
        ..Query::default()
    };
    Changes::new(client, query, "")
}

/// The Secrets that got other values after this time, as far as the history knows.
pub async fn secrets_changed_since(
    client: &Client,
    deletion: &Deletion,
    time: &str,
) -> Result<BTreeSet<String>, Error> {
    let (mut changes, mut names) = (before_end(client, deletion, "secrets"), BTreeSet::new());
    while let Some(change) = changes.next().await?.filter(|change| change.time.as_str() >= time) {
        let (before, after) = change.states()?;
        if change.action == Action::Updated && before["data"] != after["data"] {
            names.insert(change.name);
        }
    }
    Ok(names)
}
