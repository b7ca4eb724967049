//! Applies a stream of changes to a draft.
//!
//! | frame | payload | effect |
//! | --- | --- | --- |
//! | `Remove` | a path | removes a file or an empty directory |
//! | `Create` | an entry | creates or replaces it; a regular file's content follows |
//! | `Link` | a new and an existing path | creates a hard link |
//! | `Finish` | a directory's entry | sets its attributes |
//!
//! **Invariant.** A regular file is accepted only if what is read back from it has the sender's digest.

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context, Result, bail, ensure};

use super::connection::{Connection, Frame};
use super::content::{BLOCK_BYTES, Checksum, blocks, checksum, file_digest, receive_block};
use crate::volume::destination::{Destination, clear, set_attributes, write_sparsely};
use crate::volume::entry::{Entry, RelativePath, as_path, take_path};

/// The checksums of a larger file would not fit into a frame, so it is sent whole.
const MAX_COMPARED_BYTES: u64 = BLOCK_BYTES << 20;

/// By file. A file that is in here is changed in place. Large files stay, so that they are not read again.
pub type ChecksumCache = HashMap<RelativePath, Vec<Checksum>>;

fn read_checksum(file: &File, offset: u64, length: usize) -> Result<Checksum> {
    let mut block = vec![0; length];
    file.read_exact_at(&mut block, offset).context("reading it back")?;
    Ok(checksum(&block))
}

pub struct Receiver<'a> {
    pub destination: Destination<'a>,
    pub cache: &'a mut ChecksumCache,
}

impl Receiver<'_> {
    /// None for a file that must be sent whole.
    pub fn checksums(&mut self, path: RelativePath) -> &[Checksum] {
        let cached = self.cache.remove(&path);
        let read = |file: File| {
            let size = file.metadata().ok()?.len();
            let read_all =
                || blocks(size).map(|(at, length)| read_checksum(&file, at, length).ok()).collect();
            if size > MAX_COMPARED_BYTES { None } else { cached.or_else(read_all) }
        };
        match self.destination.open_file(&path).and_then(read) {
            Some(checksums) => self.cache.entry(path).or_insert(checksums),
            None => &[],
        }
    }

    /// Reads up to the closing message, also after an error.
    pub fn apply_all(&mut self, connection: &mut Connection) -> Result<()> {
        let mut result = Ok(());
        loop {
            match connection.receive()? {
                (Frame::Message, _) => return result,
                (frame, payload) if result.is_ok() => result = self.apply(connection, frame, &payload),
                _ => {}
            }
        }
    }

    fn apply(&mut self, connection: &mut Connection, frame: Frame, payload: &[u8]) -> Result<()> {
        // Each payload starts with the path.
        let mut rest = payload;
        let path = take_path(&mut rest)?;
        let known = self.cache.remove(&path);
        let mut apply = || match frame {
            Frame::Remove => Ok(self.destination.remove(&path)?),
            Frame::Link => Ok(self.destination.link(&path, &take_path(&mut rest)?)?),
            Frame::Finish => self.destination.finish_directory(&Entry::decode(&mut &payload[..])?),
            Frame::Create => match Entry::decode(&mut &payload[..])? {
                entry if entry.is_dir() => Ok(self.destination.create_directory(&path)?),
                entry if entry.is_file() => self.write_file(connection, &entry, known.as_deref()),
                entry => self.destination.create_special(&entry),
            },
            _ => bail!("a {frame:?} frame is no change"),
        };
        apply().with_context(|| format!("writing {:?}", as_path(&path)))
    }

    fn write_file(
        &mut self,
        connection: &mut Connection,
        entry: &Entry,
        known: Option<&[Checksum]>,
    ) -> Result<()> {
        let existing = known.and_then(|known| Some((self.destination.open_file(&entry.path)?, known)));
        let (file, known) = match existing {
            Some((file, known)) => (file, Some(known)),
            None => (self.destination.create_file(&entry.path)?, None),
        };
        file.set_len(entry.size)?;
        let (mut left, mut checksums) = (entry.size, Vec::<Checksum>::new());
        let digest = loop {
            let offset = entry.size - left;
            match receive_block(connection, &mut left)? {
                (Frame::End, digest, _) => break digest,
                (Frame::Unreadable, ..) => return Ok(self.destination.remove(&entry.path)?),
                (Frame::Same, ..) => {
                    let old = known.and_then(|known| known.get(checksums.len()));
                    checksums.push(*old.context("a block was not sent")?);
                }
                (_, data, length) => {
                    if known.is_some() {
                        clear(&file, offset, length)?;
                    }
                    write_sparsely(&file, &data, offset)?;
                    checksums.push(read_checksum(&file, offset, length)?);
                }
            }
        };
        ensure!(digest == file_digest(&checksums), "the copy differs from the original");
        if checksums.len() > 1 {
            self.cache.insert(entry.path.clone(), checksums);
        }
        set_attributes(&file, entry)
    }
}
