//! Applies the planned table, checks it, and reads its counters.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fs, io};

use linux::nftables::{self, Family, Watch};
use tree::Value;

use super::table::{Chain, Table};

/// A chain that a reload of the firewall removes, and that changes of pods and policies leave alone.
const HOOK_CHAIN: &str = "forward-ingress";

/// The table in the kernel.
pub struct KernelTable {
    name: String,
    /// Holds a comment with the version chain, and the transaction that creates the table.
    checkpoint: Option<PathBuf>,
    content: Content,
    /// The ruleset's generation at the last check.
    checked: Option<u32>,
}

enum Content {
    /// From an earlier run, or changed by another program.
    Unknown,
    Absent,
    Present(Table),
}

impl KernelTable {
    pub fn new(name: &str, checkpoint: Option<PathBuf>) -> KernelTable {
        KernelTable { name: name.to_owned(), checkpoint, content: Content::Unknown, checked: None }
    }

    pub fn watch_reloads(&self) -> Watch {
        let name = self.name.clone();
        Watch::open(move |change| change.affects(&name, HOOK_CHAIN))
    }

    /// Keeps the previous run's table in the kernel, until the future is dropped.
    pub async fn maintain_checkpoint(&self, reloads: &mut Watch) {
        let script = self.checkpoint.as_ref().and_then(|path| fs::read_to_string(path).ok());
        let Some(script) = script else { return std::future::pending().await };
        let version = script.lines().next().unwrap_or_default().trim_start_matches("# ");
        loop {
            let found =
                nftables::list_table(Family::Inet, &self.name).await.ok().flatten().unwrap_or_default();
            let has_rules = found.chains.get(HOOK_CHAIN).is_some_and(|rules| *rules > 0);
            let is_intact = has_rules && !found.has_flags && found.chains.contains_key(version);
            if !is_intact && let Err(error) = nftables::apply(&script).await {
                tracing::warn!("the last known NetworkPolicy rules could not be restored: {}", error.chain());
            }
            reloads.changed().await;
        }
    }

    fn write_checkpoint(&self, version: &str, table: &Table) {
        let Some(path) = &self.checkpoint else { return };
        let script = format!("# {version}\n{}", table.replacement(&self.name, &BTreeMap::new()));
        if let Err(error) = linux::file::replace_unsynced(path, script.as_bytes(), 0o600) {
            tracing::warn!(file = %path.display(), %error, "failed to save the NetworkPolicy rules for the next start");
            self.remove_checkpoint();
        }
    }

    fn remove_checkpoint(&self) {
        if let Some(path) = &self.checkpoint {
            let _ = fs::remove_file(path);
        }
    }

    /// Changes the table atomically. After an error, the rules are as they were.
    pub async fn apply(&mut self, mut table: Table) -> linux::Result<()> {
        let version = nftables::version_chain(&table);
        table.chains.insert(version.clone(), Chain::default());
        if !matches!(&self.content, Content::Present(old) if old.chains.contains_key(&version)) {
            // First, so that the next start never goes back to older rules.
            self.write_checkpoint(&version, &table);
        }
        if let Content::Present(old) = std::mem::replace(&mut self.content, Content::Unknown) {
            let changes = table.difference(&old, &self.name);
            let result = if changes.is_empty() { Ok(()) } else { nftables::apply(&changes).await };
            match result {
                Ok(()) => {
                    self.content = Content::Present(table);
                    return Ok(());
                }
                // Another program has changed it, or the kernel is one of those before 6.2 that cannot delete
                // a chain together with the last element that refers to it.
                Err(error) => tracing::debug!("replacing the NetworkPolicy table: {}", error.chain()),
            }
        }
        // There are no counters if there is no table.
        let counts = denied_packets(&self.name).await.unwrap_or_default();
        nftables::apply(&table.replacement(&self.name, &counts)).await?;
        self.content = Content::Present(table);
        Ok(())
    }

    pub async fn remove(&mut self) -> linux::Result<()> {
        if !matches!(self.content, Content::Absent) {
            self.remove_checkpoint();
            cleanup(&self.name).await?;
            self.content = Content::Absent;
        }
        Ok(())
    }

    /// Makes the next [`KernelTable::apply`] replace the table if another program has changed it, and the next
    /// [`KernelTable::remove`] look for one that another program has loaded.
    pub async fn check(&mut self) {
        let generation = nftables::generation().ok();
        let Content::Present(table) = &self.content else {
            self.content = Content::Unknown;
            return;
        };
        if generation.is_some() && generation == self.checked {
            return;
        }
        match nftables::list_table(Family::Inet, &self.name).await {
            Ok(Some(found)) if table.matches(&found) => self.checked = generation,
            Ok(_) => {
                tracing::warn!("another program changed the NetworkPolicy rules; restoring them");
                self.content = Content::Unknown;
            }
            // If nft fails for good, the replacement reports it.
            Err(_) => self.content = Content::Unknown,
        }
    }
}

/// Removes the table, if there is one.
pub async fn cleanup(table: &str) -> linux::Result<()> {
    match nftables::list_tables().await {
        Ok(all) if all.contains(&(Family::Inet.name().to_owned(), table.to_owned())) => {
            nftables::delete_table(Family::Inet, table).await
        }
        // Without nft, or without nftables in the kernel, no table was created.
        Err(error) if error.kind() != io::ErrorKind::NotFound && nftables::generation().is_ok() => Err(error),
        _ => Ok(()),
    }
}

/// The values of the table's counters, by name.
pub async fn denied_packets(table: &str) -> linux::Result<BTreeMap<String, u64>> {
    let text = crate::program::output("nft", &["-j", "list", "counters", "table", "inet", table], "").await?;
    let listing: Value = serde_json::from_str(&text)
        .map_err(|error| linux::Error::new("reading the NetworkPolicy counters", error))?;
    let counts = listing["nftables"].as_array().into_iter().flatten().filter_map(|object| {
        let counter = &object["counter"];
        Some((counter["name"].as_str()?.to_owned(), counter["packets"].as_u64()?))
    });
    Ok(counts.collect())
}
