//! The new keys of one part, as they travel and as they are saved until the rotation has ended.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use machine::certificates::succession::{self, read_or_empty};
use machine::encryption_keys::{self, AddedKey};
use pki::issue::CertKeyPair;
use replication::rotation_record::Phase;
use serde::{Deserialize, Serialize};

use super::ledger::Part;

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NewKeys {
    /// The rotation's ID. Its record has the version of this format.
    pub rotation: String,
    /// The certificate and the key of each CA, by the name of its files.
    pub cas: BTreeMap<String, (String, String)>,
    /// The cluster's new CA, signed by the old one.
    pub cross_certificate: Option<String>,
    /// The private and the public key.
    pub service_account: Option<(String, String)>,
    pub encryption: Vec<AddedKey>,
}

fn file(pki: &Path, part: Part) -> PathBuf {
    pki.join(format!("rotation-{}.key", part.name()))
}

impl NewKeys {
    /// `None` if they are damaged, or another rotation's.
    pub fn parse(text: &[u8], rotation: &str) -> Option<NewKeys> {
        serde_json::from_slice::<NewKeys>(text).ok().filter(|keys| keys.rotation == rotation)
    }

    pub fn load(pki: &Path, part: Part, rotation: &str) -> Result<Option<NewKeys>> {
        Ok(NewKeys::parse(read_or_empty(&file(pki, part))?.as_bytes(), rotation))
    }

    pub fn save(&self, pki: &Path, part: Part) -> Result<()> {
        pki::file::write_file(&file(pki, part), &serde_json::to_vec(self)?, 0o600)
    }

    pub fn remove(pki: &Path, part: Part) -> Result<()> {
        let file = file(pki, part);
        if file.exists() {
            std::fs::remove_file(&file).with_context(|| format!("removing {}", file.display()))?;
        }
        Ok(())
    }

    pub fn add_ca(&mut self, name: &str, pair: CertKeyPair) {
        self.cas.insert(name.to_owned(), (pair.certificate, pair.key));
    }

    /// Changes the files in `pki` as all phases up to this one require.
    pub fn install(&self, pki: &Path, phase: Phase) -> Result<()> {
        if phase < Phase::Trust {
            return Ok(());
        }
        let (signs, is_alone) = (phase >= Phase::Switch, phase >= Phase::Retire);
        if let Some(cross) = self.cross_certificate.as_ref().filter(|_| signs) {
            succession::add_cross_certificate(pki, cross)?;
        }
        for (name, (certificate, key)) in &self.cas {
            succession::trust_ca(pki, name, certificate)?;
            if signs {
                succession::sign_with_ca(pki, name, key)?;
            }
            if is_alone {
                succession::drop_other_cas(pki, name, certificate)?;
            }
        }
        if let Some((private, public)) = &self.service_account {
            succession::trust_token_key(pki, public)?;
            if signs {
                succession::sign_with_token_key(pki, private)?;
            }
            if is_alone {
                succession::drop_other_token_keys(pki, public)?;
            }
        }
        encryption_keys::add(pki, &self.encryption, signs)
    }
}

#[cfg(test)]
mod tests {
    use machine::certificates::rotate::{CertificateSpec, ensure};
    use pki::bundle::{has_signed, split};

    use super::*;

    #[test]
    fn neighbouring_phases_accept_each_other_and_the_last_refuses_the_first() {
        let directory = tempfile::tempdir().unwrap();
        let (pki, now) = (directory.path(), "2027-01-01T00:00:00Z".parse().unwrap());
        let store = pki::store::Store::open(pki).unwrap();
        let spec = CertificateSpec {
            api_server_names: vec!["kubernetes".into()],
            api_server_addresses: vec![],
            node_name: "a".into(),
            node_addresses: vec![],
        };
        let first = ensure(&store, &spec, now).unwrap();
        let (next, cross) = store.authority("ca", "", now).unwrap().successor("next", now).unwrap();
        let service_account = pki::issue::service_account_key().ok();
        let mut keys = NewKeys { cross_certificate: Some(cross), service_account, ..NewKeys::default() };
        keys.add_ca("ca", next.pair);
        let mut before = first.clone();
        for (phase, trusted) in [
            (Phase::Trust, 2),
            (Phase::Switch, 2),
            (Phase::Switch, 2),
            (Phase::Retire, 1),
            (Phase::Retire, 1),
        ] {
            keys.install(pki, phase).unwrap();
            let after = ensure(&store, &spec, now).unwrap();
            assert!(has_signed(&before.authority.certificate, &after.admin.certificate), "{phase}");
            assert!(has_signed(&after.authority.certificate, &before.admin.certificate), "{phase}");
            assert_eq!(after.service_account_key == first.service_account_key, phase == Phase::Trust);
            let counts = (
                split(&after.authority.certificate).len(),
                after.service_account_public_key.matches("BEGIN").count(),
            );
            assert_eq!(counts, (trusted, trusted), "{phase}");
            before = after;
        }
        assert!(!has_signed(&before.authority.certificate, &first.admin.certificate));
        assert_eq!(split(&succession::retired_cas(pki)), split(&first.authority.certificate));
    }
}
