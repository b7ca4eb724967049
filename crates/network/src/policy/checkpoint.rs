//! The file from which a start without the API server restores the table.
//!
//! It is a script for `nft`: a comment with the version chain, the transaction that creates the table, and then later
//! transactions. Each ends with the comment for its version, so that one that was cut off can be left out.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

pub struct Checkpoint {
    path: PathBuf,
    /// The bytes that may be appended. At first as many as the file has, so that neither its size nor the work
    /// grows faster than the changes.
    space: usize,
}

fn comment(version: &str) -> String {
    format!("# {version}\n")
}

impl Checkpoint {
    pub fn new(path: PathBuf) -> Checkpoint {
        Checkpoint { path, space: 0 }
    }

    /// The version chain, and the script.
    pub fn read(&self) -> Option<(String, String)> {
        let mut script = fs::read_to_string(&self.path).ok()?;
        let version = script.lines().next()?.trim_start_matches("# ").to_owned();
        let end = format!("\n{}", comment(&version));
        script.truncate(script.rfind(&end).map_or(script.len(), |start| start + end.len()));
        Some((version, script))
    }

    pub fn rewrite(&mut self, version: &str, replacement: &str) {
        let script = format!("{0}{replacement}{0}", comment(version));
        self.space = script.len();
        if let Err(error) = linux::file::replace_unsynced(&self.path, script.as_bytes(), 0o600) {
            let file = self.path.display();
            tracing::warn!(%file, %error, "failed to save the NetworkPolicy rules for the next start");
            self.remove();
        }
    }

    /// After an error, the file must be rewritten.
    pub fn append(&mut self, version: &str, transaction: &str) -> io::Result<()> {
        let text = transaction.to_owned() + &comment(version);
        self.space = self.space.checked_sub(text.len()).ok_or(io::ErrorKind::FileTooLarge)?;
        File::options().append(true).open(&self.path)?.write_all(text.as_bytes())?;
        // All versions have the same length.
        File::options().write(true).open(&self.path)?.write_all_at(comment(version).as_bytes(), 0)
    }

    pub fn remove(&mut self) {
        self.space = 0;
        let _ = fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_ends_with_the_last_whole_transaction_and_at_most_doubles() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("rules.nft");
        let mut checkpoint = Checkpoint::new(path.clone());
        fs::write(&path, "# v0\nadd table inet t\n").unwrap();
        assert_eq!(checkpoint.read(), Some(("v0".into(), "# v0\nadd table inet t\n".into())));
        assert!(checkpoint.append("v1", "a\n").is_err());

        checkpoint.rewrite("v1", "add table inet t\n");
        checkpoint.append("v2", "add set\n").unwrap();
        assert!(checkpoint.append("v3", "more than fits\n").is_err());
        File::options().append(true).open(&path).unwrap().write_all(b"add ele").unwrap();
        assert_eq!(
            checkpoint.read(),
            Some(("v2".into(), "# v2\nadd table inet t\n# v1\nadd set\n# v2\n".into()))
        );
    }
}
