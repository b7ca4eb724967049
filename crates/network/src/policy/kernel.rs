//! Applies the planned table, checks it, and reads its counters.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use linux::nftables::{self, Batch, Family, TableMonitor, Watch};
use ordered::CollectOrdered;
use tree::Value;

use super::checkpoint::Checkpoint;
use super::members::Members;
use super::table::{Chain, Table};
use super::tracker::Update;

/// A chain that a reload of the firewall removes, and that changes of pods and policies leave alone.
const HOOK_CHAIN: &str = "forward-ingress";

/// The table in the kernel.
pub struct KernelTable {
    name: String,
    checkpoint: Option<Checkpoint>,
    content: Content,
    monitor: TableMonitor,
}

enum Content {
    /// From an earlier run, or changed by another program.
    Unknown,
    Absent,
    /// The planned table, and the name of the version chain.
    Present(Table, String),
}

fn with_version(mut table: Table, version: &str) -> Table {
    table.chains.insert(version.to_owned(), Chain::default());
    table
}

impl KernelTable {
    pub fn new(name: &str, checkpoint: Option<PathBuf>) -> KernelTable {
        let checkpoint = checkpoint.map(Checkpoint::new);
        KernelTable {
            name: name.to_owned(),
            checkpoint,
            content: Content::Unknown,
            monitor: TableMonitor::default(),
        }
    }

    pub fn watch_reloads(&self) -> Watch {
        let name = self.name.clone();
        Watch::open(move |change| change.affects(&name, HOOK_CHAIN))
    }

    /// Keeps the previous run's table in the kernel, until the future is dropped.
    pub async fn maintain_checkpoint(&self, reloads: &mut Watch) {
        let saved = self.checkpoint.as_ref().and_then(Checkpoint::read);
        let Some((version, script)) = saved else { return std::future::pending().await };
        loop {
            let found =
                nftables::list_table(Family::Inet, &self.name).await.ok().flatten().unwrap_or_default();
            let has_rules = found.chains.get(HOOK_CHAIN).is_some_and(|rules| *rules > 0);
            let is_intact = has_rules && !found.has_flags && found.chains.contains_key(&version);
            if !is_intact && let Err(error) = nftables::apply(&script).await {
                tracing::warn!("the last known NetworkPolicy rules could not be restored: {}", error.chain());
            }
            reloads.changed().await;
        }
    }

