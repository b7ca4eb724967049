//! Decodes watch responses: one JSON event per line, in order.

use std::marker::PhantomData;

use api::meta::v1::ObjectMeta;
use apimachinery::status::Status;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{Body, Error, Object, Result, TransportError};

/// One watch event.
#[derive(Debug)]
pub enum WatchEvent<O> {
    /// An object was created, or now matches the selectors.
    Added(O),
    /// It changed.
    Modified(O),
    /// It was deleted, or no longer matches. This is its last state.
    Deleted(O),
    /// All events up to this resourceVersion have been sent. `initial_end` marks the end of the initial
    /// events of a streaming list.
    Bookmark {
        /// Where to resume.
        resource_version: String,
        /// Whether the annotation `k8s.io/initial-events-end` is set.
        initial_end: bool,
    },
}

/// A stream of watch events.
pub struct WatchStream<O> {
    frames: Frames,
    kind: PhantomData<fn() -> O>,
}

impl<O: Object> WatchStream<O> {
    pub(crate) fn new(frames: Frames) -> WatchStream<O> {
        WatchStream { frames, kind: PhantomData }
    }

    /// The next event; `None` when the server has ended the watch. An ERROR event becomes [`Error::Status`].
    /// Cancel-safe.
    pub async fn next(&mut self) -> Option<Result<WatchEvent<O>>> {
        let line = self.frames.next().await?;
        Some(line.and_then(|line| typed(WatchEvent::read(&line)?)))
    }
}

fn typed<O: Object>(event: WatchEvent<&str>) -> Result<WatchEvent<O>> {
    let read = |object| O::read(object).map_err(Error::decode);
    Ok(match event {
        WatchEvent::Added(object) => WatchEvent::Added(read(object)?),
        WatchEvent::Modified(object) => WatchEvent::Modified(read(object)?),
        WatchEvent::Deleted(object) => WatchEvent::Deleted(read(object)?),
        WatchEvent::Bookmark { resource_version, initial_end } => {
            WatchEvent::Bookmark { resource_version, initial_end }
        }
    })
}

/// The undecoded events of a watch, one per line.
pub(crate) struct Frames {
    body: Body,
    lines: Lines,
    ended: bool,
}

impl Frames {
    pub(crate) fn new(body: Body) -> Frames {
        Frames { body, lines: Lines::default(), ended: false }
    }

    /// The next line, for [`WatchEvent::read`]; `None` when the server has ended the watch. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<Result<Bytes>> {
        loop {
            if let Some(line) = self.lines.take() {
                return Some(Ok(line));
            }
            if self.ended {
                return None;
            }
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.lines.push(&data);
                    }
                }
                Some(Err(error)) => {
                    self.ended = true;
                    return Some(Err(TransportError::body(error).into()));
                }
                None => {
                    self.ended = true;
                    self.lines.finish();
                }
            }
        }
    }
}

/// Splits bytes into lines, skipping blank ones.
#[derive(Default)]
struct Lines {
    buffer: BytesMut,
    /// The length of the buffer's prefix that has no newline, so that a long line is not searched repeatedly.
    searched: usize,
}

impl Lines {
    fn push(&mut self, data: &[u8]) {
        self.buffer.extend_from_slice(data);
    }

    fn finish(&mut self) {
        if !self.buffer.is_empty() {
            self.buffer.extend_from_slice(b"\n");
        }
    }

    fn take(&mut self) -> Option<Bytes> {
        loop {
            let Some(at) = memchr::memchr(b'\n', &self.buffer[self.searched..]) else {
                self.searched = self.buffer.len();
                return None;
            };
            let line = self.buffer.split_to(self.searched + at + 1).freeze();
            self.searched = 0;
            if !line.trim_ascii().is_empty() {
                return Some(line);
            }
        }
    }
}

