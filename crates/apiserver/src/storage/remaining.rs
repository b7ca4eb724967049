//! How many objects a list in pages has left. The store counts those of an older revision one by one, and a list's revision is
//! an older one as soon as anything is written: counting at every page would take time by the square of the list's length.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use etcd::Range;

/// Lists that are under way, or were given up. One that is forgotten is counted again.
const MOST: usize = 256;

/// Counts of ranges at their revisions, which never change. Each is what one page has left for the next.
#[derive(Default)]
pub(super) struct Remaining(Mutex<VecDeque<(Range, usize)>>);

impl Remaining {
    pub fn note(&self, rest: Range, count: usize) {
        let mut all = self.lock();
        if all.len() == MOST {
            all.pop_front();
        }
        all.push_back((rest, count));
    }

    /// Whatever the page's limit.
    pub fn take(&self, page: &Range) -> Option<usize> {
        let mut all = self.lock();
        let at =
            all.iter().rposition(|(rest, _)| rest.revision == page.revision && rest.keys == page.keys)?;
        all.remove(at).map(|(_, count)| count)
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(Range, usize)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_is_of_its_keys_and_revision_and_the_oldest_goes() {
        let remaining = Remaining::default();
        let range = |prefix: &'static str, revision: usize| Range::prefix(prefix).revision(revision as i64);
        (1..=MOST + 1).for_each(|revision| remaining.note(range("a", revision), 10 * revision));
        let asked = [range("a", 1), range("b", 2), range("a", 2).limit(5), range("a", 2)];
        assert_eq!(asked.map(|page| remaining.take(&page)), [None, None, Some(20), None]);
    }
}
