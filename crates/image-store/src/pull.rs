//! Pulls an image: its manifest, its configuration, and then the missing layers in parallel.
//!
//! A layer is unpacked as it arrives. Its compressed bytes are also appended to a file, from which a later
//! pull resumes if this one is cancelled or killed, or gives up.

use std::fs::File;
use std::io::{self, Read, Write as _};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use cri::v1::AuthConfig;
use futures::{StreamExt as _, TryStreamExt as _};
use linux::run_blocking;
use ordered::StableSort;
use tokio::sync::{mpsc, oneshot};

use crate::layer::LayerDigests;
use crate::manifest::{ConfigFile, Descriptor, Document, MAX_NESTING, Manifest, Platform};
use crate::reference::Version;
use crate::registry::{Access, Repository, Transfer};
use crate::store::{LayerClaim, Lease, Role, UnpackedImage};
use crate::{Digest, Error, Image, Reference, Result, Store, files};

/// For each pull or import.
pub const PARALLEL_LAYERS: usize = 4;
const QUEUED_CHUNKS: usize = 8;

impl Store {
    /// Pulls an image for this machine's platform. The registry is asked even if the store has the image.
    pub async fn pull(&self, name: &str, auth: Option<AuthConfig>) -> Result<Arc<Image>> {
        let reference: Reference = name.parse()?;
        if let Role::ClusterNode(cluster) = &self.0.role {
            return Box::pin(cluster.pull(self, &reference, auth)).await;
        }
        let (release, released) = oneshot::channel();
        let pulled = Box::pin(self.pull_reference(&reference, auth, release)).await;
        if let Err(error) = &pulled {
            self.clean_up_after(error, released).await;
        }
        pulled.map_err(pull_context(&reference))
    }

    async fn pull_reference(
        &self,
        reference: &Reference,
        auth: Option<AuthConfig>,
        release: oneshot::Sender<()>,
    ) -> Result<Arc<Image>> {
        let config = &self.0.config;
        let (hosts_dirs, credentials) = (config.hosts_dirs.clone(), config.credentials.clone());
        let access = Access { auth, hosts_dirs, credentials, root: None };
        let repository = Repository::connect(reference, access, config.limits).await?;
        if self.image(&reference.to_string()).is_some() {
            let digest = head_digest(&repository, reference).await?;
            let id = digest
                .and_then(|digest| self.state().catalog.owner(&reference.with_digest(digest).to_string()));
            if let (Some(digest), Some(id)) = (digest, id)
                && let Some(image) = self.add_names(id, reference.names_with(digest)).await?
            {
                return Ok(image);
            }
        }
        let (image, _, lease) = self.download_image(&repository, reference, release).await?;
        self.commit(image, lease).await
    }

    /// Downloads and unpacks the missing layers. Also returns the digest that the name stands for, and the lease on
    /// the layers.
    pub(crate) async fn download_image(
        &self,
        repository: &Repository,
        reference: &Reference,
        release: oneshot::Sender<()>,
    ) -> Result<(UnpackedImage, Digest, Arc<Lease>)> {
        let top = repository.manifest(&reference.version).await.map_err(resolve_context(reference))?;
        let digest = Digest::of(&top);
        let (manifest, manifests_size) = platform_manifest(repository, top).await?;
        manifest.check_media_types()?;
        let max_bytes = self.0.config.limits.layer_bytes;
        if let Some(layer) = manifest.layers.iter().find(|layer| layer.size > max_bytes) {
            return Err(Error::Limit(format!(
                "layer {} is larger than the limit of {max_bytes} bytes",
                layer.digest
            )));
        }
        let config = repository
            .small_blob(&manifest.config)
            .await
            .map_err(|error| error.context("the image's configuration"))?;
        let file = ConfigFile::parse(config, manifest.layers.len())?;
        let lease = self.lease(&file.diff_ids, release);
        // The largest take longest, so they start first.
        let mut layers: Vec<_> = manifest.layers.iter().zip(&file.diff_ids).collect();
        layers.stable_sort_by_key(|(blob, _)| std::cmp::Reverse(blob.size));
        let pulls: Vec<_> = layers
            .into_iter()
            .map(|(blob, diff_id)| self.pull_layer(repository, &lease, file.id, blob, *diff_id))
            .collect();
        futures::stream::iter(pulls).buffer_unordered(PARALLEL_LAYERS).try_collect::<()>().await?;
        let size = manifest
            .layers
            .iter()
            .fold(manifests_size + manifest.config.size, |sum, blob| sum.saturating_add(blob.size));
        Ok((UnpackedImage { file, size, names: reference.names_with(digest) }, digest, lease))
    }

    async fn pull_layer(
        &self,
        repository: &Repository,
        lease: &Arc<Lease>,
        image: Digest,
        blob: &Descriptor,
        diff_id: Digest,
    ) -> Result<()> {
        let claim = self.claim_layer(lease, diff_id).await?;
        let is_stored = self.state().layers.contains_key(&diff_id);
        if is_stored && !self.blocking(move |store| store.has_outlived(diff_id, image)).await {
            return Ok(());
        }
        let mut pulled = self.download_layer(repository, &claim, blob, diff_id).await;
        // A power cut may have damaged the part that was on disk. It is gone now.
        if let Err((Error::Content(_), true)) = pulled {
            pulled = self.download_layer(repository, &claim, blob, diff_id).await;
        }
        pulled.map_err(|(error, _)| error.context(format!("layer {}", blob.digest)))
    }

