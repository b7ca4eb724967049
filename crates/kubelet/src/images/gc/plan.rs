//! The pure logic of image garbage collection: which images to remove, and in which order.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use cri::v1::Image;
use ordered::StableSort;

/// The image garbage collection policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageGc {
    /// At this usage of the image file system, images are removed until usage is down to `low_percent`.
    pub high_percent: u32,
    pub low_percent: u32,
    /// An image that was first seen more recently than this is kept.
    pub min_age: Duration,
    /// An image that has been unused for longer is removed regardless of free space. Zero disables this.
    pub max_age: Duration,
    /// Collects only images that this kubelet pulled, because any other image may be the only copy.
    pub only_pulled: bool,
}

impl Default for ImageGc {
    fn default() -> ImageGc {
        ImageGc {
            high_percent: 85,
            low_percent: 80,
            min_age: Duration::from_secs(120),
            max_age: Duration::ZERO,
            only_pulled: false,
        }
    }
}

impl ImageGc {
    /// Validates the settings with upstream's bounds.
    pub fn check(&self) -> Result<(), String> {
        const HIGH: &str = "imageGCHighThresholdPercent (--image-gc-high-threshold)";
        let (high, low) = (self.high_percent, self.low_percent);
        if high > 100 {
            return Err(format!("{HIGH} {high} must be at most 100"));
        }
        if low >= high {
            return Err(format!(
                "imageGCLowThresholdPercent (--image-gc-low-threshold) {low} must be less than {HIGH} {high}"
            ));
        }
        if !self.max_age.is_zero() && self.max_age <= self.min_age {
            return Err("imageMaximumGCAge must be greater than imageMinimumGCAge".into());
        }
        Ok(())
    }

    /// The number of bytes to free on a file system.
    pub fn bytes_to_free(&self, capacity: u64, available: u64) -> u64 {
        let (capacity, available) = (u128::from(capacity), u128::from(available));
        let used = 100_u128.saturating_sub(available * 100 / capacity.max(1));
        if used < u128::from(self.high_percent) {
            return 0;
        }
        let free = capacity * u128::from(100_u32.saturating_sub(self.low_percent)) / 100;
        free.saturating_sub(available) as u64
    }
}

/// Whether an image is among `names`, by its id or any of its names.
pub fn is_named(image: &Image, names: &BTreeSet<String>) -> bool {
    names.contains(&image.id)
        || image.repo_tags.iter().chain(&image.repo_digests).any(|name| names.contains(name))
}

/// An image that can be collected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnusedImage {
    pub id: String,
    pub size: u64,
    /// The time since this kubelet first saw the image.
    pub age: Duration,
    /// The time since its last use; `None` if this kubelet has seen no use.
    pub idle: Option<Duration>,
}

/// Selects the images to remove: all expired ones, and enough to free `bytes_to_free` bytes, the least recently used
/// first.
pub fn plan(policy: &ImageGc, mut unused: Vec<UnusedImage>, bytes_to_free: u64) -> Vec<UnusedImage> {
    let is_expired =
        |image: &UnusedImage| !policy.max_age.is_zero() && image.idle.unwrap_or(image.age) > policy.max_age;
    unused.retain(|image| image.age >= policy.min_age);
    unused.stable_sort_by_key(|image| {
        Reverse((is_expired(image), image.idle.unwrap_or(Duration::MAX), image.age))
    });
    let (mut out, mut freed) = (Vec::new(), 0_u64);
    for image in unused {
        if freed >= bytes_to_free && !is_expired(&image) {
            break;
        }
        freed = freed.saturating_add(image.size);
        out.push(image);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minutes(count: u64) -> Duration {
        Duration::from_secs(60 * count)
    }

    #[test]
    fn the_least_recently_used_go_first() {
        let all =
            [("lately", 90, Some(5)), ("new", 1, None), ("long-ago", 80, Some(60)), ("never", 10, None)];
        let unused = all.map(|(id, age, idle)| UnusedImage {
            id: id.into(),
            size: 10,
            age: minutes(age),
            idle: idle.map(minutes),
        });
        for (max_age, bytes_to_free, expect) in [
            (0, 0, ""),
            (0, 10, "never"),
            (0, 11, "never long-ago"),
            (0, u64::MAX, "never long-ago lately"),
            (30, 0, "long-ago"),
            (30, 10, "long-ago"),
            (30, 11, "long-ago never"),
            (9, 0, "never long-ago"),
        ] {
            let policy = ImageGc { max_age: minutes(max_age), ..ImageGc::default() };
            let ids: Vec<String> =
                plan(&policy, unused.to_vec(), bytes_to_free).into_iter().map(|image| image.id).collect();
            assert_eq!(ids.join(" "), expect, "{max_age} {bytes_to_free}");
        }
    }

    #[test]
    fn room_is_made_from_the_high_threshold_down_to_the_low() {
        for (capacity, available, expect) in [
            (1000, 160, 0),
            (1000, 150, 50),
            (1000, 0, 200),
            (1000, 2000, 0),
            (0, 0, 0),
            (u64::MAX, u64::MAX, 0),
        ] {
            assert_eq!(
                ImageGc::default().bytes_to_free(capacity, available),
                expect,
                "{available} of {capacity}"
            );
        }
    }

    #[test]
    fn bounds() {
        let usual = ImageGc::default();
        assert_eq!(usual.check(), Ok(()));
        for (policy, words) in [
            (ImageGc { high_percent: 101, ..usual }, "at most 100"),
            (ImageGc { high_percent: 80, ..usual }, "must be less than"),
            (ImageGc { max_age: minutes(2), ..usual }, "must be greater than"),
        ] {
            assert!(policy.check().is_err_and(|error| error.contains(words)), "{policy:?}");
        }
    }
}
