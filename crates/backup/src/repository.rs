//! Creates and opens a repository, lists its backups, and checks it.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use ordered::StableSort;
use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{Chunker, IndexFile, KeyFile, MasterKey, SnapshotFile, SnapshotId};
use rustic_core::{
    ALL_FILE_TYPES, CheckOptions, ConfigOptions, Credentials, FileType, KeyOptions, OpenStatus,
    ReadBackend as _, RepositoryBackends, RepositoryOptions, TreeId,
};
use sha2::{Digest as _, Sha256};

use crate::backend::{Backend, path};
use crate::cipher::{Cipher, key_file};
use crate::lock::{LockFiles, SharedLock};
use crate::{Storage, lock, one_line};

/// The tags of a restic snapshot that is a backup. The cluster's ID follows the second.
pub const CORTEN_TAG: &str = "corten";
pub const CLUSTER_TAG: &str = "cluster=";
pub const PARTIAL_TAG: &str = "partial";
/// On a scheduled backup. [`Backup::schedule`] follows it.
pub const SCHEDULE_TAG: &str = "schedule=";

pub const REPAIR: &str = "`restic check --read-data` shows how to repair it";

/// restic's chunker never splits a file of this size.
pub const SMALL_FILE_BYTES: u64 = 512 << 10;
/// A backup has several packs in memory. They grow with the repository.
const PACK_BYTES: u32 = 6 << 20;
/// `rustic_core` sets zstd up anew for each blob, which at higher levels takes longer than a small file does.
const COMPRESSION_LEVEL: i32 = 1;

/// How a session splits files into blobs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Chunking {
    /// As the repository's configuration says.
    ByContent,
    /// Only for small files, which get the same blob either way. `rustic_core` would compute its chunker's tables for
    /// each, and that takes longer than all other work on the file.
    Whole,
}

pub struct Repository {
    pub(crate) backend: Arc<Backend>,
    pub(crate) key: MasterKey,
    /// The paths and contents of the files without which nothing can be decrypted.
    essential_files: [(String, Bytes); 2],
}

#[derive(Clone, Debug)]
pub struct Backup {
    /// restic's snapshot ID.
    pub id: String,
    pub time: Timestamp,
    pub cluster: String,
    /// The server that has made it.
    pub node: String,
    pub is_partial: bool,
    /// The owner of the schedule that has made it, which alone may delete it; `None` if it was made by hand.
    pub schedule: Option<String>,
    /// The size of its files, and by how much it has made the repository grow.
    pub bytes: u64,
    pub added_bytes: u64,
    pub(crate) tree: TreeId,
}

pub struct Listing {
    /// The oldest first.
    pub backups: Vec<Backup>,
    /// An error for each snapshot that cannot be read.
    pub damaged: Vec<String>,
}

impl Backup {
    /// `None` for a snapshot of another program.
    pub(crate) fn of(id: SnapshotId, snapshot: &SnapshotFile) -> Option<Backup> {
        let summary = snapshot.summary.as_ref();
        let cluster = snapshot.tags.iter().find_map(|tag| tag.strip_prefix(CLUSTER_TAG))?;
        snapshot.tags.contains(CORTEN_TAG).then(|| Backup {
            id: id.to_hex().to_string(),
            time: snapshot.time.timestamp(),
            cluster: cluster.to_owned(),
            node: snapshot.hostname.clone(),
            is_partial: snapshot.tags.contains(PARTIAL_TAG),
            schedule: snapshot.tags.iter().find_map(|tag| tag.strip_prefix(SCHEDULE_TAG)).map(str::to_owned),
            bytes: summary.map_or(0, |summary| summary.total_bytes_processed),
            added_bytes: summary.map_or(0, |summary| summary.data_added_packed),
            tree: snapshot.tree,
        })
    }

    /// The ID as restic prints it.
    pub fn short_id(&self) -> &str {
        &self.id[..8]
    }
}

impl Listing {
    /// The backup whose ID starts so. Without an ID, the newest, unless that could be the wrong one.
    pub fn choose(&self, id: Option<&str>) -> Result<&Backup> {
        if let Some(id) = id {
            return match Vec::from_iter(self.backups.iter().filter(|backup| backup.id.starts_with(id)))[..] {
                [backup] if !id.is_empty() => Ok(backup),
                [] => bail!("there is no backup {id}"),
                _ => bail!("several IDs start with {id:?}"),
            };
        }
        if let Some(error) = self.damaged.first() {
            bail!("the newest backup may be damaged ({error}): give an ID");
        }
        let newest = self.backups.last().context("there is no backup")?;
        let is_alone = self.backups.iter().all(|backup| backup.cluster == newest.cluster);
        ensure!(is_alone, "there are backups of several clusters: give an ID");
        ensure!(
            !newest.is_partial,
            "the newest backup, {}, is partial: give its ID or another",
            newest.short_id()
        );
        Ok(newest)
    }
}

