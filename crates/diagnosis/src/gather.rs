//! Makes the requests that the analysis asks for. This is the crate's only I/O.

use std::sync::Arc;
use std::time::Duration;

use apimachinery::clock::Clock;
use apimachinery::percent;
use client::{Client, ListParams};
use futures::{StreamExt, stream};
use http_body_util::BodyExt;
use ordered::CollectOrdered;
use tree::Value;

use crate::analysis::{LOG_LINES, Step, analyze};
use crate::backup_record::{self, BackupRecord};
use crate::fields::Fields;
use crate::listing::Listing;
use crate::resource::{EVENTS, Resource};
use crate::snapshot::{LogSource, Read, Response, Snapshot, reduce};
use crate::text::printable;
use crate::trend::TrendList;
use crate::{Error, Report, Scope};

const CONCURRENT_READS: usize = 8;
const PAGE_SIZE: u32 = 500;
const MAX_LOG_BYTES: usize = 256 << 10;

/// For one request. Logs and usage come from a node, which may be down, and a report is useful without them.
const TIMEOUT: Duration = Duration::from_secs(30);
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

enum Failure {
    Request(client::Error),
    Timeout,
}

pub async fn run(client: Client, scope: Scope, clock: Arc<dyn Clock>) -> Result<Report, Error> {
    // One time for all rounds, so that they come to the same conclusions.
    let now = clock.now();
    let (mut snapshot, mut has_responded) = (Snapshot::default(), false);
    loop {
        let reads = match analyze(&snapshot, &scope, now)? {
            Step::Done(report) => return Ok(report),
            Step::Read(missing) => snapshot.plan(missing),
        };
        let requests = stream::iter(reads).map(|read| {
            let client = client.clone();
            async move {
                let result = fetch(&client, &read).await;
                (read, result)
            }
        });
        let mut results = requests.buffer_unordered(CONCURRENT_READS);
        while let Some((read, result)) = results.next().await {
            let (code, reason) = match result {
                Ok(response) => {
                    has_responded = true;
                    snapshot.insert(read, response);
                    continue;
                }
                Err(Failure::Timeout) => (0, "no response in time".to_owned()),
                Err(Failure::Request(error)) => (error.code(), error.chain()),
            };
            let response = match (code, &read) {
                (0 | 401, _) if !has_responded => return Err(Error::Cluster(printable(&reason, usize::MAX))),
                // The cluster records no usage.
                (403 | 404, Read::Trends(_)) => Response::NotFound,
                (403, _) => Response::Failed("forbidden".to_owned()),
                (404, Read::Get { .. }) => Response::NotFound,
                // The cluster does not have this resource.
                (404, Read::List { .. } | Read::Metadata { .. }) => Response::List(Listing::new(Vec::new())),
                _ => Response::Failed(reason),
            };
            has_responded = true;
            snapshot.insert(read, response);
        }
    }
}

async fn within<T>(limit: Duration, request: impl Future<Output = client::Result<T>>) -> Result<T, Failure> {
    tokio::time::timeout(limit, request).await.map_err(|_| Failure::Timeout)?.map_err(Failure::Request)
}

async fn fetch(client: &Client, read: &Read) -> Result<Response, Failure> {
    match read {
        Read::List { resource, namespace, selector } => {
            list(client, resource, namespace, Some(selector)).await
        }
        Read::Metadata { resource, namespace } => list(client, resource, namespace, None).await,
        Read::Get { resource, namespace, name } => {
            let object = within(TIMEOUT, client.dynamic(&resource.gvr()).get(namespace, name)).await?;
            Ok(Response::Object(reduce(resource, object)))
        }
        Read::Discovery => {
            let found = within(TIMEOUT, client.discover()).await?;
            Ok(Response::Resources(found.iter().filter(|it| it.preferred).map(Resource::from).collect()))
        }
        Read::Log(source) => within(NODE_TIMEOUT, log(client, source)).await,
        Read::VolumeUsage(node) => within(NODE_TIMEOUT, volume_usage(client, node)).await,
        Read::Trends(namespace) => {
            let (path, query) =
                (["corten", "v1", "usage"], [("view", "trends"), ("namespace", namespace.as_str())]);
            let list: TrendList = within(TIMEOUT, client.get_under(&path, &query)).await?;
            Ok(Response::Trends(list.into()))
        }
        Read::BackupRecord => {
            let object = within(TIMEOUT, client.get(backup_record::NAMESPACE, backup_record::NAME)).await?;
            Ok(match BackupRecord::decode(&object) {
                Ok(record) => Response::BackupRecord(Box::new(record)),
                Err(error) => Response::Failed(error.to_string()),
            })
        }
    }
}

/// Without a selector, not even an empty one, this lists metadata only.
async fn list(
    client: &Client,
    resource: &Resource,
    namespace: &str,
    selector: Option<&String>,
) -> Result<Response, Failure> {
    let client = client.dynamic(&resource.gvr());
    let mut params =
        ListParams { limit: PAGE_SIZE, ..ListParams::labels(selector.cloned().unwrap_or_default()) };
    if *resource == EVENTS {
        params.field_selector = "type=Warning".to_owned();
    }
    let mut items = Vec::new();
    loop {
        let (page, metadata): (Vec<Value>, _) = if selector.is_some() {
            let page = within(TIMEOUT, client.list(namespace, &params)).await?;
            (page.items, page.metadata)
        } else {
            let page = within(TIMEOUT, client.list_metadata(namespace, &params)).await?;
            (page.items.iter().filter_map(|item| tree::to_value(item).ok()).collect(), page.metadata)
        };
        items.extend(page.into_iter().map(|item| reduce(resource, item)));
        params.continue_token = metadata.continue_.unwrap_or_default();
        if params.continue_token.is_empty() {
            return Ok(Response::List(Listing::new(items)));
        }
    }
}

async fn volume_usage(client: &Client, node: &str) -> client::Result<Response> {
    let path = ["api", "v1", "nodes", node, "proxy", "stats", "summary"];
    let summary: Value = client.get_under(&path, &[]).await?;
    let volumes = summary.items("pods").iter().flat_map(|pod| pod.items("volume"));
    let of_claims = volumes.filter(|volume| !volume.at("pvcRef").is_null()).map(|volume| {
        ((volume.text("pvcRef.namespace").to_owned(), volume.text("pvcRef.name").to_owned()), volume.clone())
    });
    Ok(Response::VolumeUsage(of_claims.collect_map()))
}

async fn log(client: &Client, source: &LogSource) -> client::Result<Response> {
    let [namespace, pod, container] = [&source.namespace, &source.pod, &source.container]
        .map(|text| percent::encode(text.as_bytes(), const { &percent::all_except(b"-.") }));
    let uri = format!(
        "/api/v1/namespaces/{namespace}/pods/{pod}/log?container={container}&previous={}&tailLines={LOG_LINES}\
         &limitBytes={MAX_LOG_BYTES}",
        source.previous
    );
    let request = http::Request::get(uri).body(Default::default()).map_err(client::Error::request)?;
    let response = client.raw(request).await?;
    let (status, mut body, mut bytes) = (response.status(), response.into_body(), Vec::new());
    if !status.is_success() {
        return Ok(Response::Failed(status.canonical_reason().unwrap_or("an error").to_lowercase()));
    }
    while let Some(Ok(frame)) = body.frame().await.filter(|_| bytes.len() < MAX_LOG_BYTES) {
        bytes.extend(frame.data_ref().into_iter().flat_map(|data| data.iter()));
    }
    Ok(Response::Log(String::from_utf8_lossy(&bytes).into_owned()))
}
