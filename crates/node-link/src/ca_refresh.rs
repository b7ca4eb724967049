//! Keeps a joined node's copy of the cluster CA certificate from expiring. The control plane renews the
//! certificate with the same key, and publishes it in a ConfigMap.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use api::core::v1::ConfigMap;
use apimachinery::clock::Clock;
use client::Client;
use machine::certificates::rotate::CHECK_INTERVAL;
use pki::bundle;
use pki::file::write_file;
use pki::identity::certificates;
use pki::plan::{expires_soon, parse_certificate};
use pki::store::signed_by;
use settings::Directory;
use settings::data_dir::known_servers::KnownServers;
use settings::join_token::ca_hash;
use tokio_util::sync::CancellationToken;

use crate::discovery;

/// The ConfigMap that holds the cluster CA in every namespace.
pub const ROOT_CA_CONFIG_MAP: &str = "kube-root-ca.crt";
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Until shutdown, replaces the node's CA certificate when it expires soon and a newer one is published. Users of the
/// file reload it. `joined` is the URL of the join.
pub async fn follow(
    directory: Directory,
    joined: String,
    client: Client,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
) {
    let looks = async {
        loop {
            let looked = look(&directory, &joined, &client, &*clock).await;
            if let Err(error) = &looked {
                tracing::warn!("renewing {}: {error:#}", directory.authority().display());
            }
            tokio::time::sleep(if looked.is_ok() { CHECK_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    };
    shutdown.run_until_cancelled(looks).await;
}

async fn look(directory: &Directory, joined: &str, client: &Client, clock: &dyn Clock) -> Result<()> {
    let (file, now) = (directory.authority(), clock.now());
    let kept = std::fs::read_to_string(&file)?;
    let Some(facts) = parse_certificate(&kept).filter(|facts| expires_soon(facts, now)) else {
        return Ok(());
    };
    let published = match facts.not_after < now.as_second() {
        true => from_handshake(&kept, KnownServers::load(directory, joined)).await?,
        false => {
            let map = client.get::<ConfigMap>("kube-system", ROOT_CA_CONFIG_MAP).await;
            let data = map.context("reading the published CA certificate")?.data;
            data.and_then(|mut data| data.remove("ca.crt")).unwrap_or_default()
        }
    };
    // The servers renew theirs at about the same time, and warn of one that they cannot renew.
    if let Some(newer) = successor(&kept, &published) {
        write_file(&file, newer.as_bytes(), 0o644)?;
        tracing::info!("saved the renewed CA certificate");
    }
    Ok(())
}

/// An expired certificate verifies no server, so no request can be sent. Its key still identifies the renewed one, as a
/// token's hash does.
async fn from_handshake(kept: &str, servers: KnownServers) -> Result<String> {
    let hash =
        certificates(kept)?.first().and_then(|der| ca_hash(der)).context("reading the CA certificate")?;
    let urls = Vec::from_iter(servers.others().into_iter().chain([servers.current]));
    let attempts = urls.iter().map(|url| Box::pin(discovery::verify_server(url, &hash)));
    Ok(futures::future::select_ok(attempts).await?.0.ca)
}

/// `kept` with its first certificate replaced by that of `published`, if that has the same key, expires later, and for a
/// root is signed by that key. Write access to the ConfigMap therefore cannot make a node trust another key.
fn successor(kept: &str, published: &str) -> Option<String> {
    let (mut all, first) = (bundle::split(kept), bundle::split(published).into_iter().next()?);
    let old = std::mem::replace(all.first_mut()?, first.clone());
    // The issuer of an intermediate is not known here.
    let is_authentic = if bundle::is_root(&old) { signed_by(&first, &old) } else { bundle::is_ca(&first) };
    let is_later = parse_certificate(&first)?.not_after > parse_certificate(&old)?.not_after;
    (bundle::has_key_of(&old, &first) && is_authentic && is_later).then(|| all.concat())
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
        assert_eq!(successor(&format!("{kept}{foreign}"), &renewed), Some(format!("{renewed}{foreign}")));

        let signed = first.sign(&Subject::client("kubernetes", &[]), at(2040)).unwrap().certificate;
        let earlier = made(Some(&first.pair.key), 2026);
        for other in [kept, &earlier, &foreign, &format!("{foreign}{renewed}"), &signed, ""] {
            assert_eq!(successor(kept, other), None);
        }
    }
}
