//! A watch in protobuf that resumes as client-go's reflector does. It keeps no objects.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use bytes::{Buf, Bytes};
use h2::RecvStream;
use http::StatusCode;
use prost::Message;
use serde::Deserialize;

use super::calls::{BACKOFF, Client, Failure, Header, Metadata, Request, decode, next_chunk};

/// Each watch asks for a timeout between this and twice this.
const MIN_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Message)]
struct WireEvent {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(message, optional, tag = "2")]
    object: Option<RawExtension>,
}

#[derive(Message)]
struct RawExtension {
    #[prost(bytes = "bytes", tag = "1")]
    raw: Bytes,
}

#[derive(Deserialize)]
struct Bookmark {
    metadata: BookmarkMetadata,
}

#[derive(Deserialize)]
struct BookmarkMetadata {
    annotations: Option<BTreeMap<String, String>>,
}

pub enum Event {
    /// An object was added or modified. It has its whole encoding too.
    Put(Metadata, Bytes),
    Deleted(Metadata, Bytes),
    /// All objects follow, up to [`Event::Listed`].
    Listing,
    Listed,
}

pub struct Watch {
    client: Client,
    /// Up to the query's `?` or a `&`.
    path: String,
    timeout: Duration,
    /// Where to resume, or `None` until a list is complete.
    resource_version: Option<String>,
    /// After a list has expired, a cache may be as old.
    needs_consistent_list: bool,
    stream: Option<(RecvStream, Instant)>,
    unread: Bytes,
    /// Whether the statistics count it as open.
    is_open: bool,
}

impl Watch {
    /// `offset`, from 0 to 1, spreads the timeouts.
    pub fn new(client: Client, path: String, offset: f64) -> Watch {
        client.context().statistics.add_closed_watch();
        Watch {
            client,
            path,
            timeout: MIN_TIMEOUT.mul_f64(1.0 + offset),
            resource_version: None,
            needs_consistent_list: false,
            stream: None,
            unread: Bytes::new(),
            is_open: false,
        }
    }

    pub async fn next(&mut self) -> Event {
        loop {
            if self.stream.is_none() {
                // Boxed, since every node would pay for its size all the time.
                Box::pin(self.open()).await;
                match self.resource_version {
                    Some(_) => self.set_open(true),
                    None => return Event::Listing,
                }
            }
            let result = match self.next_frame().await {
                Some(frame) => self.read(frame),
                None => {
                    self.close().await;
                    continue;
                }
            };
            match result {
                Ok(Some(event)) => return event,
                Ok(None) => {}
                Err(error) => {
                    let statistics = &self.client.context().statistics;
                    statistics.record_failure(|| format!("watching {}: {error:#}", self.path));
                    self.expire();
                    self.close().await;
                }
            }
        }
    }

    async fn open(&mut self) {
        let mut backoff = BACKOFF;
        loop {
            const LIST: &str = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan";
            let start = match &self.resource_version {
                Some(version) => format!("resourceVersion={version}"),
                None if self.needs_consistent_list => LIST.to_owned(),
                None => format!("resourceVersion=0&{LIST}"),
            };
            let (path, seconds) = (&self.path, self.timeout.as_secs());
            let request = Request::get(format!(
                "{path}watch=true&allowWatchBookmarks=true&timeoutSeconds={seconds}&{start}"
            ));
            let requested = Instant::now();
            match self.client.open(&request).await {
                Ok(stream) => return self.stream = Some((stream, requested)),
                Err(failure) => {
                    if let Failure { status: Some(StatusCode::GONE), .. } = failure {
                        self.expire();
                    }
                    self.client.back_off(&request, failure, &mut backoff).await;
                }
            }
        }
    }

    fn expire(&mut self) {
        (self.resource_version, self.needs_consistent_list) = (None, true);
    }

    /// A watch that has reached its timeout is opened again at once, and counts as open meanwhile.
    async fn close(&mut self) {
        self.unread = Bytes::new();
        let has_timed_out = self.stream.take().is_some_and(|(_, since)| since.elapsed() >= MIN_TIMEOUT);
        let is_early = !has_timed_out || self.resource_version.is_none();
        if is_early {
            self.set_open(false);
            self.client.context().statistics.record_cut_watch();
            tokio::time::sleep(client::Backoff::reflector().delay(0)).await;
        }
    }

    fn set_open(&mut self, is_open: bool) {
        let statistics = &self.client.context().statistics;
        match (std::mem::replace(&mut self.is_open, is_open), is_open) {
            (false, true) => statistics.remove_closed_watch(),
            (true, false) => statistics.add_closed_watch(),
            _ => {}
        }
    }

    /// `None` when the stream has ended or broken.
    async fn next_frame(&mut self) -> Option<Bytes> {
        loop {
            if let Some(frame) = split_frame(&mut self.unread) {
                return Some(frame);
            }
            let chunk = next_chunk(&mut self.stream.as_mut()?.0).await.ok()??;
            self.unread =
                if self.unread.is_empty() { chunk } else { [&self.unread[..], &chunk].concat().into() };
        }
    }

    fn read(&mut self, frame: Bytes) -> Result<Option<Event>> {
        let WireEvent { kind, object } = WireEvent::decode(frame)?;
        let object = object.unwrap_or_default().raw;
        if kind == "ERROR" {
            return Err(anyhow!("{}", decode::<tree::Value>(&object)?["message"]));
        }
        let Header { metadata } = decode(&object)?;
        let is_list_end = kind == "BOOKMARK" && self.resource_version.is_none() && {
            let annotations = decode::<Bookmark>(&object)?.metadata.annotations;
            annotations.is_some_and(|all| all.contains_key("k8s.io/initial-events-end"))
        };
        if is_list_end || self.resource_version.is_some() {
            self.resource_version = Some(metadata.resource_version.clone());
            self.set_open(true);
        }
        Ok(match kind.as_str() {
            "BOOKMARK" => is_list_end.then_some(Event::Listed),
            "DELETED" => Some(Event::Deleted(metadata, object)),
            _ => Some(Event::Put(metadata, object)),
        })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // Nothing is to wait for it.
        self.set_open(true);
    }
}

/// Takes the first frame, if it is complete. A frame follows its length, which has four bytes.
fn split_frame(unread: &mut Bytes) -> Option<Bytes> {
    let length = u32::from_be_bytes(*unread.first_chunk()?) as usize;
    if unread.len() - 4 < length {
        return None;
    }
    unread.advance(4);
    let frame = unread.split_to(length);
    if unread.is_empty() {
        // It would keep the connection's buffer allocated.
        *unread = Bytes::new();
    }
    Some(frame)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]
        #[test]
        fn frames_are_found_wherever_the_bytes_break(frames: Vec<Vec<u8>>, size in 1..200_usize) {
            let framed = |frame: &Vec<u8>| [&(frame.len() as u32).to_be_bytes(), &frame[..]].concat();
            let (mut unread, mut found) = (Bytes::new(), Vec::new());
            for chunk in frames.iter().flat_map(framed).collect::<Vec<u8>>().chunks(size) {
                unread = [&unread[..], chunk].concat().into();
                found.extend(std::iter::from_fn(|| split_frame(&mut unread)));
            }
            prop_assert_eq!(found, frames);
        }
    }
}
