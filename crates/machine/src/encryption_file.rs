//! Where a server's EncryptionConfiguration is stored.

use std::path::PathBuf;

use crate::data_dir::Directory;
use crate::settings::Settings;

/// The name of the copy in `D/pki`.
pub const COPY: &str = "encryption.yaml";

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
