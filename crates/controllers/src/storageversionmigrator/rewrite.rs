//! Finds a migration's resource, and rewrites its objects page by page.

use std::time::Duration;

use client::{ApiResource, Dynamic, ListParams, Object, PartialObject, Patch};
use futures::{StreamExt, stream};
use jiff::SignedDuration;
use tree::json;

use super::plan::{Migration, ObjectCount, Outcome};
use super::{Controller, crd};
use crate::context::{name, uid};
use crate::error::ErrorContext;
use crate::{Error, Result};

const PAGE_SIZE: u32 = 200;
const CONCURRENT_PATCHES: usize = 4;
const REQUIRED_VERBS: [&str; 3] = ["update", "patch", "list"];
/// How long after its creation a migration waits for its resource, whose CRD may be just as new.
const DISCOVERY_TIMEOUT: SignedDuration = SignedDuration::from_mins(1);
const DISCOVERY_PERIOD: Duration = Duration::from_secs(5);

/// How far a migration has come. A new leader starts at the first page, and skips what has been rewritten.
#[derive(Default)]
pub(super) struct Cursor {
    pub(super) migration: String,
    pub(super) uid: String,
    resource: Option<Dynamic>,
    continue_token: String,
    /// The objects on the pages before the token.
    passed: usize,
    pub(super) count: ObjectCount,
    /// When the status last got the count.
    pub(super) reported: Option<tokio::time::Instant>,
    /// Kept until the status has it.
    pub(super) outcome: Option<Outcome>,
}

pub(super) enum Step {
    /// Continue after this time.
    Again(Duration),
    /// Store the resourceVersion at which the migration begins.
    Checkpoint(String),
    End(Outcome),
}

impl Cursor {
    pub(super) fn new(migration: &Migration) -> Cursor {
        Cursor { migration: name(migration).into(), uid: uid(migration).into(), ..Cursor::default() }
    }
}

impl Controller {
    /// Takes a running migration one step further. An error is transient.
    pub(super) async fn advance(&self, migration: &Migration, cursor: &mut Cursor) -> Result<Step> {
        if let Some(outcome) = &cursor.outcome {
            return Ok(Step::End(outcome.clone()));
        }
        let Some(resource) = cursor.resource.clone() else { return self.resolve(migration, cursor).await };
        let step = match migration.checkpoint() {
            Some(checkpoint) => rewrite_page(&resource, checkpoint, cursor).await,
            None => read_checkpoint(&resource).await,
        };
        // The version may no longer be served.
        if step.as_ref().is_err_and(|error| error.client().is_some_and(client::Error::is_not_found)) {
            *cursor = Cursor::new(migration);
        }
        step
    }

    async fn resolve(&self, migration: &Migration, cursor: &mut Cursor) -> Result<Step> {
        let (client, desired) = (&self.context.client, &migration.spec.resource);
        let discovery = client.discover_all().await.doing(|| "discovering the resource".into())?;
        let crd = crd::get(client, &migration.resource()).await?;
        // Through any other version, the objects would be converted twice, and pruned by its schema too.
        let stored = crd.as_ref().and_then(crd::storage_version);
        let is_wanted =
            |it: &&ApiResource| it.gvr.group == desired.group && it.gvr.resource == desired.resource;
        let versions = discovery.resources.iter().filter(is_wanted);
        let Some(found) = versions.max_by_key(|it| (Some(&*it.gvr.version) == stored, it.preferred)) else {
            let is_own =
                |version: &&String| version.rsplit_once('/').map_or("", |(group, _)| group) == desired.group;
            if let Some(version) = discovery.failed.keys().find(is_own) {
                return Err(Error::NotYet(format!("the discovery of {version} failed")));
            }
            let created = migration.metadata.creation_timestamp.as_ref();
            let is_new =
                created.is_some_and(|at| self.context.clock.now().duration_since(at.0) < DISCOVERY_TIMEOUT);
            return Ok(match is_new {
                true => Step::Again(DISCOVERY_PERIOD),
                false => Step::End(Err("resource does not exist in discovery".into())),
            });
        };
        if !REQUIRED_VERBS.iter().all(|verb| found.can(verb)) {
            let (gvr, verbs) = (&found.gvr, REQUIRED_VERBS.join(" "));
            let resource = format!("{}/{}, Resource={}", gvr.group, gvr.version, gvr.resource);
            let why = format!("resource {resource:?} does not support discovery operations: [{verbs}]");
            return Ok(Step::End(Err(why)));
        }
        cursor.resource = Some(client.dynamic(&found.gvr));
        Ok(Step::Again(Duration::ZERO))
    }
}

