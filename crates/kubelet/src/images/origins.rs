//! On-disk records of where images came from. `images/pulled/ID` holds the [`Record`] of an image's pulls,
//! and `images/imported` lists the names imported from archives. The runtime does not track this, and
//! containerd 1.6 pins no images.
//!
//! **Invariant.** An image without a record is assumed to be the only copy.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use cri::v1::Image;
use ordered::CollectOrdered;
use serde::{Deserialize, Serialize};

use super::gc::plan::is_named;

const PULLED: &str = "images/pulled";
const IMPORTED: &str = "images/imported";
const DRAFT: &str = "images/draft";
/// The limit per image. Without one, the list would grow as namespaces come and go.
const MAX_GRANTS: usize = 100;

/// The lines of a file; empty if the file does not exist.
fn lines(path: &Path) -> io::Result<BTreeSet<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
        text => Ok(text?.lines().map(str::to_owned).collect_set()),
    }
}

/// Appends the lines that a file lacks, and syncs it. It uses a single write, because another process may
/// append too.
fn add(path: &Path, new: &[String]) -> io::Result<()> {
    let old = lines(path)?;
    let mut text = String::new();
    for line in new.iter().filter(|line| !old.contains(*line)) {
        // The newline goes first, because a full disk may have truncated the last line.
        text.push('\n');
        text.push_str(line);
    }
    let Some(directory) = path.parent().filter(|_| !text.is_empty()) else { return Ok(()) };
    fs::create_dir_all(directory)?;
    let mut file = fs::File::options().create(true).append(true).open(path)?;
    file.write_all(text.as_bytes())?;
    linux::disk::sync_all(&file)?;
    linux::disk::sync_all(&fs::File::open(directory)?)
}

/// Records for the kubelet of `root_dir` that these names were imported from an archive. An image with such a
/// name is not garbage-collected, even if it was pulled before.
///
/// # Errors
/// If the record cannot be written.
pub fn note_import(root_dir: &Path, names: &[String]) -> io::Result<()> {
    add(&root_dir.join(IMPORTED), names)
}

/// Records for the kubelet of `root_dir` that another kubelet has pulled an image under these tags. Any pod may use it,
/// and it can be garbage-collected.
///
/// # Errors
/// If the record cannot be written.
pub fn note_earlier_pull(
    root_dir: &Path,
    id: &str,
    tags: impl IntoIterator<Item = String>,
) -> io::Result<()> {
    let mut record = Record::read(root_dir, id)?.unwrap_or_default();
    record.tags.extend(tags);
    record.admit(None);
    record.write(root_dir, id)
}

fn record(root_dir: &Path, id: &str) -> PathBuf {
    root_dir.join(PULLED).join(id.replace('/', "_"))
}

pub fn imported(root_dir: &Path) -> io::Result<BTreeSet<String>> {
    lines(&root_dir.join(IMPORTED))
}

pub fn names(image: &Image) -> impl Iterator<Item = &String> {
    image.repo_tags.iter().chain(&image.repo_digests)
}

/// Writes a file atomically. With `durable`, it survives a power loss. Calls must not run concurrently.
pub fn replace(root_dir: &Path, path: &Path, bytes: &[u8], durable: bool) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(root_dir))?;
    // Every file in the directories of records is read as a record.
    let draft = linux::file::Draft::with_content(&root_dir.join(DRAFT), bytes, 0o600)?;
    if durable { draft.commit_state(path) } else { draft.commit_unsynced(path) }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    #[default]
    Pulled,
    /// Present before any known pull. The alias occurs in records that replaced an empty one.
    #[serde(alias = "Earlier")]
    Found,
}

/// Identifies pull credentials without revealing them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// `NAMESPACE/NAME/UID` of a Secret, or that of a service account after `serviceaccount:`.
    pub secret: String,
    pub hash: String,
}

