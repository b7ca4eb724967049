//! Signs `SHA256SUMS` with minisign, for `corten upgrade`.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use minisign::{KeyAlgorithm, PublicKey, SecretKey, SecretKeyBox};

use super::layout;

pub const SIGNATURE: &str = "SHA256SUMS.minisig";
const PASSWORD_VARIABLE: &str = "MINISIGN_PASSWORD";

/// Reads a key of `minisign -G`. The password of an encrypted one comes from the environment, or from the terminal.
pub fn read_key(path: &Path) -> Result<SecretKey> {
    let read = || {
        let text = std::fs::read_to_string(path)?;
        let key = match SecretKeyBox::from_string(&text)?.into_unencrypted_secret_key() {
            Ok(key) => key,
            Err(_) => {
                SecretKeyBox::from_string(&text)?.into_secret_key(std::env::var(PASSWORD_VARIABLE).ok())?
            }
        };
        ensure!(key.algorithm() == KeyAlgorithm::Ed25519, "Corten verifies only Ed25519 signatures");
        Ok(key)
    };
    read().with_context(|| format!("reading the minisign secret key {}", path.display()))
}

/// Returns the public key, as `upgrade-key` takes it.
pub fn sign(directory: &Path, key: &SecretKey) -> Result<String> {
    let (public, checksums) =
        (PublicKey::from_secret_key(key)?, std::fs::read(directory.join("SHA256SUMS"))?);
    let signature = minisign::sign(Some(&public), key, checksums.as_slice(), None, None)?;
    layout::write(&directory.join(SIGNATURE), signature.into_string())?;
    Ok(public.to_base64())
}

#[cfg(test)]
mod tests {
    use super::super::finish;
    use super::*;
    use crate::run::{command, output};

    #[test]
    fn minisign_makes_the_key_and_verifies_the_signature() {
        prerequisites::require_programs(&["minisign"]);
        let [keys, packages] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        output(command("minisign", &["-G", "-W", "-p", "key.pub", "-s", "key"]).current_dir(&keys)).unwrap();
        read_key(&keys.path().join("key.pub")).unwrap_err();
        let key = read_key(&keys.path().join("key")).unwrap();
        finish(packages.path()).unwrap();
        let public = sign(packages.path(), &key).unwrap();
        assert!(std::fs::read_to_string(keys.path().join("key.pub")).unwrap().contains(&public));
        let verify =
            || output(command("minisign", &["-V", "-P", &public, "-m", "SHA256SUMS"]).current_dir(&packages));
        verify().unwrap();

        // As when the packages of another architecture are added.
        layout::write(&packages.path().join("more"), "").unwrap();
        finish(packages.path()).unwrap();
        assert!(!packages.path().join(SIGNATURE).exists());
        sign(packages.path(), &key).unwrap();
        verify().unwrap();
        output(command("sha256sum", &["--check", "SHA256SUMS"]).current_dir(&packages)).unwrap();
    }
}
