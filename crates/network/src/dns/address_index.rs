//! A map whose values can also be found by a prefix of their key, and by an IP address that they have.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

pub struct AddressIndex<T> {
    by_key: BTreeMap<Arc<str>, T>,
    by_address: BTreeSet<(IpAddr, Arc<str>)>,
}

impl<T> Default for AddressIndex<T> {
    fn default() -> Self {
        AddressIndex { by_key: BTreeMap::new(), by_address: BTreeSet::new() }
    }
}

impl<T> AddressIndex<T> {
    /// `None` removes the key. `addresses` must be the same function in every call.
    pub fn set(&mut self, key: &str, value: Option<T>, addresses: fn(&T) -> Vec<IpAddr>) {
        let key = Arc::<str>::from(key);
        for address in self.by_key.remove(&key).iter().flat_map(addresses) {
            self.by_address.remove(&(address, key.clone()));
        }
        if let Some(value) = value {
            self.by_address.extend(addresses(&value).into_iter().map(|address| (address, key.clone())));
            self.by_key.insert(key, value);
        }
    }

    pub fn get(&self, key: &str) -> Option<&T> {
        self.by_key.get(key)
    }

    pub fn with_prefix(&self, prefix: String) -> impl Iterator<Item = &T> {
        let rest = self.by_key.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        rest.take_while(move |(key, _)| key.starts_with(&prefix)).map(|(_, value)| value)
    }

    pub fn with_address(&self, address: IpAddr) -> impl Iterator<Item = (&str, &T)> {
        let keys = self.by_address.range((address, Arc::default())..).take_while(move |it| it.0 == address);
        keys.filter_map(|(_, key)| Some((&**key, self.by_key.get(key)?)))
    }
}
