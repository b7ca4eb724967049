//! Scheduled snapshots of the store, in a format that upstream's `etcdutl` also reads. [`plan`] decides when
//! to take and delete them, and [`Snapshots::run`] does so while the cluster runs, in the loop of [`schedule`]. [`upload`] copies them to
//! S3.

pub mod compression;
pub mod plan;
pub mod schedule;
pub mod upload;

use std::fs;
use std::io::{BufWriter, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use apimachinery::clock::Clock;
use components::datastore::mirror_config;
use etcd::Store;
use etcd::bbolt::Snapshot;
use etcd::client::Client;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use kinds::cron::Schedule;
use settings::{Directory, Settings};
use tokio_util::sync::CancellationToken;

use upload::Uploader;

/// The defaults: twice a day, with more than two days of history.
const SCHEDULE: &str = "0 */12 * * *";
const RETENTION: usize = 5;

/// Where the cluster's state is stored.
pub enum State {
    Here(Store),
    Elsewhere(Client),
}

/// A client for the external etcd, if the cluster uses one.
pub fn external_etcd(settings: &Settings) -> Result<Option<Client>> {
    let config = settings.etcd.as_ref().and_then(mirror_config);
    config.map(|config| Client::new(config.client)).transpose().context("connecting to etcd")
}

/// The suffix that marks the names of this server's snapshots. Without the cluster's ID it is not unique, so
/// nothing is deleted by it.
pub fn mark(settings: &Settings) -> String {
    let id = settings.cluster_id.as_ref().or(settings.snapshot_dir.as_ref().map(|_| &settings.id));
    id.map(|id| plan::mark(&settings.node_name, id)).unwrap_or_default()
}

/// How many snapshots to keep, where `chosen` overrides `--snapshot-retention`; 0 for all.
fn retention(settings: &Settings, chosen: Option<usize>) -> usize {
    settings.cluster_id.as_ref().map_or(0, |_| chosen.or(settings.snapshot_retention).unwrap_or(RETENTION))
}

/// The schedule, directory and retention of snapshots.
#[derive(Clone)]
pub struct Snapshots {
    pub schedule: Schedule,
    pub retention: usize,
    pub directory: PathBuf,
    pub mark: String,
    uploader: Option<Uploader>,
    compresses: bool,
}

impl Snapshots {
    /// From the cluster's settings; `None` if snapshots are disabled.
    pub fn new(directory: &Directory, settings: &Settings) -> Result<Option<Snapshots>> {
        let schedule = settings.snapshot_schedule.as_deref().unwrap_or(SCHEDULE);
        let retention = retention(settings, None);
        let options = &settings.control_plane.k3s;
        if schedule.is_empty() || options.disable_snapshots == Some(true) {
            return Ok(None);
        }
        let schedule = kinds::cron::parse(schedule).context("parsing the snapshot schedule")?;
        let uploader = Uploader::new(directory, settings)?;
        let directory = directory.snapshots(Some(settings));
        let compresses = options.snapshot_compress == Some(true);
        Ok(Some(Snapshots { schedule, retention, directory, mark: mark(settings), uploader, compresses }))
    }

    /// Takes snapshots on schedule until `shutdown`. A failure is logged and retried.
    pub async fn run(self, state: State, clock: Arc<dyn Clock>, shutdown: CancellationToken) {
        let (state, zone) = (Arc::new(state), linux::time::time_zone());
        schedule::repeat(SnapshotJob { snapshots: self, state, zone, begin: clock.now() }, clock, shutdown)
            .await;
    }
}

struct SnapshotJob {
    snapshots: Snapshots,
    state: Arc<State>,
    zone: TimeZone,
    /// Where the schedule starts while this server has no snapshot.
    begin: Timestamp,
}

impl schedule::Job for SnapshotJob {
    const ACTIVITY: &str = "taking a snapshot";

    async fn due(&mut self, now: Timestamp) -> Result<Option<Timestamp>> {
        let Snapshots { schedule, directory, mark, uploader, .. } = &mut self.snapshots;
        if let Some(uploader) = uploader {
            Box::pin(uploader.catch_up(directory, mark, now)).await;
        }
        self.begin = self.begin.min(now);
        Ok(plan::due(schedule, &list(directory).unwrap_or_default(), mark, self.begin, now, &self.zone))
    }

    async fn run(&mut self, now: Timestamp) -> Result<()> {
        let (Snapshots { directory, mark, retention, compresses, .. }, state) =
            (self.snapshots.clone(), self.state.clone());
        let work = move || {
            let plain = take(&state, &directory, &mark, now, retention)?;
            anyhow::Ok(if compresses { compression::compress_or_keep(plain) } else { plain })
        };
        let path = tokio::task::spawn_blocking(work).await??;
        tracing::info!(path = %path.display(), "snapshot taken");
        self.begin = now;
        Ok(())
    }
}

/// Writes a snapshot atomically, and deletes those beyond the retention. Blocks, and needs a tokio runtime.
fn take(state: &State, directory: &Path, mark: &str, now: Timestamp, retention: usize) -> Result<PathBuf> {
    fs::create_dir_all(directory).with_context(|| format!("creating {}", directory.display()))?;
    // Delete abandoned partial files first, to free space. A failure to do so must not prevent the snapshot.
    for name in list(directory)?.iter().filter(|name| plan::abandoned(name, mark, now)) {
        let _ = fs::remove_file(directory.join(name));
    }
    let path = directory.join(plan::name(now, mark));
    match state {
        State::Here(store) => save(store, &path)?,
        State::Elsewhere(etcd) => {
            let saved = tokio::runtime::Handle::current().block_on(etcd::client::save_snapshot(etcd, &path));
            saved.map_err(anyhow::Error::msg)?;
        }
    }
    for name in plan::surplus(&list(directory)?, mark, retention, now) {
        let old = directory.join(name);
        fs::remove_file(&old).with_context(|| format!("removing {}", old.display()))?;
    }
    Ok(path)
}

/// Writes a snapshot of the store atomically and durably. Blocks.
pub fn save(store: &Store, path: &Path) -> Result<()> {
    let write = || {
        let snapshot = Snapshot::new(store)?;
        // Readable only by its owner, since it contains Secrets.
        let draft = linux::file::Draft::create(&path.with_added_extension("part"), 0o600)?;
        let mut out = BufWriter::with_capacity(1 << 20, draft.file());
        snapshot.write(&mut out)?;
        out.into_inner().map_err(|error| error.into_error())?;
        anyhow::Ok(draft.commit(path)?)
    };
    write().with_context(|| format!("writing {}", path.display()))
}

/// The names in a directory of snapshots; none when there is no such directory yet.
pub fn list(directory: &Path) -> Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(|| format!("reading {}", directory.display())),
    };
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    names.collect::<Result<_>>().with_context(|| format!("reading {}", directory.display()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn retention_deletes_only_what_has_the_clusters_identity() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        let (store, _writer) =
            Store::open(etcd::Config::default(), Arc::new(etcd::disk::SimDisk::new())).unwrap();
        let (state, mut seconds) = (State::Here(store), 0);
        // The clusters replace each other at one path, and each takes three snapshots.
        for (id, snapshot_retention, total) in
            [(None, Some(1), 3), (Some("1"), Some(2), 5), (Some("2"), Some(1), 6), (Some("2"), Some(0), 9)]
        {
            let base = settings::example();
            let settings = Settings { cluster_id: id.map(str::to_owned), snapshot_retention, ..base };
            let Snapshots { directory, mark, retention, .. } =
                Snapshots::new(&directory, &settings).unwrap().unwrap();
            for _ in 0..3 {
                seconds += 1;
                take(&state, &directory, &mark, Timestamp::from_second(seconds).unwrap(), retention).unwrap();
            }
            assert_eq!(list(&directory).unwrap().len(), total, "{id:?} {snapshot_retention:?}");
        }
    }

    #[tokio::test]
    async fn the_schedule_goes_on_from_a_snapshot_without_the_identity_which_stays() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path()).unwrap();
        let (store, _writer) =
            Store::open(etcd::Config::default(), Arc::new(etcd::disk::SimDisk::new())).unwrap();
        let (state, folder) = (State::Here(store), directory.snapshots(None));
        let old = take(&state, &folder, "", Timestamp::UNIX_EPOCH, 0).unwrap();
        let base = settings::example();
        let settings = Settings { cluster_id: Some("1".into()), snapshot_retention: Some(1), ..base };
        let (snapshots, shutdown) =
            (Snapshots::new(&directory, &settings).unwrap().unwrap(), CancellationToken::new());
        let running =
            tokio::spawn(snapshots.run(state, process::world::World::real().clock, shutdown.clone()));
        let overdue = async {
            while !list(&folder).unwrap().iter().any(|name| name.ends_with(".a-1.db")) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), overdue).await.unwrap();
        shutdown.cancel();
        running.await.unwrap();
        assert!(old.exists());
    }

    #[test]
    fn a_link_that_waits_for_a_snapshot_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let [other, part, path] = ["other", "a.db.part", "a.db"].map(|name| dir.path().join(name));
        fs::write(&other, "kept").unwrap();
        std::os::unix::fs::symlink(&other, part).unwrap();
        let disk = Arc::new(etcd::disk::SimDisk::new());
        let (store, _writer) = Store::open(etcd::Config::default(), disk).unwrap();
        save(&store, &path).unwrap();
        assert!(fs::read(&other).unwrap() == b"kept" && !path.is_symlink());
    }
}
