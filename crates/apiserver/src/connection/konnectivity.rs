//! Client for Konnectivity's gRPC protocol (KEP-1281). Each connection is a stream of packets to a proxy on a
//! Unix socket, whose agents reach networks that the API server cannot.
//!
//! The packets are defined in `apiserver-network-proxy`'s `client.proto`. The server identifies a dial by a
//! number that the client chooses, and a connection by a number that it chooses itself.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::path::Path;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::unfold;
use http::uri::PathAndQuery;
use prost::{Message, Oneof};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex, split};
use tokio::sync::mpsc;
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;

use super::wire::{Address, Stream};

/// How many packets are queued per connection, and the bytes per packet.
const QUEUE_LENGTH: usize = 8;
const MAX_PACKET_BYTES: usize = 32 << 10;
/// How long the peer may keep sending after a close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, PartialEq, Message)]
struct Packet {
    /// The payload type, numbered from 0.
    #[prost(int32, tag = "1")]
    sort: i32,
    #[prost(oneof = "Payload", tags = "2, 3, 4, 5, 6, 7")]
    payload: Option<Payload>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Payload {
    #[prost(message, tag = "2")]
    Dial(Dial),
    #[prost(message, tag = "3")]
    Dialled(DialResponse),
    #[prost(message, tag = "4")]
    Data(Data),
    #[prost(message, tag = "5")]
    Close(Close),
    #[prost(message, tag = "6")]
    Closed(CloseResponse),
    #[prost(message, tag = "7")]
    Undial(CloseDial),
}

#[derive(Clone, PartialEq, Message)]
struct Dial {
    #[prost(string, tag = "1")]
    protocol: String,
    #[prost(string, tag = "2")]
    address: String,
    #[prost(int64, tag = "3")]
    random: i64,
}

#[derive(Clone, PartialEq, Message)]
struct DialResponse {
    #[prost(string, tag = "1")]
    error: String,
    #[prost(int64, tag = "2")]
    connection: i64,
    #[prost(int64, tag = "3")]
    random: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Data {
    #[prost(int64, tag = "1")]
    connection: i64,
    #[prost(string, tag = "2")]
    error: String,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct Close {
    #[prost(int64, tag = "1")]
    connection: i64,
}

#[derive(Clone, PartialEq, Message)]
struct CloseResponse {
    #[prost(string, tag = "1")]
    error: String,
    #[prost(int64, tag = "2")]
    connection: i64,
}

#[derive(Clone, PartialEq, Message)]
struct CloseDial {
    #[prost(int64, tag = "1")]
    random: i64,
}

impl From<Payload> for Packet {
    fn from(payload: Payload) -> Packet {
        let sort = match &payload {
            Payload::Dial(_) => 0,
            Payload::Dialled(_) => 1,
            Payload::Close(_) => 2,
            Payload::Closed(_) => 3,
            Payload::Data(_) => 4,
            Payload::Undial(_) => 5,
        };
        Packet { sort, payload: Some(payload) }
    }
}

/// Connects to `to` through the Konnectivity server at `socket`.
///
/// # Errors
/// The server is unreachable, or it cannot reach the address.
pub(super) async fn connect(socket: &Path, to: &Address) -> Result<Stream, String> {
    let mut server = super::grpc(socket).await?;

    let (packets, waiting) = mpsc::channel::<Packet>(QUEUE_LENGTH);
    let waiting = unfold(waiting, |mut waiting| async move { Some((waiting.recv().await?, waiting)) });
    // It only has to be unique among concurrent dials.
    let random = (RandomState::new().build_hasher().finish() >> 1) as i64;
    let dial = Dial { protocol: "tcp".to_owned(), address: to.authority(), random };
    let gone = || "the konnectivity server has closed the stream".to_owned();
    packets.send(Payload::Dial(dial).into()).await.map_err(|_| gone())?;
    let path = PathAndQuery::from_static("/ProxyService/Proxy");
    let refused =
        |status: tonic::Status| format!("the konnectivity server returned an error: {}", status.message());
    let responses = server.streaming(Request::new(waiting), path, ProstCodec::<Packet, Packet>::default());
    let mut responses = responses.await.map_err(refused)?.into_inner();
    loop {
        match responses.message().await.map_err(refused)?.ok_or_else(gone)?.payload {
            Some(Payload::Dialled(DialResponse { error, connection, random: of })) if of == random => {
                if !error.is_empty() {
                    return Err(error);
                }
                let (near, far) = duplex(MAX_PACKET_BYTES);
                tasks::spawn(carry(far, connection, packets, responses));
                return Ok(Box::new(near));
            }
            Some(Payload::Undial(CloseDial { random: of })) if of == random => {
                return Err("dial closed".to_owned());
            }
            // A packet for another dial, or of a newer type.
            _ => {}
        }
    }
}

/// Copies bytes in both directions until one side closes the connection.
async fn carry(
    far: DuplexStream,
    connection: i64,
    packets: mpsc::Sender<Packet>,
    mut responses: Streaming<Packet>,
) {
    let (mut from, mut into) = split(far);
    let sending = async {
        let mut piece = BytesMut::with_capacity(MAX_PACKET_BYTES);
        while matches!(from.read_buf(&mut piece).await, Ok(1..)) {
            let data = Data { connection, error: String::new(), data: piece.split().freeze() };
            if packets.send(Payload::Data(data).into()).await.is_err() {
                return;
            }
            piece.reserve(MAX_PACKET_BYTES);
        }
        let _ = packets.send(Payload::Close(Close { connection }).into()).await;
        tokio::time::sleep(CLOSE_TIMEOUT).await;
    };
    let receiving = async {
        loop {
            match responses.message().await.map(|packet| packet.map(|packet| packet.payload)) {
                Ok(Some(Some(Payload::Data(data)))) if data.connection == connection => {
                    if into.write_all(&data.data).await.is_err() {
                        // The reader is gone; the other direction will report that.
                        std::future::pending::<()>().await;
                    }
                }
                Ok(Some(Some(Payload::Closed(_))) | None) => return,
                Ok(Some(_)) => {}
                Err(error) => {
                    tracing::debug!(%error, "a connection through the konnectivity server ended");
                    return;
                }
            }
        }
    };
    tokio::select! {
        () = sending => {}
        () = receiving => {}
    }
}

#[cfg(test)]
mod tests;
