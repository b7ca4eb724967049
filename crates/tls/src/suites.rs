//! Cipher suite selection: the cheapest for both ends, by the rules of Go's `crypto/tls`. By default rustls
//! prefers AES-256, even on a CPU without AES instructions, such as a Raspberry Pi 4's.

use std::sync::Arc;

use ordered::StableSort;
use rustls::crypto::ring::ALL_CIPHER_SUITES;
use rustls::{CipherSuite, ServerConfig, SupportedCipherSuite, server::Acceptor};
use tokio::io::{self, AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::{StartHandshake, TlsStream};

/// Performs a server handshake, and chooses the cipher suite and the key exchange group as Go does.
///
/// # Errors
/// An I/O error, or a failed handshake.
pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    config: &ServerConfig,
    stream: S,
) -> io::Result<TlsStream<S>> {
    // Boxed, so that the handshake's kilobytes of state do not stay in the connection's task.
    Box::pin(async {
        let begun = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let mut config = config.clone();
        config.ignore_client_order = server_chooses(begun.client_hello().cipher_suites());
        finish_handshake(begun, Arc::new(config)).await
    })
    .await
}

/// For a server that has read the ClientHello itself. It chooses the key exchange group as Go does.
///
/// # Errors
/// An I/O error, or a failed handshake.
pub async fn finish_handshake<S: AsyncRead + AsyncWrite + Unpin>(
    begun: StartHandshake<S>,
    config: Arc<ServerConfig>,
) -> io::Result<TlsStream<S>> {
    let offered = begun.client_hello().named_groups().map(<[_]>::to_vec);
    // `into_stream` replies to the ClientHello at once, so it is called within the scope.
    crate::key_exchange::with_cheapest_group(offered.as_deref(), async { begun.into_stream(config).await })
        .await
}

/// All cipher suites, the fastest on this CPU first.
pub(crate) fn preferred() -> Vec<SupportedCipherSuite> {
    ordered(has_aes_instructions())
}

fn ordered(has_aes: bool) -> Vec<SupportedCipherSuite> {
    let mut suites = ALL_CIPHER_SUITES.to_vec();
    suites
        .stable_sort_by_key(|it| (it.tls13().is_none(), uses(it, "_AES_") != has_aes, uses(it, "_AES_256_")));
    suites
}

/// Whether the server's preference order applies. It does unless the client lists another cipher before AES,
/// which signals that AES is slow on the client.
fn server_chooses(offered: &[CipherSuite]) -> bool {
    let known = |offered: &CipherSuite| ALL_CIPHER_SUITES.iter().find(|it| it.suite() == *offered);
    offered.iter().find_map(known).is_some_and(|first| uses(first, "_AES_"))
}

fn uses(suite: &SupportedCipherSuite, cipher: &str) -> bool {
    suite.suite().as_str().is_some_and(|name| name.contains(cipher))
}

fn has_aes_instructions() -> bool {
    cfg_select! {
        any(target_arch = "x86", target_arch = "x86_64") => {
            is_x86_feature_detected!("aes") && is_x86_feature_detected!("pclmulqdq")
        }
        target_arch = "aarch64" => { std::arch::is_aarch64_feature_detected!("aes") }
        _ => { false }
    }
}

#[cfg(test)]
mod tests {
    use CipherSuite::{
        TLS13_AES_128_GCM_SHA256 as AES_128, TLS13_AES_256_GCM_SHA384 as AES_256,
        TLS13_CHACHA20_POLY1305_SHA256 as CHACHA,
    };

    use super::*;

    #[test]
    fn the_order_depends_on_the_cpu() {
        for (has_aes, expect) in [
            (true, [AES_128, AES_256, CHACHA, CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256]),
            (false, [CHACHA, AES_128, AES_256, CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256]),
        ] {
            assert_eq!(Vec::from_iter(ordered(has_aes).iter().take(4).map(|it| it.suite())), expect);
        }
    }

    #[test]
    fn what_is_not_known_says_nothing_of_the_client() {
        // RFC 8701.
        let grease = CipherSuite::from(0x0a0a);
        assert!(server_chooses(&[grease, AES_256, CHACHA]));
        assert!(!server_chooses(&[grease, CHACHA, AES_256]));
    }
}
