//! An in-memory model of nftables tables, diffed by name and written as one transaction.

use linux::nftables::{Batch, ElementChanges, Family, Listing};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::IpAddr;

/// A table's family and name.
pub type TableName = (Family, String);

/// The tables that the proxy owns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ruleset {
    pub tables: BTreeMap<TableName, Table>,
}

impl Ruleset {
    /// Makes the changes that lead from `old` to `new`, which are plans for a part of the Services.
    pub fn patch(&mut self, old: &Ruleset, new: Ruleset) {
        for ((table, old), new) in
            self.tables.values_mut().zip(old.tables.values()).zip(new.tables.into_values())
        {
            for name in old.sets.keys().filter(|name| !new.sets.contains_key(*name)) {
                table.sets.remove(name);
            }
            for (name, set) in new.sets {
                let Some(before) = old.sets.get(&name) else {
                    table.sets.insert(name, set);
                    continue;
                };
                let elements = &mut table.sets.entry(name).or_default().elements;
                for key in before.elements.keys().filter(|key| !set.elements.contains_key(*key)) {
                    elements.remove(key);
                }
                elements.extend(
                    set.elements.into_iter().filter(|(key, it)| before.elements.get(key) != Some(it)),
                );
            }
            for name in old.chains.keys() {
                table.chains.remove(name);
            }
            table.chains.extend(new.chains);
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    pub chains: BTreeMap<String, Chain>,
    pub sets: BTreeMap<String, Set>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    /// The hook of a base chain: `type nat hook output priority -100; policy accept;`.
    pub hook: Option<&'static str>,
    /// In nft's syntax, without "add rule …".
    pub rules: Vec<String>,
}

/// A set or a map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Set {
    /// `type ipv4_addr . inet_service`, for a map with ` : ` and the type of its values.
    pub declaration: String,
    /// Whether the kernel fills the set from packets. We do not manage its elements then.
    pub dynamic: bool,
    /// Key to value, which is empty in a set.
    pub elements: BTreeMap<String, String>,
}

impl Set {
    fn keyword(&self) -> &'static str {
        if self.declaration.contains(" : ") { "map" } else { "set" }
    }

    /// The elements that `other` lacks, or has with another value.
    fn beyond<'a>(&'a self, other: Option<&'a Set>) -> impl Iterator<Item = (&'a str, &'a str)> {
        let differs = move |(key, value): &(&String, &String)| {
            other.and_then(|it| it.elements.get(*key)) != Some(*value)
        };
        self.elements.iter().filter(differs).map(|(key, value)| (key.as_str(), value.as_str()))
    }

    fn changes<'a>(&'a self, name: &'a str, old: Option<&'a Set>) -> ElementChanges<'a> {
        ElementChanges {
            set: name,
            data_type: self.declaration.split_once(' ').unwrap_or_default().1,
            deleted: old.into_iter().flat_map(|old| old.beyond(Some(self))).map(|(key, _)| key).collect(),
            added: self.beyond(old).collect(),
        }
    }
}

/// An atomic change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    /// nft's syntax; empty when nothing changes.
    pub text: String,
    /// The same change, if it needs no `nft`.
    pub batch: Option<Batch>,
    /// Chains that nothing refers to any more and that are empty now. Before Linux 6.2 the kernel notices
    /// only a moment later that the last reference is gone, so they are deleted by [`sweep`] in a transaction
    /// of their own.
    pub retired: BTreeSet<(TableName, String)>,
}

/// The transaction from `old` to `new`, with only the chains and elements that differ.
pub fn diff(old: &Ruleset, new: &Ruleset) -> Transaction {
    let has_same_tables = old.tables.keys().eq(new.tables.keys());
    let mut tx = Transaction { batch: has_same_tables.then(Batch::default), ..Transaction::default() };
    let empty = Table::default();
    for name in old.tables.keys().filter(|n| !new.tables.contains_key(*n)) {
        let _ = writeln!(tx.text, "delete table {}", words(name));
    }
    for (name, table) in &new.tables {
        if !old.tables.contains_key(name) {
            let _ = writeln!(tx.text, "add table {}", words(name));
        }
        diff_table(name, old.tables.get(name).unwrap_or(&empty), table, &mut tx);
    }
    tx
}

