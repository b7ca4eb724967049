//! Finds and restores Secrets and claims with their data, through `/corten/v1/cluster`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use apimachinery::status::Status;
use client::Client;
use http_body_util::BodyExt as _;
use serde::Deserialize;
use tree::{Value, json};

use super::deletion::{Deletion, secrets_changed_since};
use super::plan::Inventory;
use super::{CLAIM, id};
use crate::Error;
use crate::namespace_plan::{RESTORED_FROM, built_in_kind, key, name, text};
use crate::undo::cannot;

const RESTORES: &str = "/corten/v1/cluster/restores";
/// The server takes 64 KiB.
const MAX_REQUEST_BYTES: usize = 60 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Backup {
    pub id: String,
    pub time: String,
    pub partial: bool,
    /// The uid of each Secret, and of each claim whose data it has, by `KIND/NAME`.
    pub contents: BTreeMap<String, String>,
}

impl Backup {
    pub fn title(&self) -> String {
        format!("backup {:.8} of {}", self.id, self.time)
    }

    /// An earlier object of that name does not count, unless this one was itself restored from a backup.
    pub fn has(&self, object: &Value) -> bool {
        let uid = self.contents.get(&key(object));
        uid.is_some_and(|uid| uid == text(object, "/metadata/uid") || is_restored(object))
    }
}

fn is_restored(object: &Value) -> bool {
    !object["metadata"]["annotations"][RESTORED_FROM].is_null()
}

#[derive(Default)]
pub struct Backups {
    /// The newest that has the namespace. After a partial one follow older ones, for the volumes that it lacks.
    pub all: Vec<Backup>,
    /// Why the backups cannot be listed.
    pub error: Option<String>,
    /// Whether a repository is set, but fails.
    pub is_unreadable: bool,
    /// The Secrets that have changed since the newest backup.
    pub changed_secrets: BTreeSet<String>,
}

#[derive(Deserialize)]
struct List<T> {
    items: Vec<T>,
}

pub async fn find(client: &Client, deletion: &Deletion, inventory: &Inventory) -> Result<Backups, Error> {
    let is_needed = |object: &&Value| {
        matches!(built_in_kind(object), "Secret" | CLAIM) && !inventory.objects.contains_key(&id(object))
    };
    let (mut needed, mut backups) =
        (Vec::from_iter(deletion.objects.iter().filter(is_needed)), Backups::default());
    // A backup from before the namespace's creation is of an earlier tenant, or is the one that it came from.
    let created = text(&deletion.namespace, "/metadata/creationTimestamp");
    let after = if needed.iter().any(|object| is_restored(object)) { "" } else { created };
    let mut before = deletion.began().to_owned();
    while !needed.is_empty() || (deletion.is_incomplete && backups.all.is_empty()) {
        let parameters = [("namespace", name(&deletion.namespace)), ("after", after), ("before", &before)];
        let listed =
            client.get_under::<List<Backup>>(&["corten", "v1", "cluster", "backups"], &parameters).await;
        let backup = match listed {
            Ok(list) => list.items.into_iter().next(),
            Err(error) if error.status().is_some() => {
                backups.is_unreadable = ![404, 409].contains(&error.code());
                backups.error = Some(error.to_string());
                None
            }
            Err(error) => return Err(error.into()),
        };
        let Some(backup) = backup else { break };
        needed.retain(|object| backup.partial && built_in_kind(object) == CLAIM && !backup.has(object));
        let time: jiff::Timestamp = backup.time.parse().map_err(client::Error::request)?;
        before = (time - jiff::SignedDuration::from_secs(1)).to_string();
        backups.all.push(backup);
    }
    if let Some(newest) = backups.all.first() {
        backups.changed_secrets = secrets_changed_since(client, deletion, &newest.time).await?;
    }
    Ok(backups)
}

#[derive(Deserialize)]
struct RestoreRequest {
    namespace: String,
}

#[derive(Deserialize)]
struct Operation {
    id: String,
    request: RestoreRequest,
    state: String,
    lines: Vec<String>,
    message: String,
}

/// Restores the objects with these [`key`]s, and returns what is wrong with them. `progress` gets the latest line of
/// the restore's output at each poll.
pub async fn restore(
    client: &Client,
    (backup, namespace): (&str, &str),
    objects: &[String],
    progress: &(dyn Fn(&str) + Sync),
) -> Result<Vec<String>, Error> {
    // The restore of an undo that was cut off goes on.
    for earlier in client.get_path::<List<Operation>>(RESTORES).await?.items {
        if earlier.request.namespace == namespace {
            follow(client, earlier, progress).await?;
        }
    }
    let longest = objects.iter().map(String::len).max().unwrap_or_default();
    let mut problems = Vec::new();
    for objects in objects.chunks(MAX_REQUEST_BYTES / (longest + 3)) {
        let body = json!({"backup": backup, "namespace": namespace, "objects": objects.to_vec()});
        let started = start(client, &body).await.map_err(|error| failed(&error.chain()))?;
        let Operation { state, lines, message, .. } = follow(client, started, progress).await?;
        if !["succeeded", "partial"].contains(&state.as_str()) {
            return Err(failed(&message));
        }
        problems.extend(lines.iter().filter_map(|line| Some(line.strip_prefix("partial: ")?.to_owned())));
    }
    Ok(problems)
}

async fn follow(
    client: &Client,
    mut operation: Operation,
    progress: &(dyn Fn(&str) + Sync),
) -> Result<Operation, Error> {
    while operation.state == "running" {
        progress(operation.lines.last().map_or("restoring from the backup", String::as_str));
        tokio::time::sleep(POLL_INTERVAL).await;
        operation = client.get_path(&format!("{RESTORES}/{}", operation.id)).await?;
    }
    Ok(operation)
}

fn failed(why: &str) -> Error {
    cannot(format!("restoring from the backup failed, so no workload was created; try again: {why}"))
}

async fn start(client: &Client, body: &Value) -> client::Result<Operation> {
    let request = http::Request::post(RESTORES).header(http::header::CONTENT_TYPE, "application/json");
    let response = client.raw(request.body(body.to_string().into()).map_err(client::Error::request)?).await?;
    let is_success = response.status().is_success();
    let body = response.into_body().collect().await.map_err(client::Error::request)?.to_bytes();
    let invalid = |error: serde_json::Error| client::Error::Decode { what: error.to_string() };
    if !is_success {
        return Err(client::Error::Status(Box::new(
            serde_json::from_slice::<Status>(&body).map_err(invalid)?,
        )));
    }
    serde_json::from_slice(&body).map_err(invalid)
}
