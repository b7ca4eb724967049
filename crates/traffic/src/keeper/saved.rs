//! The files with the last configuration. They have the Ingress's TLS keys, so only root may read them.
//!
//! A large file is not rewritten for each change. It then has an ID, and later changes are appended to a second file,
//! whose first line names that ID.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::state::{Configuration, State};
use crate::protocol::{Changes, Section};

/// It covers the entries, the changes and the journal too. An entry may gain a field that has a default; any other
/// change needs a new format.
const FORMAT: u32 = 1;
/// A smaller file takes no longer to write than to sync.
const MIN_SIZE_FOR_CHANGES: usize = 64 << 10;

#[derive(Serialize, Deserialize)]
struct Content<T> {
    format: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id: Option<u64>,
    configuration: T,
}

pub fn changes_path(path: &Path) -> PathBuf {
    path.with_added_extension("changes")
}

fn changes_header(id: u64) -> String {
    format!("{{\"format\":{FORMAT},\"after\":{id}}}\n")
}

/// Empty if there is no file.
pub fn read(path: &Path) -> io::Result<Configuration> {
    let content = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Configuration::default()),
        text => decode_content(&text?)?,
    };
    let mut state = State::new(content.configuration);
    let changes = content.id.and_then(|id| Some((changes_header(id), fs::read(changes_path(path)).ok()?)));
    if let Some(lines) = changes.as_ref().and_then(|(header, text)| text.strip_prefix(header.as_bytes())) {
        // A power cut can leave anything after the last line that was synced.
        let _ = replay(&mut state, lines);
    }
    Ok(state.configuration)
}

pub struct SavedFile {
    path: PathBuf,
    /// The first line of the changes, until it has been written.
    header: Option<String>,
    /// The bytes that may be appended. At first as many as the file has, so that neither the size of the changes nor
    /// the work grows faster than they come.
    space: usize,
    has_changes: bool,
}

impl SavedFile {
    pub fn new(path: &Path) -> SavedFile {
        SavedFile { path: path.to_owned(), header: None, space: 0, has_changes: false }
    }

    /// Whether some of the configuration is only in the second file.
    pub fn has_changes(&self) -> bool {
        self.has_changes
    }

    /// `id` must differ from all earlier ones.
    pub fn rewrite(&mut self, configuration: &Configuration, id: u64) -> io::Result<()> {
        let sections = configuration.sections.values();
        let size: usize = sections.flatten().map(|(key, value)| key.len() + value.get().len()).sum();
        let id = (size >= MIN_SIZE_FOR_CHANGES).then_some(id);
        self.space = 0;
        self.path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let text = serde_json::to_string(&Content { format: FORMAT, id, configuration })?;
        linux::file::replace_state(&self.path, text.as_bytes(), 0o600)?;
        // It is ignored now, if there is one.
        let _ = fs::remove_file(changes_path(&self.path));
        (self.header, self.space, self.has_changes) = (id.map(changes_header), id.map_or(0, |_| size), false);
        Ok(())
    }

    /// After an error, the file must be rewritten.
    pub fn append(&mut self, changes: &[(Section, Changes)]) -> io::Result<()> {
        let (space, path) = (std::mem::take(&mut self.space), changes_path(&self.path));
        let lines = changes.iter().map(|(section, changes)| encode_line(*section, changes));
        let lines = lines.collect::<io::Result<String>>()?;
        let space =
            space.checked_sub(lines.len()).filter(|left| *left > 0).ok_or(io::ErrorKind::FileTooLarge)?;
        self.has_changes = true;
        match self.header.take() {
            Some(header) => linux::file::replace_state(&path, (header + &lines).as_bytes(), 0o600)?,
            None => {
                let mut file = File::options().append(true).open(path)?;
                file.write_all(lines.as_bytes()).and_then(|()| file.sync_data())?;
            }
        }
        self.space = space;
        Ok(())
    }
}

fn decode_content(text: &[u8]) -> io::Result<Content<Configuration>> {
    match serde_json::from_slice::<Content<serde::de::IgnoredAny>>(text)?.format {
        FORMAT => Ok(serde_json::from_slice(text)?),
        other => {
            Err(io::Error::other(format!("it has format {other}, and this release reads format {FORMAT}")))
        }
    }
}

pub fn decode(text: &[u8]) -> io::Result<Configuration> {
    Ok(decode_content(text)?.configuration)
}

pub fn encode(configuration: &Configuration) -> io::Result<String> {
    Ok(serde_json::to_string(&Content { format: FORMAT, id: None, configuration })?)
}

pub fn encode_line(section: Section, changes: &Changes) -> io::Result<String> {
    Ok(serde_json::to_string(&(section, changes))? + "\n")
}

/// Applies lines of [`encode_line`], except for one that was cut off.
pub fn replay(state: &mut State, lines: &[u8]) -> io::Result<()> {
    for line in lines.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n")) {
        let (section, changes) = serde_json::from_slice(line)?;
        state.publish(section, false, changes);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::entry;

    fn sections(configuration: &Configuration) -> String {
        serde_json::to_string(&configuration.sections).unwrap()
    }

    /// The bytes that each of some changes writes, among this many entries.
    fn written(entries: usize) -> Vec<u64> {
        let directory = tempfile::tempdir().unwrap();
        let (path, mut state) = (directory.path().join("traffic.json"), State::default());
        let value = "x".repeat(1000);
        state.publish(
            Section::Dns,
            true,
            (0..entries).map(|key| entry(key.to_string(), Some(&value))).collect(),
        );
        let mut file = SavedFile::new(&path);
        file.rewrite(&state.configuration, 1).unwrap();
        let mut sizes = Vec::new();
        for changes in [vec![entry("0", Some(1))], vec![entry("1", None::<u8>), entry("new", Some(2))]] {
            state.publish(Section::Dns, false, changes.clone());
            file.append(&[(Section::Dns, changes)]).unwrap();
            assert_eq!(sections(&read(&path).unwrap()), sections(&state.configuration));
            sizes.push(changes_path(&path).metadata().unwrap().len());
        }
        assert!(
            file.append(&[(Section::Dns, vec![entry("large", Some(value.repeat(entries * 2)))])]).is_err()
        );
        file.rewrite(&state.configuration, 2).unwrap();
        assert!(!file.has_changes() && !changes_path(&path).exists());
        sizes
    }

    #[test]
    fn a_change_writes_as_much_among_ten_times_the_entries() {
        assert_eq!(written(100), written(1000));
    }

    #[test]
    fn changes_of_format_1_are_read_up_to_any_damage_and_only_for_their_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("traffic.json");
        let changes = [include_str!("../../tests/golden/traffic-changes-1.jsonl"), "\0\0\n"].concat();
        fs::write(changes_path(&path), changes).unwrap();
        for (id, expect) in [
            (r#""id":7,"#, r#"{"dns":{"b":2}}"#),
            (r#""id":8,"#, r#"{"dns":{"a":1}}"#),
            ("", r#"{"dns":{"a":1}}"#),
        ] {
            let configuration = r#"{"sections":{"dns":{"a":1}},"listeners":[]}"#;
            fs::write(&path, format!(r#"{{"format":1,{id}"configuration":{configuration}}}"#)).unwrap();
            assert_eq!(sections(&read(&path).unwrap()), expect);
        }
    }
}
