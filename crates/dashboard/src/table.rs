//! Lists and watches a resource as a server-side table, and streams its rows without what the page does not show.

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt as _;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep, timeout_at};

use crate::forward::{Api, collect, decode, escape};
use crate::response::{Error, Result};
use crate::socket::Sender;

const ACCEPT: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
/// The first page is small, so that the first rows appear as fast in a large cluster as in a small one.
const FIRST_PAGE: usize = 250;
const LATER_PAGES: usize = 2500;
/// Changes are collected for this long, so that the page draws a few times a second at most.
const BATCH_INTERVAL: Duration = Duration::from_millis(200);
/// The server authorizes a watch only at its start, so a role that is taken away shows after this long.
const WATCH_TIMEOUT: Duration = Duration::from_secs(20);
/// For resources that cannot be watched.
const POLL_INTERVAL: Duration = Duration::from_secs(15);

pub struct Source {
    /// The collection's path, with its selectors as the query.
    pub path: String,
    pub can_watch: bool,
}

impl Source {
    fn with_query(&self, query: &str) -> String {
        format!("{}{}{query}", self.path, if self.path.contains('?') { '&' } else { '?' })
    }
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    name: String,
    namespace: String,
    resource_version: String,
    creation_timestamp: Option<String>,
    labels: Option<Box<RawValue>>,
    #[serde(rename = "continue", skip_serializing)]
    continue_token: String,
}

#[derive(Debug, Default, Deserialize, Serialize)]
struct Object {
    #[serde(default)]
    metadata: Metadata,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct Row {
    cells: Option<Box<RawValue>>,
    object: Object,
    deleted: bool,
}

/// A Table, or from an aggregated API without tables, a list or an object.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Table {
    metadata: Metadata,
    column_definitions: Option<Box<RawValue>>,
    rows: Option<Vec<Row>>,
    items: Option<Vec<Object>>,
}

impl Table {
    fn columns_text(&self) -> String {
        self.column_definitions.as_ref().map(ToString::to_string).unwrap_or_default()
    }

    fn take_rows(&mut self) -> Vec<Row> {
        let is_object = !self.metadata.name.is_empty();
        let single = is_object.then(|| Object { metadata: std::mem::take(&mut self.metadata) });
        let objects = self.items.take().into_iter().flatten().chain(single);
        let plain = objects.map(|object| Row { object, ..Row::default() });
        self.rows.take().into_iter().flatten().chain(plain).collect()
    }
}

/// A message to the page. Rows that are not sent between `begins_list` and `ends_list` no longer exist.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Update {
    begins_list: bool,
    ends_list: bool,
    columns: Option<Box<RawValue>>,
    rows: Vec<Row>,
}

pub async fn stream(api: Api, source: Source, sender: Sender) -> Result<()> {
    loop {
        match list_and_watch(&api, &source, &sender).await {
            Ok(()) if source.can_watch => {}
            Ok(()) => sleep(POLL_INTERVAL).await,
            Err(error) if error.code == 410 => sleep(BATCH_INTERVAL).await,
            Err(error) => return Err(error),
        }
    }
}

/// Returns when the rows must be listed again.
async fn list_and_watch(api: &Api, source: &Source, sender: &Sender) -> Result<()> {
    let (mut version, columns) = list(api, source, sender).await?;
    if !source.can_watch {
        return Ok(());
    }
    loop {
        let started = Instant::now();
        watch(api, source, &mut version, sender).await?;
        let has_ended_early = started.elapsed() < WATCH_TIMEOUT;
        sleep(BATCH_INTERVAL).await;
        // A change of a CRD ends the watches of its objects.
        if has_ended_early && page(api, source, "limit=1").await?.columns_text() != columns {
            return Ok(());
        }
    }
}

async fn page(api: &Api, source: &Source, query: &str) -> Result<Table> {
    let response = api.open(Method::GET, &source.with_query(query), ACCEPT, Bytes::new()).await?;
    decode(&collect(response.into_body()).await?)
}

/// Returns the list's resourceVersion and the text of its columns.
async fn list(api: &Api, source: &Source, sender: &Sender) -> Result<(String, String)> {
    let mut query = format!("limit={FIRST_PAGE}");
    let (mut begins_list, mut columns_text) = (true, String::new());
    loop {
        let mut table = page(api, source, &query).await?;
        if begins_list {
            columns_text = table.columns_text();
        }
        let ends_list = table.metadata.continue_token.is_empty();
        let (rows, columns) = (table.take_rows(), table.column_definitions);
        sender.json(Update { begins_list, ends_list, columns, rows }).await;
        if ends_list {
            return Ok((table.metadata.resource_version, columns_text));
        }
        let token = escape(&table.metadata.continue_token);
        query = format!("limit={LATER_PAGES}&continue={token}");
        begins_list = false;
    }
}