/// Atomically replaces the current tables with `new`, so that no packet meets a missing or partial table.
pub fn replace(new: &Ruleset) -> Transaction {
    let mut text = String::new();
    for name in new.tables.keys() {
        // Adding first makes the deletion succeed when there is no such table yet.
        let _ = writeln!(text, "add table {0}\ndelete table {0}", words(name));
    }
    text.push_str(&diff(&Ruleset::default(), new).text);
    Transaction { text, ..Transaction::default() }
}

/// Restores the addresses that were `found` in the dynamic sets of a replaced table. Their timeouts restart.
pub fn refill(name: &TableName, table: &Table, found: &Listing) -> String {
    let mut text = String::new();
    // Any other key was added by another program, and would fail the whole transaction.
    let fits = |key: &&String| key.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv4() == (name.0 == Family::Ip));
    for (set, _) in table.sets.iter().filter(|(_, set)| set.dynamic) {
        let keys = found.sets.get(set).into_iter().flatten().filter(fits);
        let added = keys.map(|key| (key.as_str(), "")).collect();
        text += &ElementChanges { set, added, ..ElementChanges::default() }.script(&words(name));
    }
    text
}

/// Deletes retired chains.
pub fn sweep(retired: &BTreeSet<(TableName, String)>) -> String {
    retired.iter().fold(String::new(), |mut text, (table, chain)| {
        let _ = writeln!(text, "delete chain {} {chain}", words(table));
        text
    })
}

fn words((family, name): &TableName) -> String {
    format!("{} {name}", family.name())
}

/// The order matters: objects are created before the rules that refer to them, and deleted after those rules.
fn diff_table(name: &TableName, old: &Table, new: &Table, tx: &mut Transaction) {
    let table = words(name);
    let out = &mut tx.text;
    tx.batch.take_if(|_| old.chains != new.chains || !old.sets.keys().eq(new.sets.keys()));
    // A chain or set whose type changed would have to be recreated, but ours have a fixed type per name.
    for (set_name, set) in new.sets.iter().filter(|(n, _)| !old.sets.contains_key(*n)) {
        let _ = writeln!(out, "add {} {table} {set_name} {{ {}; }}", set.keyword(), set.declaration);
    }
    for (chain_name, chain) in &new.chains {
        match old.chains.get(chain_name) {
            None => {
                let hook = chain.hook.map(|h| format!(" {{ {h} }}")).unwrap_or_default();
                // Flushed too: a retired chain of this name may still be there.
                let _ = writeln!(out, "add chain {table} {chain_name}{hook}");
                let _ = writeln!(out, "flush chain {table} {chain_name}");
            }
            Some(old_chain) if old_chain.rules != chain.rules => {
                let _ = writeln!(out, "flush chain {table} {chain_name}");
            }
            Some(_) => {}
        }
    }
    for (chain_name, chain) in &new.chains {
        if old.chains.get(chain_name).is_none_or(|o| o.rules != chain.rules) {
            for rule in &chain.rules {
                let _ = writeln!(out, "add rule {table} {chain_name} {rule}");
            }
        }
    }
    for (set_name, set) in &new.sets {
        let changes = set.changes(set_name, old.sets.get(set_name));
        *out += &changes.script(&table);
        tx.batch = tx.batch.take().and_then(|batch| batch.with_elements(name.0, &name.1, &changes));
    }
    for chain_name in old.chains.keys().filter(|n| !new.chains.contains_key(*n)) {
        let _ = writeln!(out, "flush chain {table} {chain_name}");
        tx.retired.insert((name.clone(), chain_name.clone()));
    }
    for (set_name, set) in old.sets.iter().filter(|(n, _)| !new.sets.contains_key(*n)) {
        let _ = writeln!(out, "delete {} {table} {set_name}", set.keyword());
    }
}

/// Whether a table in the kernel still matches `desired`: the same chains with the same numbers of rules, and
/// the same keys. Chains in `retired` are optional.
pub fn is_intact(found: &Listing, desired: &Table, retired: &BTreeSet<&str>) -> bool {
    let chains = desired.chains.iter().all(|(n, c)| found.chains.get(n) == Some(&c.rules.len()))
        && found.chains.keys().all(|n| desired.chains.contains_key(n) || retired.contains(n.as_str()));
    let sets = found.sets.len() == desired.sets.len()
        && desired.sets.iter().all(|(n, s)| {
            found.sets.get(n).is_some_and(|keys| {
                let same = || keys.len() == s.elements.len() && s.elements.keys().all(|k| keys.contains(k));
                s.dynamic || same()
            })
        });
    chains && sets && !found.has_flags
}
