//! The order in which nodes are evaluated.

use crate::node::NodeId;
use crate::topology::NodeLists;

/// Visits every number below `len` once, in large strides, because consecutively added nodes are often alike.
#[derive(Clone, Copy, Default)]
pub(crate) struct Walk {
    len: usize,
    stride: usize,
    start: usize,
}

impl Walk {
    pub(crate) fn new(len: usize, start: usize) -> Walk {
        fn divisor(a: usize, b: usize) -> usize {
            if b == 0 { a } else { divisor(b, a % b) }
        }
        let golden = (len as f64 * 0.618) as usize;
        let stride = (1..=golden.max(1)).rev().find(|stride| divisor(len, *stride) == 1).unwrap_or(1);
        Walk { len, stride, start }
    }

    /// `len` must not be 0.
    pub(crate) fn at(self, step: usize) -> usize {
        (self.start + step * self.stride) % self.len
    }

    pub(crate) fn all(self) -> impl Iterator<Item = usize> {
        (0..self.len).map(move |step| self.at(step))
    }
}

/// A walk over the nodes that may fit a pod, as they were at its start.
pub(crate) struct Search {
    /// Without lists, it covers all slots of the cluster.
    lists: Option<NodeLists>,
    walk: Walk,
    walked: usize,
}

impl Search {
    pub(crate) fn new(lists: Option<NodeLists>, slots: usize, start: usize) -> Search {
        let len = lists.as_ref().map_or(slots, NodeLists::len);
        Search { lists, walk: Walk::new(len, start), walked: 0 }
    }

    /// Whether it leaves out nodes that did not have the right labels at its start.
    pub(crate) fn is_narrowed(&self) -> bool {
        self.lists.is_some()
    }

    /// Whether it may never reach a node that has changed since its start.
    pub(crate) fn may_miss(&self, node: NodeId) -> bool {
        self.is_narrowed() || node.index() >= self.walk.len
    }
}

impl Iterator for Search {
    type Item = NodeId;

    fn next(&mut self) -> Option<NodeId> {
        let at = (self.walked < self.walk.len).then(|| self.walk.at(self.walked))?;
        self.walked += 1;
        self.lists.as_ref().map_or(Some(NodeId(at as u32)), |lists| lists.get(at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_walk_passes_everywhere_once() {
        for len in [0, 1, 2, 3, 10, 97, 100, 1024] {
            let mut seen: Vec<usize> = Walk::new(len, 7).all().collect();
            seen.sort_unstable();
            assert_eq!(seen, (0..len).collect::<Vec<_>>());
        }
    }
}
