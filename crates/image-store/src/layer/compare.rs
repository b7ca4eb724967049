//! Compares two unpacked copies of a layer.

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use ordered::StableSort;

use super::stack::is_opaque;
use super::xattrs;
use crate::{Error, files};

const CHUNK_BYTES: u64 = 256 << 10;

/// Times are not compared. What cannot be read counts as different.
pub fn has_same_files(new: &Path, old: &Path) -> bool {
    let (mut surplus, mut buffer) = (0_i64, xattrs::buffer());
    let compared = files::walk(new, |path, metadata| {
        surplus -= 1;
        let other = old.join(path.strip_prefix(new).unwrap_or(path));
        let is_same = is_same(path, metadata, &other, &mut buffer).unwrap_or(false);
        // The error only ends the walk.
        if is_same { Ok(()) } else { Err(Error::Content(String::new())) }
    });
    let count = |_: &Path, _: &Metadata| {
        surplus += 1;
        Ok(())
    };
    compared.is_ok() && files::walk(old, count).is_ok() && surplus == 0
}

fn is_same(path: &Path, metadata: &Metadata, other: &Path, buffer: &mut [u8]) -> io::Result<bool> {
    let identity = |it: &Metadata| (it.mode(), it.uid(), it.gid(), it.rdev());
    if identity(metadata) != identity(&fs::symlink_metadata(other)?) {
        return Ok(false);
    }
    let mut attributes = |path: &Path| {
        let mut all = xattrs::read(path, buffer)?;
        all.stable_sort();
        io::Result::Ok((all, metadata.is_dir() && is_opaque(path)))
    };
    if attributes(path)? != attributes(other)? {
        return Ok(false);
    }
    if metadata.is_symlink() {
        return Ok(fs::read_link(path)? == fs::read_link(other)?);
    }
    if metadata.is_file() { has_same_content(&File::open(path)?, &File::open(other)?) } else { Ok(true) }
}

fn has_same_content(one: &File, other: &File) -> io::Result<bool> {
    let mut chunks = [Vec::new(), Vec::new()];
    loop {
        for (file, chunk) in [one, other].into_iter().zip(&mut chunks) {
            chunk.clear();
            file.take(CHUNK_BYTES).read_to_end(chunk)?;
        }
        if chunks[0] != chunks[1] || chunks[0].is_empty() {
            return Ok(chunks[0] == chunks[1]);
        }
    }
}
