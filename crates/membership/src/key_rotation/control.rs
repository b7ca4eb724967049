//! The command's side of a rotation: begins one, changes the one in progress, and reads its record.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use apimachinery::clock::Entropy;
use components::datastore::mirror_config;
use etcd::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use etcd::proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op};
use etcd::proto::mvccpb::KeyValue;
use machine::cluster_store::{call_error, local_client};
use machine::snapshots;
use replication::rotation_record::{EXTERNAL_FOLDER, FORMAT, PREFIX, Phase, RECORD, Rotation, Scope};
use serde::de::DeserializeOwned;
use settings::{Directory, Settings};

/// Longer than the minute for which Kubernetes' client libraries keep a token that they have read.
const DEFAULT_GRACE: Duration = Duration::from_secs(75);

pub struct Request {
    pub scope: Scope,
    pub grace: Option<Duration>,
    pub skipped: Vec<String>,
}

pub(super) fn new_id(entropy: &dyn Entropy) -> String {
    let mut random = [0; 4];
    entropy.fill(&mut random);
    hex::encode(random)
}

impl Request {
    /// The record with this request in it: a new rotation, or the one in progress.
    pub fn merged(&self, last: Option<Rotation>, origin: &str, entropy: &dyn Entropy) -> Result<Rotation> {
        let mut rotation = last.filter(|last| last.phase != Phase::Done).unwrap_or_else(|| Rotation {
            format: FORMAT,
            id: new_id(entropy),
            scope: self.scope,
            origin: origin.to_owned(),
            holders: vec![origin.to_owned()],
            phase: Phase::Prepare,
            grace_seconds: DEFAULT_GRACE.as_secs(),
            skipped: Vec::new(),
            waiting: Vec::new(),
            notes: Vec::new(),
        });
        if !rotation.scope.includes(self.scope) {
            bail!("another rotation is in progress: finish it first, with {}", rotation.scope.command());
        }
        rotation.grace_seconds = self.grace.map_or(rotation.grace_seconds, |grace| grace.as_secs());
        rotation.skipped.extend(self.skipped.iter().cloned());
        rotation.skipped.sort();
        rotation.skipped.dedup();
        Ok(rotation)
    }
}

/// The record in the store of this machine's running server.
pub struct RecordClient {
    store: etcd::client::Client,
    key: String,
    /// Empty, or the prefix in an external etcd.
    root: String,
}

impl RecordClient {
    pub fn new(directory: &Directory, settings: &Settings) -> Result<RecordClient> {
        let external =
            snapshots::external_etcd(settings)?.zip(settings.etcd.as_ref().and_then(mirror_config));
        Ok(match external {
            Some((store, config)) => {
                let root = format!("/{}", config.remote_prefix.trim_matches('/'));
                RecordClient { store, key: format!("{root}/{EXTERNAL_FOLDER}{RECORD}"), root }
            }
            None => RecordClient {
                store: local_client(directory)?,
                key: format!("{PREFIX}{RECORD}"),
                root: String::new(),
            },
        })
    }

    async fn get(&self, key: String) -> Result<Option<KeyValue>> {
        // This works without a majority too. A write checks the revision.
        let range = RangeRequest { key: key.into(), serializable: true, ..Default::default() };
        let found = self.store.kv().range(range).await.map_err(|status| call_error(status.message()))?;
        Ok(found.into_inner().kvs.pop())
    }

    /// Another of Corten's records, by its key in the built-in store.
    pub async fn read_other<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>> {
        let stored = self.get(format!("{}{key}", self.root)).await?;
        stored
            .map(|kv| serde_json::from_slice(&kv.value))
            .transpose()
            .with_context(|| format!("reading {key}"))
    }

    /// With its revision, which is 0 if there is none.
    pub async fn read(&self) -> Result<(Option<Rotation>, i64)> {
        match self.get(self.key.clone()).await? {
            Some(kv) => Ok((Some(Rotation::parse(&kv.value)?), kv.mod_revision)),
            None => Ok((None, 0)),
        }
    }

    /// Returns false if the record has changed since `revision`.
    pub async fn replace(&self, rotation: &Rotation, revision: i64) -> Result<bool> {
        let compare = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: self.key.clone().into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Default::default()
        };
        let put = PutRequest {
            key: self.key.clone().into(),
            value: serde_json::to_vec(rotation)?.into(),
            ..Default::default()
        };
        let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
        let txn = TxnRequest { compare: vec![compare], success, failure: Vec::new() };
        let response = self.store.kv().txn(txn).await.map_err(|status| call_error(status.message()))?;
        Ok(response.into_inner().succeeded)
    }
}

#[cfg(test)]
mod tests {
    use process::world::World;
    use replication::rotation_record::example;

    use super::*;

    #[test]
    fn a_second_command_joins_the_rotation_in_progress_or_is_refused() {
        let (entropy, running) = (World::real().entropy, Rotation { phase: Phase::Renew, ..example() });
        let request = Request { scope: running.scope, grace: None, skipped: vec!["w".into(), "w".into()] };
        let merged = request.merged(Some(running.clone()), "b", &*entropy).unwrap();
        assert_eq!(merged, Rotation { skipped: vec!["w".into()], ..running.clone() });
        let new = request.merged(Some(Rotation { phase: Phase::Done, ..example() }), "b", &*entropy).unwrap();
        assert!(new.id != running.id && (&*new.origin, new.phase) == ("b", Phase::Prepare));
        let other = Request { scope: Scope { encryption_key: true, ..Scope::default() }, ..request };
        assert!(
            other.merged(Some(running), "b", &*entropy).unwrap_err().to_string().ends_with("rotate --ca")
        );
    }
}
