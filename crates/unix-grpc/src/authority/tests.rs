use std::convert::Infallible;

use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;

/// `:method: POST`, `:scheme: http` and `:path: /`.
const REQUEST_START: [u8; 3] = [0x83, 0x86, 0x84];
const RST_STREAM: u8 = 3;

fn hex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

/// Sends two requests, one byte at a time, and returns the kinds of the frames that start the responses. The
/// second refers to the first's authority in the header table.
async fn responses(authority: &[u8], rewrite: bool) -> Vec<u8> {
    let (client, server) = tokio::io::duplex(1);
    let (reader, writer) = tokio::io::split(server);
    let reader: Box<dyn AsyncRead + Send + Unpin> =
        if rewrite { Box::new(AuthorityRewriter::new(reader)) } else { Box::new(reader) };
    let service =
        hyper::service::service_fn(|_| async { Ok::<_, Infallible>(http::Response::new(String::new())) });
    let io = TokioIo::new(tokio::io::join(reader, writer));
    tokio::spawn(
        hyper::server::conn::http2::Builder::new(TokioExecutor::new()).serve_connection(io, service),
    );

    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
    for (stream, field) in [(1, authority), (3, &[0xbe])] {
        bytes.extend([0, 0, (REQUEST_START.len() + field.len()) as u8, HEADERS, 0x05, 0, 0, 0, stream]);
        bytes.extend(REQUEST_START.iter().chain(field));
    }
    let (mut reader, mut writer) = tokio::io::split(client);
    tokio::spawn(async move { writer.write_all(&bytes).await });
    let mut kinds = Vec::new();
    while kinds.len() < 2 {
        let mut header = [0; FRAME_HEADER_LEN];
        reader.read_exact(&mut header).await.unwrap();
        reader.read_exact(&mut vec![0; usize::from(header[2])]).await.unwrap();
        kinds.extend(Some(header[3]).filter(|kind| [HEADERS, RST_STREAM].contains(kind)));
    }
    kinds
}

#[tokio::test]
async fn a_path_is_accepted_as_the_authority() {
    let fields = [
        // As Go's encoder writes `/var/lib/kubelet/device-plugins/kubelet.sock`, raw and percent-encoded.
        hex("41a063b8ec628346c75b632d054b1217b98855aba2d98d5218eb6c65a0a95d07275f"),
        hex("41a754587b8ec545868346a8b0f5b632d054aa2c3217b98855aba2d98d5215161eb6c65a0a95d07275"),
        // As gRPC's C library does: a literal name, and no Huffman code.
        b"\x40\x0a:authority\x0ctmp%2Fa.sock".to_vec(),
    ];
    for field in fields {
        assert_eq!(responses(&field, false).await, [RST_STREAM, RST_STREAM], "h2 accepts it by itself");
        assert_eq!(responses(&field, true).await, [HEADERS, HEADERS]);
    }
}

#[test]
fn only_slashes_and_percent_signs_of_the_authority_change() {
    let rewritten = |mut block: Vec<u8>| {
        rewrite_block(&mut block);
        block
    };
    assert_eq!(
        rewritten(hex("41a063b8ec628346c75b632d054b1217b98855aba2d98d5218eb6c65a0a95d07275f")),
        hex("41a05bb8ec5a8346b75b632d054ad217b98855aba2d98d5216eb6c65a0a95d07275f")
    );
    assert_eq!(rewritten(b"\x3f\xe1\x1f\x44\x02/a\x01\x02/a".to_vec()), b"\x3f\xe1\x1f\x44\x02/a\x01\x02-a");
    for block in [
        &b"\x41\x09localhost"[..],
        b"\x41\x09/cut",
        b"\x41\xff\xff\xff\xff\xff",
        b"\x41\x85\xff\xff\xff\xff\xff",
    ] {
        assert_eq!(rewritten(block.to_vec()), block);
    }
}