/// Returns when the server ends the watch.
async fn watch(api: &Api, source: &Source, version: &mut String, sender: &Sender) -> Result<()> {
    let (escaped, seconds) = (escape(version), WATCH_TIMEOUT.as_secs());
    let query =
        format!("watch=true&allowWatchBookmarks=true&timeoutSeconds={seconds}&resourceVersion={escaped}");
    let path = source.with_query(&query);
    let mut body = api.open(Method::GET, &path, ACCEPT, Bytes::new()).await?.into_body();
    let mut buffer = Vec::new();
    loop {
        let mut next = Ok(body.frame().await);
        let batch_end = Instant::now() + BATCH_INTERVAL;
        while let Ok(Some(frame)) = next {
            buffer.extend_from_slice(&frame.map_err(Error::unreachable)?.into_data().unwrap_or_default());
            next = timeout_at(batch_end, body.frame()).await;
        }
        let rows = take_changes(&mut buffer, version)?;
        if !rows.is_empty() {
            sender.json(Update { rows, ..Update::default() }).await;
        }
        if next.is_ok() {
            return Ok(());
        }
    }
}

#[derive(Deserialize)]
struct WatchEvent<'a> {
    #[serde(rename = "type")]
    action: &'a str,
    #[serde(borrow)]
    object: &'a RawValue,
}

/// Removes the complete events from `buffer`, and advances `version` past them.
fn take_changes(buffer: &mut Vec<u8>, version: &mut String) -> Result<Vec<Row>> {
    let complete = buffer.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
    let mut rows = Vec::new();
    for line in buffer[..complete].split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        let event: WatchEvent = decode(line)?;
        let object = event.object.get().as_bytes();
        if event.action == "ERROR" {
            return Err(Error::of_status(500, object));
        }
        let mut table: Table = decode(object)?;
        if !table.metadata.resource_version.is_empty() {
            version.clone_from(&table.metadata.resource_version);
        }
        if event.action != "BOOKMARK" {
            rows.extend(
                table.take_rows().into_iter().map(|row| Row { deleted: event.action == "DELETED", ..row }),
            );
        }
    }
    buffer.drain(..complete);
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::response::to_json;

    fn event(action: &str, version: u32) -> String {
        let metadata = r#"{"name":"a","annotations":{"secret":"x"},"managedFields":[{"manager":"secret"}]}"#;
        let rows = format!(r#"[{{"cells":["a",1],"object":{{"metadata":{metadata}}}}}]"#);
        format!(
            r#"{{"type":"{action}","object":{{"metadata":{{"resourceVersion":"{version}"}},"rows":{rows}}}}}"#
        )
    }

    #[test]
    fn complete_events_become_slim_rows() {
        let lines = [event("MODIFIED", 5), event("DELETED", 6), event("BOOKMARK", 7), "{\"ty".into()];
        let (mut buffer, mut version) = (lines.join("\n").into_bytes(), String::new());
        let rows = take_changes(&mut buffer, &mut version).unwrap();
        assert_eq!(Vec::from_iter(rows.iter().map(|row| row.deleted)), [false, true]);
        assert_eq!((version.as_str(), &buffer[..]), ("7", &b"{\"ty"[..]));
        let sent = to_json(&rows[0]);
        assert!(sent.contains(r#""cells":["a",1]"#) && !sent.contains("secret"), "{sent}");
    }

    #[test]
    fn an_expired_watch_is_an_error_with_its_code() {
        let mut buffer = b"{\"type\":\"ERROR\",\"object\":{\"code\":410,\"message\":\"too old\"}}\n".to_vec();
        let error = take_changes(&mut buffer, &mut String::new()).unwrap_err();
        assert_eq!((error.code, error.message.as_str()), (410, "too old"));
    }

    #[test]
    fn an_api_without_tables_still_gives_rows() {
        for text in [r#"{"items":[{"metadata":{"name":"a"}}]}"#, r#"{"metadata":{"name":"a"},"spec":{}}"#] {
            let rows = decode::<Table>(text.as_bytes()).unwrap().take_rows();
            assert_eq!(Vec::from_iter(rows.iter().map(|row| &*row.object.metadata.name)), ["a"], "{text}");
        }
    }
}
