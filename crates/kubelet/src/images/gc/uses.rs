//! Tracks when images were first seen and last used. As upstream, this is lost when the kubelet restarts.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use cri::v1::Image;
use tokio::time::Instant;

use super::plan::UnusedImage;

struct Times {
    seen: Instant,
    used: Option<Instant>,
}

/// The times, by image ID.
#[derive(Default)]
pub struct Uses(Mutex<HashMap<String, Times>>);

impl Uses {
    fn all(&self) -> MutexGuard<'_, HashMap<String, Times>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the image is in use now.
    pub fn touch(&self, id: &str) {
        let now = Instant::now();
        self.all().entry(id.to_owned()).or_insert(Times { seen: now, used: None }).used = Some(now);
    }

    pub fn is_used_since(&self, id: &str, since: Instant) -> bool {
        self.all().get(id).is_some_and(|times| times.used >= Some(since))
    }

    /// Forgets the images that are missing from a list requested at `listed`, unless they were used since.
    pub fn prune(&self, present: &[Image], listed: Instant) {
        self.all()
            .retain(|id, times| times.used >= Some(listed) || present.iter().any(|image| image.id == *id));
    }

    /// Returns the age and idle time of an image that is not in use.
    pub fn unused(&self, image: Image) -> UnusedImage {
        let mut all = self.all();
        let times = all.entry(image.id.clone()).or_insert(Times { seen: Instant::now(), used: None });
        UnusedImage {
            id: image.id,
            size: image.size,
            age: times.seen.elapsed(),
            idle: times.used.map(|at| at.elapsed()),
        }
    }
}
