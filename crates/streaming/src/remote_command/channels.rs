//! The client's WebSocket messages: one byte for the channel number, then the payload.

use bytes::Bytes;
use serde::Deserialize;

use crate::websocket::Message;

/// Followed by a channel number, this closes that channel. New in v5.
const CLOSE: u8 = 255;
/// The maximum length of a resize message, and of a buffered incomplete terminal size.
const MAX_RESIZE_BYTES: usize = 4096;

/// In the order of their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    Stdin,
    Stdout,
    Stderr,
    Error,
    Resize,
}

impl Channel {
    fn from_number(number: u8) -> Option<Self> {
        [Self::Stdin, Self::Stdout, Self::Stderr, Self::Error, Self::Resize].get(usize::from(number)).copied()
    }

    pub fn message(self, bytes: &[u8]) -> Message {
        let mut out = Vec::with_capacity(bytes.len() + 1);
        out.push(self as u8);
        out.extend_from_slice(bytes);
        Message::Binary(out.into())
    }

    pub fn close_message(self) -> Message {
        Message::binary(vec![CLOSE, self as u8])
    }
}

/// A parsed client message.
#[derive(Debug, PartialEq, Eq)]
pub enum ClientMessage {
    Data(Channel, Bytes),
    Close(Channel),
    /// An empty message or an unknown channel, which upstream ignores.
    Nothing,
    /// A malformed message, which ends the connection.
    Broken,
}

pub fn parse(message: Bytes) -> ClientMessage {
    match *message {
        [] => ClientMessage::Nothing,
        [CLOSE, number] => Channel::from_number(number).map_or(ClientMessage::Broken, ClientMessage::Close),
        [CLOSE, ..] => ClientMessage::Broken,
        [number, ..] => {
            let data = |channel| ClientMessage::Data(channel, message.slice(1..));
            Channel::from_number(number).map_or(ClientMessage::Nothing, data)
        }
    }
}

#[derive(Deserialize)]
struct Size {
    #[serde(default, alias = "width", rename = "Width")]
    width: u16,
    #[serde(default, alias = "height", rename = "Height")]
    height: u16,
}

/// A terminal size in Go's JSON encoding.
pub fn encode_size(width: u16, height: u16) -> String {
    format!("{{\"Width\":{width},\"Height\":{height}}}\n")
}

/// Decodes terminal sizes: a stream of JSON objects, regardless of message boundaries.
#[derive(Default)]
pub struct Sizes {
    rest: Vec<u8>,
    /// After a decoding error all further input is ignored, as in upstream's decoder.
    broken: bool,
}

impl Sizes {
    /// Adds input, and returns the completed sizes in Go's JSON encoding.
    pub fn take(&mut self, bytes: &[u8]) -> Vec<String> {
        let mut out = Vec::new();
        // `{}` is a valid size, and expands to many times its two bytes.
        self.broken |= bytes.len() > MAX_RESIZE_BYTES;
        if self.broken {
            return out;
        }
        self.rest.extend_from_slice(bytes);
        let mut sizes = serde_json::Deserializer::from_slice(&self.rest).into_iter::<Size>();
        let mut read = 0;
        loop {
            match sizes.next() {
                Some(Ok(size)) => {
                    out.push(encode_size(size.width, size.height));
                    read = sizes.byte_offset();
                }
                Some(Err(error)) if error.is_eof() => break,
                Some(Err(_)) => {
                    self.broken = true;
                    break;
                }
                None => break,
            }
        }
        self.rest.drain(..read);
        self.broken |= self.rest.len() > MAX_RESIZE_BYTES;
        if self.broken {
            self.rest = Vec::new();
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages() {
        for (message, expect) in [
            (&[][..], ClientMessage::Nothing),
            (&[0], ClientMessage::Data(Channel::Stdin, Bytes::new())),
            (b"\0hi", ClientMessage::Data(Channel::Stdin, Bytes::from_static(b"hi"))),
            (b"\x04{}", ClientMessage::Data(Channel::Resize, Bytes::from_static(b"{}"))),
            (b"\x05x", ClientMessage::Nothing),
            (b"\xfex", ClientMessage::Nothing),
            (&[255, 0], ClientMessage::Close(Channel::Stdin)),
            (&[255, 4], ClientMessage::Close(Channel::Resize)),
            (&[255, 5], ClientMessage::Broken),
            (&[255], ClientMessage::Broken),
            (&[255, 0, 0], ClientMessage::Broken),
        ] {
            assert_eq!(parse(Bytes::from_static(message)), expect, "{message:?}");
        }
        assert_eq!(Channel::Stderr.message(b"x"), Message::Binary(Bytes::from_static(b"\x02x")));
    }

    #[test]
    fn sizes() {
        let table: [(&[&str], &[&str]); 7] = [
            (&[r#"{"Width":80,"Height":24}"#], &["{\"Width\":80,\"Height\":24}\n"]),
            (&[r#"{"width":80,"#, r#""height":24}"#], &["{\"Width\":80,\"Height\":24}\n"]),
            (
                &["{\"Width\":1}\n{\"Height\":2}\n", "{}"],
                &[
                    "{\"Width\":1,\"Height\":0}\n",
                    "{\"Width\":0,\"Height\":2}\n",
                    "{\"Width\":0,\"Height\":0}\n",
                ],
            ),
            (&["x", "{}"], &[]),
            (&[r#"{"Width":-1}"#, "{}"], &[]),
            (&[r#"{"Width":70000}"#], &[]),
            (&[""], &[]),
        ];
        for (messages, expect) in table {
            let mut sizes = Sizes::default();
            let got: Vec<String> = messages.iter().flat_map(|m| sizes.take(m.as_bytes())).collect();
            assert_eq!(got, expect, "{messages:?}");
        }
        let mut sizes = Sizes::default();
        for _ in 0..3 {
            assert!(
                sizes.take(&vec![b' '; MAX_RESIZE_BYTES]).is_empty() && sizes.rest.len() <= MAX_RESIZE_BYTES
            );
        }
    }

    #[test]
    fn no_flood_of_sizes() {
        assert!(Sizes::default().take(&b"{}".repeat(MAX_RESIZE_BYTES)).is_empty());
    }
}
