//! The storage version migrator (KEP-4192). For each StorageVersionMigration it has the API server store every
//! object of a resource again, in the current storage version and with the current encryption key.
//!
//! The queue holds resources, so one migration of each runs at a time. A sync rewrites one page of objects, so
//! memory is bounded and a large resource does not hold up the others.

mod crd;
mod plan;
mod rewrite;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::{Event, Key, Store, WorkQueue, key_of};
use tokio::time::Instant;

use crate::context::{Context, name, uid, write_shared_status};
use crate::write_tracker::WriteTracker;
use crate::{Error, Result};
use plan::{Migration, ObjectCount, Phase};
use rewrite::{Cursor, Step};

const WORKERS: usize = 2;
const BY_RESOURCE: &str = "resource";
/// The shortest time between two reports of progress in a migration's status.
const REPORT_PERIOD: Duration = Duration::from_secs(10);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);

pub(crate) fn start(context: &Context) {
    let migrations = context.informers.get::<Migration>();
    migrations.store().add_index(BY_RESOURCE, |migration| vec![migration.resource()]);
    let controller = Arc::new(Controller {
        context: context.clone(),
        migrations: migrations.store().clone(),
        written: WriteTracker::default(),
        cursors: Mutex::default(),
        queue: WorkQueue::with_delays(Duration::from_millis(5), MAX_RETRY_DELAY),
    });
    let this = controller.clone();
    migrations.add_handler(move |event| {
        let state = |migration: &Migration| (migration.phase(), migration.checkpoint());
        match event {
            // The report of an error must not cut its back-off short.
            Event::Updated { old, new } if state(old) == state(new) => return,
            Event::Deleted(migration) => this.written.gone(&key_of(&**migration)),
            _ => {}
        }
        this.queue.add(event.object().resource());
    });
    let queue = controller.queue.clone();
    context.work("storage-version-migrator-controller", &queue, WORKERS, move |resource| {
        let controller = controller.clone();
        async move { controller.sync(&resource).await }
    });
}

struct Controller {
    context: Context,
    migrations: Store<Migration>,
    written: WriteTracker,
    /// Of the running migrations, by resource.
    cursors: Mutex<HashMap<String, Cursor>>,
    queue: WorkQueue<String>,
}

impl Controller {
    fn cursors(&self) -> MutexGuard<'_, HashMap<String, Cursor>> {
        self.cursors.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn sync(&self, resource: &str) -> Result<()> {
        if self.written.behind_any(&self.migrations, &Key::default(), |_| true) {
            return Err(Error::Behind("the status of a StorageVersionMigration".into()));
        }
        let all = self.migrations.by_index(BY_RESOURCE, resource);
        self.forget_deleted(resource, &all).await?;
        let Some(migration) = plan::next(&all).cloned() else {
            self.cursors().remove(resource);
            return Ok(());
        };
        match migration.phase() {
            Phase::Pending => self.begin(migration).await,
            Phase::Ending | Phase::Ended => self.end(migration).await,
            Phase::Running => {
                let cursor = self.cursors().remove(resource).filter(|cursor| cursor.uid == uid(&migration));
                let mut cursor = cursor.unwrap_or_else(|| Cursor::new(&migration));
                let result = self.run(migration, &mut cursor).await;
                self.cursors().insert(resource.to_owned(), cursor);
                result
            }
        }
    }

    /// If the running migration was deleted, its CRD must not say that it still runs.
    async fn forget_deleted(&self, resource: &str, all: &[Arc<Migration>]) -> Result<()> {
        let is_deleted = |cursor: &&Cursor| all.iter().all(|migration| uid(&**migration) != cursor.uid);
        let deleted = self.cursors().get(resource).filter(is_deleted).map(|cursor| cursor.migration.clone());
        let Some(deleted) = deleted else { return Ok(()) };
        let (client, now) = (&self.context.client, self.context.now());
        crd::update_status(client, resource, |crd| crd::plan_end(crd, &deleted, false, &now)).await?;
        self.cursors().remove(resource);
        Ok(())
    }

    async fn begin(&self, mut migration: Migration) -> Result<()> {
        let (client, now) = (&self.context.client, self.context.now());
        // An object that is newer than the checkpoint counts as migrated, so the generation is recorded first.
        if migration.checkpoint().is_none() {
            let plan = |crd: &_| crd::plan_start(crd, name(&migration), &now);
            crd::update_status(client, &migration.resource(), plan).await?;
        }
        migration.set_running(ObjectCount::default(), None, now);
        self.write(&migration).await
    }

    async fn run(&self, mut migration: Migration, cursor: &mut Cursor) -> Result<()> {
        match self.advance(&migration, cursor).await {
            Ok(Step::Again(delay)) => {
                self.queue.add_after(migration.resource(), delay);
                if cursor.count.total == 0 { Ok(()) } else { self.report(migration, cursor, None).await }
            }
            Ok(Step::Checkpoint(version)) => {
                migration.status.resource_version = Some(version);
                self.write(&migration).await
            }
            Ok(Step::End(outcome)) => {
                cursor.outcome = Some(outcome.clone());
                migration.set_outcome(outcome, self.context.now());
                self.end(migration).await
            }
            Err(error) => {
                self.report(migration, cursor, Some(&error.chain())).await?;
                Err(error)
            }
        }
    }

    async fn report(&self, mut migration: Migration, cursor: &mut Cursor, error: Option<&str>) -> Result<()> {
        let before = migration.status.clone();
        migration.set_running(cursor.count, error, self.context.now());
        if migration.status == before || cursor.reported.is_some_and(|at| at.elapsed() < REPORT_PERIOD) {
            return Ok(());
        }
        cursor.reported = Some(Instant::now());
        self.write(&migration).await
    }

    /// The CRD comes first, so that a client that sees `Succeeded` can remove the old version at once.
    async fn end(&self, mut migration: Migration) -> Result<()> {
        let (client, now) = (&self.context.client, self.context.now());
        let plan = |crd: &_| crd::plan_end(crd, name(&migration), migration.has_succeeded(), &now);
        crd::update_status(client, &migration.resource(), plan).await?;
        migration.clear_running(now);
        self.write(&migration).await
    }

    async fn write(&self, migration: &Migration) -> Result<()> {
        let Migration { metadata, spec, status } = migration;
        let written =
            write_shared_status(&self.context.client, migration, metadata, Some(spec), status).await?;
        written.iter().for_each(|written| self.written.note(written));
        Ok(())
    }
}
