//! The nodes that fit a pod template, and the part of them that is scored for its next pod.
//!
//! Upstream scores other nodes for every pod. Here the part moves by only a few nodes, so that a workload's
//! pods reuse nearly all cached results however large the cluster is, and still come to all of it.

use std::collections::HashSet;

use foldhash::fast::FixedState;

use crate::node::NodeId;

/// The number of nodes by which the window moves after each pod.
const STEP: usize = 16;

/// A ring of the fitting nodes, in the order in which they were found.
#[derive(Default)]
pub(crate) struct Window {
    nodes: Vec<NodeId>,
    /// The entries of `nodes` that no longer fit.
    removed: HashSet<NodeId, FixedState>,
    /// The position in `nodes` where the window begins.
    first: usize,
}

/// A position in one pass over the ring.
pub(crate) struct Cursor {
    position: usize,
    wrapped: bool,
}

impl Cursor {
    /// Continues at the ring's beginning. Returns false if it has done that before.
    pub fn wrap(&mut self) -> bool {
        if self.wrapped {
            return false;
        }
        *self = Cursor { position: 0, wrapped: true };
        true
    }
}

impl Window {
    pub fn len(&self) -> usize {
        self.nodes.len() - self.removed.len()
    }

    /// Adds a node that did not fit before.
    pub fn insert(&mut self, node: NodeId) {
        if !self.removed.remove(&node) {
            self.nodes.push(node);
        }
    }

    /// Removes a node that did fit before. This invalidates cursors.
    pub fn remove(&mut self, node: NodeId) {
        self.removed.insert(node);
        if 2 * self.removed.len() > self.nodes.len() {
            let removed = std::mem::take(&mut self.removed);
            self.first = self.nodes[..self.first].iter().filter(|node| !removed.contains(node)).count();
            self.nodes.retain(|node| !removed.contains(node));
        }
    }

    pub fn cursor(&self) -> Cursor {
        Cursor { position: self.first, wrapped: false }
    }

    /// The next node. `None` at the end of the ring, where more can be inserted, and after a whole pass.
    pub fn next(&self, cursor: &mut Cursor) -> Option<NodeId> {
        let end = if cursor.wrapped { self.first } else { self.nodes.len() };
        let ahead = &self.nodes[cursor.position..end];
        let found = ahead.iter().position(|node| !self.removed.contains(node));
        cursor.position += found.map_or(ahead.len(), |found| found + 1);
        Some(ahead[found?])
    }

    /// Moves the window past all nodes that the cursor has visited.
    pub fn advance_to(&mut self, cursor: Cursor) {
        self.first = cursor.position;
    }

    pub fn advance(&mut self) {
        self.first = (self.first + STEP) % self.nodes.len().max(1);
    }
}
