//! Following a resource: list, then watch, then the same again when the watch cannot go on. Where the server can, the
//! watch itself begins with what is there (KEP-3157), so that a list of thousands is never in memory as a whole.
//!
//! Objects pass as JSON. What they are read into is the business of whoever keeps them, so that there is one such loop in
//! the program and not one for each kind.

use std::sync::Arc;
use std::time::Duration;

use apimachinery::clock::Entropy;
use apimachinery::managed_fields::without_managed_fields;
use futures::future::BoxFuture;
use serde_json::value::RawValue;
use tokio::time::Instant;

use crate::watch::Frames;
use crate::{Backoff, Client, Error, Gvr, List, ListParams, Result, TransportError, WatchEvent};

/// The page size of a list from the store; a list with resourceVersion 0 is not paged, as in client-go.
const PAGE: u32 = 500;
/// A minute more than the longest watch that is asked for. What is open for longer has nobody at its other end, though a
/// proxy on the way may keep the connection alive.
const OVERDUE: Duration = Duration::from_secs(660);
/// A bookmark that comes sooner is no sign that watching works: a server that has stopped ends every watch at once with one,
/// and within its process it can be asked again and again.
const BRIEF: Duration = Duration::from_secs(1);
/// Lists that follow each other sooner come ever more seldom, as in client-go: they are what a server in trouble can least afford.
const CALM: Duration = Duration::from_secs(120);

/// What was done to an object that a watch tells of.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// It is there, new or changed.
    Put,
    /// It is gone; its last state.
    Remove,
}

/// Who keeps the objects. They come as JSON, without their managed fields.
pub(crate) trait Keeper: Send + Sync {
    /// A list begins; what came of one that was not completed is void.
    fn begin(&self);
    /// Something of the list that is on its way, or a change to that.
    fn listed(&self, change: Change, object: &str) -> Result<()>;
    /// The list is complete, and says what there is.
    fn complete(&self);
    /// A change since then. Answers the object's resourceVersion.
    fn changed(&self, change: Change, object: &str) -> Result<String>;
    /// All up to this version has been passed on. If it is that of a list of the newest state: when that was asked for.
    fn reached(&self, resource_version: &str, listed: Option<Instant>);
    /// A watch has ended, or could not be opened.
    fn interrupted(&self);
}

/// What is followed, and how it is asked for.
pub(crate) struct Reflector {
    pub(crate) client: Client,
    pub(crate) gvr: Gvr,
    pub(crate) namespace: String,
    /// Only the selectors are set.
    pub(crate) params: ListParams,
    pub(crate) accept_list: &'static str,
    pub(crate) accept_watch: &'static str,
    pub(crate) entropy: Arc<dyn Entropy>,
}

impl Reflector {
    /// Goes on for ever; drop it to end it.
    #[inline(never)]
    pub(crate) fn follow<'a>(&'a self, keeper: &'a dyn Keeper) -> BoxFuture<'a, ()> {
        Box::pin(self.list_and_watch(keeper))
    }

    async fn list_and_watch(&self, keeper: &dyn Keeper) {
        let mut backoff = Backoff::reflector();
        // "0" lets the server answer from what it has at hand. After an error the newest state is asked for,
        // since a state as old as the one that was just found too old would not help.
        let mut from = "0";
        let mut streams = true;
        loop {
            let asked = Instant::now();
            match in_time(self.begin(keeper, from, &mut streams)).await {
                Ok((resource_version, watch)) => {
                    keeper.reached(&resource_version, from.is_empty().then_some(asked));
                    self.watch(keeper, resource_version, watch).await;
                    if asked.elapsed() >= CALM {
                        backoff.reset();
                    }
                    from = "";
                }
                Err(error) => {
                    if error.is_gone() {
                        from = "";
                    }
                    tracing::warn!(resource = %self.gvr.resource, error = %error.chain(), "list failed");
                }
            }
            tokio::time::sleep(backoff.next(self.entropy.as_ref())).await;
        }
    }

    /// Gets everything there is, by a watch or else by a list.
    async fn begin(
        &self,
        keeper: &dyn Keeper,
        from: &str,
        streams: &mut bool,
    ) -> Result<(String, Option<Frames>)> {
        if *streams {
            keeper.begin();
            match self.stream(keeper, from).await {
                // Servers that do not know the parameters, or have the feature off, refuse them.
                Err(Error::Status(status)) if matches!(status.code, 400 | 422) => *streams = false,
                // Others count on a list after any fault: upstream's says 500 if its etcd is too old for this.
                Err(Error::Status(status)) if !matches!(status.code, 410 | 429) => {}
                begun => return begun,
            }
        }
        keeper.begin();
        Ok((self.list(keeper, from).await?, None))
    }

