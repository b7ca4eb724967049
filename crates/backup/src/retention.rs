//! Deletes scheduled backups, and the data that no snapshot needs: restic's `forget` and `prune`.
//!
//! Snapshots go first. Then the data that is still needed is stored again with a new index, and only then are the old
//! indexes and the old packs deleted, in that order. So a prune that is cut off leaves every remaining backup whole.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use rustic_core::{
    BytesList, Credentials, ErrorKind, FileType, Id, PruneOptions, ReadBackend, RepositoryBackends,
    RepositoryOptions, RusticError, RusticResult, WriteBackend,
};

use crate::backend::Backend;
use crate::lock::ExclusiveLock;
use crate::{Backup, Repository, one_line};

#[derive(Debug)]
pub struct Pruned {
    pub deleted: Vec<Backup>,
    pub freed_bytes: u64,
}

impl Repository {
    /// `choose` gets the backups whose [`Backup::schedule`] is `owner`, the oldest first, and returns the indexes of
    /// those to delete. The newest complete one stays in any case. Waits up to `lock_timeout` for other processes to
    /// leave the repository.
    pub fn prune(
        &self,
        owner: &str,
        lock_timeout: Duration,
        choose: impl FnOnce(&[Backup]) -> Vec<usize>,
    ) -> Result<Pruned> {
        let location = self.location();
        let held = ExclusiveLock::acquire_within(self.lock_files(), lock_timeout);
        let held = Arc::new(held.with_context(|| format!("locking {location}"))?);
        let lock = Arc::downgrade(&held);
        let guarded =
            Guarded { backend: self.backend.clone(), lock, has_failed_write: AtomicBool::new(false) };
        self.prune_through(Arc::new(guarded), owner, choose).with_context(|| format!("pruning {location}"))
    }

    fn prune_through(
        &self,
        backend: Arc<Guarded>,
        owner: &str,
        choose: impl FnOnce(&[Backup]) -> Vec<usize>,
    ) -> Result<Pruned> {
        // In a damaged repository, an old backup may be the only one that can be restored.
        self.check_packs()?;
        let mut listing = self.list()?;
        if let Some(error) = listing.damaged.first() {
            bail!("{error}; nothing was deleted");
        }
        listing.backups.retain(|backup| backup.schedule.as_deref() == Some(owner));
        let (chosen, own) = (choose(&listing.backups), listing.backups);
        let last_complete = own.iter().rposition(|backup| !backup.is_partial);
        let is_deleted = |index: &usize| chosen.contains(index) && Some(*index) != last_complete;
        let deleted = Vec::from_iter((0..own.len()).filter(is_deleted).map(|index| own[index].clone()));

        let backends = RepositoryBackends::new(backend, None);
        let unopened = rustic_core::Repository::new(&RepositoryOptions::default().no_cache(true), &backends);
        let session =
            unopened.and_then(|it| it.open(&Credentials::Masterkey(self.key.clone()))).map_err(one_line)?;
        let ids = deleted
            .iter()
            .map(|backup| backup.id.parse())
            .collect::<Result<Vec<_>, _>>()
            .map_err(one_line)?;
        // The plan reads every tree of the backups that stay, and finds each blob in the index.
        let options = PruneOptions::default().instant_delete(true).ignore_snaps(ids.clone());
        let plan = session.prune_plan(&options).map_err(one_line).context("nothing was deleted")?;
        let before = self.stored_bytes()?;
        self.copy_ambiguous_blobs().context("nothing was deleted")?;
        session.delete_snapshots(&ids).map_err(one_line)?;
        session.prune(&options, plan).map_err(one_line)?;
        Ok(Pruned { deleted, freed_bytes: before.saturating_sub(self.stored_bytes()?) })
    }

    fn stored_bytes(&self) -> Result<u64> {
        Ok(self.backend.storage.list(FileType::Pack.dirname())?.iter().map(|(_, size)| size).sum())
    }
}

/// Deletes a file only while that is safe. A machine may sleep until its lock is stale and a backup relies on the file.
struct Guarded {
    backend: Arc<Backend>,
    /// Weak, since the library's threads keep the back end after the prune has returned.
    lock: Weak<ExclusiveLock>,
    /// The library writes on threads of its own, and only logs some errors.
    has_failed_write: AtomicBool,
}

impl Guarded {
    fn check(&self) -> Result<()> {
        ensure!(!self.has_failed_write.load(Ordering::SeqCst), "a write has failed, so no data was deleted");
        self.lock
            .upgrade()
            .and_then(|lock| lock.verify().ok())
            .context("its lock has expired or was removed: run it again")
    }
}

