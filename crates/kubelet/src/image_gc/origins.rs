//! Where images came from, on disk: `images/pulled/ID` has the tags that pulls gave an image, `images/imported` the names
//! that came from archives. The runtime cannot be asked, and containerd 1.6 pins nothing.
//!
//! **Invariant.** An image of which nothing is written here counts as the only copy there is.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use cri::v1::Image;

use super::plan::is_named;

const PULLED: &str = "images/pulled";
const IMPORTED: &str = "images/imported";

/// None if there is no such file.
fn lines(path: &Path) -> io::Result<BTreeSet<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
        text => Ok(text?.lines().map(str::to_owned).collect()),
    }
}

/// Adds the lines that a file has not yet. In one write at its end, since another process may do the same.
fn add(path: &Path, new: &[String]) -> io::Result<()> {
    let old = lines(path)?;
    let mut text = String::new();
    for line in new.iter().filter(|line| !old.contains(*line)) {
        // Before it: the last one may have been cut short by a full disk.
        text.push('\n');
        text.push_str(line);
    }
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::File::options().create(true).append(true).open(path)?.write_all(text.as_bytes())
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

/// A pull has answered with `image`; `before` is all that the runtime had until then.
pub fn note_pull(root_dir: &Path, before: &[Image], image: &Image) -> io::Result<()> {
    let path = record(root_dir, &image.id);
    let mut tags = image.repo_tags.clone();
    if let Some(old) = before.iter().find(|old| old.id == image.id) {
        // To pull what was there does not make it ours.
        if !path.exists() {
            return Ok(());
        }
        tags.retain(|tag| !old.repo_tags.contains(tag));
    }
    add(&path, &tags)
}

pub struct Origins {
    root_dir: PathBuf,
    /// Tags by id.
    pulled: BTreeMap<String, BTreeSet<String>>,
    imported: BTreeSet<String>,
}

impl Origins {
    pub fn read(root_dir: &Path) -> io::Result<Origins> {
        let mut pulled = BTreeMap::new();
        for entry in fs::read_dir(root_dir.join(PULLED)).into_iter().flatten().flatten() {
            pulled.insert(entry.file_name().to_string_lossy().into_owned(), lines(&entry.path())?);
        }
        Ok(Origins { root_dir: root_dir.to_owned(), pulled, imported: lines(&root_dir.join(IMPORTED))? })
    }

    /// Whether pulls can bring all of it back. An image goes with all its tags, whoever gave them.
    pub fn can_be_pulled(&self, image: &Image) -> bool {
        let ours = |tags: &BTreeSet<String>| image.repo_tags.iter().all(|tag| tags.contains(tag));
        self.pulled.get(&image.id).is_some_and(ours) && !is_named(image, &self.imported)
    }

    /// Forgets the images that are not in `present`, which must be listed after [`Origins::read`].
    pub fn prune(&self, present: &[Image]) {
        for id in self.pulled.keys().filter(|id| !present.iter().any(|image| image.id == **id)) {
            forget_pull(&self.root_dir, id);
        }
    }
}

/// The same image may come by another way next time.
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
        let pull = |before: &[Image], image: Image| note_pull(root, before, &image).expect("noted");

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
        read().prune(&[image("3", &[])]);
        assert!(may_go("3", &[]));
        read().prune(&[]);
        assert!(!may_go("3", &[]));
    }
}
