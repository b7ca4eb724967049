//! Copy-on-write JSON objects, with fields sorted by name.

use std::borrow::Borrow;
use std::collections::{BTreeMap, btree_map};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use ecow::EcoVec;

use crate::{Text, Value, same_name};

/// The fields of a JSON object, sorted by name, each name once.
#[derive(Clone)]
pub struct Map(Fields);

/// Up to [`MAX_VECTOR_FIELDS`] fields are a sorted vector. With more, inserting at the front would be quadratic, and a
/// client can choose the order.
#[derive(Clone)]
enum Fields {
    Few(EcoVec<(Text, Value)>),
    Many(Arc<BTreeMap<Text, Value>>),
}

use Fields::{Few, Many};

const MAX_VECTOR_FIELDS: usize = 64;

impl Map {
    pub const fn new() -> Map {
        Map(Few(EcoVec::new()))
    }

    pub fn with_capacity(capacity: usize) -> Map {
        Map(Few(EcoVec::with_capacity(capacity.min(MAX_VECTOR_FIELDS))))
    }

    pub fn len(&self) -> usize {
        match &self.0 {
            Few(fields) => fields.len(),
            Many(fields) => fields.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The fields in their order, if there are 64 at most.
    #[inline]
    pub fn few(&self) -> Option<&[(Text, Value)]> {
        match &self.0 {
            Few(fields) => Some(fields),
            Many(_) => None,
        }
    }

    pub fn contains_key(&self, name: &(impl AsRef<str> + ?Sized)) -> bool {
        self.get(name).is_some()
    }

    pub fn get(&self, name: &(impl AsRef<str> + ?Sized)) -> Option<&Value> {
        self.find(name.as_ref())
    }

    fn find(&self, name: &str) -> Option<&Value> {
        match &self.0 {
            Few(fields) => fields.iter().find(|(key, _)| same_name(key, name)).map(|(_, value)| value),
            Many(fields) => fields.get(name),
        }
    }

    pub fn get_mut(&mut self, name: &(impl AsRef<str> + ?Sized)) -> Option<&mut Value> {
        let name = name.as_ref();
        match &mut self.0 {
            Few(fields) => {
                let at = fields.iter().position(|(key, _)| same_name(key, name))?;
                fields.make_mut().get_mut(at).map(|(_, value)| value)
            }
            Many(fields) if fields.contains_key(name) => Arc::make_mut(fields).get_mut(name),
            Many(_) => None,
        }
    }

    /// Sets a field, and returns its previous value.
    pub fn insert(&mut self, name: Text, value: Value) -> Option<Value> {
        if let Few(fields) = &mut self.0
            && fields.len() < MAX_VECTOR_FIELDS
        {
            match place(fields, &name) {
                Ok(at) => return Some(std::mem::replace(&mut fields.make_mut()[at].1, value)),
                Err(at) if at == fields.len() => fields.push((name, value)),
                Err(at) => fields.insert(at, (name, value)),
            }
            return None;
        }
        match self.entry(name) {
            Entry::Occupied(mut entry) => Some(entry.insert(value)),
            Entry::Vacant(entry) => {
                entry.insert(value);
                None
            }
        }
    }

    pub fn remove(&mut self, name: &(impl AsRef<str> + ?Sized)) -> Option<Value> {
        let name = name.as_ref();
        match &mut self.0 {
            Few(fields) => {
                let at = fields.iter().position(|(key, _)| same_name(key, name))?;
                Some(fields.remove(at).1)
            }
            Many(fields) if fields.contains_key(name) => Arc::make_mut(fields).remove(name),
            Many(_) => None,
        }
    }

    /// The entry for a field, whether or not it exists.
    pub fn entry(&mut self, name: impl Into<Text>) -> Entry<'_> {
        let name = name.into();
        let found = match &self.0 {
            Few(fields) => place(fields, &name),
            Many(fields) => match fields.contains_key(&name) {
                true => Ok(0),
                false => Err(0),
            },
        };
        match found {
            Ok(at) => Entry::Occupied(OccupiedEntry { map: self, name, at }),
            Err(at) => Entry::Vacant(VacantEntry { map: self, name, at }),
        }
    }

    /// Keeps the fields for which `keep` returns true.
    pub fn retain(&mut self, mut keep: impl FnMut(&Text, &mut Value) -> bool) {
        match &mut self.0 {
            Few(fields) if fields.is_empty() => {}
            Few(fields) => fields.retain(|(name, value)| keep(name, value)),
            Many(fields) => Arc::make_mut(fields).retain(keep),
        }
    }

    /// Whether both are identical: clones that neither side has changed.
    pub fn is(&self, other: &Map) -> bool {
        match (&self.0, &other.0) {
            (Few(one), Few(other)) => std::ptr::eq(&**one, &**other),
            (Many(one), Many(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }

    /// Calls `change` on a field, if it exists. A shared map stays shared if nothing changes.
    pub fn update(&mut self, name: &str, change: impl FnOnce(&mut Value)) {
        if !self.contains_key(name) {
            return;
        }
        let alone = match &mut self.0 {
            Few(fields) => fields.is_unique(),
            Many(fields) => Arc::get_mut(fields).is_some(),
        };
        if alone {
            if let Some(value) = self.get_mut(name) {
                change(value);
            }
            return;
        }
        let Some(value) = self.get(name) else { return };
        let mut changed = value.clone();
        change(&mut changed);
        if !changed.is(value)
            && let Some(value) = self.get_mut(name)
        {
            *value = changed;
        }
    }

    pub fn iter(&self) -> Iter<'_> {
        match &self.0 {
            Few(fields) => Iter::Few(fields.iter()),
            Many(fields) => Iter::Many(fields.iter()),
        }
    }

    pub fn iter_mut(&mut self) -> IterMut<'_> {
        match &mut self.0 {
            Few(fields) => IterMut::Few(fields.make_mut().iter_mut()),
            Many(fields) => IterMut::Many(Arc::make_mut(fields).iter_mut()),
        }
    }

    pub fn keys(&self) -> Keys<'_> {
        Keys(self.iter())
    }

    pub fn values(&self) -> Values<'_> {
        Values(self.iter())
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Value> {
        self.iter_mut().map(|(_, value)| value)
    }
}

/// The index of a field, or else its insertion point. Input is usually sorted, so the end is checked first.
fn place(fields: &[(Text, Value)], name: &str) -> Result<usize, usize> {
    // Compare byte by byte, because most names differ in the first.
    let order = |key: &Text| key.bytes().cmp(name.bytes());
    match fields.last() {
        Some((last, _)) if order(last).is_ge() => fields.binary_search_by(|(key, _)| order(key)),
        _ => Err(fields.len()),
    }
}

pub enum Entry<'a> {
    Vacant(VacantEntry<'a>),
    Occupied(OccupiedEntry<'a>),
}

impl<'a> Entry<'a> {
    pub fn key(&self) -> &Text {
        match self {
            Entry::Vacant(entry) => &entry.name,
            Entry::Occupied(entry) => &entry.name,
        }
    }

    pub fn or_insert(self, value: Value) -> &'a mut Value {
        self.or_insert_with(|| value)
    }

    pub fn or_insert_with(self, value: impl FnOnce() -> Value) -> &'a mut Value {
        match self {
            Entry::Vacant(entry) => entry.insert(value()),
            Entry::Occupied(entry) => entry.into_mut(),
        }
    }

