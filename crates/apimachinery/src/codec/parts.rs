//! The larger values of a document, noted while it is gone through. Most of them are in its next state again, and what
//! came of them is used twice. What a part holds is the encoding's business.

/// In bytes. A shorter value is gone through sooner than it is found.
pub(super) const SHORTEST: usize = 256;
/// Each value is looked for among all parts, so they are few.
pub(super) const MOST: usize = 128;

/// At most [`MOST`] parts, each after those that are inside it, and with their number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Nested<T>(Vec<(T, usize)>);

/// Where a value began: the parts that were noted since are inside it.
pub(super) struct Mark(usize);

/// A part of an earlier document.
pub(super) struct Found<'a, T> {
    pub part: &'a T,
    /// Those inside it, and itself.
    all: &'a [(T, usize)],
}

impl<T> Default for Nested<T> {
    fn default() -> Self {
        Nested(Vec::new())
    }
}

impl<T> Nested<T> {
    /// None yet, and room for as many as these.
    pub fn room_for_next(&self) -> Self {
        Nested(Vec::with_capacity(self.0.len()))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Bytes of memory, without what parts point to.
    pub fn size(&self) -> usize {
        self.0.capacity() * size_of::<(T, usize)>()
    }

    pub fn shrink_to_fit(&mut self) {
        self.0.shrink_to_fit();
    }

    pub fn begin(&self) -> Mark {
        Mark(self.0.len())
    }

    /// Notes the value that began there, if there is room.
    pub fn end(&mut self, Mark(before): Mark, part: impl FnOnce() -> T) {
        if self.0.len() < MOST {
            self.0.push((part(), self.0.len() - before));
        }
    }

    /// Forgets what was noted since.
    pub fn undo(&mut self, Mark(before): Mark) {
        self.0.truncate(before);
    }

    pub fn find(&self, same: impl Fn(&T) -> bool) -> Option<Found<'_, T>> {
        let at = self.0.iter().position(|(part, _)| same(part))?;
        let (part, inside) = &self.0[at];
        Some(Found { part, all: &self.0[at - inside..=at] })
    }

    /// Notes a part that was found, with those inside it, which nobody has gone through this time; if there is room for all.
    pub fn take_over(&mut self, found: &Found<'_, T>, moved: impl Fn(&T) -> T) {
        if self.0.len() + found.all.len() <= MOST {
            self.0.extend(found.all.iter().map(|(part, inside)| (moved(part), *inside)));
        }
    }
}
