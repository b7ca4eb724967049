//! A running machine's access to the rotation's keys in the store.

use std::time::Duration;

use anyhow::Result;
use etcd::{KeyRange, Put, Store, Watch, WatchStream};
use replication::rotation_record::{self, PREFIX, Phase, RECORD, Rotation};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use settings::Settings;

use super::envelope::Envelope;

/// How often a rotation in progress is looked at, for what the store does not announce.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A witness is only a peer, and so gets none of a server's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Server,
    Peer,
}

impl Part {
    pub fn name(self) -> &'static str {
        match self {
            Part::Server => "server",
            Part::Peer => "peer",
        }
    }
}

/// How far one machine is with one [`Part`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    /// The rotation's ID.
    pub rotation: String,
    pub has_keys: bool,
    /// The public key for which it needs an envelope.
    pub recipient: Option<String>,
    /// The phase that it has finished.
    pub finished: Option<Phase>,
    /// Why it has not finished the current one.
    pub obstacle: Option<String>,
}

#[derive(Clone)]
pub struct Ledger {
    pub(super) store: Store,
    prefix: String,
    pub(super) own_name: String,
    is_replicated: bool,
}

impl Ledger {
    pub fn new(store: &Store, settings: &Settings) -> Ledger {
        Ledger {
            store: store.clone(),
            prefix: rotation_record::prefix(settings),
            own_name: settings.node_name.clone(),
            is_replicated: settings.is_replicated(),
        }
    }

    pub(super) fn is_built_in(&self) -> bool {
        self.prefix == PREFIX
    }

    /// The names of the machines that have this part. A member that has not started yet may be a server, and is
    /// named by its URL.
    pub(super) fn participants(&self, rotation: &Rotation, part: Part) -> Vec<String> {
        match part {
            Part::Peer if !self.is_replicated || !rotation.scope.certificates => Vec::new(),
            Part::Server if !self.is_replicated => vec![self.own_name.clone()],
            _ => {
                let mut members = self.store.members();
                members.retain(|it| part == Part::Peer || !it.is_started() || !it.client_urls.is_empty());
                members
                    .into_iter()
                    .map(|it| if it.is_started() { it.name } else { it.peer_urls.join(",") })
                    .collect()
            }
        }
    }

    /// The rotation in progress, with its revision.
    pub(super) fn rotation(&self) -> Result<Option<(Rotation, i64)>> {
        let Some(stored) = self.store.get(format!("{}{RECORD}", self.prefix).as_bytes()) else {
            return Ok(None);
        };
        let rotation = Rotation::parse(&stored.value)?;
        Ok((rotation.phase != Phase::Done).then_some((rotation, stored.mod_revision)))
    }

    /// Returns false if the record has changed since `revision`.
    pub(super) async fn replace_rotation(&self, rotation: &Rotation, revision: i64) -> Result<bool> {
        let put = Put::new(format!("{}{RECORD}", self.prefix), serde_json::to_vec(rotation)?);
        Ok(self.store.put_if(put, revision).await?.is_ok())
    }

    fn key(&self, part: Part, name: &str, item: &str) -> String {
        format!("{}machines/{name}/{}/{item}", self.prefix, part.name())
    }

    fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        serde_json::from_slice(&self.store.get(key.as_bytes())?.value).ok()
    }

    async fn put(&self, key: String, value: Vec<u8>) -> Result<()> {
        if self.store.get(key.as_bytes()).is_none_or(|stored| stored.value != value) {
            self.store.put(Put::new(key, value)).await?;
        }
        Ok(())
    }

    pub(super) fn report(&self, rotation: &Rotation, part: Part, name: &str) -> Option<Report> {
        self.get::<Report>(&self.key(part, name, "report")).filter(|report| report.rotation == rotation.id)
    }

    pub(super) async fn put_report(&self, part: Part, report: &Report) -> Result<()> {
        self.put(self.key(part, &self.own_name, "report"), serde_json::to_vec(report)?).await
    }

    pub(super) fn envelope(&self, part: Part, name: &str, recipient: &str) -> Option<Envelope> {
        self.get::<Envelope>(&self.key(part, name, "envelope"))
            .filter(|envelope| envelope.recipient == recipient)
    }

    pub(super) async fn put_envelope(&self, part: Part, name: &str, envelope: &Envelope) -> Result<()> {
        self.put(self.key(part, name, "envelope"), serde_json::to_vec(envelope)?).await
    }

    pub(super) async fn delete_reports_and_envelopes(&self) -> Result<()> {
        self.store.delete(KeyRange::prefix(format!("{}machines/", self.prefix))).await?;
        Ok(())
    }

    /// Call it before reading.
    pub(super) fn changes(&self) -> Changes {
        Changes(self.store.watch(Watch::new(KeyRange::prefix(self.prefix.clone()))))
    }
}

pub(super) struct Changes(WatchStream);

impl Changes {
    /// Without a rotation in progress, only a change ends the wait.
    pub async fn wait(mut self, is_in_progress: bool) {
        tokio::select! {
            change = self.0.next() => {
                if !matches!(change, Some(Ok(_))) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
            () = tokio::time::sleep(POLL_INTERVAL), if is_in_progress => {}
        }
    }
}
