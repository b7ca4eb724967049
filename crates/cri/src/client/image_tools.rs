//! The calls that only Corten's own runtime has.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ordered::CollectOrdered;

use super::{Client, Download, Error};
use crate::image_tools::{ArchiveChunk, ListDownloadsRequest, UntagRequest};

const CHUNK_BYTES: usize = 256 << 10;

impl Client {
    /// Sends an image archive, and returns the names of its images. `read` counts the bytes read so far. The
    /// outer error is that of reading.
    pub(crate) async fn import_archive(
        &self,
        mut archive: impl Read + Send + 'static,
        read: Arc<AtomicU64>,
    ) -> io::Result<Result<Vec<String>, Error>> {
        let (sender, mut chunks) = tokio::sync::mpsc::channel(4);
        let (failure, mut failed) = tokio::sync::oneshot::channel();
        // Not awaited: it may wait for a pipe's writer long after the runtime has refused the archive.
        tokio::spawn(linux::run_blocking(move || {
            loop {
                let mut data = Vec::with_capacity(CHUNK_BYTES);
                match archive.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut data) {
                    Ok(0) => return,
                    Ok(count) => read.fetch_add(count as u64, Ordering::Relaxed),
                    Err(error) => return drop(failure.send(error)),
                };
                if sender.blocking_send(ArchiveChunk { data }).is_err() {
                    return;
                }
            }
        }));
        let chunks = futures::stream::poll_fn(move |context| chunks.poll_recv(context));
        let response = self.image_tools.clone().import(chunks).await;
        if let Ok(error) = failed.try_recv() {
            return Err(error);
        }
        Ok(match response {
            Ok(response) => Ok(response.into_inner().names),
            Err(status) => Err(self.explain("Import", status).await),
        })
    }

    pub(crate) async fn untag(&self, name: &str) -> Result<(), Error> {
        let request = UntagRequest { name: name.to_owned() };
        self.call("Untag", self.timeout, self.image_tools.clone().untag(request)).await.map(drop)
    }

    pub(super) async fn own_downloads(&self) -> Result<BTreeMap<String, Download>, Error> {
        let mut tools = self.image_tools.clone();
        let response =
            self.call("ListDownloads", self.timeout, tools.list_downloads(ListDownloadsRequest {}));
        let all = response.await?.downloads.into_iter();
        Ok(all.map(|it| (it.digest, Download { done: it.done, total: it.total })).collect_map())
    }
}