fn unopened(backend: &Arc<Backend>) -> Result<rustic_core::Repository<()>> {
    let backends = RepositoryBackends::new(backend.clone(), None);
    rustic_core::Repository::new(&RepositoryOptions::default().no_cache(true), &backends).map_err(one_line)
}

impl Repository {
    pub fn open(storage: Storage, password: &str) -> Result<Repository> {
        let backend = Arc::new(Backend::new(Arc::new(storage)));
        Repository::unlock(&backend, password).with_context(|| format!("opening {}", backend.location()))
    }

    /// Opens the repository that another process creates at the same time.
    pub fn create(storage: Storage, password: &str) -> Result<Repository> {
        let backend = Arc::new(Backend::new(Arc::new(storage)));
        let created = Repository::initialize(&backend, password);
        created.with_context(|| format!("creating a repository in {}", backend.location()))
    }

    fn unlock(backend: &Arc<Backend>, password: &str) -> Result<Repository> {
        let config = backend.storage.read("config", None)?.context("there is no repository")?;
        let mut reason = "the repository has no key".to_owned();
        for id in backend.list(FileType::Key).map_err(one_line)? {
            let path = path(FileType::Key, &id);
            let Some(content) = backend.storage.read(&path, None)? else { continue };
            let is_intact = id.blob_matches_reader(u64::MAX, &mut &content[..]);
            let Some(file) = serde_json::from_slice::<KeyFile>(&content).ok().filter(|_| is_intact) else {
                reason = format!("{path} is damaged");
                continue;
            };
            let Ok(found) = file.key_from_password(&password) else {
                reason = "the password is wrong".to_owned();
                continue;
            };
            let mut key = MasterKey::new();
            (key.encrypt, key.mac.k, key.mac.r) = found.to_keys();
            let essential_files = [(path, content), ("config".to_owned(), config.clone())];
            let repository = Repository { backend: backend.clone(), key, essential_files };
            // A creation that was cut off leaves a key that belongs to nothing.
            match repository.session() {
                Ok(_) => return Ok(repository),
                Err(error) => reason = format!("reading its file config: {error:#}"),
            }
        }
        bail!("{reason}; nothing was changed")
    }

    fn initialize(backend: &Arc<Backend>, password: &str) -> Result<Repository> {
        let storage = &backend.storage;
        let mut has_data = false;
        for kind in ALL_FILE_TYPES.into_iter().filter(|kind| *kind != FileType::Key) {
            has_data |= !storage.list(kind.dirname())?.is_empty();
        }
        if storage.is_initialized()? {
            return Repository::unlock(backend, password);
        }
        ensure!(!has_data, "it has data, but its file config is missing; nothing was changed");
        let key = MasterKey::new();
        let key_file = key_file(&key, password)?;
        let credentials = Credentials::Masterkey(key.clone());
        let created =
            unopened(backend)?.init(&credentials, &KeyOptions::default(), &ConfigOptions::default());
        lock(&backend.held).clear();
        let abandoned_keys = storage.list("keys")?;
        if storage.is_initialized()? {
            return Repository::unlock(backend, password);
        }
        let mut config = created.map_err(one_line)?.config().clone();
        (config.datapack_size, config.compression) = (Some(PACK_BYTES), Some(COMPRESSION_LEVEL));
        config.extra_verify = Some(false);
        let config = Cipher::new(&key).seal(&serde_json::to_vec(&config)?)?;
        let key_path = format!("keys/{}", hex::encode(Sha256::digest(&key_file)));
        storage.write(&key_path, std::slice::from_ref(&key_file))?;
        storage.write_if_absent("config", config.clone())?;
        if storage.read("config", None)?.as_ref() != Some(&config) {
            storage.remove(&key_path)?;
            return Repository::unlock(backend, password);
        }
        // restic would take one of them for the repository's.
        for (name, _) in abandoned_keys.iter().filter(|(name, _)| name.len() == 64) {
            storage.remove(&format!("keys/{name}"))?;
        }
        let essential_files = [(key_path, key_file), ("config".to_owned(), config)];
        Ok(Repository { backend: backend.clone(), key, essential_files })
    }

