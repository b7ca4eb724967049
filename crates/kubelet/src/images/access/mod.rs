//! Restricts an image that was pulled with a pull secret to the pods that could have pulled it (upstream's
//! `KubeletEnsureSecretPulledImages`).
//!
//! **Invariant.** An image without a record counts as preloaded. So a pull with a secret writes an intent to
//! `images/pulling/` before it begins, and the intent is removed only once every image that the pull may have
//! fetched has a record.

pub mod plan;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::{fs, io};

use cri::v1::Image;
use ordered::CollectOrdered;
use serde::{Deserialize, Serialize};

use crate::images::credentials::location;
use crate::images::origins::{self, Grant, Record, names};
use plan::{ImageRequest, Verdict, Verification};

const PULLING: &str = "images/pulling";

#[derive(Serialize, Deserialize)]
struct Intent {
    location: String,
    /// The IDs of the images that existed before the pull. The next field has the names that had been
    /// imported.
    before: BTreeSet<String>,
    imported: BTreeSet<String>,
}

impl Intent {
    /// Returns a record that grants no access, if the pull may have fetched this image.
    fn record(&self, image: &Image) -> Option<Record> {
        // The runtime may list an image before it has a name.
        let fits = names(image).next().is_none() || names(image).any(|name| location(name) == self.location);
        let replaced = names(image).filter(|name| self.imported.contains(*name)).cloned().collect_set();
        (fits && !self.before.contains(&image.id)).then_some(Record { replaced, ..Record::default() })
    }
}

/// A guard that is held while a pull with an intent is in progress.
pub struct PullGuard(Arc<PathBuf>);

#[derive(Default)]
struct ActivePulls {
    intents: Vec<Weak<PathBuf>>,
    count: u64,
}

pub struct Access {
    root_dir: PathBuf,
    policy: Verification,
    /// This lock also guards reading and writing records and intents.
    running: Mutex<ActivePulls>,
}

impl Access {
    pub fn new(root_dir: &Path, policy: Verification) -> Access {
        Access { root_dir: root_dir.to_owned(), policy, running: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, ActivePulls> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn intents(&self) -> io::Result<Vec<PathBuf>> {
        match fs::read_dir(self.root_dir.join(PULLING)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries?.map(|entry| entry.map(|entry| entry.path())).collect(),
        }
    }

    /// The image's stored record, or else the record that an intent implies.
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

    pub fn judge(&self, image: &Image, claim: &ImageRequest<'_>) -> Verdict {
        let _held = self.lock();
        let mut record = match self.record(image) {
            Ok(record) => record.unwrap_or_else(Record::found),
            Err(error) => {
                tracing::warn!(image = image.id, "reading the image pull record: {error}");
                Record::default()
            }
        };
        let imported = origins::imported(&self.root_dir).unwrap_or_default();
        let is_imported = names(image).any(|name| imported.contains(name) && !record.replaced.contains(name));
        let verdict = plan::plan(&self.policy, &record, is_imported, claim);
        if record.learn(claim.grants)
            && let Err(error) = record.write(&self.root_dir, &image.id)
        {
            tracing::warn!(image = image.id, "writing the image pull record: {error}");
        }
        verdict
    }

    /// Writes the intent for a pull with a secret. `before` lists all of the runtime's images.
    pub fn announce(&self, name: &str, before: &[Image]) -> io::Result<PullGuard> {
        let mut running = self.lock();
        let intent = Intent {
            location: location(name),
            before: before.iter().map(|image| image.id.clone()).collect_set(),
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
        Ok(PullGuard(path))
    }

    /// Records that a pull returned `image`, using the secret of `grant` or no secret.
    pub fn pulled(
        &self,
        pulling: Option<PullGuard>,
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

    /// Deletes the record of a removed image, which may have another origin next time. `is_back` is called
    /// under the same lock as [`Access::pulled`]: without its record, an image that was pulled again would be
    /// open to all pods.
    pub fn forget(&self, id: &str, is_back: impl FnOnce() -> bool) {
        let _held = self.lock();
        if !is_back() {
            origins::forget_pull(&self.root_dir, id);
        }
    }

    /// The intents of pulls that failed, were cancelled, or were interrupted by a kubelet restart.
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
        // Another task may have removed the intent already.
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

    /// Checks access as a freshly started kubelet would.
    fn may_use(root: &Path, image: &Image, grants: &[Grant]) -> bool {
        let claim = ImageRequest { name: &image.id, grants, has_run: false, may_pull: true };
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

        // This image is imported after the pull, but the next image with that name is not.
        let (second, third) = (image("2", "r.io/app:2"), image("3", "r.io/app:2"));
        pull(root, &[], &second, Some(grant("a", "1")));
        origins::note_import(root, &second.repo_tags).expect("noted");
        assert!(may_use(root, &second, &[]));
        pull(root, &[], &third, Some(grant("a", "1")));
        assert!(!may_use(root, &third, &[]));

        // A power loss has left the record of a public image empty.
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

        // A pull that finds the image already present does not mark it as preloaded.
        pull(root, &all, &all[1], Some(grant("a", "1")));
        assert_eq!(open(), [true, false, true]);
    }
}
