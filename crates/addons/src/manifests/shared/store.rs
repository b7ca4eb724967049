//! Keeps the [`State`] and the files' bytes in Secrets, because manifests may hold Secrets themselves.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};

use anyhow::{Context, Result, ensure};
use api::ByteString;
use api::core::v1::{ConfigMap, Secret};
use api::meta::v1::ObjectMeta;
use client::{Client, Event, Informer, Kind as _, ListParams, PartialObject};
use ordered::CollectOrdered;
use process::world::World;
use tasks::Tasks;
use tokio::sync::watch;

use super::state::{State, Version, digest};

const NAMESPACE: &str = "kube-system";
const NAME: &str = "corten-manifests";
const TYPE: &str = "corten.dev/manifests";
/// The suffix is the version of the format.
const STATE_KEY: &str = "state.v1";
const CHUNK_KEY: &str = "chunk.v1";
const CHUNK_LABEL: &str = "corten.dev/manifest-chunk";
/// The annotation with [`State::fingerprint`].
const FINGERPRINT: &str = "corten.dev/files";
/// A Secret holds 1 MiB, and not every file can be compressed.
const CHUNK_BYTES: usize = 768 << 10;
const MAX_STATE_BYTES: usize = 64 << 20;
/// A chunk that no file names may be part of another server's upload for this long.
const UPLOAD_SECONDS: i64 = 3600;

/// The state as it was read.
#[derive(Clone, Default)]
pub struct Stored {
    /// Empty if the cluster has no state yet.
    pub metadata: ObjectMeta,
    pub state: State,
}

/// Whether the cluster may have shared manifests.
pub async fn exists(client: &Client) -> bool {
    !client
        .dynamic(&Secret::gvr())
        .get_metadata(NAMESPACE, NAME)
        .await
        .is_err_and(|error| error.is_not_found())
}

/// Notifies of every write to the state. The value is its fingerprint.
pub fn watch(client: &Client, world: &World, tasks: &Tasks) -> watch::Receiver<String> {
    let (sender, changes) = watch::channel(String::new());
    let own = ListParams::fields(format!("metadata.name={NAME}"));
    let secrets = Informer::metadata(client.clone(), Secret::gvr(), NAMESPACE, own, world.entropy.clone());
    secrets.add_handler(move |event: &Event<PartialObject>| {
        let annotations = event.object().metadata.annotations.as_ref();
        let fingerprint = annotations.and_then(|all| all.get(FINGERPRINT)).cloned();
        sender.send_replace(fingerprint.filter(|_| !matches!(event, Event::Deleted(_))).unwrap_or_default());
    });
    secrets.start(&tasks.named("manifests"));
    changes
}

fn secret(metadata: ObjectMeta, key: &str, bytes: &[u8]) -> Result<Secret> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(bytes)?;
    Ok(Secret {
        metadata: ObjectMeta { namespace: Some(NAMESPACE.to_owned()), ..metadata },
        type_: Some(TYPE.to_owned()),
        data: Some(ordered::btree_map([(key.to_owned(), ByteString(encoder.finish()?))])),
        ..Secret::default()
    })
}

