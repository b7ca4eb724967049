//! Moves a rotation through its phases. It runs on the leading server, and keeps nothing outside the store.

use std::sync::Arc;

use anyhow::{Context, Result};
use api::core::v1::Node;
use apiserver::server::ApiServer;
use client::{Client, Kind as _, ListParams};
use machine::configs::membership::JoinedNodesConfig;
use process::world::World;
use replication::rotation_record::{Phase, Rotation};
use settings::Directory;
use tokio::sync::watch;

use super::control::new_id;
use super::ledger::{Ledger, Part};
use super::new_keys::NewKeys;
use super::node::{Announcement, REPORT_ANNOTATION};
use super::plan::{Observed, Step, plan};

#[derive(Clone)]
pub struct Coordinator {
    pub ledger: Ledger,
    pub directory: Directory,
    pub joined_nodes: JoinedNodesConfig,
    pub server: Arc<ApiServer>,
    pub admin: Client,
    pub world: World,
}

impl Coordinator {
    /// Never returns.
    pub async fn run(self, leads: watch::Receiver<bool>) {
        loop {
            let changes = self.ledger.changes();
            // The participants log a record that cannot be read.
            let record = self.ledger.rotation().ok().flatten();
            let is_leading = *leads.borrow();
            if let Some((rotation, revision)) = record.as_ref().filter(|_| is_leading)
                && let Err(error) = self.step(rotation, *revision).await
            {
                tracing::debug!("recording the progress of the key rotation: {error:#}");
            }
            changes.wait(record.is_some()).await;
        }
    }

    async fn step(&self, rotation: &Rotation, revision: i64) -> Result<()> {
        let next = self.next_state(rotation).await.unwrap_or_else(|error| Rotation {
            waiting: vec![format!("server {}: {error:#}", self.ledger.own_name)],
            ..rotation.clone()
        });
        if next == *rotation || !self.ledger.replace_rotation(&next, revision).await? {
            return Ok(());
        }
        if next.phase != rotation.phase {
            tracing::info!(id = next.id, phase = %next.phase, "the key rotation has entered a phase");
        }
        if next.phase == Phase::Done {
            Announcement::withdraw(&self.admin).await?;
            self.ledger.delete_reports_and_envelopes().await?;
        }
        Ok(())
    }

    async fn next_state(&self, rotation: &Rotation) -> Result<Rotation> {
        let keys = NewKeys::load(&self.directory.pki(), Part::Server, &rotation.id)?;
        let mut observed = Observed::default();
        for part in [Part::Server, Part::Peer] {
            for name in self.ledger.participants(rotation, part) {
                let report = self.ledger.report(rotation, part, &name);
                observed.participants.push((part, name, report));
            }
        }
        if let Some(keys) = keys.as_ref().filter(|_| rotation.scope.involves_nodes(rotation.phase)) {
            Announcement::of(rotation, keys).publish(&self.admin).await?;
            observed.nodes = self.node_reports().await?;
        }
        let mut next = Rotation { waiting: Vec::new(), ..rotation.clone() };
        for (_, name, report) in &observed.participants {
            if report.as_ref().is_some_and(|report| report.has_keys) && !next.holders.contains(name) {
                next.holders.push(name.clone());
            }
        }
        match plan(rotation, &observed) {
            Step::Wait(waiting) => next.waiting = waiting,
            Step::BeginAgain => {
                (next.id, next.origin) = (new_id(&*self.world.entropy), self.ledger.own_name.clone());
                (next.phase, next.holders, next.notes) =
                    (Phase::Prepare, vec![next.origin.clone()], Vec::new());
            }
            Step::Advance => {
                let keys = keys.context("it has not got the new keys yet")?;
                next.notes.extend(self.update_objects(rotation, &keys).await?);
                next.phase = rotation.scope.phase_after(rotation.phase);
            }
        }
        Ok(next)
    }

    async fn node_reports(&self) -> Result<Vec<(String, Option<String>)>> {
        let nodes = self.admin.dynamic(&Node::gvr()).list_metadata("", &ListParams::default()).await;
        let reports = nodes.context("listing Nodes")?.items.into_iter().map(|node| {
            let report = node.metadata.annotations.and_then(|mut all| all.remove(REPORT_ANNOTATION));
            (node.metadata.name.unwrap_or_default(), report)
        });
        Ok(reports.collect())
    }
}
