//! Lists the backups in the configured repository, and starts backups, restores and moves.

use std::time::Duration;

use anyhow::{Context, Result};
use api::core::v1::Namespace;
use cluster_backup::backup_command::{self, RepositoryAccess};
use cluster_backup::backup_record::{self, Attempt, BackupRecord};
use cluster_backup::configured_repository;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::operation::{MoveRequest, Work, check_namespace};
use super::{Call, operations, refusal};

const LIST_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a listing is reused if no backup is recorded meanwhile. Each one derives the repository's key anew.
const LISTING_LIFETIME: Duration = Duration::from_secs(60);
const FAILED_LISTING_LIFETIME: Duration = Duration::from_secs(10);
const NOT_CONFIGURED: &str = "no repository is set: put backup-repository and backup-password-file into \
    /etc/corten/config.yaml on each server";

/// An item of `corten backup ls -o json`.
#[derive(Clone, Serialize, Deserialize)]
struct ListedBackup {
    id: String,
    time: Timestamp,
    #[serde(skip_serializing)]
    cluster: String,
    node: String,
    partial: bool,
    bytes: u64,
    scheduled: bool,
}

#[derive(Clone, Default, Deserialize)]
struct Listing {
    backups: Vec<ListedBackup>,
    /// Why some or all are missing.
    error: Option<String>,
}

struct CachedListing {
    repository: RepositoryAccess,
    last_attempt: Option<Attempt>,
    expires: Instant,
    listing: Listing,
}

/// However many clients ask, one process lists the repository, and one searches it.
#[derive(Default)]
pub struct RepositoryReader {
    listing: Mutex<Option<CachedListing>>,
    search: Mutex<()>,
}

async fn repository(call: &Call) -> Result<Option<RepositoryAccess>> {
    let directory = call.shared.directory.clone();
    let configured = linux::run_blocking(move || configured_repository(&directory)).await;
    // The error would quote the file, which has secrets.
    let (location, file) = configured.ok().with_context(|| {
        format!(
            "the configuration file of {} has an error: corten check there shows it",
            call.settings.node_name
        )
    })?;
    let both = location.filter(|it| !it.is_empty()).zip(file.filter(|it| !it.as_os_str().is_empty()));
    Ok(both.map(|(location, password_file)| RepositoryAccess { location, password_file }))
}

async fn required_repository(call: &Call) -> Result<RepositoryAccess> {
    repository(call).await?.ok_or_else(|| refusal(409, NOT_CONFIGURED))
}

async fn read_listing(call: &Call, repository: &RepositoryAccess, record: &BackupRecord) -> Result<Listing> {
    let command =
        backup_command::new(&call.shared.directory, &["backup", "ls", "-o", "json"], Some(repository));
    let finished = timeout(LIST_TIMEOUT, backup_command::output(command)).await.ok();
    let (text, result) = finished.with_context(|| format!("{} does not respond", repository.location))??;
    // It lists the other backups before it fails for a damaged one.
    let mut listing = serde_json::from_str::<Listing>(&text).unwrap_or_default();
    // The first backup creates the repository.
    let is_used = record.last_saved.as_ref().is_some_and(|it| it.repository == repository.location);
    let error = result.err().map(|error| format!("{error:#}"));
    listing.error = error.filter(|error| is_used || !error.starts_with("there is no repository in "));
    // Other clusters may share the repository, and their Secrets are not for this one's users.
    let identity = call.admin.get::<Namespace>("", "kube-system").await?.metadata.uid;
    listing.backups.retain(|backup| Some(&backup.cluster) == identity.as_ref());
    listing.backups.reverse();
    Ok(listing)
}

/// This cluster's backups, the newest first.
async fn listing(call: &Call, repository: &RepositoryAccess, record: &BackupRecord) -> Listing {
    let mut cached = call.shared.repository.listing.lock().await;
    let is_current = |it: &&CachedListing| {
        it.repository == *repository && it.last_attempt == record.last && Instant::now() < it.expires
    };
    if let Some(cached) = cached.as_ref().filter(is_current) {
        return cached.listing.clone();
    }
    let listing = read_listing(call, repository, record).await;
    let listing =
        listing.unwrap_or_else(|error| Listing { backups: Vec::new(), error: Some(format!("{error:#}")) });
    let lifetime = if listing.error.is_some() { FAILED_LISTING_LIFETIME } else { LISTING_LIFETIME };
    *cached = Some(CachedListing {
        repository: repository.clone(),
        last_attempt: record.last.clone(),
        expires: Instant::now() + lifetime,
        listing: listing.clone(),
    });
    listing
}

