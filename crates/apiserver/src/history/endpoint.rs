//! `GET /corten/v1/history`: the records that match a query and that the caller may watch, newest first. A record
//! has its states only if the caller may also change the object.

use apimachinery::{codec::json, field, status::Status};
use bytes::Bytes;
use http::Response;
use jiff::Timestamp;
use tree::{Value, json};

use super::caller::Caller;
use super::location::{self, Location};
use super::segment::{self, Change, Header, Kind, Record};
use super::summary::{Summary, Topic};
use super::{History, log, states};
use crate::body::Body;
use crate::request::Query;
use crate::{crd, response, storage};

pub const PATH: &str = "/corten/v1/history";

const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 1000;
/// A page ends early when it has this size.
const PAGE_BYTES: usize = 4 << 20;
const MAX_NAMESPACES: usize = 256;
const HIDDEN_STATES: &str = "its values are shown only to users who may update or patch the object";

/// Empty texts match everything.
struct Filter<'a> {
    group: &'a str,
    resource: &'a str,
    namespaces: Vec<&'a str>,
    name: &'a str,
    /// Only the change that made or replaced this revision.
    revision: Option<i64>,
    /// In Unix milliseconds.
    since: i64,
    /// Only lower revisions. This is the continue token, so it is valid on every server.
    below: i64,
    limit: usize,
}

impl<'a> Filter<'a> {
    fn parse(query: &'a Query, now: i64, retention: i64) -> Result<Self, Status> {
        let text = |name: &str| query.get(name).unwrap_or_default();
        let number = |name: &str| match text(name) {
            "" => Ok(None),
            given => given.parse::<i64>().ok().filter(|number| *number > 0).map(Some).ok_or_else(|| {
                Status::bad_request(format!(
                    "invalid {name} {}: expected a positive number",
                    field::quote(given)
                ))
            }),
        };
        let age = number("sinceSeconds")?.map_or(retention, |seconds| seconds.saturating_mul(1000));
        let limit = number("limit")?.map(|limit| usize::try_from(limit).unwrap_or(MAX_LIMIT));
        let filter = Self {
            group: text("group"),
            resource: text("resource"),
            namespaces: query.all("namespace").filter(|name| !name.is_empty()).collect(),
            name: text("name"),
            revision: number("revision")?,
            since: now.saturating_sub(age.min(retention)),
            below: number("continue")?.unwrap_or(i64::MAX),
            limit: limit.unwrap_or(DEFAULT_LIMIT).min(MAX_LIMIT),
        };
        if filter.resource.is_empty() && !(filter.group.is_empty() && filter.name.is_empty()) {
            return Err(Status::bad_request("group and name need a resource"));
        }
        if filter.namespaces.len() > MAX_NAMESPACES {
            return Err(Status::bad_request(format!(
                "name at most {MAX_NAMESPACES} namespaces, or none for all"
            )));
        }
        Ok(filter)
    }

    /// False only if [`Filter::matches`] no record of the file.
    fn may_match(&self, file: &Summary) -> bool {
        let mut namespaces = self.namespaces.iter().map(|namespace| Topic::Namespace(namespace));
        (self.resource.is_empty() || file.may_have(Topic::Resource(self.group, self.resource)))
            && (self.name.is_empty() || file.may_have(Topic::Object(self.group, self.resource, self.name)))
            && (self.namespaces.is_empty() || namespaces.any(|namespace| file.may_have(namespace)))
    }

    fn matches(&self, record: &Record<'_>, at: &Location<'_>) -> bool {
        (self.resource.is_empty() || (at.group, at.resource) == (self.group, self.resource))
            && (self.name.is_empty() || at.name == self.name)
            && (self.namespaces.is_empty() || self.namespaces.contains(&at.namespace))
            && self.revision.is_none_or(|revision| [record.revision, record.previous].contains(&revision))
    }
}

#[derive(Default)]
struct Page {
    /// JSON objects with commas between them.
    items: Vec<u8>,
    count: usize,
    /// The revision of the last item.
    last: i64,
    has_more: bool,
    warnings: Vec<String>,
    /// The time of the oldest record or checkpoint that the scan has passed.
    oldest: Option<i64>,
}

