//! Sends a Warning event for each pod, Service, PersistentVolume and StorageClass that uses a feature which
//! no component implements. The [`rules`] detect those features.
//!
//! Only each object's identity and messages stay in memory. An empty marker file per sent event keeps a
//! restart from sending it again after the event has expired.

mod rules;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::core::v1::{self, EventSource, ObjectReference, PersistentVolume, Pod, Service};
use api::meta::v1::{ObjectMeta, Time};
use api::storage::v1::StorageClass;
use apimachinery::clock::{Clock, Entropy};
use client::{Client, Event, Informer, Key, Kind, ListParams, WorkQueue, key_of};
use sha2::{Digest, Sha256};
use tokio_util::sync::CancellationToken;
use tree::Value;

const COMPONENT: &str = "corten";
const REASON: &str = "Unsupported";
/// Leaves room for the digest in an event's name.
const MAX_NAME_PREFIX: usize = 200;

/// What is kept of an object.
struct Summary {
    key: Key,
    uid: String,
    resource_version: String,
    /// The whole object, until the rules have seen it.
    object: Value,
    messages: Vec<String>,
}

impl Summary {
    /// Identifies the warning about this object and cause.
    fn digest(&self, message: &str) -> String {
        let digest = Sha256::new().chain_update(&self.uid).chain_update(message).finalize();
        hex::encode(&digest[..8])
    }
}

impl api::Read for Summary {
    fn read_exactly(json: &str) -> serde_json::Result<Summary> {
        let object: Value = serde_json::from_str(json)?;
        let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
        let key = Key { namespace: text("namespace"), name: text("name") };
        let (uid, resource_version) = (text("uid"), text("resourceVersion"));
        Ok(Summary { key, uid, resource_version, object, messages: Vec::new() })
    }
}

impl client::Object for Summary {
    fn namespace(&self) -> &str {
        &self.key.namespace
    }

    fn name(&self) -> &str {
        &self.key.name
    }

    fn resource_version(&self) -> &str {
        &self.resource_version
    }

    fn is_same(&self, other: &Summary) -> bool {
        self.uid == other.uid
    }
}

/// The objects of one kind.
struct Source {
    api_version: &'static str,
    kind: &'static str,
    informer: Informer<Summary>,
}

fn source<K: Kind>(client: &Client, entropy: &Arc<dyn Entropy>, rule: fn(&Value) -> Vec<String>) -> Source {
    let judge = move |summary: &mut Summary| summary.messages = rule(&summary.object.take());
    let informer = Informer::compact(client.clone(), K::gvr(), ListParams::default(), judge, entropy.clone());
    Source { api_version: K::API_VERSION, kind: K::KIND, informer }
}

/// Runs until `shutdown`. `sent` is the directory of the marker files.
pub async fn run(
    client: Client,
    sent: PathBuf,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    shutdown: CancellationToken,
) {
    let sources = [
        source::<Pod>(&client, &entropy, rules::pod),
        source::<Service>(&client, &entropy, rules::service),
        source::<PersistentVolume>(&client, &entropy, rules::persistent_volume),
        source::<StorageClass>(&client, &entropy, rules::storage_class),
    ];
    let queue: WorkQueue<(usize, Key)> = WorkQueue::new();
    for (index, source) in sources.iter().enumerate() {
        let (queue, sent) = (queue.clone(), sent.clone());
        source.informer.add_handler(move |event| match event {
            Event::Updated { old, new } if old.messages == new.messages => {}
            Event::Deleted(object) => {
                for message in &object.messages {
                    // It is missing if the event was never sent.
                    let _ = fs::remove_file(sent.join(object.digest(message)));
                }
            }
            _ if event.object().messages.is_empty() => {}
            _ => queue.add((index, key_of(&**event.object()))),
        });
    }
    let work = async {
        for source in &sources {
            source.informer.wait_for_sync(&shutdown).await;
        }
        if shutdown.is_cancelled() {
            return;
        }
        remove_stale_files(&sent, &sources);
        while let Some(item) = queue.get().await {
            let source = &sources[item.0];
            let object = source.informer.store().get_key(&item.1);
            match warn(&client, &sent, source, object.as_deref(), &*clock).await {
                Ok(()) => queue.forget(&item),
                Err(error) => {
                    tracing::debug!("creating an event for {} {}: {}", source.kind, item.1, error.chain());
                    queue.add_rate_limited(item.clone());
                }
            }
            queue.done(&item);
        }
    };
    let informers = sources.iter().map(|source| source.informer.run(shutdown.clone()));
    tokio::select! {
        biased;
        _ = futures::future::join_all(informers) => {}
        () = work => {}
    }
}

/// Removes the files of causes and objects that have gone.
fn remove_stale_files(sent: &Path, sources: &[Source]) {
    let mut current = BTreeSet::new();
    for object in sources.iter().flat_map(|source| source.informer.store().list()) {
        current.extend(object.messages.iter().map(|message| sent.join(object.digest(message))));
    }
    for file in fs::read_dir(sent).into_iter().flatten().flatten().filter(|f| !current.contains(&f.path())) {
        let _ = fs::remove_file(file.path());
    }
}

/// Sends the events that an object has not had yet.
async fn warn(
    client: &Client,
    sent: &Path,
    source: &Source,
    object: Option<&Summary>,
    clock: &dyn Clock,
) -> client::Result<()> {
    let Some(object) = object else { return Ok(()) };
    for message in &object.messages {
        let file = sent.join(object.digest(message));
        if file.exists() {
            continue;
        }
        match client.create_without_response(&event(source, object, message, Time(clock.now()))).await {
            Err(error) if error.is_namespace_terminating() => return Ok(()),
            Err(error) if !error.is_already_exists() => return Err(error),
            // Without the file, the event's name still prevents a second one while the first exists.
            _ => drop(fs::create_dir_all(sent).and_then(|()| fs::write(file, ""))),
        }
    }
    Ok(())
}

fn event(source: &Source, object: &Summary, message: &str, now: Time) -> v1::Event {
    let namespace = Some(object.key.namespace.clone()).filter(|namespace| !namespace.is_empty());
    let prefix: String = object.key.name.chars().take(MAX_NAME_PREFIX).collect();
    v1::Event {
        metadata: ObjectMeta {
            name: Some(format!("{}.{}", prefix.trim_end_matches(['.', '-']), object.digest(message))),
            namespace: namespace.clone().or_else(|| Some("default".into())),
            ..ObjectMeta::default()
        },
        involved_object: ObjectReference {
            api_version: Some(source.api_version.into()),
            kind: Some(source.kind.into()),
            namespace,
            name: Some(object.key.name.clone()),
            uid: Some(object.uid.clone()),
            ..ObjectReference::default()
        },
        type_: Some("Warning".into()),
        reason: Some(REASON.into()),
        message: Some(message.into()),
        count: Some(1),
        first_timestamp: Some(now.clone()),
        last_timestamp: Some(now),
        source: Some(EventSource { component: Some(COMPONENT.into()), host: None }),
        reporting_component: Some(COMPONENT.into()),
        ..v1::Event::default()
    }
}