async fn read_checkpoint(resource: &Dynamic) -> Result<Step> {
    let list = resource.list_metadata("", &ListParams { limit: 1, ..ListParams::default() }).await;
    let version = list.doing(|| "listing the objects".into())?.metadata.resource_version.unwrap_or_default();
    Ok(match version.parse::<std::num::NonZeroU128>() {
        Ok(number) => Step::Checkpoint(number.to_string()),
        // An aggregated API server may have resourceVersions that cannot be compared.
        Err(_) => Step::End(Err(format!(
            "latest resourceVersion for {} is not valid: {version:?}",
            resource.gvr().resource
        ))),
    })
}

async fn rewrite_page(resource: &Dynamic, checkpoint: u128, cursor: &mut Cursor) -> Result<Step> {
    let params = ListParams {
        limit: PAGE_SIZE,
        continue_token: cursor.continue_token.clone(),
        ..ListParams::default()
    };
    let page = match resource.list_metadata("", &params).await {
        // The token has expired. The response's token continues in a newer state, which is just as good.
        Err(error) if error.is_gone() && !params.continue_token.is_empty() => {
            cursor.continue_token =
                error.status().map(|it| it.metadata.continue_token.clone()).unwrap_or_default();
            if cursor.continue_token.is_empty() {
                cursor.passed = 0;
            }
            return Ok(Step::Again(Duration::ZERO));
        }
        page => page.doing(|| "listing the objects".into())?,
    };
    let later = page.metadata.remaining_item_count.and_then(|count| usize::try_from(count).ok());
    let total = cursor.passed + page.items.len() + later.unwrap_or_default();
    cursor.count = ObjectCount { done: cursor.passed, total };
    let rewrites = stream::iter(page.items).map(|object| rewrite(resource, object, checkpoint));
    let mut rewrites = std::pin::pin!(rewrites.buffered(CONCURRENT_PATCHES));
    while let Some(result) = rewrites.next().await {
        match result {
            Ok(()) => cursor.count.done += 1,
            Err(error) if error.client().is_some_and(is_transient) => return Err(error),
            Err(error) => return Ok(Step::End(Err(cursor.count.failure(&error.chain())))),
        }
    }
    (cursor.passed, cursor.continue_token) = (cursor.count.done, page.metadata.continue_.unwrap_or_default());
    Ok(if cursor.continue_token.is_empty() { Step::End(Ok(())) } else { Step::Again(Duration::ZERO) })
}

/// Sends a patch that changes nothing. The API server stores the object if it would now encode or encrypt it
/// differently.
async fn rewrite(resource: &Dynamic, object: PartialObject, checkpoint: u128) -> Result<()> {
    if object.resource_version().parse::<u128>().is_ok_and(|version| version > checkpoint) {
        return Ok(());
    }
    let patch = Patch::Merge(json!({"metadata": {"resourceVersion": object.resource_version()}}));
    // Admission can respond with 404 or 409 too, as for a missing namespace. Then the object is still the old one.
    let own = Some((resource.gvr().resource.as_str(), object.name()));
    match resource.patch_metadata(object.namespace(), object.name(), &patch).await {
        // The write that came first has stored the object anew.
        Err(error) if (error.is_conflict() || error.is_not_found()) && subject(&error) == own => Ok(()),
        result => result.map(drop).doing(|| format!("rewriting {}", client::key_of(&object))),
    }
}

/// The resource and the name of the object that an error is about.
fn subject(error: &client::Error) -> Option<(&str, &str)> {
    let details = error.status()?.details.as_ref().filter(|details| !details.name.is_empty())?;
    Some((&details.kind, &details.name))
}

/// Anything but the refusal of one object, as by a webhook or by validation.
fn is_transient(error: &client::Error) -> bool {
    match error.code() {
        // One that names nothing is about the API version.
        404 => subject(error).is_none(),
        401 | 429 | 500.. => true,
        _ => error.is_conflict() || matches!(error, client::Error::Transport(_)),
    }
}