    pub fn and_modify(mut self, change: impl FnOnce(&mut Value)) -> Self {
        if let Entry::Occupied(entry) = &mut self {
            change(entry.get_mut());
        }
        self
    }
}

/// A field that is not there.
pub struct VacantEntry<'a> {
    map: &'a mut Map,
    name: Text,
    /// The insertion point in the sorted vector.
    at: usize,
}

impl<'a> VacantEntry<'a> {
    pub fn key(&self) -> &Text {
        &self.name
    }

    pub fn insert(self, value: Value) -> &'a mut Value {
        let VacantEntry { map, name, at } = self;
        if let Few(fields) = &mut map.0
            && fields.len() == MAX_VECTOR_FIELDS
        {
            let fields = std::mem::take(fields);
            map.0 = Many(Arc::new(fields.into_iter().collect()));
        }
        match &mut map.0 {
            Few(fields) => {
                fields.insert(at, (name, value));
                &mut fields.make_mut()[at].1
            }
            Many(fields) => Arc::make_mut(fields).entry(name).or_insert(value),
        }
    }
}

/// A field that is there.
pub struct OccupiedEntry<'a> {
    map: &'a mut Map,
    name: Text,
    /// The index in the sorted vector.
    at: usize,
}

impl<'a> OccupiedEntry<'a> {
    pub fn key(&self) -> &Text {
        &self.name
    }

    pub fn get(&self) -> &Value {
        match &self.map.0 {
            Few(fields) => &fields[self.at].1,
            Many(fields) => &fields[&self.name],
        }
    }

    pub fn get_mut(&mut self) -> &mut Value {
        of(self.map, &self.name, self.at)
    }

    pub fn into_mut(self) -> &'a mut Value {
        of(self.map, &self.name, self.at)
    }

    /// Sets the field, and returns its previous value.
    pub fn insert(&mut self, value: Value) -> Value {
        std::mem::replace(self.get_mut(), value)
    }

    pub fn remove(self) -> Value {
        match &mut self.map.0 {
            Few(fields) => fields.remove(self.at).1,
            Many(fields) => Arc::make_mut(fields).remove(&self.name).unwrap_or_default(),
        }
    }
}

fn of<'a>(map: &'a mut Map, name: &Text, at: usize) -> &'a mut Value {
    match &mut map.0 {
        Few(fields) => &mut fields.make_mut()[at].1,
        Many(fields) => Arc::make_mut(fields).entry(name.clone()).or_default(),
    }
}

