//! The part of a member of the store in a rotation: the peer CA, and its certificate from that.

use std::path::PathBuf;

use anyhow::Result;
use pki::issue::CertificateAuthority;
use process::world::World;
use replication::peer_tls::{CA, PeerTls};
use replication::rotation_record::Rotation;

use super::ledger::{Ledger, Part};
use super::new_keys::NewKeys;
use super::participant::{self, KeyUser};

struct Peer {
    tls: PeerTls,
    pki: PathBuf,
}

/// Never returns.
pub async fn run(ledger: Ledger, tls: PeerTls, pki: PathBuf) {
    participant::run(Peer { tls, pki: pki.clone() }, ledger, pki).await;
}

impl KeyUser for Peer {
    const PART: Part = Part::Peer;

    fn generate(&self, rotation: &Rotation) -> Result<NewKeys> {
        let mut keys = NewKeys::default();
        if rotation.scope.ca {
            let (name, now) = (format!("{CA}-{}", rotation.id), World::real().clock.now());
            keys.add_ca(CA, CertificateAuthority::new(&name, None, now)?.pair);
        }
        Ok(keys)
    }

    fn enter_phase(&mut self, rotation: &Rotation, keys: &NewKeys) -> Result<()> {
        self.tls.reload(|| keys.install(&self.pki, rotation.phase), participant::reissues(rotation))
    }
}
