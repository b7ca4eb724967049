//! Where images came from, on disk: `images/pulled/ID` has the [`Record`] of an image's pulls, `images/imported` the names
//! that came from archives. The runtime cannot be asked, and containerd 1.6 pins nothing.
//!
//! **Invariant.** An image of which nothing is written here counts as the only copy there is.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use cri::v1::Image;
use serde::{Deserialize, Serialize};

use super::gc::plan::is_named;

const PULLED: &str = "images/pulled";
const IMPORTED: &str = "images/imported";
const DRAFT: &str = "images/draft";
/// For one image; namespaces come and go.
const MAX_GRANTS: usize = 100;

/// None if there is no such file.
fn lines(path: &Path) -> io::Result<BTreeSet<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
        text => Ok(text?.lines().map(str::to_owned).collect()),
    }
}

/// Adds the lines that a file has not yet, and syncs it. In one write at its end, since another process may do the same.
fn add(path: &Path, new: &[String]) -> io::Result<()> {
    let old = lines(path)?;
    let mut text = String::new();
    for line in new.iter().filter(|line| !old.contains(*line)) {
        // Before it: the last one may have been cut short by a full disk.
        text.push('\n');
        text.push_str(line);
    }
    let Some(directory) = path.parent().filter(|_| !text.is_empty()) else { return Ok(()) };
    fs::create_dir_all(directory)?;
    let mut file = fs::File::options().create(true).append(true).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::File::open(directory)?.sync_all()
}

/// Tells the kubelet of `root_dir` that these names came from an archive: an image that bears one stays, even if it was
/// pulled before.
///
/// # Errors
/// That cannot be written down.
pub fn note_import(root_dir: &Path, names: &[String]) -> io::Result<()> {
    add(&root_dir.join(IMPORTED), names)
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

/// Writes a file whole or not at all; `durable`, it outlasts a loss of power. For one caller at a time.
pub fn replace(root_dir: &Path, path: &Path, bytes: &[u8], durable: bool) -> io::Result<()> {
    let (draft, directory) = (root_dir.join(DRAFT), path.parent().unwrap_or(root_dir));
    fs::create_dir_all(directory)?;
    let mut file = fs::File::options().create(true).write(true).truncate(true).mode(0o600).open(&draft)?;
    file.write_all(bytes)?;
    if !durable {
        return fs::rename(draft, path);
    }
    file.sync_all()?;
    fs::rename(draft, path)?;
    fs::File::open(directory)?.sync_all()
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    #[default]
    Pulled,
    /// There before any pull, as far as is known. The alias is in records that were written over a blank one.
    #[serde(alias = "Earlier")]
    Found,
}

/// Credentials, without what is secret of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// `NAMESPACE/NAME/UID`
    pub secret: String,
    pub hash: String,
}

/// How an image came, and for whom. The default is for nobody.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub source: Source,
    /// Those that pulls gave it.
    pub tags: BTreeSet<String>,
    /// Imported names that it has from a pull: the archive had another image.
    pub replaced: BTreeSet<String>,
    /// A pull needed no pod's secret.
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
        // A loss of power may leave a record blank, but only one that was for all: see `write`.
        if !text.starts_with('{') {
            return Ok(Some(Record::found()));
        }
        // A damaged one is mended by the next pull.
        Ok(Some(serde_json::from_str(&text).unwrap_or_default()))
    }

    /// Waits for the disk only if the record's loss would let somebody in.
    pub fn write(&self, root_dir: &Path, id: &str) -> io::Result<()> {
        if Record::read(root_dir, id)?.as_ref() == Some(self) {
            return Ok(());
        }
        replace(root_dir, &record(root_dir, id), &serde_json::to_vec(self)?, !self.open)
    }

    /// A pull has answered with `image`; `before` is all that the runtime had until then.
    pub fn note_pull(&mut self, before: &[Image], image: &Image, imported: &BTreeSet<String>) {
        let old = before.iter().find(|old| old.id == image.id);
        // To pull what was there does not make it ours.
        if old.is_none() {
            self.source = Source::Pulled;
        }
        let is_new = |name: &str| old.is_none_or(|old| names(old).all(|had| had != name));
        self.tags.extend(image.repo_tags.iter().filter(|tag| is_new(tag)).cloned());
        self.replaced.extend(names(image).filter(|name| is_new(name) && imported.contains(*name)).cloned());
    }

    /// The registry has given the image for these credentials, or for none.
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

    /// The same credentials in any secret, or the same secret with any credentials.
    pub fn knows(&self, grant: &Grant) -> bool {
        self.grants.iter().any(|known| known.hash == grant.hash || known.secret == grant.secret)
    }

    /// Notes a copy of a known secret, so that it may be rotated, or a rotation, so that it may be copied.
    /// Answers whether there was one.
    pub fn learn(&mut self, grants: &[Grant]) -> bool {
        let has_room = self.grants.len() < MAX_GRANTS;
        let new = grants.iter().find(|&grant| has_room && self.knows(grant) && !self.grants.contains(grant));
        self.grants.extend(new.cloned());
        new.is_some()
    }
}

pub struct Origins {
    /// By id.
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

    /// Whether pulls can bring all of it back. An image goes with all its tags, whoever gave them.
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

        // Imported, by whatever version of this program; and then pulled as well.
        assert!(!may_go("1", &["app:1"]) && !may_go("1", &[]));
        pull(&[image("1", &["app:1"])], image("1", &["app:1"]));
        assert!(!may_go("1", &["app:1"]));

        // Pulled; its tag may have moved on, and a second pull may give it another.
        pull(&[], image("2", &["web:1"]));
        assert!(may_go("2", &["web:1"]) && may_go("2", &[]));
        pull(&[image("2", &["web:1"])], image("2", &["web:1", "web:2"]));
        assert!(may_go("2", &["web:1", "web:2"]));

        // Somebody has given it a name, which no later pull makes ours.
        pull(&[image("2", &["web:1", "mine:1"])], image("2", &["web:1", "mine:1"]));
        assert!(!may_go("2", &["web:1", "mine:1"]));

        // Pulled first, and then imported under the same name.
        note_import(root, &["web:2".to_owned()]).expect("noted");
        note_import(root, &["other:1".to_owned()]).expect("noted");
        assert!(!may_go("2", &["web:1", "web:2"]));

        // Pulled by digest; removed by hand, it is nobody's when it comes again.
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
