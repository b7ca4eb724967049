//! The audit webhook backend (`--audit-webhook-config-file`), which posts `EventList`s of `audit.k8s.io/v1`.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::{
    sync::{Semaphore, mpsc},
    time::{Instant, timeout_at},
};

use super::sink::{BACKEND_TIMEOUT, Entry};
use crate::remote::{Endpoint, Error};

/// Maximum concurrent deliveries. Each holds its events, so this bounds memory when the webhook hangs.
const MAX_CONCURRENT_DELIVERIES: usize = 16;

/// Batching settings. Upstream's defaults are [`Batches::default`].
#[derive(Clone, Copy, Debug)]
pub struct Batches {
    /// `--audit-webhook-batch-max-size`.
    pub size: usize,
    /// `--audit-webhook-batch-max-wait`: the longest that the first event of a batch waits.
    pub wait: Duration,
}

impl Default for Batches {
    fn default() -> Self {
        Self { size: 400, wait: Duration::from_secs(30) }
    }
}

/// Delivers events until the channel closes. Batches are sent concurrently, so their order is not guaranteed.
/// A batch is dropped if it still fails after the retries of [`Endpoint::deliver`].
pub async fn deliver(endpoint: Endpoint, entries: mpsc::Receiver<Entry>, batches: Batches) {
    let endpoint = Arc::new(endpoint);
    let post = move |text: Bytes| {
        let endpoint = endpoint.clone();
        async move { endpoint.deliver(text, BACKEND_TIMEOUT).await }
    };
    deliver_by(post, entries, batches).await;
}

async fn deliver_by<F>(post: impl Fn(Bytes) -> F, mut entries: mpsc::Receiver<Entry>, batches: Batches)
where
    F: Future<Output = Result<Bytes, Error>> + Send + 'static,
{
    let places = Arc::new(Semaphore::new(MAX_CONCURRENT_DELIVERIES));
    while let Some(first) = entries.recv().await {
        // Acquire a slot before batching, so that events that arrive meanwhile join the batch.
        let Ok(place) = places.clone().acquire_owned().await else { return };
        let batch = gather(first, &mut entries, batches).await;
        let (flushes, events): (Vec<Entry>, Vec<Entry>) =
            batch.into_iter().partition(|entry| entry.event.is_empty());
        if let Some(text) = list(&events) {
            let response = post(text);
            tasks::spawn(async move {
                settle(events, response).await;
                drop(place);
            });
        } else {
            drop(place);
        }
        for flush in flushes {
            // Acquiring all slots waits for all deliveries.
            drop(places.acquire_many(MAX_CONCURRENT_DELIVERIES as u32).await);
            flush.done(true);
        }
    }
}

/// Reports the delivery result to each entry.
async fn settle(mut events: Vec<Entry>, result: impl Future<Output = Result<Bytes, Error>>) {
    // The list has a copy.
    for entry in &mut events {
        entry.event = Bytes::new();
    }
    let result = result.await;
    if let Err(error) = &result {
        tracing::warn!(events = events.len(), "failed to deliver audit events: {error}");
    }
    for entry in events {
        entry.done(result.is_ok());
    }
}

/// Collects a batch. An event that a request waits for is sent at once, together with those already queued.
/// Otherwise each would wait for all earlier deliveries in turn.
async fn gather(first: Entry, entries: &mut mpsc::Receiver<Entry>, batches: Batches) -> Vec<Entry> {
    let until = Instant::now() + batches.wait;
    let mut is_awaited = first.kept.is_some();
    let mut batch = vec![first];
    while batch.len() < batches.size {
        let next = match is_awaited {
            true => entries.try_recv().ok(),
            false => timeout_at(until, entries.recv()).await.ok().flatten(),
        };
        let Some(next) = next else { break };
        is_awaited |= next.kept.is_some();
        batch.push(next);
    }
    batch
}

/// Builds an `EventList`; `None` without events. Events are not parsed again, because a client can make one
/// exceed the parser's depth limit.
fn list(batch: &[Entry]) -> Option<Bytes> {
    let mut events = batch.iter().map(|entry| &entry.event).filter(|event| !event.is_empty());
    let mut text = br#"{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{},"items":["#.to_vec();
    text.extend_from_slice(events.next()?);
    for event in events {
        text.push(b',');
        text.extend_from_slice(event);
    }
    text.extend_from_slice(b"]}");
    Some(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::{Mode, Sink};

    fn entry(event: &str) -> Entry {
        Entry::new(event.to_owned().into())
    }

    #[test]
    fn no_event_is_too_deep_for_a_list() {
        let deep = "[".repeat(150) + &"]".repeat(150);
        let text = list(&[entry(""), entry("{}"), entry(&deep), entry("")]).unwrap();
        let (read, _) = apimachinery::codec::json::parse(&text).unwrap();
        assert_eq!(read["kind"], "EventList");
        assert_eq!(read["items"].as_array().unwrap().len(), 2);
        assert!(list(&[entry("")]).is_none());
    }

    #[tokio::test]
    async fn those_who_wait_share_a_delivery() {
        let awaited = || {
            let mut one = entry("{}");
            one.kept = Some(tokio::sync::oneshot::channel().0);
            one
        };
        let (queue, mut entries) = mpsc::channel(4);
        for _ in 0..4 {
            assert!(queue.try_send(awaited()).is_ok());
        }
        let batches = Batches { size: 4, ..Batches::default() };
        for expect in [4, 2] {
            assert_eq!(gather(awaited(), &mut entries, batches).await.len(), expect);
        }
    }

    /// A webhook that gets one event at a time and never responds to `"hang"`, and the lists that it
    /// received.
    fn webhook(mode: Mode) -> (Sink, mpsc::UnboundedReceiver<Bytes>) {
        let (sink, entries) = Sink::new("webhook", mode, 100);
        let (note, got) = mpsc::unbounded_channel::<Bytes>();
        let post = move |text: Bytes| {
            let hangs = text.ends_with(b"\"hang\"]}");
            let _ = note.send(text);
            async move {
                if hangs {
                    tokio::time::sleep(BACKEND_TIMEOUT).await;
                    return Err(Error::Transport("late".into()));
                }
                Ok(Bytes::new())
            }
        };
        tokio::spawn(deliver_by(post, entries, Batches { size: 1, ..Batches::default() }));
        (sink, got)
    }

    fn hang() -> Bytes {
        Bytes::from_static(b"\"hang\"")
    }

    fn lost(sink: &Sink) -> u64 {
        sink.lost.load(std::sync::atomic::Ordering::Relaxed)
    }

    #[tokio::test(start_paused = true)]
    async fn a_delivery_that_hangs_holds_up_only_a_flush() {
        let (sink, _got) = webhook(Mode::BlockingStrict);
        sink.send(hang(), None);
        for _ in 0..2 * MAX_CONCURRENT_DELIVERIES {
            assert!(sink.keep(Bytes::from_static(b"{}")).await);
        }
        assert_eq!(lost(&sink), 0);
        sink.flush().await;
        assert_eq!(lost(&sink), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn deliveries_under_way_have_a_limit() {
        let (sink, got) = webhook(Mode::Batch);
        (0..2 * MAX_CONCURRENT_DELIVERIES).for_each(|_| sink.send(hang(), None));
        tokio::time::sleep(BACKEND_TIMEOUT / 2).await;
        assert_eq!(got.len(), MAX_CONCURRENT_DELIVERIES);
        sink.flush().await;
        assert_eq!(
            (got.len(), lost(&sink)),
            (2 * MAX_CONCURRENT_DELIVERIES, 2 * MAX_CONCURRENT_DELIVERIES as u64)
        );
    }
}
