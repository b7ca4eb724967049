//! Shows a node that the other end of a volume stream is an administrator of the cluster.
//!
//! The kubelet sees only the API server, which forwards the requests of any user with `nodes/proxy`. So the node sends
//! a nonce, and the client signs it with the key of a certificate in `system:masters`. The node's name is signed too,
//! so a node cannot pass another's nonce on.

use anyhow::{Context, Result, anyhow, ensure};
use backup::Connection;
use pki::identity::{Identity, certificates};
use pki::issue::CertKeyPair;
use rustls::SignatureScheme;
use rustls::pki_types::{CertificateDer, UnixTime};
use serde::{Deserialize, Serialize};

const ADMIN_GROUP: &str = "system:masters";

type Nonce = [u8; 32];

#[derive(Serialize, Deserialize)]
struct Proof {
    /// In DER, the client's own first.
    chain: Vec<Vec<u8>>,
    scheme: u16,
    signature: Vec<u8>,
}

/// No TLS handshake signs a text that starts so.
fn signed_text(node: &str, nonce: &Nonce) -> Vec<u8> {
    [backup::PROTOCOL.as_bytes(), node.as_bytes(), nonce].join(&0)
}

fn sign(credentials: &CertKeyPair, node: &str, nonce: &Nonce) -> Result<Proof> {
    let key = Identity::new(credentials)?.key();
    let signer = key.key.choose_scheme(&tls::algorithms().supported_schemes());
    let signer = signer.context("the administrator's key cannot sign")?;
    Ok(Proof {
        chain: key.cert.iter().map(|certificate| certificate.to_vec()).collect(),
        scheme: signer.scheme().into(),
        signature: signer.sign(&signed_text(node, nonce))?,
    })
}

fn verify(proof: Proof, ca: &str, node: &str, nonce: &Nonce) -> Result<()> {
    let chain = Vec::from_iter(proof.chain.into_iter().map(CertificateDer::from));
    let (own, intermediates) = chain.split_first().context("it has no certificate")?;
    let verifier = tls::client_verifier(certificates(ca)?, Vec::new()).map_err(anyhow::Error::msg)?;
    verifier.verify_client_cert(own, intermediates, UnixTime::now())?;
    let (_, certificate) = x509_parser::parse_x509_certificate(own).map_err(|error| anyhow!("{error}"))?;
    let is_admin = certificate.subject().iter_organization().any(|it| it.as_str().ok() == Some(ADMIN_GROUP));
    ensure!(is_admin, "its certificate is not in the group {ADMIN_GROUP}");
    let (key, text) = (&certificate.public_key().subject_public_key.data, signed_text(node, nonce));
    let of_scheme = tls::algorithms().mapping.iter().filter(|it| it.0 == SignatureScheme::from(proof.scheme));
    let mut algorithms = of_scheme.flat_map(|(_, algorithms)| algorithms.iter());
    ensure!(
        algorithms.any(|it| it.verify_signature(key, &text, &proof.signature).is_ok()),
        "its signature is wrong"
    );
    Ok(())
}

/// The client's side.
pub fn prove(connection: &mut Connection, credentials: &CertKeyPair, node: &str) -> Result<()> {
    let nonce = connection.receive_message()?;
    connection.send_message(&sign(credentials, node, &nonce)?)?;
    connection.receive_message()
}

/// The node's side. `ca` has the certificates that it trusts.
pub fn demand(connection: &mut Connection, ca: &str, node: &str) -> Result<()> {
    let nonce: Nonce = ring::rand::generate(&ring::rand::SystemRandom::new())
        .map_err(|_| anyhow!("there is no randomness"))?
        .expose();
    connection.send_message(&nonce)?;
    let verified = verify(connection.receive_message()?, ca, node, &nonce);
    verified.context("the client is not an administrator of the cluster")?;
    connection.send_message(&())
}

#[cfg(test)]
mod tests {
    use pki::issue::Subject;

    use super::*;

    #[test]
    fn only_an_administrators_signature_for_this_node_and_nonce_counts() {
        let now = jiff::Timestamp::now();
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let issue = |folder: usize, group: &str| {
            let store = pki::store::Store::open(folders[folder].path()).unwrap();
            store
                .authority("ca", "kubernetes", now)
                .unwrap()
                .sign(&Subject::client("a", &[group]), now)
                .unwrap()
        };
        let (admin, node, foreign) = (issue(0, ADMIN_GROUP), issue(0, "system:nodes"), issue(1, ADMIN_GROUP));
        let ca = std::fs::read_to_string(folders[0].path().join("ca.crt")).unwrap();
        let proof =
            |credentials: &CertKeyPair, node: &str, nonce: u8| sign(credentials, node, &[nonce; 32]).unwrap();
        for (proof, expected) in [
            (proof(&admin, "w", 1), None),
            (proof(&admin, "other", 1), Some("signature is wrong")),
            (proof(&admin, "w", 2), Some("signature is wrong")),
            (
                Proof { chain: proof(&admin, "w", 1).chain, ..proof(&node, "w", 1) },
                Some("signature is wrong"),
            ),
            (proof(&node, "w", 1), Some("not in the group")),
            (proof(&foreign, "w", 1), Some("invalid peer certificate")),
            (Proof { chain: Vec::new(), ..proof(&admin, "w", 1) }, Some("no certificate")),
        ] {
            let error = verify(proof, &ca, "w", &[1; 32]).err().map(|error| error.to_string());
            assert_eq!(error.is_some(), expected.is_some(), "{error:?}");
            assert!(error.iter().zip(expected).all(|(error, text)| error.contains(text)), "{error:?}");
        }
    }
}