impl<'a> WatchEvent<&'a str> {
    /// Parses an event, leaving its object as JSON. An ERROR event becomes [`Error::Status`].
    pub(crate) fn read(line: &'a [u8]) -> Result<WatchEvent<&'a str>> {
        #[derive(Deserialize)]
        struct Frame<'a> {
            #[serde(rename = "type")]
            kind: &'a str,
            #[serde(borrow)]
            object: &'a RawValue,
        }
        #[derive(Deserialize)]
        struct BookmarkObject {
            metadata: ObjectMeta,
        }
        let text = str::from_utf8(line).map_err(Error::decode)?;
        let (kind, object) = match usual(text) {
            Some(parts) => parts,
            None => {
                let frame: Frame<'a> = serde_json::from_str(text).map_err(Error::decode)?;
                (frame.kind, frame.object.get())
            }
        };
        match kind {
            "ADDED" => Ok(WatchEvent::Added(object)),
            "MODIFIED" => Ok(WatchEvent::Modified(object)),
            "DELETED" => Ok(WatchEvent::Deleted(object)),
            "BOOKMARK" => {
                let marked: BookmarkObject = serde_json::from_str(object).map_err(Error::decode)?;
                let annotations = marked.metadata.annotations.unwrap_or_default();
                Ok(WatchEvent::Bookmark {
                    resource_version: marked.metadata.resource_version.unwrap_or_default(),
                    initial_end: annotations.get("k8s.io/initial-events-end").is_some_and(|v| v == "true"),
                })
            }
            "ERROR" => {
                let status: Status = serde_json::from_str(object).map_err(Error::decode)?;
                Err(Error::Status(Box::new(status)))
            }
            other => Err(Error::decode(format!("unknown watch event type {other:?}"))),
        }
    }
}

/// Fast path: splits an event in the API servers' usual layout into type and object, without parsing the
/// object.
fn usual(frame: &str) -> Option<(&str, &str)> {
    let rest = frame.trim_ascii_end().strip_prefix("{\"type\":\"")?;
    let (kind, rest) = rest.split_once('"')?;
    Some((kind, rest.strip_prefix(",\"object\":")?.strip_suffix('}')?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_cut_wherever_the_bytes_break() {
        let text = b"{\"a\":1}\n\n{\"b\":2}\n{\"c\":3}";
        for size in 1..text.len() {
            let mut lines = Lines::default();
            let mut seen = Vec::new();
            for part in text.chunks(size) {
                lines.push(part);
                while let Some(line) = lines.take() {
                    seen.push(String::from_utf8(line.to_vec()).unwrap());
                }
            }
            lines.finish();
            while let Some(line) = lines.take() {
                seen.push(String::from_utf8(line.to_vec()).unwrap());
            }
            assert_eq!(seen, ["{\"a\":1}\n", "{\"b\":2}\n", "{\"c\":3}\n"]);
        }
    }

    #[test]
    fn frames() {
        use api::core::v1::Pod;
        let read = |line: &'static str| WatchEvent::read(line.as_bytes()).and_then(typed::<Pod>);
        let pod = read(r#"{"type":"ADDED","object":{"kind":"Pod","metadata":{"name":"a"}}}"#);
        assert!(matches!(pod, Ok(WatchEvent::Added(p)) if p.metadata.name.as_deref() == Some("a")));
        let odd = read("{ \"object\": {\"metadata\": {\"name\": \"b\"}}, \"type\": \"DELETED\" }\n");
        assert!(matches!(odd, Ok(WatchEvent::Deleted(p)) if p.metadata.name.as_deref() == Some("b")));
        let mark = read(r#"{"type":"BOOKMARK","object":{"kind":"Pod","metadata":{"resourceVersion":"7"}}}"#);
        assert!(matches!(mark, Ok(WatchEvent::Bookmark { resource_version, .. }) if resource_version == "7"));
        let gone = read(r#"{"type":"ERROR","object":{"kind":"Status","code":410,"reason":"Expired"}}"#);
        assert!(gone.is_err_and(|e| e.is_gone()));
    }
}
