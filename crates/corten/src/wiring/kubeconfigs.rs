//! The administrator's kubeconfig, and its copy where `--write-kubeconfig` wants one.

use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::certificates::rotate::Bundle;
use crate::certificates::store::write_file;
use crate::cluster::directory::Settings;
use crate::cluster::{Directory, kubeconfig};

#[derive(Default)]
pub struct Kubeconfigs {
    paths: Vec<PathBuf>,
    server: String,
    written: String,
    /// Changes outlast this start too, since nobody has asked for it.
    moved: bool,
}

impl Kubeconfigs {
    pub fn new(directory: &Directory, settings: &Settings, moved: bool) -> Self {
        let paths = std::iter::once(directory.admin_conf()).chain(settings.kubeconfig.clone()).collect();
        Self {
            paths,
            server: format!("https://127.0.0.1:{}", settings.secure_port),
            written: String::new(),
            moved,
        }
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
            if self.moved && has_credentials(path, &text) {
                continue;
            }
            let before = std::fs::symlink_metadata(path)
                .ok()
                .filter(|before| before.is_file() && is_meant(path, before.uid()));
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

/// Whether a file has all certificates and keys of the kubeconfig `text`.
fn has_credentials(file: &Path, text: &str) -> bool {
    let mut all = text.lines().filter_map(|line| line.split_once("-data: "));
    std::fs::read_to_string(file).is_ok_and(|has| all.all(|(_, data)| has.contains(data)))
}

/// Whether a file is meant for its owner: the directory is theirs, or only its own owner can have put it there. In `/tmp`
/// anybody could have, to be given the key.
fn is_meant(file: &Path, owner: u32) -> bool {
    std::fs::metadata(file.with_file_name(".")).is_ok_and(|it| it.uid() == owner || it.mode() & 0o022 == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_lies_in_wait_gets_no_key() {
        let directory = tempfile::tempdir().unwrap();
        let (path, theirs) = (directory.path().join("config"), directory.path().join("theirs"));
        std::fs::write(&theirs, "").unwrap();
        std::fs::hard_link(&theirs, directory.path().join("config.new")).unwrap();
        let mut files = Kubeconfigs { paths: vec![path.clone()], ..Kubeconfigs::default() };
        files.write_text("key".to_owned()).unwrap();
        assert_eq!(std::fs::read_to_string(&theirs).unwrap(), "");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "key");
    }

    #[test]
    fn changes_stay_until_a_renewal() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config");
        let mut files = Kubeconfigs { paths: vec![path.clone()], ..Kubeconfigs::default() };
        let mut after = |text: &str| {
            files.write_text(text.to_owned()).unwrap();
            std::fs::read_to_string(&path).unwrap()
        };
        assert_eq!(after("first"), "first");
        std::fs::write(&path, "edited").unwrap();
        assert_eq!(after("first"), "edited");
        assert_eq!(after("renewed"), "renewed");
        assert!(is_meant(&path, 4711) && !is_meant(Path::new("/tmp/config"), 4711));
    }

    #[test]
    fn changes_outlast_a_move_but_no_other_start() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config");
        for (moved, text, stays) in
            [(true, "key-data: AA", true), (true, "key-data: BB", false), (false, "key-data: AA", false)]
        {
            std::fs::write(&path, "key-data: AA\nedited").unwrap();
            let mut files = Kubeconfigs { paths: vec![path.clone()], moved, ..Kubeconfigs::default() };
            files.write_text(text.to_owned()).unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap() != text, stays, "{moved} {text}");
        }
    }
}
