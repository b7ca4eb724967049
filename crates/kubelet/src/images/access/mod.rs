//! Keeps an image that was pulled with a secret for the pods that could have pulled it (upstream's
//! `KubeletEnsureSecretPulledImages`).
//!
//! **Invariant.** An image without a record counts as preloaded. So a pull with a secret is announced in
//! `images/pulling/` before it begins, and that intent goes only when what it may have brought has a record.

pub mod plan;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::{fs, io};

use cri::v1::Image;
use serde::{Deserialize, Serialize};

use crate::images::credentials::location;
use crate::images::origins::{self, Grant, Record, names};
use plan::{Claim, Verdict, Verification};

const PULLING: &str = "images/pulling";

#[derive(Serialize, Deserialize)]
struct Intent {
    location: String,
    /// The ids of the images that were there before, and the names that had been imported.
    before: BTreeSet<String>,
    imported: BTreeSet<String>,
}

impl Intent {
    /// A record that lets nobody in, if the pull may have brought this image.
    fn record(&self, image: &Image) -> Option<Record> {
        // The runtime may show an image before it has named it.
        let fits = names(image).next().is_none() || names(image).any(|name| location(name) == self.location);
        let replaced = names(image).filter(|name| self.imported.contains(*name)).cloned().collect();
        (fits && !self.before.contains(&image.id)).then_some(Record { replaced, ..Record::default() })
    }
}

/// Held for as long as an announced pull runs.
pub struct Pulling(Arc<PathBuf>);

#[derive(Default)]
struct Running {
    intents: Vec<Weak<PathBuf>>,
    count: u64,
}

pub struct Access {
    root_dir: PathBuf,
    policy: Verification,
    /// Held while records and intents are read or written, too.
    running: Mutex<Running>,
}

