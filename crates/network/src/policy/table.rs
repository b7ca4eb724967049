//! A model of the nftables table, and the transactions that lead from one such table to another.

use std::collections::BTreeMap;

use client::Key;
use linux::nftables::{ElementChanges, Listing};

use super::rules::Direction;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Table {
    pub chains: BTreeMap<String, Chain>,
    pub sets: BTreeMap<String, Set>,
    /// The counters of denied packets, with the policy that each belongs to.
    pub counters: BTreeMap<String, (Key, Direction)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Chain {
    /// For a base chain, such as `filter hook input priority -5`. It is the same for each name.
    pub hook: Option<&'static str>,
    pub rules: Vec<String>,
}

/// A set, or a verdict map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Set {
    /// The type of the keys, and ` : verdict` for a map. It is the same for each name.
    pub data_type: String,
    /// Each key with its verdict, which is empty in a set.
    pub elements: BTreeMap<String, String>,
}

impl Set {
    fn keyword(&self) -> &'static str {
        if self.data_type.ends_with("verdict") { "map" } else { "set" }
    }

    /// The elements that `other` lacks, or has with another verdict.
    fn beyond<'a>(&'a self, other: Option<&'a Set>) -> impl Iterator<Item = (&'a str, &'a str)> {
        let elements = self.elements.iter().map(|(key, verdict)| (key.as_str(), verdict.as_str()));
        elements.filter(move |(key, verdict)| {
            other.and_then(|it| it.elements.get(*key)).is_none_or(|it| it != verdict)
        })
    }
}

impl Table {
    /// The transaction that replaces whatever the kernel has. Counters start from `counts`.
    pub fn replacement(&self, name: &str, counts: &BTreeMap<String, u64>) -> String {
        // Adding first makes the deletion succeed if there is no table.
        let empty = format!("add table inet {name}\ndelete table inet {name}\nadd table inet {name}\n");
        empty + &self.changes(&Table::default(), name, counts)
    }

    /// The transaction that leads here from `old`.
    pub fn difference(&self, old: &Table, name: &str) -> String {
        self.changes(old, name, &BTreeMap::new())
    }

    /// Whether it has all chains, sets and counters of `old`.
    pub fn keeps_objects_of(&self, old: &Table) -> bool {
        missing_in(&self.chains, &old.chains).next().is_none()
            && missing_in(&self.sets, &old.sets).next().is_none()
            && missing_in(&self.counters, &old.counters).next().is_none()
    }

    /// Objects are created before whatever refers to them, and deleted after it.
    fn changes(&self, old: &Table, name: &str, counts: &BTreeMap<String, u64>) -> String {
        let table = format!("inet {name}");
        let mut lines = Vec::new();
        for (name, _) in missing_in(&old.counters, &self.counters) {
            let packets = counts.get(name).unwrap_or(&0);
            lines.push(format!("add counter {table} {name} {{ packets {packets} bytes 0 }}"));
        }
        for (name, set) in missing_in(&old.sets, &self.sets) {
            lines.push(format!("add {} {table} {name} {{ type {}; }}", set.keyword(), set.data_type));
        }
        for (name, chain) in missing_in(&old.chains, &self.chains) {
            let hook = chain.hook.map(|hook| format!(" {{ type {hook}; policy accept; }}"));
            lines.push(format!("add chain {table} {name}{}", hook.unwrap_or_default()));
        }
        for (name, _) in old.chains.iter().filter(|(name, chain)| self.chains.get(*name) != Some(*chain)) {
            lines.push(format!("flush chain {table} {name}"));
        }
        for (name, chain) in self.chains.iter().filter(|(name, chain)| old.chains.get(*name) != Some(*chain))
        {
            lines.extend(chain.rules.iter().map(|rule| format!("add rule {table} {name} {rule}")));
        }
        for (name, set) in &self.sets {
            let before = old.sets.get(name);
            let deleted =
                before.into_iter().flat_map(|it| it.beyond(Some(set))).map(|(key, _)| key).collect();
            let added = set.beyond(before).collect();
            let changes = ElementChanges { set: name, data_type: &set.data_type, deleted, added };
            lines.extend(changes.script(&table).lines().map(str::to_owned));
        }
        for (name, set) in missing_in(&self.sets, &old.sets) {
            lines.push(format!("delete {} {table} {name}", set.keyword()));
        }
        for (name, _) in missing_in(&self.chains, &old.chains) {
            lines.push(format!("delete chain {table} {name}"));
        }
        for (name, _) in missing_in(&self.counters, &old.counters) {
            lines.push(format!("delete counter {table} {name}"));
        }
        lines.into_iter().map(|line| line + "\n").collect()
    }

    /// Whether the kernel has the same chains and sets, with as many rules and elements.
    pub fn matches(&self, found: &Listing) -> bool {
        let chains = self.chains.iter().map(|(name, chain)| (name, chain.rules.len()));
        let sets = self.sets.iter().map(|(name, set)| (name, set.elements.len()));
        !found.has_flags
            && chains.eq(found.chains.iter().map(|(name, rules)| (name, *rules)))
            && sets.eq(found.sets.iter().map(|(name, keys)| (name, keys.len())))
    }
}

/// The entries of `all` whose names are not in `other`.
fn missing_in<'a, T>(
    other: &'a BTreeMap<String, T>,
    all: &'a BTreeMap<String, T>,
) -> impl Iterator<Item = (&'a String, &'a T)> {
    all.iter().filter(|(name, _)| !other.contains_key(*name))
}
