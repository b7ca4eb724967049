//! The endpoints of the Helm pages.
//!
//! The page finds the releases and their revisions by the labels of Helm's Secrets and ConfigMaps, in a live table. It
//! asks here for what is inside a record, and for values only when the user does. Nothing is cached, so each
//! response rests on a read with the user's own credentials.

mod views;

use apimachinery::fields::Selector;
use client::{Gvr, ListParams};
use futures::StreamExt as _;
use helm_storage::Driver;
use serde::Deserialize;
use tokio::sync::Semaphore;
use tree::{Value, json};

use crate::forward::Api;
use crate::request::{Request, read_json};
use crate::response::{Error, Response, Result, json};

const MAX_BODY: usize = 64 << 10;
const CONCURRENT_READS: usize = 8;

/// Bounds the memory and the CPU time that all users' records take at once.
static DECODERS: Semaphore = Semaphore::const_new(2);

/// The object that holds one revision.
#[derive(Deserialize)]
struct Record {
    driver: Driver,
    namespace: String,
    name: String,
}

pub async fn route(api: &Api, request: Request) -> Result<Response> {
    let view = request.uri().path().trim_start_matches("/ui/helm/").to_owned();
    let records: Vec<Record> = read_json(request, MAX_BODY).await?;
    Ok(json(&match (view.as_str(), records.as_slice()) {
        ("summaries", _) => summaries(api, records).await?,
        ("details", [record]) => read(api, record, views::details).await?,
        ("notes", [record]) => read(api, record, views::notes).await?,
        ("values", [record]) => read(api, record, views::values).await?,
        ("diff", [before, after]) => {
            let (before, after) =
                (read(api, before, views::texts).await?, read(api, after, views::texts).await?);
            linux::run_blocking(move || views::diff(&before, &after)).await
        }
        _ => return Err(Error::new(404, "NotFound", "there is no such view of these records")),
    }))
}

/// A record that is damaged or gone has an `error` in place of its summary.
async fn summaries(api: &Api, records: Vec<Record>) -> Result<Value> {
    let summarize = |record: Record| async move {
        match read(api, &record, views::summary).await {
            Err(error) if [404, 422].contains(&error.code) => Ok(json!({"error": error.message})),
            summary => summary,
        }
    };
    let all: Vec<_> =
        futures::stream::iter(records).map(summarize).buffered(CONCURRENT_READS).collect().await;
    all.into_iter().collect()
}

/// Lists the one object, because Helm's users need no permission but `list` to read a release.
async fn read(api: &Api, record: &Record, view: fn(&Value) -> Result<Value, String>) -> Result<Value> {
    let (driver, name) = (record.driver, &record.name);
    let selection = ListParams::fields(Selector::equals("metadata.name", name).to_string());
    let objects = api.client.dynamic(&Gvr::new("", "v1", driver.resource()));
    let object = objects.list(&record.namespace, &selection).await?.items.pop();
    let object =
        object.ok_or_else(|| Error::new(404, "NotFound", format!("Helm's record {name} is gone")))?;
    let permit = DECODERS.acquire().await;
    let decode = move || {
        let _permit = permit;
        view(&helm_storage::decode(&object, driver).map_err(|error| error.to_string())?)
    };
    let damaged = |cause| Error::new(422, "Invalid", format!("Helm's record {name} cannot be read: {cause}"));
    linux::run_blocking(decode).await.map_err(damaged)
}
