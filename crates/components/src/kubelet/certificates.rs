//! The certificates of the standalone kubelet: a self-signed serving certificate if none is configured, and
//! TLS bootstrapping of its client certificate. It works with the files that kubeadm writes.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Access, Client, HttpTransport, Secret};
use jiff::Timestamp;
use pki::file::write_file;
use pki::issue::Subject;
use pki::plan::parse_certificate;
use pki::store::Store;
use process::world::World;
use tokio_util::sync::CancellationToken;

use crate::certificates::csr::{NodeCertificate, bytes};

/// How often the serving certificate is checked for renewal.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// Creates or renews the serving certificate of a kubelet that has none configured, signed by the kubelet's
/// own CA. Returns the paths of the certificate and its key.
pub fn serving(
    directory: &Path,
    node: &str,
    addresses: &[IpAddr],
    now: Timestamp,
) -> Result<(PathBuf, PathBuf)> {
    let store = Store::open(directory)?;
    let authority = store.authority("kubelet-ca", &format!("{node}-ca"), now)?;
    store.leaf(
        "kubelet",
        &authority,
        &Subject::server(node, vec![node.to_owned()], addresses.to_vec()),
        now,
    )?;
    Ok((store.certificate_path("kubelet"), store.key_path("kubelet")))
}

/// Renews the serving certificate until `shutdown`. The server reloads it when it changes.
pub async fn renew_serving(
    directory: PathBuf,
    node: String,
    addresses: Vec<IpAddr>,
    world: World,
    shutdown: CancellationToken,
) {
    loop {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
        if let Err(error) = serving(&directory, &node, &addresses, world.clock.now()) {
            tracing::error!("renewing the serving certificate: {error:#}");
        }
    }
}

/// Whether the kubeconfig exists and needs no bootstrapping.
pub fn has_credentials(kubeconfig: &Path, now: Timestamp) -> bool {
    Access::from_kubeconfig(kubeconfig, None).is_ok_and(|access| usable(&access, now))
}

/// Requests a first client certificate with the credentials of the kubeconfig `from`, and writes
/// `kubeconfig`. Waits for the CSR to be approved and signed.
pub async fn bootstrap(
    own: &NodeCertificate,
    from: &Path,
    kubeconfig: &Path,
    shutdown: &CancellationToken,
) -> Result<()> {
    let access = crate::program::access(from)?;
    let client = client_of(access.clone())?;
    tracing::info!("requesting the first client certificate");
    own.renew(&client, shutdown).await?;
    write_file(kubeconfig, render(&access, &own.current()).as_bytes(), 0o600)
}

/// Whether credentials need no bootstrapping: an unexpired certificate, a token or a password.
fn usable(access: &Access, now: Timestamp) -> bool {
    match bytes(access.client_certificate.as_ref()) {
        Ok(Some(pem)) => parse_certificate(&String::from_utf8_lossy(&pem))
            .is_some_and(|facts| now.as_second() < facts.not_after),
        Ok(None) => access.token.is_some() || access.basic.is_some(),
        Err(_) => false,
    }
}

pub fn client_of(access: Access) -> Result<Client> {
    let transport = HttpTransport::new(access).context("creating the API client")?;
    Ok(Client::new(std::sync::Arc::new(transport), "kubelet"))
}

/// The kubeconfig to write after bootstrapping.
fn render(bootstrap: &Access, certificate: &Path) -> String {
    let authority = match &bootstrap.certificate_authority {
        Some(Secret::Inline(pem)) => format!("\n    certificate-authority-data: {}", STANDARD.encode(pem)),
        Some(Secret::File(path)) => format!("\n    certificate-authority: {:?}", path.display().to_string()),
        None => String::new(),
    };
    let (server, file) = (&bootstrap.server, certificate.display().to_string());
    format!(
        "apiVersion: v1\nkind: Config\n\
         clusters:\n- name: default-cluster\n  cluster:\n    server: {server}{authority}\n\
         contexts:\n- name: default-context\n  context:\n    cluster: default-cluster\n    namespace: default\n    \
         user: default-auth\n\
         current-context: default-context\n\
         users:\n- name: default-auth\n  user:\n    client-certificate: {file:?}\n    client-key: {file:?}\n"
    )
}

#[cfg(test)]
mod tests {
    use pki::issue::CertificateAuthority;

    use super::*;
    use crate::certificates::csr::Purpose;

    #[test]
    fn certificates_are_kept_and_adopted() {
        let dir = tempfile::tempdir().unwrap();
        let (pki, kubeconfig) = (dir.path().join("pki"), dir.path().join("kubelet.conf"));
        let world = World::real();
        let now = world.clock.now();
        let kept = NodeCertificate::new(pki.clone(), "n", Purpose::Client, world);
        let authority = CertificateAuthority::new("kubernetes", None, now).unwrap();
        let subject = Subject::client("system:node:n", &["system:nodes"]);
        let pair = authority.sign(&subject, now).unwrap();
        let inline = |text: &str| Some(Secret::Inline(text.as_bytes().to_vec()));
        let access = Access {
            server: "https://192.0.2.1:6443".to_owned(),
            certificate_authority: inline(&authority.pair.certificate),
            client_certificate: inline(&pair.certificate),
            client_key: inline(&pair.key),
            ..Access::default()
        };
        assert!(kept.adopt(Access::default()).is_err());
        // The kubeconfig's certificate is adopted first, and an older one never replaces it.
        let adopted = kept.adopt(access.clone()).unwrap();
        assert_eq!(adopted.client_certificate, Some(Secret::File(kept.current())));
        let text = std::fs::read_to_string(kept.current()).unwrap();
        assert!(text.starts_with(pair.certificate.trim_end()) && text.contains(&pair.key));
        let old = authority.sign_for(&subject, now, 60).unwrap();
        let older = Access {
            client_certificate: inline(&old.certificate),
            client_key: inline(&old.key),
            ..access.clone()
        };
        kept.adopt(older.clone()).unwrap();
        assert_eq!(std::fs::read_to_string(kept.current()).unwrap(), text);

        // What is written after bootstrapping can be read, and is usable.
        std::fs::write(&kubeconfig, render(&access, &kept.current())).unwrap();
        let written = Access::from_kubeconfig(&kubeconfig, None).unwrap();
        assert_eq!(
            (written.server.as_str(), &written.client_key),
            ("https://192.0.2.1:6443", &adopted.client_key)
        );
        assert!(written.certificate_authority == access.certificate_authority && usable(&written, now));
        let gone = authority.sign_for(&subject, now, -1).unwrap();
        assert!(!usable(&Access { client_certificate: inline(&gone.certificate), ..older }, now));
        assert!(!usable(&Access::default(), now));

        let (certificate, key) = serving(&pki, "n", &["192.0.2.7".parse().unwrap()], now).unwrap();
        assert!(certificate.ends_with("kubelet.crt") && key.ends_with("kubelet.key"));
        let before = std::fs::read(&certificate).unwrap();
        serving(&pki, "n", &["192.0.2.7".parse().unwrap()], now).unwrap();
        assert_eq!(std::fs::read(&certificate).unwrap(), before);
        serving(&pki, "n", &["192.0.2.8".parse().unwrap()], now).unwrap();
        assert_ne!(std::fs::read(&certificate).unwrap(), before);
    }
}
