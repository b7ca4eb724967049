//! A watch on a key range that resumes after broken connections.

use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use tokio::sync::mpsc;
use tonic::{Code, Request, Status, Streaming};

use super::Client;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use crate::sync::Mutex;

/// The delay before a broken stream is reopened.
const PAUSE: Duration = Duration::from_millis(100);

/// One watch. When its stream breaks, it resumes where it was, possibly on another member. No event is missed
/// or delivered twice.
pub struct Watcher {
    client: Client,
    request: WatchCreateRequest,
    responses: Option<Streaming<WatchResponse>>,
    progress: Progress,
    /// The events received so far of a fragmented response.
    part: Option<WatchResponse>,
}

/// A handle for requesting progress notifications on a [`Watcher`]'s stream.
#[derive(Clone, Default)]
pub struct Progress(Arc<Mutex<Option<mpsc::UnboundedSender<WatchRequest>>>>);

impl Progress {
    /// Requests a response without events, which has the revision through which all events have been sent.
    pub fn request(&self) {
        if let Some(requests) = &*self.0.lock() {
            let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
            // A request on a broken stream is lost. That is harmless: the next stream is up to date when it
            // starts.
            let _ = requests.send(WatchRequest { request_union: Some(progress) });
        }
    }
}

impl Client {
    /// Starts a watch. A member that loses its leader ends the stream, and the watch moves to another.
    pub fn watch_keys(&self, request: WatchCreateRequest) -> Watcher {
        Watcher { client: self.clone(), request, responses: None, progress: Progress::default(), part: None }
    }
}

impl Watcher {
    /// The server's next response. The first has `created` set, and one with `canceled` is the last.
    ///
    /// # Errors
    /// Errors that a retry cannot fix, such as a denied permission or an invalid request.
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
                // A running watch does not use its token, so the token has often expired when the watch is
                // recreated.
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

    /// Records where to resume, and reassembles fragments.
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
        // Progress notifications are not used to resume: on servers before 3.4.25 and 3.5.8 they can be ahead
        // of the events sent.
        Some(response)
    }

    async fn broken(&mut self, status: Status) -> Result<(), Status> {
        self.responses = None;
        *self.progress.0.lock() = None;
        self.part = None;
        match status.code() {
            // A connection that breaks mid-stream shows as Unknown or Internal. An expired token is fetched
            // again.
            Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled | Code::Unauthenticated => {
                tracing::debug!(%status, "etcd watch stream broke");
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
