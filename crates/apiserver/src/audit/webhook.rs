//! `--audit-webhook-config-file`: events go to another program, as `EventList`s of `audit.k8s.io/v1`.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::sink::Entry;
use crate::remote::Endpoint;

/// How long one delivery may take.
const PATIENCE: Duration = Duration::from_secs(30);

/// How events are gathered. Upstream's defaults are [`Batches::default`].
#[derive(Clone, Copy, Debug)]
pub struct Batches {
    /// `--audit-webhook-batch-max-size`.
    pub size: usize,
    /// `--audit-webhook-batch-max-wait`: the first of a batch waits no longer.
    pub wait: Duration,
}

impl Default for Batches {
    fn default() -> Self {
        Self { size: 400, wait: Duration::from_secs(30) }
    }
}

/// Delivers what comes until nobody sends any more. A batch that cannot be delivered is lost, after the tries that
/// [`Endpoint::deliver`] makes.
pub async fn deliver(endpoint: Endpoint, mut entries: mpsc::Receiver<Entry>, batches: Batches) {
    while let Some(first) = entries.recv().await {
        let batch = gather(first, &mut entries, batches).await;
        let answer = match list(&batch) {
            Some(events) => endpoint.deliver(events, PATIENCE).await,
            None => Ok(Bytes::new()),
        };
        if let Err(error) = &answer {
            tracing::warn!(events = batch.len(), "delivering audit events: {error}");
        }
        for entry in batch {
            entry.done(answer.is_ok());
        }
    }
}

/// Who waits for an event waits for no batch, but what is there already goes along: else each would wait for the
/// deliveries of all before it, one after the other.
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

/// `None` without events. They are not read again: one may be deeper than a reader goes, and its client has chosen that.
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
}