    /// An error comes with whether the download began with an earlier one's bytes.
    async fn download_layer(
        &self,
        repository: &Repository,
        claim: &Arc<LayerClaim>,
        blob: &Descriptor,
        diff_id: Digest,
    ) -> Result<(), (Error, bool)> {
        let (sink, chunks) = mpsc::channel(QUEUED_CHUNKS);
        let (path, size, held) = (self.0.layout.download(diff_id, blob.digest), blob.size, claim.clone());
        let opened =
            run_blocking(move || BlobReader::open(path, size, chunks).map(|reader| (reader, held))).await;
        let (reader, claim) = opened.map_err(|error| (error, false))?;
        let (offset, path) = (reader.stored, reader.path.clone());
        let progress = Progress { store: self, blob };
        progress.set(offset);
        let digests = LayerDigests { blob: Some(blob.digest), diff_id };
        let unpack = run_blocking(move || {
            let created = claim.create(Box::new(reader), digests);
            if matches!(created, Err(Error::Content(_) | Error::Limit(_))) {
                files::remove(&path)?;
            }
            created
        });
        let report = |done| progress.set(done);
        let (downloaded, unpacked) =
            tokio::join!(repository.download(blob, Transfer { offset, sink, progress: &report }), unpack);
        // The digest decides: an error after the last byte does not matter.
        unpacked.or_else(|error| downloaded.and(Err(error))).map_err(|error| (error, offset > 0))
    }
}

/// For `map_err`, with containerd's words.
pub fn pull_context(reference: &Reference) -> impl FnOnce(Error) -> Error {
    move |error| error.context(format!("failed to pull and unpack image \"{reference}\""))
}

fn resolve_context(reference: &Reference) -> impl FnOnce(Error) -> Error {
    move |error| error.context(format!("failed to resolve reference \"{reference}\""))
}

/// The digest that a name stands for, if the registry tells it without sending the manifest.
pub async fn head_digest(repository: &Repository, reference: &Reference) -> Result<Option<Digest>> {
    match repository.head(&reference.version).await {
        Err(error @ Error::Unavailable(_)) => Err(resolve_context(reference)(error)),
        // The response to HEAD has no explanation, and some registries do not support it.
        other => Ok(other.ok().flatten()),
    }
}

/// Descends through indexes. Also returns the size of all documents on the way.
async fn platform_manifest(repository: &Repository, mut bytes: Vec<u8>) -> Result<(Manifest, u64)> {
    let mut size = 0;
    for _ in 0..MAX_NESTING {
        size += bytes.len() as u64;
        match Document::parse(&bytes)? {
            Document::Manifest(manifest) => return Ok((manifest, size)),
            Document::Index(entries) => {
                let entry = Platform::host().select(&entries)?;
                bytes = repository.manifest(&Version::Digest(entry.digest)).await?;
                entry.verify(&bytes)?;
            }
        }
    }
    Err(Error::Limit(format!("its indexes are nested more than {MAX_NESTING} deep")))
}

/// A blob's entry in [`Store::downloads`].
struct Progress<'a> {
    store: &'a Store,
    blob: &'a Descriptor,
}

impl Progress<'_> {
    fn set(&self, done: u64) {
        let key = self.blob.digest.to_string();
        self.store.state().downloads.insert(key, cri::Download { done, total: self.blob.size });
    }
}

impl Drop for Progress<'_> {
    fn drop(&mut self) {
        self.store.state().downloads.remove(&self.blob.digest.to_string());
    }
}

/// Reads a blob: first what an earlier download has stored, then what arrives, which it stores too.
struct BlobReader {
    path: PathBuf,
    file: File,
    stored: u64,
    position: u64,
    size: u64,
    chunks: mpsc::Receiver<Bytes>,
    current: Bytes,
}

impl BlobReader {
    fn open(path: PathBuf, size: u64, chunks: mpsc::Receiver<Bytes>) -> Result<BlobReader> {
        let file = File::options().read(true).append(true).create(true).open(&path);
        let file = file.and_then(|file| Ok((file.metadata()?.len().min(size), file)));
        let (stored, file) = file.map_err(Error::io("opening", &path))?;
        Ok(BlobReader { path, file, stored, position: 0, size, chunks, current: Bytes::new() })
    }
}

impl Read for BlobReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = if self.position < self.stored {
            (&self.file).take(self.stored - self.position).read(buffer)?
        } else if self.position < self.size {
            if self.current.is_empty() {
                self.current = self
                    .chunks
                    .blocking_recv()
                    .ok_or_else(|| io::Error::other("the download has stopped"))?;
                self.file.write_all(&self.current)?;
            }
            let piece = self.current.split_to(buffer.len().min(self.current.len()));
            buffer[..piece.len()].copy_from_slice(&piece);
            piece.len()
        } else {
            0
        };
        self.position += count as u64;
        Ok(count)
    }
}

impl Drop for BlobReader {
    /// A whole blob has been unpacked or found wrong. Deleting it now saves writing it to disk.
    fn drop(&mut self) {
        if self.position == self.size || self.position.max(self.stored) == 0 {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}
