//! Where a server's EncryptionConfiguration is stored, and the one that `--secrets-encryption` creates.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use apimachinery::clock::Entropy;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use settings::{Directory, Settings};

/// The name of the copy in `D/pki`.
pub const COPY: &str = "encryption.yaml";

/// The first line of the configuration that [`generate`] returns.
const GENERATED: &str = "# Created by secrets-encryption. No snapshot's Secrets can be read without it.";

pub fn copy_path(directory: &Directory) -> PathBuf {
    directory.pki().join(COPY)
}

/// The file that this server's API server reads, if any.
pub fn file(directory: &Directory, settings: &Settings) -> Option<PathBuf> {
    settings
        .encryption_provider_config
        .clone()
        .or_else(|| Some(copy_path(directory)).filter(|copy| copy.exists()))
}

/// Whether `--secrets-encryption` is on, and this server has no configuration yet.
pub fn needs_key(directory: &Directory, settings: &Settings) -> bool {
    settings.control_plane.k3s.secrets_encryption == Some(true) && file(directory, settings).is_none()
}

/// A configuration with a new key for Secrets. Those that are not encrypted yet stay readable.
pub fn generate(entropy: &dyn Entropy) -> String {
    let (mut name, mut secret) = ([0; 4], [0; 32]);
    entropy.fill(&mut name);
    entropy.fill(&mut secret);
    format!(
        "{GENERATED}\napiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n\
         - resources: [secrets]\n  providers:\n  - secretbox:\n      keys:\n      - name: corten-{}\n        \
         secret: \"{}\"\n  - identity: {{}}\n",
        hex::encode(name),
        STANDARD.encode(secret)
    )
}

/// Refuses a file of the user's that would take the place of the generated one, and lacks its key.
pub(crate) fn check_has_generated_key(directory: &Directory, file: &Path) -> Result<()> {
    let copy = copy_path(directory);
    let generated = std::fs::read_to_string(&copy).ok().filter(|text| text.starts_with(GENERATED));
    let Some(secret) = generated.as_deref().and_then(|text| text.split('"').nth(1)) else { return Ok(()) };
    ensure!(
        process::text::read(file)?.contains(secret),
        "--encryption-provider-config {}: Secrets are encrypted with the key of --secrets-encryption; add the \
         secretbox provider of {} to this file, after your own",
        file.display(),
        copy.display()
    );
    Ok(())
}
