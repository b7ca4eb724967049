//! A cache of a document's larger values, recorded while it is processed. Most of them recur in the
//! document's next version, which can reuse their results. Each encoding decides what a part holds.

/// The minimum length of a part in bytes. A shorter value is faster to process than to look up.
pub(super) const MIN_PART_BYTES: usize = 256;
/// The maximum number of parts. It is small because lookups are linear.
pub(super) const MAX_PARTS: usize = 128;

/// At most [`MAX_PARTS`] parts in post-order, each with the number of parts nested in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PartList<T>(Vec<(T, usize)>);

/// The position at which a value began. Parts recorded since then are nested in it.
pub(super) struct Mark(usize);

/// A part of an earlier document.
pub(super) struct CachedPart<'a, T> {
    pub part: &'a T,
    /// The nested parts, followed by the part itself.
    all: &'a [(T, usize)],
}

impl<T> Default for PartList<T> {
    fn default() -> Self {
        PartList(Vec::new())
    }
}

impl<T> PartList<T> {
    /// An empty list with capacity for as many parts as this one.
    pub fn room_for_next(&self) -> Self {
        PartList(Vec::with_capacity(self.0.len()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The memory size in bytes, excluding data that the parts point to.
    pub fn size(&self) -> usize {
        self.0.capacity() * size_of::<(T, usize)>()
    }

    pub fn shrink_to_fit(&mut self) {
        self.0.shrink_to_fit();
    }

    pub fn begin(&self) -> Mark {
        Mark(self.0.len())
    }

    /// Records the value that began at the mark, unless the list is full.
    pub fn end(&mut self, Mark(before): Mark, part: impl FnOnce() -> T) {
        if self.0.len() < MAX_PARTS {
            self.0.push((part(), self.0.len() - before));
        }
    }

    /// Discards the parts recorded since the mark.
    pub fn undo(&mut self, Mark(before): Mark) {
        self.0.truncate(before);
    }

    pub fn find(&self, same: impl Fn(&T) -> bool) -> Option<CachedPart<'_, T>> {
        let at = self.0.iter().position(|(part, _)| same(part))?;
        let (part, inside) = &self.0[at];
        Some(CachedPart { part, all: &self.0[at - inside..=at] })
    }

    /// Records a cache hit along with its nested parts, which were skipped this time. Does nothing unless all
    /// of them fit.
    pub fn take_over(&mut self, found: &CachedPart<'_, T>, moved: impl Fn(&T) -> T) {
        if self.0.len() + found.all.len() <= MAX_PARTS {
            self.0.extend(found.all.iter().map(|(part, inside)| (moved(part), *inside)));
        }
    }
}
