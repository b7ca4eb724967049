//! A vector with an entry for each node or domain, which takes memory only for the entries in use. The
//! scheduler has several for each workload, and most workloads touch a small part of a large cluster.

use std::collections::HashMap;

use foldhash::fast::FixedState;

/// A vector up to this length is dense from the start.
const MAX_ALWAYS_DENSE: usize = 256;
/// A longer one becomes dense when one in this many entries is in use.
const DENSITY: usize = 8;

/// An entry that was never written has the default value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SparseVec<T> {
    /// By index if it is dense, and otherwise in the order of [`Sparse::indexes`].
    values: Vec<T>,
    sparse: Option<Sparse>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Sparse {
    indexes: Vec<u32>,
    positions: HashMap<u32, u32, FixedState>,
    expected_len: usize,
}

impl<T: Clone + Default> SparseVec<T> {
    /// For indexes below `expected_len`. Larger ones work too.
    pub fn new(expected_len: usize) -> SparseVec<T> {
        if expected_len <= MAX_ALWAYS_DENSE {
            return SparseVec { values: vec![T::default(); expected_len], sparse: None };
        }
        SparseVec { values: Vec::new(), sparse: Some(Sparse { expected_len, ..Sparse::default() }) }
    }

    fn position(&self, index: usize) -> Option<usize> {
        match &self.sparse {
            Some(sparse) => sparse.positions.get(&(index as u32)).map(|position| *position as usize),
            None => (index < self.values.len()).then_some(index),
        }
    }

    pub fn get(&self, index: usize) -> T {
        self.position(index).map(|position| self.values[position].clone()).unwrap_or_default()
    }

    pub fn entry(&mut self, index: usize) -> &mut T {
        let position = self.position(index).unwrap_or_else(|| self.allocate(index));
        &mut self.values[position]
    }

    /// Gives an entry the default value.
    pub fn reset(&mut self, index: usize) {
        if let Some(position) = self.position(index) {
            self.values[position] = T::default();
        }
    }

    fn allocate(&mut self, index: usize) -> usize {
        let used = self.values.len();
        if let Some(full) = self.sparse.take_if(|sparse| used * DENSITY >= sparse.expected_len) {
            let values = std::mem::replace(&mut self.values, vec![T::default(); full.expected_len]);
            for (index, value) in full.indexes.into_iter().zip(values) {
                *self.entry(index as usize) = value;
            }
        }
        let position = match &mut self.sparse {
            Some(sparse) => {
                sparse.indexes.push(index as u32);
                sparse.positions.insert(index as u32, used as u32);
                used
            }
            None => index,
        };
        if self.values.len() <= position {
            self.values.resize(position + 1, T::default());
        }
        position
    }

    /// The stored values, which include all that were written. [`SparseVec::index_at`] gives their indexes.
    pub fn values(&self) -> &[T] {
        &self.values
    }

    /// The index of the value at this position in [`SparseVec::values`].
    pub fn index_at(&self, position: usize) -> usize {
        self.sparse.as_ref().map_or(position, |sparse| sparse.indexes[position] as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::walk::Walk;

    #[test]
    fn it_agrees_with_a_vector_before_and_after_it_becomes_dense() {
        let (mut sparse, mut plain) = (SparseVec::<usize>::new(400), vec![0; 450]);
        let walk = Walk::new(plain.len(), 3);
        for step in 0..120 {
            let (written, cleared) = (walk.at(step), walk.at(step * step % 200));
            *sparse.entry(written) += step + 1;
            plain[written] += step + 1;
            sparse.reset(cleared);
            plain[cleared] = 0;
            assert!(plain.iter().enumerate().all(|(index, value)| sparse.get(index) == *value));
            assert!(
                sparse.values().iter().enumerate().all(|(at, value)| plain[sparse.index_at(at)] == *value)
            );
            assert_eq!(sparse.values().len() == step + 1, step < 50, "step {step}");
        }
    }
}
