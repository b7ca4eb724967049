//! The kubeconfigs that `up` and kubeadm write.

use apimachinery::codec::yaml;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use go_compat::pem;
use pki::issue::CertKeyPair;
use serde_json::{Value, json};

/// A kubeconfig for one user of one cluster, everything inline.
pub fn with_certificate(
    cluster: &str,
    server: &str,
    authority: &str,
    user: &str,
    pair: &CertKeyPair,
) -> String {
    let context = format!("{user}@{cluster}");
    format!(
        "apiVersion: v1\nkind: Config\n\
         clusters:\n- name: {cluster}\n  cluster:\n    server: {server}\n    certificate-authority-data: {authority}\n\
         contexts:\n- name: {context}\n  context:\n    cluster: {cluster}\n    user: {user}\n\
         current-context: {context}\n\
         users:\n- name: {user}\n  user:\n    client-certificate-data: {certificate}\n    client-key-data: {key}\n",
        authority = STANDARD.encode(authority),
        certificate = STANDARD.encode(&pair.certificate),
        key = STANDARD.encode(sec1(&pair.key).as_ref().unwrap_or(&pair.key)),
    )
}

/// The same with a token. The entries' names have the cluster's, so that the file can be merged with others.
/// The server is verified by `server_name`, since a node can get a certificate for an address that a server has left.
pub fn with_token(
    cluster: &str,
    server: &str,
    server_name: &str,
    authority: &str,
    user: &str,
    token: &str,
    namespace: Option<&str>,
) -> anyhow::Result<String> {
    let (name, authority) = (format!("{user}@{cluster}"), STANDARD.encode(authority));
    let entry =
        json!({"server": server, "tls-server-name": server_name, "certificate-authority-data": authority});
    let context = json!({"cluster": cluster, "user": name, "namespace": namespace.unwrap_or("default")});
    to_yaml(&json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": cluster, "cluster": entry}],
        "users": [{"name": name, "user": {"token": token}}],
        "contexts": [{"name": name, "context": context}],
        "current-context": name,
    }))
}

/// The kubeconfig in the ConfigMap `cluster-info`: a server and its CA, without a user.
pub fn cluster_info(server: &str, authority: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Config\n\
         clusters:\n- name: \"\"\n  cluster:\n    server: {server}\n    certificate-authority-data: {}\n",
        STANDARD.encode(authority)
    )
}

/// A kubeconfig with these fields in its one cluster and its one user.
pub fn with_credentials(cluster: Value, user: Value) -> anyhow::Result<String> {
    to_yaml(&json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "default", "cluster": cluster}],
        "users": [{"name": "default", "user": user}],
        "contexts": [{"name": "default", "context": {"cluster": "default", "user": "default"}}],
        "current-context": "default",
    }))
}

fn to_yaml(document: &Value) -> anyhow::Result<String> {
    Ok(yaml::to_string(&tree::to_value(document)?))
}

/// Converts a P-256 key to SEC 1, as Go programs write it. The fabric8 client assumes that any PKCS #8 key is
/// RSA.
pub fn sec1(key: &str) -> Option<String> {
    let key = p256::SecretKey::from_der(&pem::blocks(key.as_bytes()).first()?.content).ok()?;
    Some(pem::encode("EC PRIVATE KEY", &key.to_sec1_der().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_sent_only_to_a_server_with_the_name() {
        let text = with_token("c", "https://192.0.2.1:6443", "api", "ca", "alice", "t", None).unwrap();
        let access = client::Access::from_kubeconfig_text(&text, "".as_ref(), None).unwrap();
        assert_eq!((&*access.server, &*access.tls_server_name), ("https://192.0.2.1:6443", "api"));
    }

    #[test]
    fn the_key_is_the_same_in_the_form_of_sec1() {
        let (key, _) = pki::issue::service_account_key().unwrap();
        let text = with_certificate(
            "c",
            "s",
            "",
            "u",
            &CertKeyPair { certificate: String::new(), key: key.clone() },
        );
        let written = STANDARD.decode(text.rsplit_once(' ').unwrap().1.trim()).unwrap();
        assert!(written.starts_with(b"-----BEGIN EC PRIVATE KEY-----"));
        let public = |pem| kinds::private_key::PrivateKey::from_pem(pem).unwrap().public().to_vec();
        assert_eq!(public(&written), public(key.as_bytes()));
    }
}
