//! The old cluster's CAs and its service account key, as the files of `D/pki`.

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, Result};
use pki::bundle::{has_key_of, split};
use pki::encoding::signing_key;
use pki::identity::Identity;
use pki::issue::CertKeyPair;

use crate::draft::Draft;

/// All in PEM.
pub struct Keys {
    /// Signs the serving certificates, and from now on those of clients too.
    pub ca: CertKeyPair,
    /// The CAs of the clients' present certificates.
    pub client_cas: String,
    pub front_proxy_ca: CertKeyPair,
    /// Private keys. The first signs, and all verify.
    pub service_account_keys: String,
    /// Further keys that verify.
    pub service_account_public_keys: String,
}

/// The PEM blocks whose label ends with `label`.
fn blocks(text: &str, label: &str) -> Vec<String> {
    let is_wanted =
        |block: &&str| block.lines().next().is_some_and(|line| line.ends_with(&format!("{label}-----")));
    text.split("-----BEGIN ").skip(1).filter(is_wanted).map(|block| format!("-----BEGIN {block}")).collect()
}

impl Keys {
    /// By name. With the client CAs in `ca.crt`, they are trusted, shared among the servers and backed up like the CA,
    /// and its rotation drops them.
    fn files(&self) -> Result<[(&'static str, String); 6]> {
        for (name, pair) in [("the CA", &self.ca), ("the front proxy's CA", &self.front_proxy_ca)] {
            Identity::new(pair)
                .and_then(|_| signing_key(&pair.key))
                .with_context(|| format!("reading {name}"))?;
        }
        let mut trusted = split(&self.ca.certificate).concat();
        for certificate in split(&self.client_cas) {
            if !has_key_of(&trusted, &certificate) {
                trusted += &certificate;
            }
        }
        let private = blocks(&self.service_account_keys, "PRIVATE KEY");
        let public = private.iter().map(|key| Ok(signing_key(key)?.public_key_pem()));
        let mut public = public.collect::<Result<String>>().context("reading the service account key")?;
        for key in blocks(&self.service_account_public_keys, "PUBLIC KEY") {
            if !public.contains(key.trim()) {
                public += &format!("{}\n", key.trim());
            }
        }
        Ok([
            ("ca.crt", trusted),
            ("ca.key", self.ca.key.clone()),
            // A root above it may also be above the CA, whose certificates must not assert users.
            ("front-proxy-ca.crt", split(&self.front_proxy_ca.certificate).swap_remove(0)),
            ("front-proxy-ca.key", self.front_proxy_ca.key.clone()),
            ("sa.key", private.first().context("there is no service account key")?.clone()),
            ("sa.pub", public),
        ])
    }

    pub fn add_to(&self, draft: &mut Draft) -> Result<()> {
        for (name, text) in self.files()? {
            draft.files.add(
                draft.directory.pki().join(name),
                text,
                if name.ends_with(".key") { 0o600 } else { 0o644 },
            );
        }
        draft
            .report
            .step("keep the CAs and the service account key, so that kubeconfigs and tokens stay valid");
        Ok(())
    }
}

/// The node that a kubelet's client certificate names.
pub fn node_name(certificate: &Path) -> Result<String> {
    let file = pki::inventory::CertificateFile { name: String::new(), path: certificate.to_owned() };
    let subject = file.read()?.swap_remove(0).subject;
    let name = subject.split(", ").find_map(|part| part.strip_prefix("CN=system:node:"));
    name.map(str::to_owned).with_context(|| format!("{} is not a node's certificate", certificate.display()))
}

/// The host names and addresses in a serving certificate; none if it cannot be read.
pub fn names_in(certificate: &Path) -> Vec<String> {
    let text = process::text::read(certificate).unwrap_or_default();
    let Some(info) = pki::plan::parse_certificate(&text) else { return Vec::new() };
    info.names.into_iter().chain(info.addresses.iter().map(IpAddr::to_string)).collect()
}

#[cfg(test)]
mod tests {
    use pki::issue::{CertificateAuthority, service_account_key};

    use super::*;

    #[test]
    fn both_cas_are_trusted_and_old_token_keys_verify_without_being_published() {
        let now = process::world::World::real().clock.now();
        let [server, client, proxy, root] =
            ["a", "b", "c", "d"].map(|name| CertificateAuthority::new(name, None, now).unwrap().pair);
        let chain = |pair: &CertKeyPair| CertKeyPair {
            certificate: [&*pair.certificate, &root.certificate].concat(),
            ..pair.clone()
        };
        let [new, old] = [(); 2].map(|()| service_account_key().unwrap());
        let keys = Keys {
            ca: chain(&server),
            client_cas: chain(&client).certificate,
            front_proxy_ca: chain(&proxy),
            service_account_keys: [&*new.0, &old.0].concat(),
            service_account_public_keys: new.1.clone(),
        };
        let files = std::collections::BTreeMap::from(keys.files().unwrap());
        assert_eq!(files["ca.crt"], [&*server.certificate, &root.certificate, &client.certificate].concat());
        assert_eq!(files["front-proxy-ca.crt"], proxy.certificate);
        assert_eq!((&files["sa.key"], &files["sa.pub"]), (&new.0, &[new.1, old.1].concat()));
        assert!(Keys { ca: CertKeyPair { key: client.key, ..server }, ..keys }.files().is_err());
    }
}
