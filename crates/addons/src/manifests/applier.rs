//! Applies the objects of a set of files, and deletes those that have left it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::{ApiResource, Client, DiscoveryResult};
use ordered::CollectOrdered;
use tokio::time::{Instant, sleep};

use super::folder::Entries;
use super::plan::{self, Item, Removal, Stage};
use super::record::{ObjectId, Origin, Record};
use super::report::{self, Report};
use super::requests::{self, ApplyResult, DataOwners, Failure};

/// How long a pass waits for the CRDs that it has created to be served, and the polling interval.
const CRD_TIMEOUT: Duration = Duration::from_secs(5);
const CRD_POLL: Duration = Duration::from_millis(50);

/// The last attempt to apply an object since the start.
struct Attempt {
    /// The file's stamp at that time.
    stamp: u64,
    failure: Option<Failure>,
}

/// Whether the files have changed since they were read.
type HasChanged<'a> = &'a mut (dyn FnMut() -> bool + Send);

pub struct Applier {
    client: Client,
    pub record: Record,
    pub is_record_saved: bool,
    attempts: BTreeMap<ObjectId, Attempt>,
}

impl Applier {
    pub fn new(client: Client, record: Record) -> Applier {
        Applier { client, record, is_record_saved: true, attempts: BTreeMap::new() }
    }

    /// Applies the entries, and deletes what they no longer have.
    pub async fn sync(
        &mut self,
        entries: &Entries,
        is_incomplete: bool,
        has_changed: HasChanged<'_>,
        report: &mut Report,
    ) -> client::Result<()> {
        let served = self.apply_definitions(entries, has_changed).await?;
        let items = plan::items(entries, &served.resources, &self.record);
        let mut failed = Vec::new();
        for item in &items {
            let failure = match &item.resource {
                Ok(_) if item.id.stage() == Stage::Definitions => self.last_failure(&item.id),
                Ok(resource) => self.apply(item, resource, has_changed).await,
                Err(obstacle) => Some(report::explain(item, obstacle)),
            };
            if let Some(failure) = failure {
                report.fail(item.file, "applying", &item.id, &failure);
                failed.push(item);
            }
        }
        let present: BTreeSet<&ObjectId> = items.iter().map(|item| &item.id).collect_set();
        self.attempts.retain(|id, _| present.contains(id));
        // A file that was renamed during the scan may have been missed.
        let may_delete = !is_incomplete && !has_changed();
        let mut owners = DataOwners::default();
        for (id, removal) in plan::removals(&self.record, entries, &items, &failed) {
            match removal {
                Removal::WaitFor(path) => report.keep(path, &id),
                Removal::Delete if may_delete => self.delete(&served, &id, &mut owners, report).await,
                Removal::Release(reason) if may_delete => self.release(&id, reason),
                Removal::Delete | Removal::Release(_) => {}
            }
        }
        Ok(())
    }

    /// Applies Namespaces and CRDs, and returns the API discovery that results.
    async fn apply_definitions(
        &mut self,
        entries: &Entries,
        has_changed: HasChanged<'_>,
    ) -> client::Result<DiscoveryResult> {
        let mut served = self.client.discover_all().await?;
        let mut expected = Vec::new();
        for item in plan::items(entries, &served.resources, &self.record) {
            let (Stage::Definitions, Ok(resource)) = (item.id.stage(), &item.resource) else { continue };
            let is_fresh = self.attempts.get(&item.id).is_none_or(|attempt| attempt.stamp != item.stamp);
            if self.apply(&item, resource, has_changed).await.is_none()
                && is_fresh
                && item.id.group_kind() == plan::CRD
            {
                let spec = &item.object.body["spec"];
                let versions = spec["versions"].as_array().into_iter().flatten();
                for version in versions.filter(|version| version["served"] == true) {
                    expected
                        .push([&spec["group"], &version["name"], &spec["names"]["kind"]].map(Clone::clone));
                }
            }
        }
        let begin = Instant::now();
        let serves = |served: &DiscoveryResult, [group, version, kind]: &[tree::Value; 3]| {
            let is_it =
                |r: &ApiResource| *group == *r.gvr.group && *version == *r.gvr.version && *kind == *r.kind;
            served.resources.iter().any(is_it)
        };
        while !expected.iter().all(|kind| serves(&served, kind)) && begin.elapsed() < CRD_TIMEOUT {
            sleep(CRD_POLL).await;
            served = self.client.discover_all().await?;
        }
        Ok(served)
    }

    fn last_failure(&self, id: &ObjectId) -> Option<Failure> {
        self.attempts.get(id)?.failure.clone()
    }

    /// Applies an object, unless that was done since its file last changed.
    async fn apply(
        &mut self,
        item: &Item<'_>,
        resource: &ApiResource,
        has_changed: HasChanged<'_>,
    ) -> Option<Failure> {
        if let Some(origin) = self.record.get_mut(&item.id).filter(|origin| origin.file != item.file) {
            (origin.file, self.is_record_saved) = (item.file.to_owned(), false);
        }
        let is_retry = match self.attempts.get(&item.id).filter(|attempt| attempt.stamp == item.stamp) {
            Some(Attempt { failure: None, .. }) => return None,
            attempt => attempt.is_some(),
        };
        // Each retry may wait for a webhook's timeout, and a change to another file must not wait for them
        // all.
        if is_retry && has_changed() {
            return self.last_failure(&item.id);
        }
        let applied = requests::apply(&self.client, resource, &item.id, &item.object.body).await;
        if let Ok(result) = &applied {
            self.note_applied(item, resource, result);
        }
        let failure = applied.err();
        self.attempts.insert(item.id.clone(), Attempt { stamp: item.stamp, failure: failure.clone() });
        failure
    }

    fn note_applied(&mut self, item: &Item<'_>, resource: &ApiResource, result: &ApplyResult) {
        // An object that the user has deleted and created again has another UID.
        let before = self.record.get(&item.id).filter(|origin| origin.uid == result.uid);
        if before.is_none() {
            tracing::info!("applied {} from the manifest {}", item.id, item.file);
        }
        let created = result.is_new || before.is_some_and(|origin| origin.created);
        let (file, resource) = (item.file.to_owned(), resource.gvr.resource.to_string());
        let origin = Origin { file, resource, uid: result.uid.clone(), created };
        self.is_record_saved &= before == Some(&origin);
        self.record.insert(item.id.clone(), origin);
    }

    async fn delete(
        &mut self,
        served: &DiscoveryResult,
        id: &ObjectId,
        owners: &mut DataOwners,
        report: &mut Report,
    ) {
        let Some(origin) = self.record.get(id) else { return };
        match requests::delete(&self.client, served, id, origin, owners).await {
            Ok(None) => {
                tracing::info!("{id} was removed from the manifest {}, and is deleted", origin.file);
                self.forget(id);
            }
            Ok(Some(reason)) => self.release(id, reason),
            Err(failure) => report.fail(&origin.file, "deleting", id, &failure),
        }
    }

    fn release(&mut self, id: &ObjectId, reason: &str) {
        tracing::info!("{id} is no longer in a manifest, and is not deleted: {reason}");
        self.forget(id);
    }

    fn forget(&mut self, id: &ObjectId) {
        self.record.remove(id);
        self.is_record_saved = false;
    }
}
