//! A cache of compiled client-supplied patterns. A few bytes can compile to megabytes, so no schema or
//! program holds a compiled pattern. The process caches them up to a total weight, with random eviction, and
//! the validation of an object holds the ones it has used until it finishes.
//!
//! The cache affects only speed. Charges and rejections depend on the one object alone.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex, OnceLock, PoisonError, RwLock};

use regex::Regex;

use super::overrun::Overrun;
use super::{MAX_PATTERN_BYTES, ParsedPattern, build, read};

/// The maximum load that the process caches, and that one object holds.
const MAX_CACHED_LOAD: u64 = 4_000_000;
/// The maximum load that may be compiled for one object. A pattern that it cannot hold counts on each use.
const MAX_COMPILED_LOAD: u64 = 32_000_000;
/// The minimum load of a pattern, which covers its search memory.
const MIN_PATTERN_LOAD: u64 = 1000;
/// The maximum load of a pattern. Heavier patterns rarely compile at all, and are then no larger.
const MAX_PATTERN_LOAD: u64 = 600_000;

static LATEST: LazyLock<RwLock<Store>> = LazyLock::new(RwLock::default);

/// A pattern that is compiled on first use.
pub struct Pattern {
    text: Arc<str>,
    read: Result<ParsedPattern, String>,
    compiled: OnceLock<Result<Regex, String>>,
    ahead: OnceLock<Overrun>,
}

impl Pattern {
    fn new(text: &str) -> Pattern {
        Pattern { text: text.into(), read: read(text), compiled: OnceLock::new(), ahead: OnceLock::new() }
    }

    /// The compiled regex, without capture groups.
    ///
    /// # Errors
    /// Those of [`super::compile`].
    pub fn regex(&self) -> Result<&Regex, &str> {
        let read = self.read.as_ref().map_err(String::as_str)?;
        let compile = || build(&self.text, &read.without_groups(), read.measure.weight);
        self.compiled.get_or_init(compile).as_ref().map_err(String::as_str)
    }

    /// The cost of parsing and compiling it; see [`super::check`].
    pub(crate) fn weight(&self) -> u64 {
        self.read.as_ref().map_or(0, |it| it.measure.weight).saturating_add(self.text.len() as u64)
    }

    /// The number of positions in the pattern that a search can be at simultaneously.
    pub(crate) fn width(&self) -> usize {
        self.read.as_ref().map_or(0, |it| it.measure.width)
    }

    /// The maximum number of bytes that a search of this text reads past its match.
    pub(crate) fn ahead(&self, text: &str) -> usize {
        let Ok(read) = &self.read else { return 0 };
        self.ahead.get_or_init(|| Overrun::of(&read.translated)).most(text, read.measure.width)
    }

    /// Its memory use, in units of weight.
    fn load(&self) -> u64 {
        MIN_PATTERN_LOAD + self.weight().min(MAX_PATTERN_LOAD)
    }
}

#[derive(Default)]
struct Store {
    by_text: BTreeMap<Arc<str>, Arc<Pattern>>,
    all: Vec<Arc<Pattern>>,
    load: u64,
    /// The state of a pseudo-random generator.
    lot: u64,
}

impl Store {
    fn put(&mut self, pattern: &Arc<Pattern>) {
        if pattern.text.len() > MAX_PATTERN_BYTES || self.by_text.contains_key(&*pattern.text) {
            return;
        }
        // Evict at random. With oldest-first eviction, writes that cycle through slightly too many patterns
        // would always miss.
        while self.load + pattern.load() > MAX_CACHED_LOAD && !self.all.is_empty() {
            self.lot = self.lot.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let gone = self.all.swap_remove((self.lot >> 33) as usize % self.all.len());
            self.by_text.remove(&*gone.text);
            self.load -= gone.load();
        }
        self.by_text.insert(pattern.text.clone(), pattern.clone());
        self.all.push(pattern.clone());
        self.load += pattern.load();
    }
}

fn latest(text: &str) -> Arc<Pattern> {
    let known = LATEST.read().unwrap_or_else(PoisonError::into_inner).by_text.get(text).cloned();
    known.unwrap_or_else(|| {
        let pattern = Arc::new(Pattern::new(text));
        LATEST.write().unwrap_or_else(PoisonError::into_inner).put(&pattern);
        pattern
    })
}

/// The patterns used to validate one object.
#[derive(Default)]
pub struct Patterns(Mutex<PatternUsage>);

#[derive(Default)]
struct PatternUsage {
    held: Store,
    /// The total load of the patterns that may have needed compiling.
    compiled: u64,
}

impl Patterns {
    /// Returns a pattern, and whether it is new to this object. `None` if the object has needed too many.
    pub fn get(&self, text: &str) -> Option<(Arc<Pattern>, bool)> {
        let mut used = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pattern) = used.held.by_text.get(text) {
            return Some((pattern.clone(), false));
        }
        if used.compiled > MAX_COMPILED_LOAD {
            return None;
        }
        let pattern = latest(text);
        used.compiled += pattern.load();
        // Keep the first ones: the items of a list cycle through all patterns, so the oldest is needed next.
        if used.held.load + pattern.load() <= MAX_CACHED_LOAD {
            used.held.put(&pattern);
        }
        (used.compiled <= MAX_COMPILED_LOAD).then_some((pattern, true))
    }

    /// Whether a pattern was refused because of the limit.
    pub fn is_spent(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).compiled > MAX_COMPILED_LOAD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heavy(number: usize) -> String {
        format!(r"\pL{{400}}{number}")
    }

    #[test]
    fn heavy_patterns_are_let_go() {
        let first = {
            let (pattern, _) = Patterns::default().get(&heavy(1000)).unwrap();
            Arc::downgrade(&pattern)
        };
        for number in 1001..1500 {
            assert!(Patterns::default().get(&heavy(number)).is_some());
        }
        assert!(first.upgrade().is_none());
    }

    #[test]
    fn a_few_too_many_do_not_drive_out_all() {
        let fit = (MAX_CACHED_LOAD / Pattern::new(&heavy(10)).load()) as usize;
        let patterns: Vec<_> = (10..12 + fit).map(|number| Arc::new(Pattern::new(&heavy(number)))).collect();
        let (mut store, mut found) = (Store::default(), 0);
        for pattern in patterns.iter().cycle().take(1000) {
            found += usize::from(store.by_text.contains_key(&*pattern.text));
            store.put(pattern);
            assert!(store.load <= MAX_CACHED_LOAD);
        }
        assert!(found > 500, "{found}");
    }

    #[test]
    fn one_object_has_only_so_many_compiled() {
        let patterns = Patterns::default();
        let is_new = |number: usize| patterns.get(&heavy(number)).map(|(_, new)| new);
        assert_eq!([is_new(0), is_new(0)], [Some(true), Some(false)]);
        assert!((1..50).all(|number| is_new(number) == Some(true)));
        assert_eq!([is_new(0), is_new(49)], [Some(false), Some(true)]);
        assert!(!patterns.is_spent());
        assert!((50..200).any(|number| is_new(number).is_none()));
        assert!(patterns.is_spent());
    }

    #[test]
    fn groups_capture_nothing() {
        let pattern = Pattern::new(r"^(a|(?P<n>b+))()(?i:(c))[(]\($");
        let regex = pattern.regex().unwrap();
        assert_eq!(regex.captures_len(), 1);
        assert!(regex.is_match("bbC((") && !regex.is_match("abc(("));
    }
}