    pub fn location(&self) -> String {
        self.backend.location()
    }

    pub(crate) fn session(&self) -> Result<rustic_core::Repository<OpenStatus>> {
        unopened(&self.backend)?.open(&Credentials::Masterkey(self.key.clone())).map_err(one_line)
    }

    pub(crate) fn chunking_session(&self, chunking: Chunking) -> Result<rustic_core::Repository<OpenStatus>> {
        let session = self.session()?;
        if chunking == Chunking::ByContent {
            return Ok(session);
        }
        let mut config = session.config().clone();
        (config.chunker, config.chunk_size) = (Some(Chunker::FixedSize), Some(2 * SMALL_FILE_BYTES as usize));
        let (held, name) = (&self.backend.held, path(FileType::Config, &rustic_core::Id::default()));
        lock(held).insert(name.clone(), Cipher::new(&self.key).seal(&serde_json::to_vec(&config)?)?);
        let session = self.session();
        lock(held).remove(&name);
        session
    }

    pub(crate) fn lock_files(&self) -> LockFiles {
        LockFiles::new(self.backend.storage.clone(), &self.key)
    }

    /// Reading needs no lock to be right, since all that is read is verified. So read-only media and keys work.
    pub(crate) fn lock_for_reading(&self) -> Result<Option<SharedLock>> {
        self.lock_files().check().with_context(|| format!("locking {}", self.location()))?;
        Ok(SharedLock::acquire(self.lock_files()).ok())
    }

    pub fn list(&self) -> Result<Listing> {
        let session = self.session()?;
        let (mut backups, mut damaged) = (Vec::new(), Vec::new());
        for id in session.list::<SnapshotId>().map_err(one_line)? {
            match session.get_file::<SnapshotFile>(&id) {
                Ok(snapshot) => backups.extend(Backup::of(id, &snapshot)),
                Err(error) => damaged.push(format!("{}: {}", path(FileType::Snapshot, &id), one_line(error))),
            }
        }
        backups.stable_sort_by_key(|backup| backup.time);
        Ok(Listing { backups, damaged })
    }

    /// Reads and decrypts all that any snapshot refers to.
    pub fn verify(&self) -> Result<()> {
        let _lock = self.lock_for_reading()?;
        let check = || {
            let options = CheckOptions::default().read_data(true);
            let results = self.session()?.check(options).map_err(one_line)?;
            if results.is_ok().is_ok() {
                return Ok(());
            }
            let findings = results.0.iter().map(|(_, finding)| finding.to_string());
            let first_lines = findings.map(|text| text.lines().next().unwrap_or_default().to_owned());
            bail!("it is damaged, and {REPAIR}:\n  {}", Vec::from_iter(first_lines.take(20)).join("\n  "))
        };
        check().with_context(|| format!("verifying {}", self.location()))
    }

    /// With their sizes.
    pub(crate) fn indexed_packs(&self) -> Result<Vec<(rustic_core::Id, u32)>> {
        let (session, mut indexed) = (self.session()?, Vec::new());
        for file in session.stream_files::<IndexFile>().map_err(one_line)? {
            let (_, index) =
                file.map_err(one_line).with_context(|| format!("reading the index; {REPAIR}"))?;
            indexed.extend(index.packs.iter().map(|pack| (*pack.id, pack.pack_size())));
        }
        Ok(indexed)
    }

    /// A backup does not store again what the index has, so that must exist.
    pub(crate) fn check_packs(&self) -> Result<()> {
        let indexed = self.indexed_packs()?;
        // Listed later, since another backup may add both meanwhile.
        let sizes =
            HashMap::<_, _>::from_iter(self.backend.list_with_size(FileType::Pack).map_err(one_line)?);
        match indexed.iter().find(|(id, size)| sizes.get(id) != Some(size)) {
            Some((id, _)) => bail!("{} is missing or cut off; {REPAIR}", path(FileType::Pack, id)),
            None => Ok(()),
        }
    }

    /// Fails if the repository was replaced, or if its disk was unmounted.
    pub(crate) fn check_essential_files(&self) -> Result<()> {
        for (path, content) in &self.essential_files {
            let is_same = self.backend.storage.read(path, None)?.as_ref() == Some(content);
            ensure!(is_same, "the repository's file {path} has changed meanwhile: run it again");
        }
        Ok(())
    }
}
