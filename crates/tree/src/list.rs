//! Copy-on-write JSON arrays.

use std::ops::{Bound, Deref, DerefMut, RangeBounds};

use ecow::EcoVec;

use crate::Value;

/// The elements of a JSON array. Reading it as a slice is free. Taking a mutable slice makes a shallow copy
/// if the list is shared.
#[derive(Clone, Default, Eq)]
pub struct List(EcoVec<Value>);

impl List {
    pub const fn new() -> List {
        List(EcoVec::new())
    }

    pub fn with_capacity(capacity: usize) -> List {
        List(EcoVec::with_capacity(capacity))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn as_slice(&self) -> &[Value] {
        &self.0
    }

    pub fn as_mut_slice(&mut self) -> &mut [Value] {
        self.0.make_mut()
    }

    pub fn push(&mut self, value: Value) {
        self.0.push(value);
    }

    pub fn pop(&mut self) -> Option<Value> {
        self.0.pop()
    }

    /// # Panics
    /// If `at` is past the end.
    pub fn insert(&mut self, at: usize, value: Value) {
        self.0.insert(at, value);
    }

    /// # Panics
    /// If `at` is out of range.
    pub fn remove(&mut self, at: usize) -> Value {
        self.0.remove(at)
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&Value) -> bool) {
        // Usually all elements are kept, and then the list stays shared.
        if let Some(first) = self.0.iter().position(|value| !keep(value)) {
            let mut at = 0;
            self.0.retain(|value| {
                at += 1;
                match (at - 1).cmp(&first) {
                    std::cmp::Ordering::Less => true,
                    std::cmp::Ordering::Equal => false,
                    std::cmp::Ordering::Greater => keep(value),
                }
            });
        }
    }

    /// [`List::retain`] with mutable access to the elements.
    pub fn retain_mut(&mut self, keep: impl FnMut(&mut Value) -> bool) {
        if !self.is_empty() {
            self.0.retain(keep);
        }
    }

    /// Whether both are identical: clones that neither side has changed.
    pub fn is(&self, other: &List) -> bool {
        std::ptr::eq(&**self, &**other)
    }

    /// Calls `change` on each element. A shared list stays shared if nothing changes.
    pub fn update(&mut self, mut change: impl FnMut(&mut Value)) {
        if self.0.is_unique() {
            return self.iter_mut().for_each(change);
        }
        for at in 0..self.len() {
            let mut value = self[at].clone();
            change(&mut value);
            if !value.is(&self[at]) {
                self[at] = value;
            }
        }
    }

    /// Removes a range, and returns its elements.
    ///
    /// # Panics
    /// If the range is past the end.
    pub fn drain(&mut self, range: impl RangeBounds<usize>) -> std::vec::IntoIter<Value> {
        let from = match range.start_bound() {
            Bound::Included(at) => *at,
            Bound::Excluded(at) => at + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(at) => at + 1,
            Bound::Excluded(at) => *at,
            Bound::Unbounded => self.len(),
        };
        let taken: Vec<Value> = self.0.drain(from..to).collect();
        taken.into_iter()
    }
}

impl Deref for List {
    type Target = [Value];

    fn deref(&self) -> &[Value] {
        &self.0
    }
}

impl DerefMut for List {
    fn deref_mut(&mut self) -> &mut [Value] {
        self.0.make_mut()
    }
}

impl PartialEq for List {
    fn eq(&self, other: &List) -> bool {
        self.is(other) || self[..] == other[..]
    }
}

impl std::hash::Hash for List {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self[..].hash(state);
    }
}

impl PartialEq<Vec<Value>> for List {
    fn eq(&self, other: &Vec<Value>) -> bool {
        self[..] == other[..]
    }
}

impl<T, const N: usize> PartialEq<[T; N]> for List
where
    Value: PartialEq<T>,
{
    fn eq(&self, other: &[T; N]) -> bool {
        self[..] == other[..]
    }
}

impl std::fmt::Debug for List {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self[..].fmt(f)
    }
}

impl From<Vec<Value>> for List {
    fn from(values: Vec<Value>) -> List {
        List(values.into())
    }
}

impl<const N: usize> From<[Value; N]> for List {
    fn from(values: [Value; N]) -> List {
        List(values.into())
    }
}

impl From<List> for Vec<Value> {
    fn from(list: List) -> Vec<Value> {
        list.into_iter().collect()
    }
}

impl FromIterator<Value> for List {
    fn from_iter<I: IntoIterator<Item = Value>>(values: I) -> List {
        List(values.into_iter().collect())
    }
}

impl Extend<Value> for List {
    fn extend<I: IntoIterator<Item = Value>>(&mut self, values: I) {
        self.0.extend(values);
    }
}

impl IntoIterator for List {
    type Item = Value;
    type IntoIter = ecow::vec::IntoIter<Value>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a> IntoIterator for &'a List {
    type Item = &'a Value;
    type IntoIter = std::slice::Iter<'a, Value>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a> IntoIterator for &'a mut List {
    type Item = &'a mut Value;
    type IntoIter = std::slice::IterMut<'a, Value>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}