/// The backups that `keep` accepts. Fails if there is none, and the repository cannot be read whole.
async fn select(
    call: &Call,
    repository: &RepositoryAccess,
    keep: impl Fn(&ListedBackup) -> bool,
) -> Result<Vec<ListedBackup>> {
    let (record, _) = backup_record::examine(&call.admin, &call.shared.directory, call.now()).await?;
    let Listing { mut backups, error } = listing(call, repository, &record).await;
    backups.retain(keep);
    error.filter(|_| backups.is_empty()).map_or(Ok(backups), |error| Err(anyhow::Error::msg(error)))
}

/// The newest backup that has the namespace.
async fn find(call: &Call, namespace: &str) -> Result<Value> {
    call.require_administrator("a search unpacks the backups, and shows the names of Secrets").await?;
    check_namespace(namespace).map_err(|error| refusal(400, error.to_string()))?;
    let time = |name: &str, default: Timestamp| match call.request.query.get(name) {
        Some(text) => text.parse().map_err(|error| refusal(400, format!("{name}: {error}"))),
        None => Ok(default),
    };
    // A listing has whole seconds.
    let period = time("after", Timestamp::MIN)?.as_second()..=time("before", Timestamp::MAX)?.as_second();
    let repository = required_repository(call).await?;
    let backups = select(call, &repository, |backup| period.contains(&backup.time.as_second())).await?;
    let (record, _) = backup_record::examine(&call.admin, &call.shared.directory, call.now()).await?;
    // A directory may be each server's own. An older backup must not pass for the newest.
    if let Some(newest) = record.last_saved
        && newest.node != call.settings.node_name
        && period.contains(&newest.started.as_second())
        && !backups.iter().any(|it| it.id.starts_with(&newest.id) || it.time > newest.started)
        && period.contains(&newest.ended.as_second())
    {
        let (id, other, own) = (newest.id, newest.node, &call.settings.node_name);
        let message =
            format!("the newest backup, {id}, is not in {own}'s repository: use the server {other}");
        return Err(refusal(503, message));
    }
    if backups.is_empty() {
        return Ok(json!({"items": []}));
    }
    let _turn = call.shared.repository.search.lock().await;
    let mut arguments = vec!["backup", "find", "--namespace", namespace];
    arguments.extend(backups.iter().map(|backup| backup.id.as_str()));
    let command = backup_command::new(&call.shared.directory, &arguments, Some(&repository));
    let (text, result) = backup_command::output(command).await?;
    result?;
    let found: Value = serde_json::from_str(&text).context("reading the search's result")?;
    let items = backups.iter().filter(|backup| found["id"] == backup.id).map(|backup| {
        let mut item = json!(backup);
        item["contents"] = found["contents"].clone();
        item
    });
    Ok(json!({"items": Vec::from_iter(items)}))
}

pub async fn list(call: &Call) -> Result<Value> {
    if let Some(namespace) = call.request.query.get("namespace") {
        return find(call, namespace).await;
    }
    // Before the record, so that the backup of an operation that has ended is listed.
    let operations = operations::list(call)?;
    let (record, problems) = backup_record::examine(&call.admin, &call.shared.directory, call.now()).await?;
    let repository = repository(call).await?;
    let listing = match &repository {
        Some(repository) => listing(call, repository, &record).await,
        None => Listing::default(),
    };
    Ok(json!({
        "items": listing.backups,
        "error": listing.error,
        "repository": repository.map(|repository| repository.location),
        "lastSaved": record.last_saved,
        "due": record.schedule.and_then(|schedule| schedule.due),
        "problems": problems,
        "operations": operations,
    }))
}

pub async fn start(call: &Call, work: Work) -> Result<Value> {
    if matches!(work, Work::Restore(_) | Work::Move(MoveRequest { from_backup: true, .. })) {
        call.require_administrator("a restore brings back what was deleted, such as roles and data").await?;
    }
    let arguments = work.arguments().map_err(|error| refusal(400, error.to_string()))?;
    let repository = match &work {
        Work::Move(MoveRequest { from_backup: false, .. }) => None,
        _ => Some(required_repository(call).await?),
    };
    if let (Work::Restore(request), Some(repository)) = (&work, &repository)
        && select(call, repository, |backup| backup.id.starts_with(&request.backup)).await?.is_empty()
    {
        return Err(refusal(404, format!("this cluster has no backup {}", request.backup)));
    }
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    let command = backup_command::new(&call.shared.directory, &arguments, repository.as_ref());
    Ok(json!(operations::start(call, work, command).await?))
}
