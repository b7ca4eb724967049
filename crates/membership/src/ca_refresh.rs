//! Keeps a joined node's copy of the cluster CA certificate from expiring. The control plane renews the
//! certificate with the same key, and publishes it in a ConfigMap.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use api::core::v1::ConfigMap;
use apimachinery::clock::Clock;
use client::Client;
use go_compat::pem;
use machine::certificates::rotate::CHECK_INTERVAL;
use pki::file::write_file;
use pki::plan::{expires_soon, parse_certificate};
use pki::store::signed_by;
use tokio_util::sync::CancellationToken;

/// The ConfigMap that holds the cluster CA in every namespace.
pub(crate) const ROOT_CA_CONFIG_MAP: &str = "kube-root-ca.crt";

/// Until shutdown, replaces the certificate in `file` when it expires soon and a newer one is published.
/// Users of the file reload it.
pub async fn follow(file: PathBuf, client: Client, clock: Arc<dyn Clock>, shutdown: CancellationToken) {
    let looks = async {
        loop {
            if let Err(error) = look(&file, &client, &*clock).await {
                tracing::warn!("renewing {}: {error:#}", file.display());
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    shutdown.run_until_cancelled(looks).await;
}

async fn look(file: &Path, client: &Client, clock: &dyn Clock) -> Result<()> {
    let kept = std::fs::read_to_string(file)?;
    if !parse_certificate(&kept).is_some_and(|facts| expires_soon(&facts, clock.now())) {
        return Ok(());
    }
    let published: ConfigMap = client
        .get("kube-system", ROOT_CA_CONFIG_MAP)
        .await
        .context("reading the published CA certificate")?;
    let published = published.data.as_ref().and_then(|data| data.get("ca.crt"));
    let newer = published.and_then(|published| successor(&kept, published));
    write_file(
        file,
        newer.context("the cluster has published no newer CA certificate with the same key")?.as_bytes(),
        0o644,
    )?;
    tracing::info!("saved the renewed CA certificate");
    Ok(())
}

/// Returns only the first certificate of `published`, and only if it has the same key as `kept`, is signed by
/// that key, and expires later. Write access to the ConfigMap therefore cannot make a node trust another key.
fn successor(kept: &str, published: &str) -> Option<String> {
    let is_same = signed_by(published, kept) && signed_by(kept, published);
    if !is_same || parse_certificate(published)?.not_after <= parse_certificate(kept)?.not_after {
        return None;
    }
    let (_, first) = x509_parser::pem::parse_x509_pem(published.as_bytes()).ok()?;
    Some(pem::encode("CERTIFICATE", &first.contents))
}

#[cfg(test)]
mod tests {
    use pki::issue::{CertificateAuthority, Subject};

    use super::*;

    #[test]
    fn only_a_later_certificate_of_the_same_key_is_taken() {
        let at = |year: u32| format!("{year}-01-01T00:00:00Z").parse().unwrap();
        let first = CertificateAuthority::new("kubernetes", None, at(2027)).unwrap();
        let kept = &first.pair.certificate;
        let made =
            |key, year| CertificateAuthority::new("kubernetes", key, at(year)).unwrap().pair.certificate;
        let (renewed, foreign) = (made(Some(&first.pair.key), 2034), made(None, 2034));
        assert_eq!(successor(kept, &renewed).as_ref(), Some(&renewed));
        assert_eq!(successor(kept, &format!("{renewed}{foreign}")).as_ref(), Some(&renewed));

        let signed = first.sign(&Subject::client("kubernetes", &[]), at(2040)).unwrap().certificate;
        let earlier = made(Some(&first.pair.key), 2026);
        for other in [kept, &earlier, &foreign, &format!("{foreign}{renewed}"), &signed, ""] {
            assert_eq!(successor(kept, other), None);
        }
    }
}