fn content(secret: &Secret, key: &str, limit: usize) -> Result<Vec<u8>> {
    let compressed = secret.data.as_ref().and_then(|data| data.get(key));
    let compressed = compressed.context("it is from a newer version of Corten")?;
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(&compressed.0[..]).take(limit as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

pub async fn load(client: &Client) -> Result<Stored> {
    let read = async {
        let secret = match client.get::<Secret>(NAMESPACE, NAME).await {
            Err(error) if error.is_not_found() => return Ok(Stored::default()),
            secret => secret?,
        };
        let state = State::parse(&content(&secret, STATE_KEY, MAX_STATE_BYTES)?)?;
        anyhow::Ok(Stored { metadata: secret.metadata, state })
    };
    read.await.with_context(|| format!("reading the Secret {NAMESPACE}/{NAME}"))
}

/// Returns false if another server has written since `before` was read.
pub async fn save(client: &Client, before: &Stored, state: &State) -> Result<bool> {
    if *state == before.state {
        return Ok(true);
    }
    let mut metadata = ObjectMeta { name: Some(NAME.to_owned()), ..before.metadata.clone() };
    metadata.annotations.get_or_insert_default().insert(FINGERPRINT.to_owned(), state.fingerprint());
    let secret = secret(metadata, STATE_KEY, &serde_json::to_vec(state)?)?;
    let written = match secret.metadata.resource_version {
        Some(_) => client.update_brief(&secret).await,
        None => client.create_brief(&secret).await,
    };
    match written {
        Err(error) if error.code() == 409 => Ok(false),
        written => written.map(|_| true).with_context(|| format!("writing the Secret {NAMESPACE}/{NAME}")),
    }
}

pub fn chunk_names(version: &Version) -> impl Iterator<Item = String> {
    let count = version.content.size.div_ceil(CHUNK_BYTES as u64);
    (0..count).map(|index| format!("{NAME}-{}-{index}", version.blob))
}

/// The chunks that exist, each with the time of its upload in Unix seconds.
pub async fn list_chunks(client: &Client) -> Result<BTreeMap<String, i64>> {
    let listed =
        client.dynamic(&Secret::gvr()).list_metadata(NAMESPACE, &ListParams::labels(CHUNK_LABEL)).await;
    let entry =
        |chunk: PartialObject| Some((chunk.metadata.name?, chunk.metadata.creation_timestamp?.0.as_second()));
    Ok(listed.context("listing the Secrets of manifests")?.items.into_iter().filter_map(entry).collect_map())
}

pub async fn upload(client: &Client, version: &Version, bytes: &[u8]) -> Result<()> {
    for (name, chunk) in chunk_names(version).zip(bytes.chunks(CHUNK_BYTES)) {
        let labels = Some(ordered::btree_map([(CHUNK_LABEL.to_owned(), String::new())]));
        let (metadata, chunk) =
            (ObjectMeta { name: Some(name), labels, ..ObjectMeta::default() }, chunk.to_vec());
        let secret = linux::run_blocking(move || secret(metadata, CHUNK_KEY, &chunk)).await?;
        match client.create_without_response(&Secret { immutable: Some(true), ..secret }).await {
            Err(error) if error.is_already_exists() => {}
            created => created?,
        }
    }
    Ok(())
}

pub async fn download(client: &Client, version: &Version) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for name in chunk_names(version) {
        bytes.extend(content(&client.get::<Secret>(NAMESPACE, &name).await?, CHUNK_KEY, CHUNK_BYTES)?);
    }
    ensure!(digest(&bytes) == version.content.digest, "the cluster's copy is damaged");
    Ok(bytes)
}

/// Deletes the `chunks` that only the state `before` has used, and those of uploads that were cut off.
pub async fn delete_unused(
    client: &Client,
    chunks: &BTreeMap<String, i64>,
    [before, after]: [&State; 2],
    now: i64,
) -> Result<()> {
    let [was_used, is_used] = [before, after]
        .map(|state| ordered::btree_set(state.files.values().flat_map(|file| chunk_names(&file.current))));
    for (name, uploaded) in chunks.iter().filter(|(name, _)| !is_used.contains(*name)) {
        if was_used.contains(name) || now - uploaded > UPLOAD_SECONDS {
            match client.delete::<Secret>(NAMESPACE, name, &Default::default()).await {
                Err(error) if error.is_not_found() => {}
                deleted => deleted.with_context(|| format!("deleting the Secret {NAMESPACE}/{name}"))?,
            }
        }
    }
    Ok(())
}

/// The UIDs of the objects that the servers' folders created before they were shared, from a ConfigMap's keys.
pub async fn created_before_sharing(client: &Client) -> Result<Vec<String>> {
    match client.get::<ConfigMap>(NAMESPACE, NAME).await {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        map => Ok(map?.data.unwrap_or_default().into_keys().collect()),
    }
}
