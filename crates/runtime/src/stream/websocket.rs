//! Numbered channels on a WebSocket: each message starts with the number of its channel.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use streaming::spdy::Frame;
use streaming::websocket::KeepAlive;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_util::sync::CancellationToken;

use super::channel::{self, Channel, QUEUE_LENGTH};

/// In v5, this and a channel's number end that channel's input.
const CLOSE: u8 = 255;
/// As in Go's server.
const MAX_MESSAGE_BYTES: usize = 32 << 20;

/// Returns `count` channels, and the future that carries their traffic.
pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    io: S,
    protocol: &str,
    count: u8,
) -> (Vec<Channel>, impl Future<Output = ()> + use<S>) {
    let is_base64 = protocol.contains("base64");
    let config = WebSocketConfig::default().read_buffer_size(16 << 10).write_buffer_size(16 << 10);
    let config = config.max_message_size(Some(MAX_MESSAGE_BYTES)).max_frame_size(Some(MAX_MESSAGE_BYTES));
    let (mut sink, mut source) =
        WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await.split();
    let ((frames, mut queue), closed) = (mpsc::channel(QUEUE_LENGTH), CancellationToken::new());
    let open = |number: u8| Channel::new(number.into(), frames.clone(), closed.child_token());
    let (channels, mut inputs): (Vec<_>, Vec<_>) =
        (0..count).map(open).map(|(channel, input)| (channel, Some(input))).unzip();
    let pongs = frames.downgrade();
    let read = async move {
        let mut keep_alive = KeepAlive::default();
        // A full queue shows the client that we are alive.
        let pong = || {
            std::future::ready(pongs.upgrade().map(|frames| frames.try_send(Frame::Ping { id: 0 }).is_ok()))
        };
        while let Some(Ok(message)) = source.next().await {
            let payload =
                if message.is_binary() || message.is_text() { message.into_data() } else { continue };
            if let [CLOSE, number] = *payload {
                inputs.get_mut(usize::from(number)).map(Option::take);
            } else if let Some((number, bytes)) = decode(&payload, is_base64)
                && let Some(Some(input)) = inputs.get(usize::from(number))
            {
                let _ = keep_alive.during(input.send(bytes), pong).await;
            }
        }
    };
    let write = async move {
        while let Some(frame) = queue.recv().await {
            let message = match frame {
                Frame::Data { stream, fin: false, bytes } => encode(stream as u8, &bytes, is_base64),
                Frame::Ping { .. } => Message::Pong(Bytes::new()),
                _ => continue,
            };
            if sink.send(message).await.is_err() {
                return;
            }
        }
        let _ =
            sink.send(Message::Close(Some(CloseFrame { code: CloseCode::Normal, reason: "".into() }))).await;
    };
    (channels, channel::pump(read, write, closed))
}

fn encode(number: u8, bytes: &[u8], is_base64: bool) -> Message {
    match is_base64 {
        true => Message::text(format!("{}{}", char::from(b'0'.wrapping_add(number)), STANDARD.encode(bytes))),
        false => Message::binary([&[number], bytes].concat()),
    }
}

fn decode(payload: &Bytes, is_base64: bool) -> Option<(u8, Bytes)> {
    let (number, bytes) = payload.split_first()?;
    match is_base64 {
        true => Some((number.checked_sub(b'0')?, STANDARD.decode(bytes).ok()?.into())),
        false => Some((*number, payload.slice(1..))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_gets_pongs_while_its_input_is_held_up() {
        let (near, far) = tokio::io::duplex(4096);
        let (_channels, traffic) = serve(near, "v5.channel.k8s.io", 1).await;
        tokio::spawn(traffic);
        let mut client = WebSocketStream::from_raw_socket(far, Role::Client, None).await;
        for _ in 0..=QUEUE_LENGTH {
            client.send(encode(0, b"input", false)).await.unwrap();
        }
        for _ in 0..10 {
            let next = tokio::time::timeout(std::time::Duration::from_secs(60), client.next());
            assert!(next.await.unwrap().unwrap().unwrap().is_pong());
        }
    }

    #[test]
    fn messages_start_with_their_channel() {
        for (is_base64, message) in [(false, Message::binary(&b"\x02hi"[..])), (true, Message::text("2aGk="))]
        {
            assert_eq!(encode(2, b"hi", is_base64), message);
            assert_eq!(decode(&message.into_data(), is_base64), Some((2, "hi".into())));
            assert_eq!(decode(&Bytes::new(), is_base64), None);
        }
    }
}
