//! Writes a container's output in the CRI's log format: `TIME STREAM F|P TEXT`.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use apimachinery::clock::Clock as _;

use crate::error::{Context as _, Result};

/// Longer lines are split into partial ones, as by containerd.
const MAX_LINE_BYTES: usize = 16 << 10;
const STREAM_NAMES: [&str; 2] = ["stdout", "stderr"];

pub struct Log {
    path: PathBuf,
    file: File,
    /// The unfinished line of each stream.
    unfinished: [Vec<u8>; 2],
    is_failing: bool,
}

impl Log {
    pub fn open(path: &Path) -> Result<Log> {
        Ok(Log {
            path: path.to_owned(),
            file: open(path)?,
            unfinished: Default::default(),
            is_failing: false,
        })
    }

    pub fn reopen(&mut self) -> Result<()> {
        self.file = open(&self.path)?;
        Ok(())
    }

    /// `stream` is 0 for stdout and 1 for stderr. No `bytes` mean that it has ended.
    pub fn write(&mut self, stream: usize, bytes: &[u8]) {
        let prefix = format!("{:.9} {} ", linux::time::SystemClock.now(), STREAM_NAMES[stream]);
        let entries = entries(&prefix, &mut self.unfinished[stream], bytes);
        if entries.is_empty() {
            return;
        }
        // On a full disk the output is dropped: blocking would stop the container.
        let written = self.file.write_all(&entries).at("writing", &self.path);
        if let (Err(error), false) = (&written, self.is_failing) {
            super::report(error);
        }
        self.is_failing = written.is_err();
    }
}

fn open(path: &Path) -> Result<File> {
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent).at("creating", parent)?;
    }
    File::options().append(true).create(true).mode(0o640).open(path).at("opening the log", path)
}

fn entries(prefix: &str, unfinished: &mut Vec<u8>, bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut entry = |tag: &[u8], text: &[u8]| {
        for part in [prefix.as_bytes(), tag, text, b"\n"] {
            out.extend_from_slice(part);
        }
    };
    let mut input = std::mem::take(unfinished);
    if bytes.is_empty() && !input.is_empty() {
        entry(b"P ", &std::mem::take(&mut input));
    }
    input.extend_from_slice(bytes);
    for line in input.split_inclusive(|byte| *byte == b'\n') {
        let complete = line.strip_suffix(b"\n").map(|text| text.strip_suffix(b"\r").unwrap_or(text));
        let mut text = complete.unwrap_or(line);
        while text.len() > MAX_LINE_BYTES {
            entry(b"P ", &text[..MAX_LINE_BYTES]);
            text = &text[MAX_LINE_BYTES..];
        }
        match complete {
            Some(_) => entry(b"F ", text),
            None => *unfinished = text.to_vec(),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_becomes_entries() {
        let full = "x".repeat(MAX_LINE_BYTES);
        let table: [(&[&str], String); 6] = [
            (&["a\n\nb\n"], "T F a\nT F \nT F b\n".into()),
            (&["a", "b\r", "\nc"], "T F ab\n".into()),
            (&["a\nb", "", ""], "T F a\nT P b\n".into()),
            (&[&full, "\n"], format!("T F {full}\n")),
            (&[&full, "y"], format!("T P {full}\n")),
            (&[&format!("{full}{full}y\n")], format!("T P {full}\nT P {full}\nT F y\n")),
        ];
        for (reads, expected) in table {
            let mut unfinished = Vec::new();
            let log = reads.iter().flat_map(|read| entries("T ", &mut unfinished, read.as_bytes())).collect();
            assert_eq!(String::from_utf8(log).unwrap(), expected);
        }
    }
}