impl Page {
    fn is_full(&self, filter: &Filter<'_>) -> bool {
        self.count >= filter.limit || self.items.len() >= PAGE_BYTES
    }
}

impl History {
    pub(crate) async fn serve(
        &self,
        mut caller: Caller<'_>,
        catalog: &crd::Catalog,
        query: &Query,
    ) -> Result<Response<Body>, Status> {
        if caller.is_anonymous() {
            return Err(Status::forbidden("", "history", "", "it is only for authenticated users"));
        }
        let mut filter =
            Filter::parse(query, self.clock.now().as_millisecond(), log::millis(self.config.retention))?;
        let store = self.storage.store();
        store.linearizable().await.map_err(|error| storage::store_error(&error))?;
        let mut page = Page::default();
        if !filter.resource.is_empty() {
            let built_in = location::built_in(filter.group, filter.resource);
            let is_namespaced = match built_in {
                Some(built_in) => built_in.resource.namespaced,
                None => {
                    catalog.preferred(filter.group, filter.resource).is_none_or(|custom| custom.namespaced)
                }
            };
            if !is_namespaced {
                filter.namespaces = vec![""];
            }
            for namespace in &filter.namespaces {
                caller.require_watch(filter.group, filter.resource, namespace, filter.name).await?;
            }
            if built_in.is_some_and(|built_in| !built_in.is_recorded) {
                page.warnings.push(format!("{} are not recorded", filter.resource));
            }
        }
        let _turn = self.scans.acquire().await.map_err(Status::internal)?;
        if let Err(error) = self.catch_up().await {
            page.warnings.push(format!("the latest changes are missing, because recording fails: {error}"));
        }
        self.scan(&filter, &mut caller, &mut page).await?;
        let continue_token = if page.has_more { page.last.to_string() } else { String::new() };
        let begins = page.oldest.filter(|oldest| !page.has_more && *oldest > filter.since).map(time);
        let head = json!({"kind": "History", "continue": continue_token, "warnings": page.warnings, "begins": begins});
        let mut body = Vec::with_capacity(page.items.len() + 256);
        json::write_value(&head, &mut body);
        body.pop();
        [&b",\"items\":["[..], &page.items, b"]}\n"].iter().for_each(|part| body.extend_from_slice(part));
        Ok(response::bytes(200, "application/json", body))
    }

    async fn scan(
        &self,
        filter: &Filter<'_>,
        caller: &mut Caller<'_>,
        page: &mut Page,
    ) -> Result<(), Status> {
        let failed = |error: std::io::Error| Status::internal(format_args!("reading the history: {error}"));
        let (disk, store) = (&*self.config.disk, self.storage.store());
        let own = Header::ClusterId(store.status().cluster_id);
        // A webhook would be asked about every record that the user may not see.
        let by_name = !filter.name.is_empty() || !caller.has_unlisted_permissions();
        let names = log::list(disk).map_err(failed)?;
        for name in names.iter().copied().rev().filter(|name| name.first < filter.below) {
            if name.until < filter.since {
                page.oldest = Some(name.until);
                continue;
            }
            // After a full page, any older record means that there is more.
            if let Some(file) = self.summaries.lock().get(&name)
                && !filter.may_match(file)
                && !page.is_full(filter)
            {
                let (revision, time) = file.first;
                page.oldest = (revision < filter.below).then_some(time).or(page.oldest);
                continue;
            }
            tokio::task::yield_now().await;
            let bytes = {
                // An append in progress would look like damage.
                let _recorder = self.recorder.lock().await;
                match log::read(disk, name) {
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                    read => read.map_err(failed)?,
                }
            };
            let header = segment::parse_header(&bytes);
            if header != own && header != Header::Damaged {
                continue;
            }
            let (records, end) = segment::records(&bytes);
            if end < bytes.len() || end == 0 {
                let after = records.last().map_or(name.first - 1, |record| record.revision);
                page.warnings
                    .push(format!("changes after revision {after} may be missing: a file is damaged"));
            } else if names.last() != Some(&name) {
                self.summaries.add(name, &records);
            }
            for record in records.iter().rev().filter(|record| record.revision < filter.below) {
                // A page never ends within a revision.
                if page.is_full(filter) && record.revision != page.last {
                    page.has_more = true;
                    return Ok(());
                }
                page.oldest = Some(record.time);
                if record.time < filter.since {
                    continue;
                }
                if record.kind == Kind::Gap {
                    let (from, to) = (time(record.previous), time(record.time));
                    page.warnings
                        .push(format!("changes between {from} and {to} are missing: nothing was recording"));
                }
                let Some(at) = Location::of(record.key).filter(|at| filter.matches(record, at)) else {
                    continue;
                };
                if !caller.may_watch(&at, by_name).await? {
                    continue;
                }
                let mut shows_states = caller.may_change(&at, by_name).await?;
                // After the permissions: one in a new namespace must not meet the creation of the old one.
                if record.revision < self.namespace_created(&at) {
                    // It may have had another tenant, so only a permission for all namespaces counts.
                    let anywhere = Location { namespace: "", ..at };
                    if !caller.may_watch(&anywhere, false).await? {
                        continue;
                    }
                    shows_states = caller.may_change(&anywhere, false).await?;
                }
                if page.count > 0 {
                    page.items.push(b',');
                }
                json::write_value(&self.item(record, &at, shows_states).await, &mut page.items);
                (page.count, page.last) = (page.count + 1, record.revision);
            }
        }
        Ok(())
    }