impl Default for Map {
    fn default() -> Map {
        Map::new()
    }
}

impl PartialEq for Map {
    fn eq(&self, other: &Map) -> bool {
        self.is(other)
            || self.len() == other.len()
                && self.iter().zip(other).all(|(one, other)| same_name(one.0, other.0) && one.1 == other.1)
    }
}

impl Eq for Map {}

impl Hash for Map {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_usize(self.len());
        self.iter().for_each(|field| field.hash(state));
    }
}

impl fmt::Debug for Map {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Into<Text>> FromIterator<(K, Value)> for Map {
    fn from_iter<I: IntoIterator<Item = (K, Value)>>(fields: I) -> Map {
        let mut map = Map::new();
        map.extend(fields);
        map
    }
}

impl<K: Into<Text>> Extend<(K, Value)> for Map {
    fn extend<I: IntoIterator<Item = (K, Value)>>(&mut self, fields: I) {
        fields.into_iter().for_each(|(name, value)| {
            self.insert(name.into(), value);
        });
    }
}

impl<Q: Borrow<str> + ?Sized> std::ops::Index<&Q> for Map {
    type Output = Value;

    /// Null if the field is absent.
    fn index(&self, name: &Q) -> &Value {
        self.find(name.borrow()).unwrap_or(&crate::NULL)
    }
}

#[derive(Clone)]
pub enum Iter<'a> {
    Few(std::slice::Iter<'a, (Text, Value)>),
    Many(btree_map::Iter<'a, Text, Value>),
}

pub enum IterMut<'a> {
    Few(std::slice::IterMut<'a, (Text, Value)>),
    Many(btree_map::IterMut<'a, Text, Value>),
}

pub enum IntoIter {
    Few(ecow::vec::IntoIter<(Text, Value)>),
    Many(btree_map::IntoIter<Text, Value>),
}

/// Implements double-ended, exact-size iteration.
macro_rules! iterator {
    ($name:ty, $item:ty, $field:pat => $each:expr) => {
        impl<'a> Iterator for $name {
            type Item = $item;

            #[inline]
            fn next(&mut self) -> Option<Self::Item> {
                match self {
                    Self::Few(fields) => fields.next().map(|$field| $each),
                    Self::Many(fields) => fields.next(),
                }
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                match self {
                    Self::Few(fields) => fields.size_hint(),
                    Self::Many(fields) => fields.size_hint(),
                }
            }
        }

        impl<'a> DoubleEndedIterator for $name {
            fn next_back(&mut self) -> Option<Self::Item> {
                match self {
                    Self::Few(fields) => fields.next_back().map(|$field| $each),
                    Self::Many(fields) => fields.next_back(),
                }
            }
        }

        impl<'a> ExactSizeIterator for $name {}
    };
}

iterator!(Iter<'a>, (&'a Text, &'a Value), (name, value) => (name, value));
iterator!(IterMut<'a>, (&'a Text, &'a mut Value), (name, value) => (&*name, value));

#[derive(Clone)]
pub struct Keys<'a>(Iter<'a>);

#[derive(Clone)]
pub struct Values<'a>(Iter<'a>);

/// Implements iteration over only the keys or only the values.
macro_rules! half {
    ($name:ident, $item:ty, $at:tt) => {
        impl<'a> Iterator for $name<'a> {
            type Item = &'a $item;

            #[inline]
            fn next(&mut self) -> Option<Self::Item> {
                self.0.next().map(|field| field.$at)
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                self.0.size_hint()
            }
        }

        impl DoubleEndedIterator for $name<'_> {
            fn next_back(&mut self) -> Option<Self::Item> {
                self.0.next_back().map(|field| field.$at)
            }
        }

        impl ExactSizeIterator for $name<'_> {}
    };
}

half!(Keys, Text, 0);
half!(Values, Value, 1);

impl Iterator for IntoIter {
    type Item = (Text, Value);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            IntoIter::Few(fields) => fields.next(),
            IntoIter::Many(fields) => fields.next(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            IntoIter::Few(fields) => fields.size_hint(),
            IntoIter::Many(fields) => fields.size_hint(),
        }
    }
}

impl IntoIterator for Map {
    type Item = (Text, Value);
    type IntoIter = IntoIter;

    fn into_iter(self) -> IntoIter {
        match self.0 {
            Few(fields) => IntoIter::Few(fields.into_iter()),
            Many(fields) => IntoIter::Many(Arc::unwrap_or_clone(fields).into_iter()),
        }
    }
}

impl<'a> IntoIterator for &'a Map {
    type Item = (&'a Text, &'a Value);
    type IntoIter = Iter<'a>;

    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

impl<'a> IntoIterator for &'a mut Map {
    type Item = (&'a Text, &'a mut Value);
    type IntoIter = IterMut<'a>;

    fn into_iter(self) -> IterMut<'a> {
        self.iter_mut()
    }
}
