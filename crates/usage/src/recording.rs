//! All series, within a limit of memory.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::key::Key;
use crate::point::Point;
use crate::series::Series;

/// A series' share of the map's nodes, which are at least half full.
const ENTRY_BYTES: usize = 2 * size_of::<(Key, Series)>();

/// For how many seconds points stay as they were measured, and the step of older ones. The first is the default. Each
/// further one is taken when the size passes its limit.
const RESOLUTIONS: [(i64, i64); 6] =
    [(6 * 3600, 300), (3600, 300), (0, 600), (0, 1200), (0, 3600), (0, 3 * 3600)];

pub struct Recording {
    series: BTreeMap<Key, Series>,
    retention: i64,
    max_bytes: usize,
    bytes: usize,
    /// An index into [`RESOLUTIONS`].
    resolution: usize,
    /// No point ends later.
    end: i64,
}

fn size(key: &Key, series: &Series) -> usize {
    ENTRY_BYTES + key.heap_bytes() + series.heap_bytes()
}

impl Recording {
    /// `retention` is in seconds.
    pub fn new(retention: i64, max_bytes: usize) -> Recording {
        Recording { series: BTreeMap::new(), retention, max_bytes, bytes: 0, resolution: 0, end: 0 }
    }

    /// The memory that the series take, or a little more.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn retention(&self) -> i64 {
        self.retention
    }

    pub fn clear(&mut self) {
        *self = Recording::new(self.retention, self.max_bytes);
    }

    pub fn end(&self) -> i64 {
        self.end
    }

    /// The seconds of a point that is not recent.
    pub fn step(&self) -> i64 {
        RESOLUTIONS[self.resolution].1
    }

    pub fn get(&self, key: &Key) -> Option<&Series> {
        self.series.get(key)
    }

    /// The series of an object: one, or one for each container.
    pub fn of_object<'a>(&'a self, object: &'a Key) -> impl Iterator<Item = &'a Series> {
        let from_here = self.series.range(object..);
        from_here.take_while(|(key, _)| key.is_same_object(object)).map(|(_, series)| series)
    }

    /// The series after a key, so that a long scan can be made in parts.
    pub fn after(&self, key: Option<&Key>) -> impl Iterator<Item = (&Key, &Series)> + use<'_> {
        self.series.range::<Key, _>((key.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
    }

    /// Adds points that start at `from` or later. Earlier points that end after it were measured before the clock was
    /// set back, and are dropped.
    pub fn add(&mut self, from: i64, points: impl IntoIterator<Item = (Key, Point)>) {
        if from < self.end {
            self.rewrite(|_, series| series.points().take_while(|point| point.end() <= from).collect());
            self.end = from;
        }
        for (key, point) in points {
            self.push(key, point);
            if self.bytes > self.max_bytes {
                self.make_space();
            }
        }
    }

    fn push(&mut self, key: Key, point: Point) {
        if !self.series.contains_key(&key) {
            // The rest is for the series that exist, so that they do not push each other out as they grow.
            let limit = if key.kind.is_detail() { self.max_bytes / 2 } else { self.max_bytes / 4 * 3 };
            let entries = self.series.len() * ENTRY_BYTES;
            if entries >= limit / 2 && self.bytes >= limit {
                return;
            }
            self.bytes += size(&key, &Series::default());
        }
        let series = self.series.entry(key).or_default();
        self.bytes -= series.heap_bytes();
        series.push(point);
        self.bytes += series.heap_bytes();
        self.end = self.end.max(point.end());
    }

    /// Drops the series of the objects that are gone.
    pub fn retain(&mut self, mut exists: impl FnMut(&Key) -> bool) {
        self.series.retain(|key, series| series.last().is_some() && (key.is_total() || exists(key)));
        self.bytes = self.series.iter().map(|(key, series)| size(key, series)).sum();
    }

    /// Drops the points that have expired, and merges those that are not recent.
    pub fn thin(&mut self, now: i64) {
        if self.bytes < self.max_bytes / 3 {
            self.resolution = self.resolution.saturating_sub(1);
        }
        self.apply_resolution(now);
    }

    fn apply_resolution(&mut self, now: i64) {
        let ((recent, step), oldest) = (RESOLUTIONS[self.resolution], now.saturating_sub(self.retention));
        self.rewrite(|key, series| {
            let kept = series.points().skip_while(|point| point.end() <= oldest);
            Series::thinned(kept, key.kind.shape(), step, now.saturating_sub(recent))
        });
    }

    /// Frees an eighth of the limit, so that this is rare: by merging points, and then by dropping series.
    fn make_space(&mut self) {
        let target = self.max_bytes / 8 * 7;
        self.apply_resolution(self.end);
        while self.bytes > target && self.resolution + 1 < RESOLUTIONS.len() {
            self.resolution += 1;
            self.apply_resolution(self.end);
        }
        // Pods are last in the order of keys, and nodes first.
        while self.bytes > target
            && let Some((key, series)) = self.series.pop_last()
        {
            self.bytes -= size(&key, &series);
        }
    }

    fn rewrite(&mut self, change: impl Fn(&Key, &Series) -> Series) {
        self.series.iter_mut().for_each(|(key, series)| *series = change(key, series));
        self.retain(|_| true);
    }
}