    /// Opens a watch that begins with everything there is. Answers the resourceVersion once that has come, and the watch,
    /// which goes on from there.
    async fn stream(&self, keeper: &dyn Keeper, from: &str) -> Result<(String, Option<Frames>)> {
        let params = ListParams {
            resource_version: from.into(),
            resource_version_match: "NotOlderThan".into(),
            send_initial_events: true,
            timeout_seconds: self.watch_seconds(),
            ..self.params.clone()
        };
        let mut watch = self.open(&params).await?;
        while let Some(line) = watch.next().await {
            // Something may change while the rest is still on its way.
            match WatchEvent::read(&line?)? {
                WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                    keeper.listed(Change::Put, &without_managed_fields(object))?;
                }
                WatchEvent::Deleted(object) => {
                    keeper.listed(Change::Remove, &without_managed_fields(object))?;
                }
                WatchEvent::Bookmark { resource_version, initial_end: true } => {
                    keeper.complete();
                    return Ok((resource_version, Some(watch)));
                }
                WatchEvent::Bookmark { .. } => {}
            }
        }
        Err(TransportError::exchange("the watch ended before everything had come").into())
    }

    /// Reads everything page by page, and answers the list's resourceVersion.
    async fn list(&self, keeper: &dyn Keeper, from: &str) -> Result<String> {
        let mut params = self.params.clone();
        params.resource_version = from.into();
        if from.is_empty() {
            params.limit = PAGE;
        }
        loop {
            let page = self.client.list_as(&self.gvr, &self.namespace, &params, self.accept_list);
            let page: List<Box<RawValue>> = page.await?;
            for item in page.items {
                keeper.listed(Change::Put, &without_managed_fields(item.get()))?;
            }
            match page.metadata.continue_.filter(|token| !token.is_empty()) {
                Some(token) => {
                    params.continue_token = token;
                    params.resource_version.clear();
                }
                None => {
                    keeper.complete();
                    return Ok(page.metadata.resource_version.unwrap_or_default());
                }
            }
        }
    }

    async fn open(&self, params: &ListParams) -> Result<Frames> {
        self.client.watch_frames(&self.gvr, &self.namespace, params, self.accept_watch).await
    }

    /// Watches on from a resourceVersion, again and again, until a new list is needed.
    async fn watch(&self, keeper: &dyn Keeper, mut resource_version: String, mut begun: Option<Frames>) {
        let mut backoff = Backoff::reflector();
        loop {
            let opened = match begun.take() {
                Some(watch) => Ok(watch),
                None => {
                    let mut params = self.params.clone();
                    params.resource_version = resource_version.clone();
                    params.timeout_seconds = self.watch_seconds();
                    self.open(&params).await
                }
            };
            let (mut progressed, since) = (false, Instant::now());
            let read = async {
                let mut frames = opened?;
                while let Some(line) = frames.next().await {
                    let line = line?;
                    let event = WatchEvent::read(&line)?;
                    let is_bookmark = matches!(event, WatchEvent::Bookmark { .. });
                    let at = apply(keeper, event)?;
                    progressed |= !is_bookmark || since.elapsed() >= BRIEF;
                    if !at.is_empty() {
                        keeper.reached(&at, None);
                        resource_version = at;
                    }
                }
                Ok::<(), Error>(())
            };
            let failed = in_time(read).await.err();
            keeper.interrupted();
            if progressed {
                backoff.reset();
            }
            match failed {
                // The server ended it, as it does every few minutes.
                None if progressed => continue,
                None => {}
                Some(Error::Transport(error)) => {
                    tracing::debug!(resource = %self.gvr.resource, %error, "watch broke; resuming");
                }
                // A list would be more work for a server that has too much.
                Some(error) if error.code() == 429 => {}
                Some(error) => {
                    if error.is_gone() {
                        tracing::debug!(resource = %self.gvr.resource, "watch is too old; listing again");
                    } else {
                        tracing::warn!(resource = %self.gvr.resource, error = %error.chain(), "watch failed");
                    }
                    return;
                }
            }
            tokio::time::sleep(backoff.next(self.entropy.as_ref())).await;
        }
    }

    /// Five to ten minutes, spread so that the watches of a process do not all end at once.
    fn watch_seconds(&self) -> u32 {
        let base = Duration::from_secs(300);
        crate::backoff::jitter(base, 1.0, self.entropy.as_ref()).as_secs() as u32
    }
}

async fn in_time<T>(reading: impl Future<Output = Result<T>>) -> Result<T> {
    let read = tokio::time::timeout(OVERDUE, reading).await;
    read.map_err(|_| TransportError::exchange("the answer did not end in its time"))?
}

/// Passes an event on, and answers the resourceVersion to resume from.
fn apply(keeper: &dyn Keeper, event: WatchEvent<&str>) -> Result<String> {
    match event {
        WatchEvent::Added(object) | WatchEvent::Modified(object) => {
            keeper.changed(Change::Put, &without_managed_fields(object))
        }
        WatchEvent::Deleted(object) => keeper.changed(Change::Remove, &without_managed_fields(object)),
        WatchEvent::Bookmark { resource_version, .. } => Ok(resource_version),
    }
}
