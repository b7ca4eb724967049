//! The administrator's kubeconfig, and its copy where `--write-kubeconfig` wants one.

use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::certificates::rotate::Bundle;
use crate::certificates::store::write_file;
use crate::cluster::directory::Settings;
use crate::cluster::{Directory, kubeconfig};

pub struct Kubeconfigs {
    paths: Vec<PathBuf>,
    server: String,
    written: String,
}

impl Kubeconfigs {
    pub fn new(directory: &Directory, settings: &Settings) -> Self {
        let paths = std::iter::once(directory.admin_conf()).chain(settings.kubeconfig.clone()).collect();
        Self { paths, server: format!("https://127.0.0.1:{}", settings.secure_port), written: String::new() }
    }

    /// Writes them if a certificate is another than last time: until then, what somebody has changed in them stays. A file that
    /// was given to a user remains theirs.
    pub fn write(&mut self, bundle: &Bundle) -> Result<()> {
        let authority = &bundle.authority.certificate;
        self.write_text(kubeconfig::render(
            "corten",
            &self.server,
            authority,
            "kubernetes-admin",
            &bundle.admin,
        ))
    }

    fn write_text(&mut self, text: String) -> Result<()> {
        for path in self.paths.iter().filter(|_| text != self.written) {
            let before =
                std::fs::symlink_metadata(path).ok().filter(|before| before.is_file() && is_private(path));
            write_file(path, text.as_bytes(), 0o600)?;
            if let Some(before) = before {
                lchown(path, Some(before.uid()), Some(before.gid()))
                    .with_context(|| format!("giving {} back to its owner", path.display()))?;
            }
        }
        self.written = text;
        Ok(())
    }
}

/// Only the owner of its directory can have put the file there. In `/tmp` anybody could have, to be given the key.
fn is_private(file: &Path) -> bool {
    std::fs::metadata(file.with_file_name(".")).is_ok_and(|directory| directory.mode() & 0o022 == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_stay_until_a_renewal() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config");
        let mut files =
            Kubeconfigs { paths: vec![path.clone()], server: String::new(), written: String::new() };
        let mut after = |text: &str| {
            files.write_text(text.to_owned()).unwrap();
            std::fs::read_to_string(&path).unwrap()
        };
        assert_eq!(after("first"), "first");
        std::fs::write(&path, "edited").unwrap();
        assert_eq!(after("first"), "edited");
        assert_eq!(after("renewed"), "renewed");
        assert!(is_private(&path) && !is_private(Path::new("/tmp/config")));
    }
}
