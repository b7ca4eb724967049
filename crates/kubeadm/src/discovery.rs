//! Token discovery: how a joining machine comes to trust a cluster that kubeadm has created.
//!
//! It reads the ConfigMap `cluster-info` anonymously, from a server that it cannot verify yet. The token's
//! signature and the CA's hash show that the CA in it is the right one. The token is sent only after that.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::core::v1::ConfigMap;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use client::Access;
use go_compat::pem;
use ring::hmac;
use serde_json::Value;
use settings::join_token::{JoinToken, ca_hash};

use crate::host;

/// The controller manager signs for a new token only once it leads.
const SIGNATURE_ATTEMPTS: u32 = 60;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct ClusterInfo {
    pub server: String,
    /// The CA certificates, in PEM.
    pub authority: String,
}

/// Without `hashes`, the token's signature alone is trusted.
pub async fn discover(url: &str, token: &JoinToken, hashes: &[String]) -> Result<ClusterInfo> {
    let anonymous =
        host::client(Access { server: url.to_owned(), insecure_skip_tls_verify: true, ..Access::default() })?;
    let key = format!("jws-kubeconfig-{}", token.id);
    for _ in 0..SIGNATURE_ATTEMPTS {
        let map = anonymous.get::<ConfigMap>("kube-public", "cluster-info").await;
        let data = map
            .with_context(|| format!("reading cluster-info from {url}; is the API server running there?"))?
            .data;
        if let Some((kubeconfig, signature)) =
            data.as_ref().and_then(|data| data.get("kubeconfig").zip(data.get(&key)))
        {
            return verify(kubeconfig, signature, token, hashes);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    anyhow::bail!(
        "the token {} is unknown or has expired: run `kubeadm token create --print-join-command` on a control plane",
        token.id
    )
}

/// `signature` is a JSON web signature with detached content (RFC 7515, appendix F).
fn verify(kubeconfig: &str, signature: &str, token: &JoinToken, hashes: &[String]) -> Result<ClusterInfo> {
    let (header, tag) = signature.split_once("..").unwrap_or_default();
    let signed = format!("{header}.{}", URL_SAFE_NO_PAD.encode(kubeconfig));
    let key = hmac::Key::new(hmac::HMAC_SHA256, token.secret.as_bytes());
    ensure!(
        hmac::verify(&key, signed.as_bytes(), &URL_SAFE_NO_PAD.decode(tag).unwrap_or_default()).is_ok(),
        "cluster-info is not signed with this token: the token's secret is wrong, or this is another cluster"
    );
    let parsed: Value = crate::yaml::from_str(kubeconfig).context("reading cluster-info")?;
    let field = |name: &str| {
        parsed["clusters"][0]["cluster"][name].as_str().with_context(|| format!("cluster-info lacks {name}"))
    };
    let bundle =
        STANDARD.decode(field("certificate-authority-data")?).context("reading the CA in cluster-info")?;
    // Any holder of the token can sign, and so could add a CA of its own beside the right one.
    let is_pinned = |der: &[u8]| {
        ca_hash(der)
            .is_some_and(|hash| hashes.is_empty() || hashes.iter().any(|it| it.eq_ignore_ascii_case(&hash)))
    };
    let pinned = pem::blocks(&bundle).into_iter().filter(|block| is_pinned(&block.content));
    let authority: String = pinned.map(|block| pem::encode("CERTIFICATE", &block.content)).collect();
    ensure!(
        !authority.is_empty(),
        "the cluster's CA does not match --discovery-token-ca-cert-hash; the token was not sent"
    );
    Ok(ClusterInfo { server: field("server")?.to_owned(), authority })
}

#[cfg(test)]
mod tests {
    use pki::issue::CertificateAuthority;

    use super::*;

    #[test]
    fn only_a_signed_and_pinned_ca_is_trusted() {
        let (_directory, host) = host::temporary();
        let [own, other] = [(); 2]
            .map(|()| CertificateAuthority::new("ca", None, host.clock.now()).unwrap().pair.certificate);
        let token = JoinToken::generate(&own, &*host.entropy).unwrap();
        for (bundle, secret, expect) in [
            (own.clone(), token.secret.as_str(), Ok(())),
            (format!("{other}{own}"), &token.secret, Ok(())),
            (own.clone(), "0123456789abcdef", Err("not signed with this token")),
            (other.clone(), &token.secret, Err("does not match")),
        ] {
            let kubeconfig = kubeconfig::render::cluster_info("https://a:1", &bundle);
            let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
            let tag = hmac::sign(&key, format!("e30.{}", URL_SAFE_NO_PAD.encode(&kubeconfig)).as_bytes());
            let signature = format!("e30..{}", URL_SAFE_NO_PAD.encode(tag));
            match (verify(&kubeconfig, &signature, &token, std::slice::from_ref(&token.ca_hash)), expect) {
                (Ok(info), Ok(())) => {
                    assert_eq!((info.server.as_str(), &info.authority), ("https://a:1", &own))
                }
                (Err(error), Err(words)) => assert!(error.to_string().contains(words), "{error}"),
                (got, _) => panic!("{got:?}"),
            }
        }
    }
}