    /// It comes before the kernel, so that the next start never goes back to older rules.
    fn rewrite_checkpoint(&mut self, version: &str, whole: impl FnOnce() -> Table) {
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint
                .rewrite(version, &with_version(whole(), version).replacement(&self.name, &BTreeMap::new()));
        }
    }

    /// Changes the table atomically. After an error, the rules are as they were.
    pub async fn apply(&mut self, update: &Update<'_>) -> linux::Result<()> {
        let planned = &update.plan.table;
        if let Content::Present(old, version) = std::mem::replace(&mut self.content, Content::Unknown) {
            match self.change(&old, version, update).await {
                Ok(version) => {
                    self.content =
                        Content::Present(if old == *planned { old } else { planned.clone() }, version);
                    return Ok(());
                }
                // Another program has changed it, or the kernel is one of those before 6.2 that cannot delete
                // a chain together with the last element that refers to it.
                Err(error) => tracing::debug!("replacing the NetworkPolicy table: {}", error.chain()),
            }
        }
        let whole = update.members.fill(planned);
        let version = nftables::version_chain(&whole);
        self.rewrite_checkpoint(&version, || whole.clone());
        // There are no counters if there is no table.
        let counts = denied_packets(&self.name).await.unwrap_or_default();
        let script = with_version(whole, &version).replacement(&self.name, &counts);
        self.monitor.replace(&self.name, nftables::apply(&script)).await?;
        self.content = Content::Present(planned.clone(), version);
        Ok(())
    }

    /// Writes only what differs, and returns the version chain after that.
    async fn change(&mut self, old: &Table, version: String, update: &Update<'_>) -> linux::Result<String> {
        let (planned, table) = (&update.plan.table, format!("inet {}", self.name));
        let of_plan = if old == planned { String::new() } else { planned.difference(old, &self.name) };
        let of_members: String = update.member_changes.of(planned).map(|it| it.script(&table)).collect();
        if of_plan.is_empty() && of_members.is_empty() {
            return Ok(version);
        }
        let next = nftables::version_chain(&(&version, &of_plan, &of_members));
        let script =
            format!("delete chain {table} {version}\n{of_plan}{of_members}add chain {table} {next}\n");
        // The checkpoint is one transaction, which an old kernel may refuse if it deletes a chain that was in use.
        let checkpoint = self.checkpoint.as_mut().filter(|_| planned.keeps_objects_of(old));
        if checkpoint.is_none_or(|checkpoint| checkpoint.append(&next, &script).is_err()) {
            self.rewrite_checkpoint(&next, || update.members.fill(planned));
        }
        let batch = update.member_changes.of(planned).try_fold(Batch::default(), |batch, changes| {
            batch.with_elements(Family::Inet, &self.name, &changes)
        });
        match batch.filter(|_| of_plan.is_empty()) {
            Some(mut batch) => {
                batch.replace_version(Family::Inet, &self.name, &version, &next);
                self.monitor.change(batch.apply()).await?;
            }
            None => self.monitor.change(nftables::apply(&script)).await?,
        }
        Ok(next)
    }

    /// Call it before the first update of another tracker, which does not know the elements of the last one.
    pub fn forget_content(&mut self) {
        self.content = Content::Unknown;
    }

    pub async fn remove(&mut self) -> linux::Result<()> {
        if !matches!(self.content, Content::Absent) {
            self.checkpoint.iter_mut().for_each(Checkpoint::remove);
            cleanup(&self.name).await?;
            (self.content, self.monitor) = (Content::Absent, TableMonitor::default());
        }
        Ok(())
    }

    /// Makes the next [`KernelTable::apply`] replace the table if another program has changed it, and the next
    /// [`KernelTable::remove`] look for one that another program has loaded. `members` are those of the last update.
    pub async fn check(&mut self, members: Option<&Members>) {
        let (Content::Present(planned, version), Some(members)) = (&self.content, members) else {
            self.content = Content::Unknown;
            return;
        };
        if self.monitor.is_unchanged() {
            return;
        }
        match nftables::list_table(Family::Inet, &self.name).await {
            Ok(Some(found)) if with_version(members.fill(planned), version).matches(&found) => {
                self.monitor.mark_intact();
            }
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
    // For `list counters`, nft 1.0 reads the elements of all tables, and so the endpoints of all Services.
    let text = crate::program::output("nft", &["-j", "--terse", "list", "table", "inet", table], "").await?;
    let listing: Value = serde_json::from_str(&text)
        .map_err(|error| linux::Error::new("reading the NetworkPolicy counters", error))?;
    let counts = listing["nftables"].as_array().into_iter().flatten().filter_map(|object| {
        let counter = &object["counter"];
        Some((counter["name"].as_str()?.to_owned(), counter["packets"].as_u64()?))
    });
    Ok(counts.collect_map())
}

#[cfg(test)]
mod tests {
    use linux::netns::Namespace;
    use serde_json::json;

    use super::*;
    use crate::policy::plan::tests::config;
    use crate::policy::tracker::tests::Objects;

    #[test]
    fn changes_need_no_listing_and_the_checkpoint_restores_each() {
        if !prerequisites::has_root() || !prerequisites::is_native("netfilter's netlink") {
            return;
        }
        let pod = |host: u8, node: &str, app: &str| {
            let address = format!("10.244.{}.{host}", u8::from(node != "node0"));
            json!({"metadata": {"namespace": "x", "name": format!("p{host}"), "labels": {"app": app}},
                "spec": {"nodeName": node, "containers": [{"ports": [{"name": "web", "containerPort": 80}]}]},
                "status": {"podIP": address, "podIPs": [{"ip": address}]}})
        };
        let policy = |name: &str, app: &str| {
            json!({"metadata": {"namespace": "x", "name": name}, "spec": {"podSelector": {},
                "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": app}}}]}],
                "egress": [{"ports": [{"port": "web"}]}]}})
        };
        type Setter = fn(&mut Objects, &serde_json::Value);
        // An element comes, goes and returns. Then chains and sets come and go.
        let steps: [(Setter, _); 8] = [
            (Objects::set_policy, policy("first", "client")),
            (Objects::set_pod, pod(3, "node1", "client")),
            (Objects::set_pod, pod(3, "node1", "other")),
            (Objects::set_pod, pod(3, "node1", "client")),
            (Objects::set_pod, pod(4, "node0", "client")),
            (Objects::set_policy, policy("second", "other")),
            (Objects::set_policy, policy("first", "other")),
            (Objects::set_pod, pod(3, "node1", "other")),
        ];
        let run = async || {
            let (directory, mut objects) = (tempfile::tempdir().unwrap(), Objects::default());
            let (path, config) = (directory.path().join("rules.nft"), config("node0"));
            let (mut kernel, mut tracker) =
                (KernelTable::new("t", Some(path.clone())), objects.tracker(&config));
            let (listing, mut appended) =
                (async || nftables::list_table(Family::Inet, "t").await.unwrap(), 0);
            objects.set_pod(&pod(2, "node0", "server"));
            for (number, (set, object)) in steps.into_iter().enumerate() {
                set(&mut objects, &object);
                kernel.apply(&objects.update(&config, &mut tracker)).await.unwrap();
                nftables::apply(&format!("add table ip other{number}")).await.unwrap();
                assert!(kernel.monitor.is_unchanged(), "{number}");

                let (expect, (_, script)) = (listing().await, Checkpoint::new(path.clone()).read().unwrap());
                appended += usize::from(script.contains("delete chain inet t version-"));
                // Over the table, and after a reload.
                for before in ["", "flush ruleset\n"] {
                    nftables::apply(&format!("{before}{script}")).await.unwrap();
                    assert_eq!(listing().await, expect, "{number}");
                }
                assert!(!kernel.monitor.is_unchanged());
                kernel.check(Some(tracker.members())).await;
                assert!(kernel.monitor.is_unchanged(), "{number}");
            }
            assert!(appended >= 4, "{appended}");
        };
        Namespace::new().unwrap().run_async(run).unwrap();
    }
}
