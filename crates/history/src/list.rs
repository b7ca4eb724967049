//! Reads changes from `/corten/v1/history`.

use client::Client;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tree::Value;

use crate::Error;
use crate::diff::{changed, diff};

#[derive(Clone, Debug, Default)]
pub struct Query {
    pub group: String,
    /// The plural name. Empty: the timeline of all resources.
    pub resource: String,
    /// Empty: all that the user may watch.
    pub namespaces: Vec<String>,
    pub name: String,
    pub since: Option<jiff::SignedDuration>,
    /// 0 is the server's default of 100. A page of large objects may be shorter.
    pub limit: usize,
    pub continue_token: String,
    /// Leaves out objects that a controller owns, such as a Deployment's pods. They still count towards `limit`.
    pub skip_controlled: bool,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Page {
    /// Newest first.
    pub items: Vec<Change>,
    /// Empty if there is no further page. That page may turn out to be empty.
    #[serde(rename = "continue")]
    pub continue_token: String,
    /// What is missing from the time that this page covers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// On the last page, the time at which the history begins, if that is later than the query reaches back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub begins: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    Created,
    Updated,
    Deleted,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Change {
    pub revision: String,
    /// Names the state before this change for [`crate::plan_undo`]. Empty for a creation.
    pub previous_revision: String,
    /// In RFC 3339.
    pub time: String,
    pub action: Action,
    pub api_version: String,
    pub kind: String,
    pub resource: String,
    pub namespace: String,
    pub name: String,
    /// Empty if the write left no trace in the managed fields, as a deletion does.
    pub manager: String,
    /// The paths of the first fields that an update changed.
    #[serde(default)]
    pub changed: Vec<String>,
    #[serde(default)]
    pub diff: String,
    /// Whether the states before and after are kept in full, so that the object can go back to them.
    #[serde(default)]
    pub undoable: bool,
    /// Whether a controller owns the object.
    #[serde(default, skip_serializing)]
    controlled: bool,
    /// Why the states cannot be read, for example because the user may not change the object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// As text, because an object may be nested more deeply than serde allows.
    #[serde(default, skip_serializing)]
    before: Option<Box<RawValue>>,
    #[serde(default, skip_serializing)]
    after: Option<Box<RawValue>>,
}

impl Change {
    pub(crate) fn number(&self) -> i64 {
        self.revision.parse().unwrap_or_default()
    }

    /// The states before and after; `Null` for an absent object.
    pub(crate) fn states(&self) -> Result<(Value, Value), Error> {
        let parse = |state: &Option<Box<RawValue>>| match state {
            Some(text) => apimachinery::codec::json::parse(text.get().as_bytes())
                .map(|(object, _)| object)
                .map_err(|error| Error::Request(client::Error::Decode { what: error.to_string() })),
            None => Ok(Value::Null),
        };
        Ok((parse(&self.before)?, parse(&self.after)?))
    }
}

#[derive(Deserialize)]
struct Response {
    items: Vec<Change>,
    #[serde(rename = "continue")]
    continue_token: String,
    warnings: Vec<String>,
    begins: Option<String>,
}

/// One page of the changes that match the query, and that the user may watch.
///
/// # Errors
/// [`Error::Forbidden`] only if the query names a resource and its scope.
pub async fn list(client: &Client, query: &Query) -> Result<Page, Error> {
    let mut page = fetch(client, query, "").await?;
    for mut change in std::mem::take(&mut page.items) {
        if query.skip_controlled && change.controlled {
            continue;
        }
        if change.error.is_none() {
            let (before, after) = change.states()?;
            (change.changed, change.diff) = (changed(&before, &after), diff(&before, &after));
            change.undoable = (&*change.api_version, &*change.resource) != ("v1", "secrets");
            (change.before, change.after) = (None, None);
        }
        page.items.push(change);
    }
    Ok(page)
}

/// A page with states instead of diffs. A `revision` selects the changes that made and replaced it.
async fn fetch(client: &Client, query: &Query, revision: &str) -> Result<Page, Error> {
    let since = query.since.map(|since| since.as_secs().max(1).to_string()).unwrap_or_default();
    let limit = if query.limit == 0 { String::new() } else { query.limit.to_string() };
    let mut parameters = vec![
        ("group", query.group.as_str()),
        ("resource", query.resource.as_str()),
        ("name", query.name.as_str()),
        ("revision", revision),
        ("sinceSeconds", since.as_str()),
        ("limit", limit.as_str()),
        ("continue", query.continue_token.as_str()),
    ];
    parameters.extend(query.namespaces.iter().map(|namespace| ("namespace", namespace.as_str())));
    let response = client.get_under::<Response>(&["corten", "v1", "history"], &parameters).await;
    let Response { items, continue_token, warnings, begins } = response.map_err(classify)?;
    Ok(Page { items, continue_token, warnings, begins })
}

/// The changes that match a query, with their states, from the newest. Pages are read as they are needed.
pub(crate) struct Changes<'a> {
    client: &'a Client,
    query: Query,
    revision: &'a str,
    page: std::vec::IntoIter<Change>,
    has_more: bool,
    /// The server's, about the pages so far.
    pub warnings: Vec<String>,
}

impl<'a> Changes<'a> {
    pub fn new(client: &'a Client, query: Query, revision: &'a str) -> Self {
        Self { client, query, revision, page: Vec::new().into_iter(), has_more: true, warnings: Vec::new() }
    }

    pub async fn next(&mut self) -> Result<Option<Change>, Error> {
        while self.page.as_slice().is_empty() && self.has_more {
            let mut page = fetch(self.client, &self.query, self.revision).await?;
            self.warnings.append(&mut page.warnings);
            self.warnings.dedup();
            self.has_more = !page.continue_token.is_empty();
            (self.page, self.query.continue_token) = (page.items.into_iter(), page.continue_token);
        }
        Ok(self.page.next())
    }
}

/// A server without the endpoint denies the path to most users, and then names no resource.
fn classify(error: client::Error) -> Error {
    let details = error.status().and_then(|status| status.details.as_ref());
    match error.code() {
        404 => Error::NotSupported,
        403 if details.is_none_or(|details| details.kind.is_empty()) => Error::NotSupported,
        _ => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use apimachinery::status::Status;

    use super::*;

    #[test]
    fn a_denied_path_means_that_there_is_no_history() {
        let of = |status: Status| classify(client::Error::Status(Box::new(status)));
        assert!(matches!(of(Status::path_not_found()), Error::NotSupported));
        assert!(matches!(of(Status::forbidden("", "", "", "no")), Error::NotSupported));
        assert!(matches!(of(Status::forbidden("", "pods", "", "no")), Error::Forbidden(_)));
        assert!(matches!(of(Status::unauthorized("no")), Error::Request(_)));
    }
}
