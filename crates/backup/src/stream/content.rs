//! The content of a file in a volume stream. Each block is a frame: `Data`, `Zeros`, or `Same` if the receiver has it
//! already. `End` follows with a digest of the whole, or `Unreadable` at any point with the reason.

use std::io;

use anyhow::Result;
use ring::digest::{SHA256, digest};

use super::connection::{Connection, Frame};
use crate::volume::destination::is_zero;

pub const BLOCK_BYTES: u64 = 1 << 20;

pub type Checksum = [u8; 32];

/// Holes are not hashed.
pub fn checksum(block: &[u8]) -> Checksum {
    let mut checksum = Checksum::default();
    if !is_zero(block) {
        checksum.copy_from_slice(digest(&SHA256, block).as_ref());
    }
    checksum
}

pub fn file_digest(checksums: &[Checksum]) -> Checksum {
    checksum(checksums.as_flattened())
}

/// The offset and length of each block of a file.
pub fn blocks(size: u64) -> impl Iterator<Item = (u64, usize)> {
    (0..size)
        .step_by(BLOCK_BYTES as usize)
        .map(move |offset| (offset, (size - offset).min(BLOCK_BYTES) as usize))
}

pub fn send_unreadable(connection: &mut Connection, error: &io::Error) -> Result<()> {
    connection.send(Frame::Unreadable, error.to_string().as_bytes())
}

/// `read` fills a buffer from an offset, in order. `known` has the checksums of the receiver's version; without it,
/// nothing is hashed. Returns the error of `read`, which the receiver has got too.
pub fn send_content(
    connection: &mut Connection,
    size: u64,
    known: Option<&[Checksum]>,
    mut read: impl FnMut(&mut [u8], u64) -> io::Result<()>,
) -> Result<io::Result<()>> {
    let (mut buffer, mut checksums) = (vec![0; size.min(BLOCK_BYTES) as usize], Vec::new());
    for (index, (offset, length)) in blocks(size).enumerate() {
        let block = &mut buffer[..length];
        if let Err(error) = read(block, offset) {
            return send_unreadable(connection, &error).map(|()| Err(error));
        }
        checksums.extend(known.map(|_| checksum(block)));
        if known.and_then(|known| known.get(index)).is_some_and(|old| Some(old) == checksums.last()) {
            connection.send(Frame::Same, &[])?;
        } else if is_zero(block) {
            connection.send(Frame::Zeros, &[])?;
        } else {
            connection.send(Frame::Data, block)?;
        }
    }
    connection.send(Frame::End, &file_digest(&checksums)).map(Ok)
}

/// The next frame of a content of which `left` bytes are still to come, and the length of its block.
pub fn receive_block(connection: &mut Connection, left: &mut u64) -> Result<(Frame, Vec<u8>, usize)> {
    let length = BLOCK_BYTES.min(*left) as usize;
    let (frame, payload) = connection.receive().map_err(|error| connection.fail(error))?;
    let is_valid = match frame {
        Frame::Data => length > 0 && payload.len() == length,
        Frame::Zeros | Frame::Same => length > 0 && payload.is_empty(),
        Frame::End => length == 0 && payload.len() == size_of::<Checksum>(),
        frame => frame == Frame::Unreadable,
    };
    if !is_valid {
        return Err(connection.fail("a file's content does not have the file's size"));
    }
    *left -= length as u64;
    Ok((frame, payload, length))
}
