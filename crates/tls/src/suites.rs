//! Which cipher a connection gets: the cheapest for both ends, by the rules of Go's `crypto/tls`. Left alone, rustls begins with
//! AES-256, also on a processor that has no instructions for it, such as a Raspberry Pi 4.

use std::sync::Arc;

use rustls::crypto::ring::ALL_CIPHER_SUITES;
use rustls::{CipherSuite, ServerConfig, SupportedCipherSuite, server::Acceptor};
use tokio::io::{self, AsyncRead, AsyncWrite};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};

/// A server's handshake, in which the cipher is chosen as Go chooses it.
///
/// # Errors
/// The stream's, and why there is no agreement.
pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    config: &ServerConfig,
    stream: S,
) -> io::Result<TlsStream<S>> {
    // Its kilobytes are not to stay with the connection's task.
    Box::pin(async {
        let begun = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let mut config = config.clone();
        config.ignore_client_order = server_chooses(begun.client_hello().cipher_suites());
        begun.into_stream(Arc::new(config)).await
    })
    .await
}

/// All that there are, the best for this processor first.
pub(crate) fn preferred() -> Vec<SupportedCipherSuite> {
    ordered(has_aes_instructions())
}

fn ordered(has_aes: bool) -> Vec<SupportedCipherSuite> {
    let mut suites = ALL_CIPHER_SUITES.to_vec();
    suites.sort_by_key(|it| (it.tls13().is_none(), uses(it, "_AES_") != has_aes, uses(it, "_AES_256_")));
    suites
}

/// Whether a server goes by its own order. It does unless the client has something else before AES, which is how one says that
/// AES is slow there.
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
    fn the_order_follows_the_processor() {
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
