//! Items of lists of type `map` by their keys, as upstream's `common.MapList` finds them.

use std::cell::OnceCell;
use std::collections::{BTreeSet, HashMap};

use tree::{List, Value};

use super::Structural;
use apimachinery::schema::ListType;

/// A scalar that is part of an item's key.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Part<'a> {
    Bool(bool),
    Whole(i64),
    /// The bits of a number that is no integer.
    Fraction(u64),
    Text(&'a str),
}

fn part<'a>(item: &'a Value, key: &str) -> Option<Part<'a>> {
    Some(match item.get(key)? {
        Value::Bool(it) => Part::Bool(*it),
        Value::Number(it) => match it.as_i64() {
            Some(it) => Part::Whole(it),
            None => Part::Fraction(it.as_f64()?.to_bits()),
        },
        Value::String(it) => Part::Text(it),
        _ => return None,
    })
}

/// The old items of a list by their keys; of any other list than one of type `map`, none.
pub(crate) struct Items<'a> {
    keys: &'a [Box<str>],
    old: &'a [Value],
    /// Made for lists longer than [`FEW`].
    index: OnceCell<HashMap<Vec<Part<'a>>, &'a Value>>,
    /// Of [`Items::in_turn`]: how often, and the addresses of what it gave.
    asked: usize,
    given: BTreeSet<usize>,
}

/// Items up to which searching is faster than an index.
const FEW: usize = 8;

impl<'a> Items<'a> {
    pub fn new(schema: &'a Structural, old: Option<&'a List>) -> Items<'a> {
        let old = match schema.list_type {
            Some(ListType::Map) if !schema.list_keys.is_empty() => old.map_or(&[][..], List::as_slice),
            _ => &[],
        };
        Items { keys: &schema.list_keys, old, index: OnceCell::new(), asked: 0, given: BTreeSet::new() }
    }

    /// The first old item with the keys of `item`.
    pub fn get(&self, item: &Value) -> Option<&'a Value> {
        if self.old.len() > FEW {
            let parts: Vec<Part<'_>> = self.keys.iter().map(|key| part(item, key)).collect::<Option<_>>()?;
            return self.index().get(&parts[..]).copied();
        }
        self.old.iter().find(|old| {
            self.keys.iter().all(|key| part(old, key).is_some_and(|old| part(item, key) == Some(old)))
        })
    }

    /// The same for one item after the other. In a long list an old one is given once: of thousands of duplicates, which are
    /// refused later, each would be held against all that is in it.
    pub fn in_turn(&mut self, item: &Value) -> Option<&'a Value> {
        self.asked += 1;
        self.get(item).filter(|old| self.asked <= FEW || self.given.insert(std::ptr::from_ref(*old).addr()))
    }

    fn index(&self) -> &HashMap<Vec<Part<'a>>, &'a Value> {
        self.index.get_or_init(|| {
            let mut index = HashMap::with_capacity(self.old.len());
            for old in self.old {
                if let Some(parts) = self.keys.iter().map(|key| part(old, key)).collect() {
                    index.entry(parts).or_insert(old);
                }
            }
            index
        })
    }
}

/// Whether a value is what it was. Items of lists with keys are compared by key. What no schema is known of counts as
/// changed: so upstream's `CorrelatedObject` has it.
pub(crate) fn unchanged(new: &Value, old: &Value, schema: Option<&Structural>) -> bool {
    match (new, old) {
        (Value::Array(new), Value::Array(old)) => {
            let is_keyed = schema.is_some_and(|schema| schema.list_type == Some(ListType::Map));
            match schema.filter(|_| is_keyed) {
                _ if new.len() != old.len() => false,
                None => new == old,
                Some(schema) => {
                    let (before, items) = (Items::new(schema, Some(old)), schema.items.as_deref());
                    new.iter().all(|item| {
                        items.is_some() && before.get(item).is_some_and(|old| unchanged(item, old, items))
                    })
                }
            }
        }
        (Value::Object(new), Value::Object(old)) => {
            new.len() == old.len()
                && new.iter().all(|(name, new)| {
                    let schema = schema.and_then(|schema| schema.field(name));
                    schema.is_some() && old.get(name).is_some_and(|old| unchanged(new, old, schema))
                })
        }
        (new, old) => new == old,
    }
}