/// An image's origin, and the credentials that may use it. The default grants no access.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub source: Source,
    /// The tags that pulls added to the image.
    pub tags: BTreeSet<String>,
    /// Imported names that a pull has moved to this image from the archive's image.
    pub replaced: BTreeSet<String>,
    /// Whether a pull succeeded without a pod's secret.
    pub open: bool,
    /// The oldest first.
    pub grants: Vec<Grant>,
}

impl Record {
    pub fn found() -> Record {
        Record { source: Source::Found, ..Record::default() }
    }

    pub fn read(root_dir: &Path, id: &str) -> io::Result<Option<Record>> {
        let text = match fs::read_to_string(record(root_dir, id)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text?,
        };
        // A power loss can leave a record empty, but only that of a public image: see `write`.
        if !text.starts_with('{') {
            return Ok(Some(Record::found()));
        }
        // A corrupt record is repaired by the next pull.
        Ok(Some(serde_json::from_str(&text).unwrap_or_default()))
    }

    /// Writes the record. It is synced only if losing it would grant access.
    pub fn write(&self, root_dir: &Path, id: &str) -> io::Result<()> {
        if Record::read(root_dir, id)?.as_ref() == Some(self) {
            return Ok(());
        }
        replace(root_dir, &record(root_dir, id), &serde_json::to_vec(self)?, !self.open)
    }

    /// Records that a pull returned `image`. `before` lists the runtime's images before the pull.
    pub fn note_pull(&mut self, before: &[Image], image: &Image, imported: &BTreeSet<String>) {
        let old = before.iter().find(|old| old.id == image.id);
        // Pulling an image that was already present does not make it collectable.
        if old.is_none() {
            self.source = Source::Pulled;
        }
        let is_new = |name: &str| old.is_none_or(|old| names(old).all(|had| had != name));
        self.tags.extend(image.repo_tags.iter().filter(|tag| is_new(tag)).cloned());
        self.replaced.extend(names(image).filter(|name| is_new(name) && imported.contains(*name)).cloned());
    }

    /// Records that the registry served the image for these credentials, or without any.
    pub fn admit(&mut self, grant: Option<Grant>) {
        self.open |= grant.is_none();
        let new = grant.filter(|grant| !self.grants.contains(grant));
        self.grants.extend(new);
        if self.open {
            self.grants.clear();
        } else if self.grants.len() > MAX_GRANTS {
            self.grants.remove(0);
        }
    }

    /// Whether the record has the same credentials in any secret, or the same secret with any credentials.
    pub fn knows(&self, grant: &Grant) -> bool {
        self.grants.iter().any(|known| known.hash == grant.hash || known.secret == grant.secret)
    }

    /// Records a copy of a known secret, so that the copy can be rotated, or a rotation, so that it can be
    /// copied. Returns whether the record changed.
    pub fn learn(&mut self, grants: &[Grant]) -> bool {
        let has_room = self.grants.len() < MAX_GRANTS;
        let new = grants.iter().find(|&grant| has_room && self.knows(grant) && !self.grants.contains(grant));
        self.grants.extend(new.cloned());
        new.is_some()
    }
}

pub struct Origins {
    /// Records by image ID.
    pulled: BTreeMap<String, Record>,
    imported: BTreeSet<String>,
}

impl Origins {
    pub fn read(root_dir: &Path) -> io::Result<Origins> {
        let mut pulled = BTreeMap::new();
        for entry in fs::read_dir(root_dir.join(PULLED)).into_iter().flatten().flatten() {
            let id = entry.file_name().to_string_lossy().into_owned();
            pulled.extend(Record::read(root_dir, &id)?.map(|record| (id, record)));
        }
        Ok(Origins { pulled, imported: imported(root_dir)? })
    }

    /// Whether pulls can restore the image with all its tags. Removing an image removes every tag, including
    /// those added by hand.
    pub fn can_be_pulled(&self, image: &Image) -> bool {
        let ours = |record: &Record| {
            record.source != Source::Found && image.repo_tags.iter().all(|tag| record.tags.contains(tag))
        };
        self.pulled.get(&image.id).is_some_and(ours) && !is_named(image, &self.imported)
    }

