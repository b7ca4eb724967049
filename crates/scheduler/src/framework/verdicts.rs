//! The result of the single-node filter plugins for each node, in two bytes.

use super::Rejection;
use crate::node::NodeId;
use crate::sparse_vec::SparseVec;

/// The encoding of a [`Verdict`].
const UNSEEN: u16 = 0;
const ABSENT: u16 = 1;
/// Values from here on are indexes of rejections.
const REFUSED: u16 = 2;
/// Values from here on mean that the node fits, and give its grade.
const FITS: u16 = 1 << 15;

/// The maximum number of rejections. Further ones are merged into the last.
const MAX_REJECTIONS: usize = (FITS - REFUSED) as usize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The node was not evaluated yet.
    Unseen,
    /// The node does not exist.
    Absent,
    /// With the index of the rejection.
    Refused(usize),
    /// With the node's grade.
    Fits(u16),
}

impl Verdict {
    fn decode(code: u16) -> Verdict {
        match code {
            UNSEEN => Verdict::Unseen,
            ABSENT => Verdict::Absent,
            FITS.. => Verdict::Fits(code - FITS),
            _ => Verdict::Refused(usize::from(code - REFUSED)),
        }
    }

    fn encode(self) -> u16 {
        match self {
            Verdict::Unseen => UNSEEN,
            Verdict::Absent => ABSENT,
            Verdict::Refused(at) => REFUSED + at as u16,
            Verdict::Fits(grade) => FITS + grade,
        }
    }
}

/// Distinct rejections, each with its number of nodes, which may be 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rejections(pub Vec<(Rejection, usize)>);

impl Rejections {
    pub fn index_of(&mut self, rejection: &Rejection) -> usize {
        let known = self.0.iter().position(|(known, _)| known == rejection);
        let at = known.unwrap_or(self.0.len()).min(MAX_REJECTIONS - 1);
        if at == self.0.len() {
            self.0.push((rejection.clone(), 0));
        }
        at
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdicts {
    codes: SparseVec<u16>,
    pub(super) rejections: Rejections,
}

impl Verdicts {
    pub fn new(slots: usize) -> Verdicts {
        Verdicts { codes: SparseVec::new(slots), rejections: Rejections::default() }
    }

    pub fn get(&self, node: NodeId) -> Verdict {
        Verdict::decode(self.codes.get(node.index()))
    }

    /// The verdict that stands for a rejection.
    pub fn refusal(&mut self, rejection: &Rejection) -> Verdict {
        Verdict::Refused(self.rejections.index_of(rejection))
    }

    /// Returns the node's previous verdict.
    pub fn replace(&mut self, node: NodeId, verdict: Verdict) -> Verdict {
        let before = Verdict::decode(std::mem::replace(self.codes.entry(node.index()), verdict.encode()));
        if let Verdict::Refused(at) = before {
            self.rejections.0[at].1 -= 1;
        }
        if let Verdict::Refused(at) = verdict {
            self.rejections.0[at].1 += 1;
        }
        before
    }

    /// The number of stored entries.
    pub fn len(&self) -> usize {
        self.codes.values().len()
    }

    /// The stored entry at a position below [`Verdicts::len`].
    pub(super) fn at(&self, position: usize) -> (NodeId, Verdict) {
        (NodeId(self.codes.index_at(position) as u32), Verdict::decode(self.codes.values()[position]))
    }

    /// The nodes with one of these grades. `tie` picks the starting point.
    pub fn with_grades(&self, grades: impl Iterator<Item = u16>, tie: u64) -> impl Iterator<Item = NodeId> {
        let codes: Vec<u16> = grades.map(|grade| Verdict::Fits(grade).encode()).collect();
        let from = (tie % self.len().max(1) as u64) as usize;
        let mut ranges = [from..self.len(), 0..from];
        std::iter::from_fn(move || {
            ranges.iter_mut().find_map(|range| {
                let found = position_of(&self.codes.values()[range.clone()], &codes);
                range.start = found.map_or(range.end, |found| range.start + found + 1);
                found.map(|_| self.at(range.start - 1).0)
            })
        })
    }
}

/// The first position at which one of the codes occurs.
fn position_of(all: &[u16], codes: &[u16]) -> Option<usize> {
    /// The number of entries that are compared at once, without a branch for each.
    const BLOCK: usize = 64;
    let holds = |block: &[u16], code: u16| block.iter().fold(false, |any, it| any | (*it == code));
    let start = BLOCK * all.chunks(BLOCK).position(|block| codes.iter().any(|code| holds(block, *code)))?;
    Some(start + all[start..].iter().position(|it| codes.contains(it))?)
}
