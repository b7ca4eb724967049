//! The event source of a watch: the store, or a task that runs events through a CRD's conversion webhook.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use apimachinery::{schema::ResourceRef, status::Status};
use etcd::{Batch, WatchStream};
use futures::StreamExt as _;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::crd;
use crate::state::ApiServer;

/// How many batches are converted ahead of the watcher.
const AHEAD: usize = 16;
/// How often the task of an idle watch publishes the store's progress.
const IDLE: Duration = Duration::from_secs(10);

/// An error that ends a watch.
pub(super) enum SourceError {
    Store(etcd::Error),
    Conversion(Box<Status>),
}

pub(super) enum Source {
    Store(WatchStream),
    Converted {
        batches: mpsc::Receiver<Result<Arc<Batch>, SourceError>>,
        seen: Arc<AtomicI64>,
        _task: AbortOnDropHandle<()>,
    },
}

impl Source {
    pub(super) fn new(server: &Arc<ApiServer>, resource: &ResourceRef, stream: WatchStream) -> Self {
        if !crd::needs_webhook(resource) {
            return Self::Store(stream);
        }
        let (sender, batches) = mpsc::channel(AHEAD);
        let seen = Arc::new(AtomicI64::new(0));
        let task = tasks::spawn(convert(server.clone(), resource.clone(), stream, sender, seen.clone()));
        Self::Converted { batches, seen, _task: AbortOnDropHandle::new(task) }
    }

    pub(super) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Arc<Batch>, SourceError>>> {
        match self {
            Self::Store(stream) => {
                stream.poll_next_unpin(cx).map(|next| next.map(|batch| batch.map_err(SourceError::Store)))
            }
            Self::Converted { batches, .. } => batches.poll_recv(cx),
        }
    }

    /// Whether the next poll yields a batch immediately.
    pub(super) fn has_more(&self) -> bool {
        match self {
            Self::Store(stream) => stream.has_more(),
            Self::Converted { batches, .. } => !batches.is_empty(),
        }
    }

    /// Every event through this revision has been yielded.
    pub(super) fn progress(&mut self) -> i64 {
        match self {
            Self::Store(stream) => stream.progress(),
            Self::Converted { batches, seen, .. } => {
                // Batches that were sent before this progress was published are in the channel.
                let seen = seen.load(Ordering::Acquire);
                if batches.is_empty() { seen } else { 0 }
            }
        }
    }
}

async fn convert(
    server: Arc<ApiServer>,
    resource: ResourceRef,
    mut stream: WatchStream,
    sender: mpsc::Sender<Result<Arc<Batch>, SourceError>>,
    seen: Arc<AtomicI64>,
) {
    loop {
        let Ok(next) = tokio::time::timeout(IDLE, stream.next()).await else {
            seen.store(stream.progress(), Ordering::Release);
            continue;
        };
        let converted = match next {
            None => return,
            Some(Err(error)) => Err(SourceError::Store(error)),
            Some(Ok(batch)) => server
                .events_in_version(&resource, &batch)
                .await
                .map_err(|why| SourceError::Conversion(Box::new(why))),
        };
        let over = converted.is_err();
        if sender.send(converted).await.is_err() || over {
            return;
        }
    }
}