    /// The images with a record that are not in `present`, which must be listed after [`Origins::read`].
    pub fn gone(&self, present: &[Image]) -> impl Iterator<Item = &String> {
        self.pulled.keys().filter(|id| !present.iter().any(|image| image.id == **id))
    }
}

/// Removes the record of an image.
pub fn forget_pull(root_dir: &Path, id: &str) {
    let _ = fs::remove_file(record(root_dir, id));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(id: &str, tags: &[&str]) -> Image {
        let repo_tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
        Image { id: format!("sha256:{id}"), repo_tags, ..Image::default() }
    }

    #[test]
    fn only_what_a_pull_brings_back_may_go() {
        let dir = tempfile::tempdir().expect("tempdir");
        let root = dir.path();
        let read = || Origins::read(root).expect("origins");
        let may_go = |id: &str, tags: &[&str]| read().can_be_pulled(&image(id, tags));
        let pull = |before: &[Image], image: Image| {
            let mut record = Record::read(root, &image.id).expect("read").unwrap_or_else(Record::found);
            record.note_pull(before, &image, &BTreeSet::new());
            record.write(root, &image.id).expect("noted");
        };

        // An image imported by any version of Corten, and then also pulled.
        assert!(!may_go("1", &["app:1"]) && !may_go("1", &[]));
        pull(&[image("1", &["app:1"])], image("1", &["app:1"]));
        assert!(!may_go("1", &["app:1"]));

        // A pulled image. Its tag may move to another image, and a second pull may add another tag.
        pull(&[], image("2", &["web:1"]));
        assert!(may_go("2", &["web:1"]) && may_go("2", &[]));
        pull(&[image("2", &["web:1"])], image("2", &["web:1", "web:2"]));
        assert!(may_go("2", &["web:1", "web:2"]));

        // The user has added a tag. A later pull does not make that tag collectable.
        pull(&[image("2", &["web:1", "mine:1"])], image("2", &["web:1", "mine:1"]));
        assert!(!may_go("2", &["web:1", "mine:1"]));

        // Pulled first, and then imported under the same name.
        note_import(root, &["web:2".to_owned()]).expect("noted");
        note_import(root, &["other:1".to_owned()]).expect("noted");
        assert!(!may_go("2", &["web:1", "web:2"]));

        // Pulled by the kubelet of a cluster that was imported.
        note_earlier_pull(root, "sha256:4", ["db:1".to_owned()]).expect("noted");
        assert!(may_go("4", &["db:1"]) && !may_go("4", &["db:1", "mine:1"]));

        // Pulled by digest. After it is removed by hand and reappears, it no longer counts as pulled.
        pull(&[], image("3", &[]));
        let prune = |present: &[Image]| read().gone(present).for_each(|id| forget_pull(root, id));
        prune(&[image("3", &[])]);
        assert!(may_go("3", &[]));
        prune(&[]);
        assert!(!may_go("3", &[]));
    }

    #[test]
    fn a_record_that_was_written_over_a_blank_one_is_read() {
        let record: Record = serde_json::from_str(r#"{"source":"Earlier","open":true}"#).expect("a record");
        assert_eq!(record, Record { open: true, ..Record::found() });
    }

    #[test]
    fn a_record_has_room_for_so_many_secrets() {
        let grant = |n: usize| Grant { secret: n.to_string(), hash: n.to_string() };
        let mut record = Record::default();
        for n in 0..=MAX_GRANTS {
            record.admit(Some(grant(n)));
        }
        assert!(!record.knows(&grant(0)) && record.knows(&grant(MAX_GRANTS)));
        assert!(!record.learn(&[Grant { secret: "copy".into(), ..grant(1) }]));
        assert_eq!(record.grants.len(), MAX_GRANTS);
    }
}
