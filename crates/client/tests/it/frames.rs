//! An HTTP/2 server that refuses requests. The API server's tests also use this file.

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

pub const INTERNAL_ERROR: u8 = 2;
pub const REFUSED_STREAM: u8 = 7;

/// A GOAWAY frame, which refuses all requests after the stream `last`.
pub fn goaway(last: u8) -> Vec<u8> {
    vec![0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last, 0, 0, 0, 0]
}

/// An RST_STREAM frame for the first request.
pub fn reset(code: u8) -> Vec<u8> {
    vec![0, 0, 4, 3, 0, 0, 0, 0, 1, 0, 0, 0, code]
}

/// Replies to the first request with one frame only. Unless it `hangs_up`, that frame is the client's only
/// signal.
pub async fn say_only(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    frame: Vec<u8>,
    hangs_up: bool,
) -> std::io::Result<u64> {
    const HEADERS: u8 = 1;
    const NO_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    stream.write_all(&NO_SETTINGS).await?;
    stream.flush().await?;
    let (mut preface, mut head) = ([0u8; 24], [0u8; 9]);
    stream.read_exact(&mut preface).await?;
    while head[3] != HEADERS {
        stream.read_exact(&mut head).await?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        stream.read_exact(&mut payload).await?;
    }
    stream.write_all(&frame).await?;
    stream.flush().await?;
    if hangs_up {
        stream.shutdown().await?;
    }
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
}
