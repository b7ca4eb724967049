//! A copy of the configuration in the run directory, which has each change before a process does. The saved file can
//! be older than what a process serves, by seconds or for as long as the disk is full.
//!
//! The first line is a saved file, and each further one has changes of a section.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::saved;
use super::state::{Configuration, State};
use crate::protocol::{Changes, Section};

const NAME: &str = "journal.jsonl";

pub struct Journal {
    directory: PathBuf,
    /// The bytes that may be appended before the file is rewritten. At first as many as it has, so that neither its
    /// size nor the work grows faster than the changes.
    space: usize,
}

impl Journal {
    pub fn new(run_directory: &Path) -> Journal {
        Journal { directory: run_directory.to_owned(), space: 0 }
    }

    pub fn read(&self) -> io::Result<Configuration> {
        let text = fs::read(self.directory.join(NAME))?;
        let first_end = text.iter().position(|byte| *byte == b'\n').map_or(0, |newline| newline + 1);
        let mut state = State::new(saved::decode(&text[..first_end])?);
        // No process has got a line that was cut off.
        saved::replay(&mut state, &text[first_end..])?;
        Ok(state.configuration)
    }

    /// `configuration` has these changes already.
    pub fn append(&mut self, section: Section, changes: &Changes, configuration: &Configuration) {
        if self.try_append(section, changes).is_err() {
            self.rewrite(configuration);
        }
    }

    fn try_append(&mut self, section: Section, changes: &Changes) -> io::Result<()> {
        let line = saved::encode_line(section, changes)?;
        self.space = self.space.checked_sub(line.len()).ok_or(io::ErrorKind::FileTooLarge)?;
        File::options().append(true).open(self.directory.join(NAME))?.write_all(line.as_bytes())
    }

    pub fn rewrite(&mut self, configuration: &Configuration) {
        let path = self.directory.join(NAME);
        let write = || {
            let line = saved::encode(configuration)? + "\n";
            DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
            linux::file::replace_unsynced(&path, line.as_bytes(), 0o600).map(|()| line.len())
        };
        self.space = write().unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to write {}", path.display());
            // The saved file will soon be newer.
            let _ = fs::remove_file(&path);
            0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::entry;

    fn sections(journal: &Journal) -> String {
        serde_json::to_string(&journal.read().unwrap().sections).unwrap()
    }

    #[test]
    fn it_has_every_change_and_stays_small() {
        let directory = tempfile::tempdir().unwrap();
        let (mut journal, mut state) = (Journal::new(directory.path()), State::default());
        for step in 0..200 {
            let changes = vec![entry((step % 7).to_string(), (step % 5 != 0).then_some(step))];
            state.publish(Section::Dns, false, changes.clone());
            journal.append(Section::Dns, &changes, &state.configuration);
            assert_eq!(sections(&journal), serde_json::to_string(&state.configuration.sections).unwrap());
            assert!(directory.path().join(NAME).metadata().unwrap().len() < 300);
        }
    }

    #[test]
    fn format_1_is_read_up_to_a_line_that_was_cut_off() {
        let directory = tempfile::tempdir().unwrap();
        let text = [include_str!("../../tests/golden/journal-1.jsonl"), r#"["dns",[["c","#].concat();
        fs::write(directory.path().join(NAME), text).unwrap();
        assert_eq!(sections(&Journal::new(directory.path())), r#"{"dns":{"b":3},"node":{"c":4}}"#);
    }
}
