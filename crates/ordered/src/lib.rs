//! Sorting, and collecting into B-trees, with little code for each call.
//!
//! The standard library compiles its whole sort again for each element type and closure. `collect` into a
//! `BTreeMap` or `BTreeSet` sorts too, as do their `from` and `from_iter`. Use this crate instead, except for
//! large inputs on a hot path, where the standard library is faster.

mod collect;
mod sort;
#[cfg(test)]
mod tests;

pub use collect::{CollectOrdered, btree_map, btree_set};
pub use sort::StableSort;
