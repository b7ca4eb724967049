//! How much an HTTP/2 server may send in one round trip.

use bytes::Bytes;
use client::{Access, HttpTransport, Secret, Transport as _, TransportError};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;

use crate::http::{Authority, server_config};

const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
const DEFAULT_WINDOW: u32 = 65_535;

/// The windows of a stream and of the connection, from the client's first frames.
async fn announced_windows(new: fn(Access) -> Result<HttpTransport, TransportError>) -> (u32, u32) {
    let (authority, listener) = (Authority::new(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let transport = new(Access {
        server: format!("https://{}", listener.local_addr().unwrap()),
        tls_server_name: "localhost".into(),
        certificate_authority: Some(Secret::Inline(authority.pem.clone().into_bytes())),
        ..Access::default()
    });
    tokio::spawn(transport.unwrap().send(http::Request::new(Bytes::new())));
    let acceptor = tokio_rustls::TlsAcceptor::from(server_config(&authority, &["h2"]));
    let mut stream = acceptor.accept(listener.accept().await.unwrap().0).await.unwrap();
    let (mut preface, mut head, mut stream_window) = ([0u8; 24], [0u8; 9], DEFAULT_WINDOW);
    stream.read_exact(&mut preface).await.unwrap();
    let number = |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().unwrap());
    loop {
        stream.read_exact(&mut head).await.unwrap();
        let mut payload = vec![0; (number(&head[..4]) >> 8) as usize];
        stream.read_exact(&mut payload).await.unwrap();
        match head[3] {
            SETTINGS => {
                let setting = payload.chunks(6).find(|setting| setting[..2] == INITIAL_WINDOW_SIZE);
                stream_window = setting.map_or(stream_window, |setting| number(&setting[2..]));
            }
            WINDOW_UPDATE => return (stream_window, DEFAULT_WINDOW + number(&payload)),
            _ => {}
        }
    }
}

#[tokio::test]
async fn a_download_gets_a_larger_window_than_an_api_request() {
    assert_eq!(announced_windows(HttpTransport::new).await, (4 << 20, 16 << 20));
    assert_eq!(announced_windows(HttpTransport::for_downloads).await, (16 << 20, 32 << 20));
}
