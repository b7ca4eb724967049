//! Watching a range of keys for as long as it takes, across broken connections.

use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use tokio::sync::mpsc;
use tonic::{Code, Request, Status, Streaming};

use super::Client;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use crate::sync::Mutex;

/// Pause before a stream that broke is made again.
const PAUSE: Duration = Duration::from_millis(100);

/// One watch. When its stream breaks, it goes on where it was, perhaps at another member; nothing is missed or told
/// twice.
pub struct Watcher {
    client: Client,
    request: WatchCreateRequest,
    responses: Option<Streaming<WatchResponse>>,
    progress: Progress,
    /// Events of a response that came in parts.
    part: Option<WatchResponse>,
}

/// Asks a [`Watcher`]'s server, from elsewhere, how far it is.
#[derive(Clone, Default)]
pub struct Progress(Arc<Mutex<Option<mpsc::UnboundedSender<WatchRequest>>>>);

impl Progress {
    /// Lets the watcher get a response without events, with the revision through which all have been sent.
    pub fn request(&self) {
        if let Some(requests) = &*self.0.lock() {
            let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
            // A stream that has broken is asked in vain, and the next one is up to date when it begins.
            let _ = requests.send(WatchRequest { request_union: Some(progress) });
        }
    }
}

impl Client {
    /// Watches. A member that has lost its leader ends the stream, and another is asked.
    pub fn watch_keys(&self, request: WatchCreateRequest) -> Watcher {
        Watcher { client: self.clone(), request, responses: None, progress: Progress::default(), part: None }
    }
}

impl Watcher {
    /// The next response of the server, the first of which says `created`. One that says `canceled` is the last.
    ///
    /// # Errors
    /// What cannot be helped by asking again: no permission, a request that cannot be served.
    pub async fn next(&mut self) -> Result<WatchResponse, Status> {
        let mut renewed = false;
        loop {
            let responses = match &mut self.responses {
                Some(responses) => responses,
                None => match self.open().await {
                    Ok(responses) => self.responses.insert(responses),
                    Err(status) => {
                        self.broken(status).await?;
                        continue;
                    }
                },
            };
            match responses.message().await {
                // A watch does not use its token while it runs, so that has often run out when it is made again.
                Ok(Some(response))
                    if response.canceled
                        && !renewed
                        && self.client.channel.forget_stale_token(&response.cancel_reason) =>
                {
                    renewed = true;
                    self.responses = None;
                }
                Ok(Some(response)) => {
                    if let Some(response) = self.taken(response) {
                        return Ok(response);
                    }
                }
                Ok(None) => self.broken(Status::unavailable("the stream has ended")).await?,
                Err(status) => self.broken(status).await?,
            }
        }
    }

    pub fn progress(&self) -> Progress {
        self.progress.clone()
    }

    async fn open(&self) -> Result<Streaming<WatchResponse>, Status> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let create = RequestUnion::CreateRequest(self.request.clone());
        let _ = sender.send(WatchRequest { request_union: Some(create) });
        let requests = stream::unfold(receiver, |mut receiver| async move {
            receiver.recv().await.map(|request| (request, receiver))
        });
        let mut request = Request::new(requests);
        request.metadata_mut().insert("hasleader", tonic::metadata::MetadataValue::from_static("true"));
        // The stream of requests must stay open while the watch lasts.
        *self.progress.0.lock() = Some(sender);
        Ok(self.client.watch().watch(request).await?.into_inner())
    }

    /// Notes where to go on, and puts together what came in parts.
    fn taken(&mut self, mut response: WatchResponse) -> Option<WatchResponse> {
        if let Some(mut before) = self.part.take() {
            before.events.append(&mut response.events);
            response.events = before.events;
        }
        if response.fragment {
            self.part = Some(response);
            return None;
        }
        let last = response.events.last().and_then(|event| event.kv.as_ref()).map(|kv| kv.mod_revision);
        let header = response.header.as_ref().map_or(0, |header| header.revision);
        if let Some(last) = last {
            self.request.start_revision = last + 1;
        } else if response.created && self.request.start_revision == 0 && !response.canceled {
            self.request.start_revision = header + 1;
        }
        // What a response without events says of progress is not relied on: servers before 3.4.25 and 3.5.8 may be ahead
        // of the events that they have sent.
        Some(response)
    }

    async fn broken(&mut self, status: Status) -> Result<(), Status> {
        self.responses = None;
        *self.progress.0.lock() = None;
        self.part = None;
        match status.code() {
            // Unknown and Internal are what a connection that breaks in the middle looks like. A token that has run out is
            // got anew.
            Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled | Code::Unauthenticated => {
                tracing::debug!(%status, "a watch of etcd has broken");
                self.client.leave_member();
                tokio::time::sleep(PAUSE).await;
                Ok(())
            }
            _ => Err(status),
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        *self.progress.0.lock() = None;
    }
}
