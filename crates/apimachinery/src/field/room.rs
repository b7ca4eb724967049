//! How much an answer tells.

/// Counts the bytes of the faults, conflicts or missing rights that an answer tells, up to a mebibyte: some thousands of
/// them. A body may have a million elements, each wrong in several ways, and upstream tells them all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Room {
    taken: usize,
}

impl Room {
    /// What stands in place of the faults that found no room.
    pub const UNTOLD: &str = "further faults are not told";

    pub const fn new() -> Room {
        Room { taken: 0 }
    }

    /// Whether one more is told, of so many bytes. The first always is, and so is the one that fills the room.
    pub fn admits(&mut self, bytes: impl FnOnce() -> usize) -> bool {
        let is_free = self.taken < 1 << 20;
        if is_free {
            self.taken += bytes();
        }
        is_free
    }
}
