//! The maps of sparse tar entries, in GNU's old format and its PAX formats 0.0, 0.1 and 1.0.
//!
//! A map is a list of numbers: the offset and the length of each piece of data. The entry stores only those
//! pieces, one after the other.

use std::ops::Range;

use super::tar::{BLOCK, PaxRecords, TarReader, decimal, invalid, number};
use crate::{Error, Result};

const MAX_PIECES: usize = 1_000_000;
/// The digits of the largest offset.
const MAX_DIGITS: usize = 20;

/// Where an entry's stored bytes belong in its file.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SparseMap {
    pub size: u64,
    /// In ascending order.
    pub pieces: Vec<Range<u64>>,
}

impl SparseMap {
    fn new(size: u64, numbers: &[u64], stored: u64) -> Result<SparseMap> {
        let mismatch = || invalid("the map of a sparse file does not match its data");
        let (mut pieces, mut end, mut total) = (Vec::new(), 0, 0);
        for pair in numbers.chunks(2) {
            let &[offset, length] = pair else { return Err(mismatch()) };
            end = offset
                .checked_add(length)
                .filter(|next| offset >= end && *next <= size)
                .ok_or_else(mismatch)?;
            total += length;
            pieces.push(offset..end);
        }
        if total != stored || i64::try_from(size).is_err() {
            return Err(mismatch());
        }
        Ok(SparseMap { size, pieces })
    }
}

fn check_count(numbers: usize) -> Result<()> {
    if numbers > 2 * MAX_PIECES {
        return Err(Error::Limit(format!("a sparse file has more than {MAX_PIECES} pieces")));
    }
    Ok(())
}

/// The header has four pieces. Blocks with more may follow, which the entry's size leaves out.
pub fn read_old_map(tar: &mut TarReader<'_>, header: &[u8]) -> Result<SparseMap> {
    if &header[257..265] != b"ustar  \0" {
        return Err(invalid("a sparse file is not in one of GNU's formats"));
    }
    let (mut numbers, mut table) = (Vec::new(), header[386..483].to_vec());
    // The byte after the pieces tells whether another block follows.
    while let Some((&is_extended, pieces)) = table.split_last() {
        for piece in pieces.chunks(24).take_while(|piece| piece[0] != 0) {
            numbers.extend([number::<u64>(&piece[..12])?, number(&piece[12..])?]);
        }
        check_count(numbers.len())?;
        table = if is_extended == 0 { Vec::new() } else { tar.block()?[..505].to_vec() };
    }
    SparseMap::new(number(&header[483..495])?, &numbers, tar.unread)
}

/// `None` if the entry is not sparse.
pub fn read_pax_map(tar: &mut TarReader<'_>, pax: &PaxRecords<'_>) -> Result<Option<SparseMap>> {
    let listed = || -> Result<Vec<u64>> {
        let repeated =
            pax.0.iter().filter(|(key, _)| matches!(*key, b"GNU.sparse.offset" | b"GNU.sparse.numbytes"));
        match pax.get("GNU.sparse.map") {
            Some(map) => map.split(|byte| *byte == b',').map(decimal).collect(),
            None => repeated.map(|(_, value)| decimal(value)).collect(),
        }
    };
    let size = pax.get("GNU.sparse.size").or(pax.get("GNU.sparse.realsize"));
    let size = size.map_or(Ok(tar.unread), decimal)?;
    let numbers = match (pax.get("GNU.sparse.major"), pax.get("GNU.sparse.minor")) {
        (Some(b"1"), Some(b"0")) => read_leading_map(tar)?,
        (Some(b"0"), Some(b"0" | b"1")) => listed()?,
        (None, None) if pax.get("GNU.sparse.numblocks").is_some() => listed()?,
        (None, None) if pax.get("GNU.sparse.map").is_none() => return Ok(None),
        _ => return Err(invalid("a sparse file has an unknown format")),
    };
    SparseMap::new(size, &numbers, tar.unread).map(Some)
}

/// The content begins with whole blocks of decimal lines: the number of pieces, and then the map.
fn read_leading_map(tar: &mut TarReader<'_>) -> Result<Vec<u64>> {
    let (mut count, mut numbers, mut line) = (None, Vec::new(), Vec::new());
    loop {
        tar.unread = tar
            .unread
            .checked_sub(BLOCK as u64)
            .ok_or_else(|| invalid("the map of a sparse file is incomplete"))?;
        for byte in tar.block()? {
            if byte != b'\n' && line.len() <= MAX_DIGITS {
                line.push(byte);
                continue;
            }
            match count {
                None => count = Some(decimal::<usize>(&line)?.saturating_mul(2)),
                Some(_) => numbers.push(decimal(&line)?),
            }
            line.clear();
            check_count(count.unwrap_or_default())?;
            if count == Some(numbers.len()) {
                return Ok(numbers);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_must_be_in_order_and_cover_the_stored_bytes() {
        assert_eq!(SparseMap::new(9, &[1, 2, 5, 1, 9, 0], 3).unwrap().pieces, [1..3, 5..6, 9..9]);
        for numbers in [&[5, 1, 1, 2][..], &[1, 2, 2, 1], &[8, 3], &[1, 2], &[1, 3, 5], &[u64::MAX, 3]] {
            assert!(SparseMap::new(9, numbers, 3).is_err(), "{numbers:?}");
        }
    }
}