    /// The revision at which today's namespace of the object's name was created, or 0.
    fn namespace_created(&self, at: &Location<'_>) -> i64 {
        let name = if at.is_core("namespaces") { at.name } else { at.namespace };
        let key = format!("{}/namespaces/{name}", storage::ROOT);
        self.storage.store().get(key.as_bytes()).map_or(0, |kv| kv.create_revision)
    }

    async fn item(&self, record: &Record<'_>, at: &Location<'_>, shows_states: bool) -> Value {
        let (action, has_before, has_after) = match record.kind {
            Kind::Created => ("created", false, true),
            Kind::Deleted => ("deleted", true, false),
            _ => ("updated", true, true),
        };
        let payload = Bytes::copy_from_slice(record.payload);
        let opened = match self.storage.encryption.as_ref().filter(|_| !payload.is_empty()) {
            Some(encryption) => encryption.open(record.key, &payload).await,
            None => crate::encryption::why_unreadable(&payload).map_or(Ok(payload), Err),
        };
        let change = opened.as_deref().ok().and_then(Change::parse).unwrap_or_default();
        let (before, after) = (states::read(at, &change.before), states::read(at, &change.after));
        let is_complete = (before.is_some(), after.is_some()) == (has_before, has_after);
        let error =
            (!is_complete).then(|| opened.err().unwrap_or_else(|| "it could not be recorded".to_owned()));
        let (api_version, kind) = match (after.as_ref().or(before.as_ref()), at.built_in) {
            (Some(object), _) => (object["apiVersion"].clone(), object["kind"].clone()),
            (None, Some(it)) => (it.resource.api_version().into(), (&it.resource.kind).into()),
            (None, None) => ("".into(), "".into()),
        };
        let is_controlled = before.iter().chain(&after).any(has_controller);
        let (before, after, error) =
            if shows_states { (before, after, error) } else { (None, None, Some(HIDDEN_STATES.to_owned())) };
        let previous = if record.previous > 0 { record.previous.to_string() } else { String::new() };
        json!({
            "revision": record.revision.to_string(), "previousRevision": previous, "time": time(record.time),
            "action": action, "apiVersion": api_version, "kind": kind, "resource": at.resource,
            "namespace": at.namespace, "name": at.name, "manager": change.manager,
            "controlled": is_controlled, "before": before, "after": after, "error": error,
        })
    }
}

fn has_controller(object: &Value) -> bool {
    let owners = object["metadata"]["ownerReferences"].as_array();
    owners.is_some_and(|owners| owners.iter().any(|owner| owner["controller"] == true))
}

fn time(millis: i64) -> String {
    apimachinery::time::format(Timestamp::from_millisecond(millis).unwrap_or_default())
}