impl Access {
    pub fn new(root_dir: &Path, policy: Verification) -> Access {
        Access { root_dir: root_dir.to_owned(), policy, running: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Running> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn intents(&self) -> io::Result<Vec<PathBuf>> {
        match fs::read_dir(self.root_dir.join(PULLING)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries?.map(|entry| entry.map(|entry| entry.path())).collect(),
        }
    }

    /// What is written of an image, or else follows from an intent.
    fn record(&self, image: &Image) -> io::Result<Option<Record>> {
        if let Some(record) = Record::read(&self.root_dir, &image.id)? {
            return Ok(Some(record));
        }
        for path in self.intents()? {
            let intent: Intent = serde_json::from_slice(&fs::read(path)?)?;
            if let Some(record) = intent.record(image) {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }

    pub fn judge(&self, image: &Image, claim: &Claim<'_>) -> Verdict {
        let _held = self.lock();
        let mut record = match self.record(image) {
            Ok(record) => record.unwrap_or_else(Record::found),
            Err(error) => {
                tracing::warn!(image = image.id, "reading who may use an image: {error}");
                Record::default()
            }
        };
        let imported = origins::imported(&self.root_dir).unwrap_or_default();
        let is_imported = names(image).any(|name| imported.contains(name) && !record.replaced.contains(name));
        let verdict = plan::plan(&self.policy, &record, is_imported, claim);
        if record.learn(claim.grants)
            && let Err(error) = record.write(&self.root_dir, &image.id)
        {
            tracing::warn!(image = image.id, "writing down who may use an image: {error}");
        }
        verdict
    }

    /// Before a pull with a secret; `before` is all that the runtime has.
    pub fn announce(&self, name: &str, before: &[Image]) -> io::Result<Pulling> {
        let mut running = self.lock();
        let intent = Intent {
            location: location(name),
            before: before.iter().map(|image| image.id.clone()).collect(),
            imported: origins::imported(&self.root_dir)?,
        };
        let path = loop {
            running.count += 1;
            let path = self.root_dir.join(PULLING).join(running.count.to_string());
            if !path.exists() {
                break Arc::new(path);
            }
        };
        origins::replace(&self.root_dir, &path, &serde_json::to_vec(&intent)?, true)?;
        running.intents.retain(|intent| intent.strong_count() > 0);
        running.intents.push(Arc::downgrade(&path));
        Ok(Pulling(path))
    }

    /// A pull has answered with `image`, to the secret of `grant` or to none.
    pub fn pulled(
        &self,
        pulling: Option<Pulling>,
        before: Option<&[Image]>,
        image: &Image,
        grant: Option<Grant>,
    ) -> io::Result<()> {
        let _held = self.lock();
        let mut record = self.record(image)?.unwrap_or_else(Record::found);
        if let Some(before) = before {
            record.note_pull(before, image, &origins::imported(&self.root_dir)?);
        }
        record.admit(grant);
        record.write(&self.root_dir, &image.id)?;
        pulling.map_or(Ok(()), |pulling| fs::remove_file(pulling.0.as_path()))
    }

    /// An image has gone, and may come by another way next time. `is_back` is asked under the lock of
    /// [`Access::pulled`]: without its record, an image that was pulled anew would be for all.
    pub fn forget(&self, id: &str, is_back: impl FnOnce() -> bool) {
        let _held = self.lock();
        if !is_back() {
            origins::forget_pull(&self.root_dir, id);
        }
    }

    /// The intents of pulls that failed, were given up, or ended with an earlier kubelet.
    pub fn abandoned(&self) -> io::Result<Vec<PathBuf>> {
        let running = self.lock();
        let mut paths = self.intents()?;
        paths.retain(|path| !running.intents.iter().filter_map(Weak::upgrade).any(|held| *held == *path));
        Ok(paths)
    }

    /// Turns intents into records. `present` must be listed after [`Access::abandoned`].
    pub fn settle(&self, abandoned: &[PathBuf], present: &[Image]) -> io::Result<()> {
        let _held = self.lock();
        for image in present {
            if Record::read(&self.root_dir, &image.id)?.is_none()
                && let Some(record) = self.record(image)?
            {
                record.write(&self.root_dir, &image.id)?;
            }
        }
        // Another task may have been first.
        abandoned.iter().filter(|path| path.exists()).try_for_each(fs::remove_file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(id: &str, tag: &str) -> Image {
        Image { id: format!("sha256:{id}"), repo_tags: vec![tag.to_owned()], ..Image::default() }
    }

    fn grant(secret: &str, hash: &str) -> Grant {
        Grant { secret: secret.into(), hash: hash.into() }
    }

    /// Asks a kubelet that has just started.
    fn may_use(root: &Path, image: &Image, grants: &[Grant]) -> bool {
        let claim = Claim { name: &image.id, grants, has_run: false, may_pull: true };
        Access::new(root, Verification::default()).judge(image, &claim) == Verdict::Use
    }

    fn pull(root: &Path, before: &[Image], image: &Image, grant: Option<Grant>) {
        let access = Access::new(root, Verification::default());
        let pulling = access.announce(&image.repo_tags[0], before).expect("announced");
        access.pulled(Some(pulling), Some(before), image, grant).expect("noted");
        assert!(access.abandoned().expect("intents").is_empty());
    }

    #[test]
    fn a_private_image_is_for_those_who_could_pull_it() {
        let dir = tempfile::tempdir().expect("tempdir");
        let (root, app) = (dir.path(), image("1", "r.io/app:1"));
        pull(root, &[], &app, Some(grant("a", "1")));
        assert!(!may_use(root, &app, &[]) && !may_use(root, &app, &[grant("b", "2")]));
        // A copy of the secret, which is rotated later.
        assert!(may_use(root, &app, &[grant("b", "1")]) && may_use(root, &app, &[grant("b", "2")]));
        pull(root, std::slice::from_ref(&app), &app, None);
        assert!(may_use(root, &app, &[]));
    }

    #[test]
    fn an_image_that_is_pulled_while_it_is_collected_stays_private() {
        let dir = tempfile::tempdir().expect("tempdir");
        let (root, app) = (dir.path(), image("1", "r.io/app:1"));
        pull(root, &[], &app, Some(grant("a", "1")));
        for is_back in [true, false] {
            Access::new(root, Verification::default()).forget(&app.id, || is_back);
            assert_eq!(may_use(root, &app, &[]), !is_back);
        }
    }

    #[test]
    fn what_came_by_another_way_is_for_all() {
        let dir = tempfile::tempdir().expect("tempdir");
        let (root, old) = (dir.path(), image("1", "r.io/app:1"));
        pull(root, std::slice::from_ref(&old), &old, Some(grant("a", "1")));
        assert!(may_use(root, &old, &[]));

        // Imported after the pull; but the next image of that name was not.
        let (second, third) = (image("2", "r.io/app:2"), image("3", "r.io/app:2"));
        pull(root, &[], &second, Some(grant("a", "1")));
        origins::note_import(root, &second.repo_tags).expect("noted");
        assert!(may_use(root, &second, &[]));
        pull(root, &[], &third, Some(grant("a", "1")));
        assert!(!may_use(root, &third, &[]));

        // A loss of power has left the record of a public image blank.
        fs::write(root.join("images/pulled/sha256:4"), "").expect("written");
        assert!(may_use(root, &image("4", "r.io/app:4"), &[]));
    }

    #[test]
    fn a_pull_that_is_cut_short_opens_nothing() {
        let dir = tempfile::tempdir().expect("tempdir");
        let root = dir.path();
        let access = Access::new(root, Verification::default());
        let all = [image("1", "docker.io/a/app:1"), image("2", "docker.io/a/app:2"), image("3", "r.io/b:1")];
        let open = || all.each_ref().map(|image| may_use(root, image, &[]));
        let pulling = access.announce("a/app:2", &all[..1]).expect("announced");
        assert_eq!(open(), [true, false, true]);
        assert!(access.abandoned().expect("intents").is_empty());

        drop(pulling);
        let abandoned = access.abandoned().expect("intents");
        assert_eq!(abandoned.len(), 1);
        access.settle(&abandoned, &all).expect("settled");
        assert!(access.abandoned().expect("intents").is_empty());
        assert_eq!(open(), [true, false, true]);

        // To find it there does not make it preloaded.
        pull(root, &all, &all[1], Some(grant("a", "1")));
        assert_eq!(open(), [true, false, true]);
    }
}
