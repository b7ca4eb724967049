//! Response bodies that are read as they arrive: logs and watches.

use apimachinery::status::Status;
use bytes::{Bytes, BytesMut};
use client::Body;
use http_body_util::BodyExt as _;
use tokio::time::Instant;
use tree::Value;

use super::{block_on, causes, decode};
use crate::object::ValueExt as _;
use crate::{Result, error, log};

pub struct ResponseStream {
    body: Body,
    buffer: BytesMut,
    /// When `--request-timeout` ends the stream.
    end: Option<Instant>,
}

/// What a wait for a watch event returns.
pub enum Received {
    /// `kind` is `ADDED`, `MODIFIED`, `DELETED` or `BOOKMARK`. An `ERROR` event is returned as an error.
    Event {
        kind: String,
        object: Value,
    },
    /// The server ended the watch.
    Closed,
    TimedOut,
}

impl ResponseStream {
    pub(super) fn new(body: Body, end: Option<Instant>) -> ResponseStream {
        ResponseStream { body, buffer: BytesMut::new(), end }
    }

    async fn receive(&mut self) -> Result<Option<Bytes>> {
        loop {
            let frame = match self.end {
                Some(end) => tokio::time::timeout_at(end, self.body.frame()).await.unwrap_or_else(|_| {
                    log::info(5, || {
                        "the response ends here: context deadline exceeded (Client.Timeout)".to_owned()
                    });
                    None
                }),
                None => self.body.frame().await,
            };
            let Some(frame) = frame else { return Ok(None) };
            if let Ok(data) = frame.map_err(|error| error!("{}", causes(&*error)))?.into_data() {
                return Ok(Some(data));
            }
        }
    }

    /// The next bytes; `None` at the end.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>> {
        if self.buffer.is_empty() { self.receive().await } else { Ok(Some(self.buffer.split().freeze())) }
    }

    /// The next line with its newline, which the last one may lack. Cancelling loses nothing.
    pub async fn line(&mut self) -> Result<Option<Bytes>> {
        let mut searched = 0;
        loop {
            if let Some(position) = memchr::memchr(b'\n', &self.buffer[searched..]) {
                return Ok(Some(self.buffer.split_to(searched + position + 1).freeze()));
            }
            searched = self.buffer.len();
            match self.receive().await? {
                Some(data) => self.buffer.extend_from_slice(&data),
                None => return Ok(Some(self.buffer.split().freeze()).filter(|rest| !rest.is_empty())),
            }
        }
    }

    /// Waits for the next event of a watch.
    pub fn next_event(&mut self, deadline: Option<std::time::Instant>) -> Result<Received> {
        let line = block_on(async {
            match deadline {
                Some(deadline) => tokio::time::timeout_at(deadline.into(), self.line()).await.ok(),
                None => Some(self.line().await),
            }
        });
        let Some(line) = line else { return Ok(Received::TimedOut) };
        let Some(line) = line? else { return Ok(Received::Closed) };
        let event = decode(&line)?;
        match event["type"].text() {
            "ERROR" => Err(tree::from_value::<Status>(&event["object"])
                .map_or_else(|error| error!("{error}"), Into::into)),
            kind => Ok(Received::Event { kind: kind.to_owned(), object: event["object"].clone() }),
        }
    }
}
