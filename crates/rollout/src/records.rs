//! Reads and writes the records of rollouts in the store, and moves an active rollout on.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use apimachinery::version::Release;
use etcd::{KeyRange, Put, Range, Store, Watch};
use ordered::{CollectOrdered, StableSort};
use replication::rotation_record::{self, Rotation};
use settings::{Role, Settings};

use super::action::Orders;
use super::model::{Machine, Report, State, View};
use super::plan;

/// The version of the format is part of the keys.
const PREFIX: &str = "/corten/v1/rollout/";
/// Of an external etcd, Corten uses only this tree. No API resource can be stored here, since its group needs a dot.
const PREFIX_IN_EXTERNAL_ETCD: &str = "/registry/corten/v1/rollout/";
const STATE: &str = "state";
/// The newest version that a server has served, as a JSON string.
const KUBERNETES_VERSION: &str = "kubernetes-version";
const NODES: &str = "/registry/minions/";
/// How often a server looks at the reports during a rollout.
const INTERVAL: Duration = Duration::from_millis(200);

/// The key of the [`State`] in the built-in store.
pub fn built_in_state_key() -> String {
    format!("{PREFIX}{STATE}")
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Records {
    store: Store,
    prefix: &'static str,
    rotation_prefix: String,
    is_replicated: bool,
    own_name: String,
}

impl Records {
    pub fn new(store: &Store, settings: &Settings) -> Records {
        Records {
            store: store.clone(),
            prefix: if settings.etcd.is_some() { PREFIX_IN_EXTERNAL_ETCD } else { PREFIX },
            rotation_prefix: rotation_record::prefix(settings),
            is_replicated: settings.is_replicated(),
            own_name: settings.node_name.clone(),
        }
    }

    fn state_key(&self) -> String {
        format!("{}{STATE}", self.prefix)
    }

    fn report_key(&self, name: &str) -> String {
        format!("{}machines/{name}", self.prefix)
    }

    /// With the revision of its last change.
    pub(super) fn state(&self) -> Result<(State, i64)> {
        let Some(stored) = self.store.get(self.state_key().as_bytes()) else { return Ok(Default::default()) };
        Ok((
            serde_json::from_slice(&stored.value).context("reading the rollout's state")?,
            stored.mod_revision,
        ))
    }

    fn stored_kubernetes_version(&self) -> Result<(Option<Release>, i64)> {
        let key = format!("{}{KUBERNETES_VERSION}", self.prefix);
        let Some(stored) = self.store.get(key.as_bytes()) else { return Ok((None, 0)) };
        Ok((
            serde_json::from_slice(&stored.value).with_context(|| format!("reading {key}"))?,
            stored.mod_revision,
        ))
    }

    pub(super) fn kubernetes_version(&self) -> Result<Option<Release>> {
        Ok(self.stored_kubernetes_version()?.0)
    }

    pub(super) async fn raise_kubernetes_version(&self, served: Release) -> Result<()> {
        let (recorded, revision) = self.stored_kubernetes_version()?;
        if recorded < Some(served) {
            let put = Put::new(format!("{}{KUBERNETES_VERSION}", self.prefix), serde_json::to_vec(&served)?);
            anyhow::ensure!(self.store.put_if(put, revision).await?.is_ok(), "another server has written it");
        }
        Ok(())
    }

    /// The key rotation in progress.
    pub(super) fn rotation(&self) -> Option<Rotation> {
        Rotation::in_progress_below(&self.store, &self.rotation_prefix)
    }

    /// The servers and witnesses that the store knows.
    pub(super) fn members(&self) -> BTreeMap<String, Role> {
        if !self.is_replicated {
            return ordered::btree_map([(self.own_name.clone(), Role::Server)]);
        }
        let role = |urls: &[String]| if urls.is_empty() { Role::Witness } else { Role::Server };
        let started = self.store.members().into_iter().filter(etcd::Member::is_started);
        started.map(|member| (member.name, role(&member.client_urls))).collect_map()
    }

    /// The values below a prefix, by the rest of their keys.
    fn below(&self, prefix: &str, range: fn(Range) -> Range) -> Result<BTreeMap<String, bytes::Bytes>> {
        let found = self.store.range(&range(Range::prefix(prefix.to_owned())))?.kvs;
        let name = |key: &[u8]| String::from_utf8_lossy(&key[prefix.len()..]).into_owned();
        Ok(found.iter().map(|kv| (name(&kv.key), kv.value.clone())).collect_map())
    }

    pub(super) fn local_view(&self) -> Result<View> {
        let (state, members) = (self.state()?.0, self.members());
        let reports = self.below(&self.report_key(""), |range| range)?;
        let report = |name: &String| serde_json::from_slice::<Report>(reports.get(name)?).ok();
        let mut view = View { state, ..View::default() };
        for name in
            self.below(NODES, Range::keys_only)?.into_keys().filter(|name| !members.contains_key(name))
        {
            match report(&name) {
                // With an external etcd, the other servers are no members.
                Some(report) if report.settings.is_some() && self.prefix == PREFIX_IN_EXTERNAL_ETCD => {
                    view.machines.push(Machine { name, role: Role::Server, report: Some(report) });
                }
                Some(report) => {
                    view.machines.push(Machine { name, role: Role::Worker, report: Some(report) })
                }
                None => view.other_nodes.push(name),
            }
        }
        view.machines.extend(members.into_iter().map(|(name, role)| Machine {
            report: report(&name),
            name,
            role,
        }));
        view.machines.stable_sort_by_key(|machine| (machine.role == Role::Worker, machine.name.clone()));
        Ok(view)
    }

    pub async fn view(&self) -> Result<View> {
        self.store.linearizable().await?;
        self.local_view()
    }

    /// Replaces the state, unless another server does so meanwhile; then `change` runs again.
    pub(super) async fn change(&self, change: impl Fn(State) -> Result<State>) -> Result<()> {
        loop {
            self.store.linearizable().await?;
            let (before, revision) = self.state()?;
            let after = change(before.clone())?;
            let put = Put::new(self.state_key(), serde_json::to_vec(&after)?);
            if after == before || self.store.put_if(put, revision).await?.is_ok() {
                return Ok(());
            }
        }
    }

    /// Stores a machine's report, and returns its orders once their tag is not `known`.
    pub(super) async fn exchange(
        &self,
        name: &str,
        role: Role,
        report: &Report,
        known: &str,
    ) -> Result<Orders> {
        self.store.linearizable().await?;
        let (key, text) = (self.report_key(name), serde_json::to_vec(report)?);
        if self.store.get(key.as_bytes()).is_none_or(|stored| stored.value != text) {
            self.store.put(Put::new(key, text)).await?;
        }
        self.until(|state| Some(Orders::of(state, name, role)).filter(|orders| orders.tag != known)).await
    }

    async fn until<T>(&self, accept: impl Fn(State) -> Option<T>) -> Result<T> {
        loop {
            let mut changes = self.store.watch(Watch::new(KeyRange::key(self.state_key())));
            if let Some(accepted) = accept(self.state()?.0) {
                return Ok(accepted);
            }
            changes.next().await.context("the store has stopped")??;
        }
    }

    /// Deletes the reports of machines that have left.
    async fn prune(&self) -> Result<()> {
        let machines =
            ordered::btree_set(self.view().await?.machines.into_iter().map(|machine| machine.name));
        for name in self.below(&self.report_key(""), Range::keys_only)?.keys() {
            if !machines.contains(name) {
                self.store.delete(KeyRange::key(self.report_key(name))).await?;
            }
        }
        Ok(())
    }

    async fn follow_one(&self) -> Result<()> {
        self.until(|state| state.active().map(drop)).await?;
        while self.state()?.0.active().is_some() {
            self.change(|state| Ok(plan::advance(state, &self.local_view()?.machines))).await?;
            tokio::time::sleep(INTERVAL).await;
        }
        self.prune().await
    }

    /// Runs on every server, and never returns. Between rollouts it does not wake up.
    pub async fn coordinate(self) {
        loop {
            // An election or a full disk makes the store fail, and other parts report that.
            if let Err(error) = self.follow_one().await {
                tracing::debug!("moving the rollout on: {error:#}");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}
