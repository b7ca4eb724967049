//! Tracks the ruleset that was applied to the kernel, and applies changes to it.

use super::Layout;
use super::ruleset::{self, Ruleset, TableName};
use crate::Check;
use linux::nftables::{self, Batch, TableMonitor};
use ordered::CollectOrdered;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The proxy's record of its kernel tables. Each table must have only one owner at a time.
#[derive(Debug, Default)]
pub struct Tables {
    /// That of the applied ruleset, which updates must keep.
    pub(crate) layout: Layout,
    /// `None` when unknown: the next change replaces everything.
    applied: Option<Ruleset>,
    /// Unused chains, with the time at which they became unused.
    retired: BTreeMap<(TableName, String), Instant>,
    monitor: TableMonitor,
    /// The [`nftables::version_chain`] of the last transaction, with the table that has it.
    version: Option<(TableName, String)>,
    has_worked: bool,
}

/// Replaces everything, but clients keep their affinity.
async fn replacement(desired: &Ruleset) -> ruleset::Transaction {
    let mut all = ruleset::replace(desired);
    for (name, table) in desired.tables.iter().filter(|(_, table)| table.sets.values().any(|set| set.dynamic))
    {
        if let Ok(Some(found)) = nftables::list_table(name.0, &name.1).await {
            all.text += &ruleset::refill(name, table, &found);
        }
    }
    all
}

impl Tables {
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies `desired` in one transaction, or none if nothing differs. Returns `true` if there was one.
    ///
    /// If the kernel rejects an incremental change (another program has modified a table), everything is
    /// replaced instead.
    pub async fn sync(&mut self, desired: Ruleset) -> linux::Result<bool> {
        if let Some(applied) = &self.applied {
            match self.apply(ruleset::diff(applied, &desired), &desired).await {
                Ok(has_changed) => {
                    self.applied = Some(desired);
                    return Ok(has_changed);
                }
                Err(error) => {
                    tracing::warn!(error = %error.chain(), "the rules could not be changed; replacing all of them");
                }
            }
        }
        self.retired.clear();
        self.apply(replacement(&desired).await, &desired).await?;
        (self.applied, self.has_worked) = (Some(desired), true);
        Ok(true)
    }

    /// Applies the difference of two plans for a part of the Services. After an error, call [`Tables::sync`].
    pub async fn update(&mut self, old: &Ruleset, new: Ruleset) -> linux::Result<bool> {
        let has_changed = self.apply(ruleset::diff(old, &new), &new).await?;
        if let Some(applied) = &mut self.applied {
            applied.patch(old, new);
        }
        Ok(has_changed)
    }

    async fn apply(&mut self, change: ruleset::Transaction, desired: &Ruleset) -> linux::Result<bool> {
        if change.text.is_empty() {
            return Ok(false);
        }
        self.send(change.text, change.batch, desired).await.inspect_err(|_| self.applied = None)?;
        self.retired.retain(|(table, chain), _| {
            desired.tables.get(table).is_some_and(|t| !t.chains.contains_key(chain))
        });
        self.retired.extend(change.retired.into_iter().map(|chain| (chain, Instant::now())));
        Ok(true)
    }

    /// Each transaction replaces the version chain, so it also fails on an older copy of the tables.
    async fn send(&mut self, text: String, batch: Option<Batch>, desired: &Ruleset) -> linux::Result<()> {
        let old = self.version.take().filter(|_| self.applied.is_some());
        let chain = nftables::version_chain(&(old.as_ref().map(|(_, chain)| chain), &text));
        self.version = desired.tables.keys().next().map(|table| (table.clone(), chain.clone()));
        if let (Some(mut batch), Some(((family, table), old))) = (batch, &old) {
            batch.replace_version(*family, table, old, &chain);
            return self.monitor.change(batch.apply()).await;
        }
        let line = |verb: &str, version: &Option<(TableName, String)>| match version {
            Some(((family, table), chain)) => format!("{verb} chain {} {table} {chain}\n", family.name()),
            None => String::new(),
        };
        let script = [line("delete", &old), text, line("add", &self.version)].concat();
        // The tables of both families have the same name.
        match self.version.as_ref().filter(|_| self.applied.is_none()) {
            Some(((_, table), _)) => self.monitor.replace(table, nftables::apply(&script)).await,
            None => self.monitor.change(nftables::apply(&script)).await,
        }
    }

    /// Checks whether the kernel still has the applied ruleset. It lists the tables only if another program may
    /// have changed them. After [`Check::Damaged`] the next [`Tables::sync`] replaces everything.
    pub async fn check(&mut self) -> linux::Result<Check> {
        let Some(applied) = &self.applied else { return Ok(Check::Damaged) };
        if self.monitor.is_unchanged() {
            return Ok(Check::Unchanged);
        }
        for (name, table) in &applied.tables {
            let retired =
                self.retired.keys().filter(|(t, _)| t == name).map(|(_, c)| c.as_str()).collect_set();
            let found = nftables::list_table(name.0, &name.1).await?;
            let version = self.version.as_ref().filter(|(t, _)| t == name);
            let is_intact = found.is_some_and(|mut found| {
                version.is_none_or(|(_, chain)| found.chains.remove(chain).is_some())
                    && ruleset::is_intact(&found, table, &retired)
            });
            if !is_intact {
                self.applied = None;
                return Ok(Check::Damaged);
            }
        }
        self.monitor.mark_intact();
        Ok(Check::Intact)
    }

    /// Whether the kernel has ever accepted the rules.
    pub fn has_worked(&self) -> bool {
        self.has_worked
    }

    pub fn has_retired(&self) -> bool {
        !self.retired.is_empty()
    }

    /// Deletes the chains that have been unused for `age`, which should be a second or so.
    pub async fn sweep(&mut self, age: Duration) -> linux::Result<()> {
        let due = self.retired.iter().filter(|(_, since)| since.elapsed() >= age);
        let due: BTreeSet<(TableName, String)> = due.map(|(chain, _)| chain.clone()).collect_set();
        if due.is_empty() {
            return Ok(());
        }
        let text = ruleset::sweep(&due);
        self.retired.retain(|chain, _| !due.contains(chain));
        self.monitor.change(nftables::apply(&text)).await.inspect_err(|_| self.applied = None)
    }
}