impl ReadBackend for Guarded {
    fn location(&self) -> String {
        self.backend.location()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        self.backend.list_with_size(kind)
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        self.backend.read_full(kind, id)
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        is_tree: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        self.backend.read_partial(kind, id, is_tree, offset, length)
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        self.backend.warmup_path(kind, id)
    }
}

impl WriteBackend for Guarded {
    fn write_bytes(&self, kind: FileType, id: &Id, is_tree: bool, content: BytesList) -> RusticResult<()> {
        let written = self.backend.write_bytes(kind, id, is_tree, content);
        written.inspect_err(|_| self.has_failed_write.store(true, Ordering::SeqCst))
    }

    fn remove(&self, kind: FileType, id: &Id, is_tree: bool) -> RusticResult<()> {
        self.check().map_err(|error| RusticError::new(ErrorKind::Backend, format!("{error:#}")))?;
        self.backend.remove(kind, id, is_tree)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use sha2::{Digest as _, Sha256};

    use super::*;
    use crate::lock::SharedLock;
    use crate::{Reader, Storage, Timestamp, Writer};

    const OWN_BYTES: usize = 64 << 10;

    struct Fixture {
        dir: tempfile::TempDir,
        repository: Repository,
    }

    fn noise(seed: &str) -> Vec<u8> {
        (0..OWN_BYTES / 32).flat_map(|block| Sha256::digest(format!("{seed} {block}"))).collect()
    }

    impl Fixture {
        fn new() -> Fixture {
            let dir = tempfile::tempdir().unwrap();
            let repository =
                Repository::create(Storage::Directory(dir.path().join("r")), "password").unwrap();
            Fixture { dir, repository }
        }

        /// Each backup has a file of its own, and one that all share. Its name is stored as its node's.
        fn back_up(&self, name: &str, owner: Option<&str>, is_partial: bool) {
            let volume = self.dir.path().join(name);
            fs::create_dir_all(&volume).unwrap();
            fs::write(volume.join("own"), noise(name))
                .and_then(|()| fs::write(volume.join("shared"), "shared"))
                .unwrap();
            let mut writer = Writer::begin(&self.repository, "cluster", name).unwrap();
            owner.into_iter().for_each(|owner| writer.set_schedule(owner));
            let volume = crate::tests::scanned(&volume);
            writer.store(&[&volume]).unwrap();
            writer.commit(vec![volume], is_partial).unwrap();
        }

        fn prune_all(&self) -> Result<Pruned> {
            self.repository.prune("a", Duration::ZERO, |own| (0..own.len()).collect())
        }

        /// The names of the backups, each of which must be whole.
        fn restorable(&self) -> Vec<String> {
            let restore = |backup: Backup| {
                let target = tempfile::tempdir().unwrap();
                let reader = Reader::new(&self.repository, &backup).unwrap();
                reader.extract("/volumes/v".as_ref(), target.path()).unwrap();
                assert!(fs::read(target.path().join("own")).unwrap() == noise(&backup.node));
                assert_eq!(fs::read(target.path().join("shared")).unwrap(), b"shared");
                backup.node
            };
            self.repository.list().unwrap().backups.into_iter().map(restore).collect()
        }

        fn check_with_restic(&self) {
            prerequisites::require_programs(&["restic"]);
            let mut restic = std::process::Command::new("restic");
            restic.env("RESTIC_PASSWORD", "password").args(["--no-cache", "check", "--read-data", "--repo"]);
            let output = restic.arg(self.dir.path().join("r")).output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }

        fn files(&self, folder: &str) -> Vec<PathBuf> {
            fs::read_dir(self.dir.path().join("r").join(folder))
                .unwrap()
                .map(|it| it.unwrap().path())
                .collect()
        }
    }

    #[test]
    fn only_the_schedules_own_backups_go_and_never_its_last_complete_one() {
        let fixture = Fixture::new();
        for (name, owner, is_partial) in [
            ("old", Some("a"), false),
            ("by-hand", None, false),
            ("of-another", Some("b"), false),
            ("complete", Some("a"), false),
            ("partial", Some("a"), true),
        ] {
            fixture.back_up(name, owner, is_partial);
        }
        let pruned = fixture.prune_all().unwrap();
        assert_eq!(Vec::from_iter(pruned.deleted.iter().map(|backup| &backup.node)), ["old", "partial"]);
        assert!(pruned.freed_bytes > 2 * OWN_BYTES as u64, "{pruned:?}");
        assert_eq!(fixture.restorable(), ["by-hand", "of-another", "complete"]);
        assert!(fixture.prune_all().unwrap().deleted.is_empty() && fixture.files("locks").is_empty());

        fixture.check_with_restic();
    }

    #[test]
    fn daily_scrubs_read_each_pack_once_in_a_month_and_find_a_flipped_bit() {
        let (fixture, day) = (Fixture::new(), 24 * 3600);
        ["first", "second"].iter().for_each(|name| fixture.back_up(name, Some("a"), false));
        let month = || (100..130).map(|number| fixture.repository.scrub(number * day, (number + 1) * day));
        let packs = fixture.repository.indexed_packs().unwrap();
        assert_eq!(month().map(Result::unwrap).sum::<usize>(), packs.len());
        // A clock that was set back.
        assert_eq!(fixture.repository.scrub(day, 0).unwrap(), 0);

        let name = crate::backend::path(FileType::Pack, &packs[0].0);
        let file = fixture.dir.path().join("r").join(&name);
        let mut content = fs::read(&file).unwrap();
        content[20] ^= 1;
        fs::remove_file(&file).and_then(|()| fs::write(&file, content)).unwrap();
        let errors = Vec::from_iter(month().filter_map(Result::err).map(|error| error.to_string()));
        assert!(errors.len() == 1 && errors[0].starts_with(&format!("{name} is damaged")), "{errors:?}");
        fixture.repository.scrub(0, 365 * day).unwrap_err();
    }

    #[test]
    fn a_file_and_a_directory_with_the_same_blob_id_both_outlast_a_prune() {
        let fixture = Fixture::new();
        for name in ["first", "second", "third"] {
            let volume = fixture.dir.path().join(name);
            fs::create_dir_all(volume.join("empty")).unwrap();
            // The tree of an empty directory.
            fs::write(volume.join("graph.json"), "{\"nodes\":[]}\n").unwrap();
            fixture.back_up(name, Some("a"), false);
            fixture.prune_all().unwrap();
            assert_eq!(fixture.restorable(), [name]);
        }
        fixture.repository.verify().unwrap();
        fixture.check_with_restic();
    }

    #[test]
    fn nothing_is_deleted_without_the_lock_or_in_a_damaged_repository() {
        let fixture = Fixture::new();
        ["old", "new"].into_iter().for_each(|name| fixture.back_up(name, Some("a"), false));
        let refuses = |result: Result<Pruned>, expected: &str| {
            let error = format!("{:#}", result.unwrap_err());
            assert!(error.contains(expected), "{error}");
        };
        let of_a_backup = SharedLock::acquire(fixture.repository.lock_files()).unwrap();
        refuses(fixture.prune_all(), "is using it");
        drop(of_a_backup);

        let lose_lock = |_: &[Backup]| {
            assert!(SharedLock::acquire_within(fixture.repository.lock_files(), Duration::ZERO).is_err());
            fixture.files("locks").iter().for_each(|file| fs::remove_file(file).unwrap());
            vec![0]
        };
        refuses(fixture.repository.prune("a", Duration::ZERO, lose_lock), "its lock has expired");

        let aside = fixture.dir.path().join("aside");
        for (path, expected) in [
            (&fixture.files("data")[0], "is missing"),
            (&fixture.dir.path().join("r/index"), "nothing was deleted"),
        ] {
            fs::rename(path, &aside).unwrap();
            refuses(fixture.prune_all(), expected);
            fs::rename(&aside, path).unwrap();
        }
        assert_eq!(fixture.restorable(), ["old", "new"]);
    }

    #[test]
    fn a_backup_waits_for_a_prune_and_takes_over_from_one_whose_machine_is_lost() {
        let fixture = Fixture::new();
        let time = (Timestamp::now() - rustic_core::jiff::SignedDuration::from_secs(117)).to_string();
        let holder =
            serde_json::json!({"time": time, "exclusive": true, "hostname": "lost", "username": "corten"});
        fixture.repository.lock_files().write(&holder).unwrap();
        fixture.back_up("new", None, false);
        assert!(fixture.files("locks").is_empty());
    }

    #[test]
    fn a_prune_waits_for_a_running_backup() {
        let fixture = Fixture::new();
        ["old", "new"].into_iter().for_each(|name| fixture.back_up(name, Some("a"), false));
        let of_a_backup = SharedLock::acquire(fixture.repository.lock_files()).unwrap();
        std::thread::scope(|scope| {
            let pruning =
                scope.spawn(|| fixture.repository.prune("a", Duration::from_secs(600), |_| vec![0]));
            std::thread::sleep(Duration::from_millis(500));
            assert_eq!(fixture.files("snapshots").len(), 2);
            drop(of_a_backup);
            assert_eq!(pruning.join().unwrap().unwrap().deleted.len(), 1);
        });
    }
}
