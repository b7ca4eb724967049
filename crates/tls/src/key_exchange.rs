//! The choice of the key exchange group, in Go's order: X25519, P-256, P-384.
//!
//! A rustls server ignores the order of its groups, and takes P-384 whenever the client lists it. That costs most
//! clients a second round trip, and both ends several times the CPU time of all else in a handshake. A configuration's
//! groups cannot be changed for one connection, so P-384 withdraws from the handshakes that can do without it.

use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{ActiveKeyExchange, SupportedKxGroup};
use rustls::{Error, NamedGroup, ProtocolVersion};

tokio::task_local! {
    static HAS_CHEAPER_GROUP: bool;
}

pub(crate) fn groups() -> Vec<&'static dyn SupportedKxGroup> {
    vec![X25519, SECP256R1, &LastResortP384]
}

/// Runs a server's handshake with a client that lists the `offered` groups.
pub(crate) fn with_cheapest_group<F: Future>(
    offered: Option<&[NamedGroup]>,
    handshake: F,
) -> impl Future<Output = F::Output> + use<F> {
    let is_cheaper = |group: &NamedGroup| [X25519.name(), SECP256R1.name()].contains(group);
    HAS_CHEAPER_GROUP.scope(offered.is_some_and(|groups| groups.iter().any(is_cheaper)), handshake)
}

#[derive(Debug)]
struct LastResortP384;

impl SupportedKxGroup for LastResortP384 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        SECP384R1.start()
    }

    fn name(&self) -> NamedGroup {
        SECP384R1.name()
    }

    fn usable_for_version(&self, _: ProtocolVersion) -> bool {
        !HAS_CHEAPER_GROUP.try_with(|has| *has).unwrap_or(false)
    }
}
