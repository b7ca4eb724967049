//! Reads tar streams in the V7, ustar, PAX, GNU and star formats, as Go's `archive/tar` does.
//!
//! The `tar` crate holds an extended header of any size in memory, and splits PAX records at each newline,
//! which the binary value of an extended attribute can contain.

use std::io::BufRead;

use rustix::fs::Timespec;

use super::sparse::{self, SparseMap};
use crate::{Error, Result};

pub const BLOCK: usize = 512;
/// Go's limit for a PAX header or a long name.
const MAX_EXTENSION_BYTES: u64 = 1 << 20;
/// containerd replaces a later time with 1970, as it does an earlier one.
const MAX_SECONDS: i64 = i64::MAX / 1_000_000_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    File,
    Directory,
    Symlink(Vec<u8>),
    HardLink(Vec<u8>),
    CharDevice(u32, u32),
    BlockDevice(u32, u32),
    Fifo,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attributes {
    pub mode: u32,
    /// As to `chown`, `u32::MAX` means no change.
    pub uid: u32,
    pub gid: u32,
    pub modified: Timespec,
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub path: Vec<u8>,
    pub kind: Kind,
    pub attributes: Attributes,
}

pub struct TarReader<'a> {
    input: &'a mut dyn BufRead,
    position: u64,
    max_bytes: u64,
    /// What is left of the current entry's content.
    pub(super) unread: u64,
    /// Of the current entry.
    sparse: Option<SparseMap>,
}

/// The records of a PAX header, in their order.
pub struct PaxRecords<'a>(pub Vec<(&'a [u8], &'a [u8])>);

impl<'a> PaxRecords<'a> {
    fn parse(mut header: &'a [u8]) -> Result<Self> {
        let mut records = Vec::new();
        while !header.is_empty() {
            records.push(pax_record(&mut header).ok_or_else(|| invalid("a PAX record is malformed"))?);
        }
        Ok(PaxRecords(records))
    }

    /// The last record counts, and an empty value is none.
    pub fn get(&self, key: &str) -> Option<&'a [u8]> {
        let last = self.0.iter().rfind(|(other, _)| *other == key.as_bytes());
        last.map(|(_, value)| *value).filter(|value| !value.is_empty())
    }

    /// The record's number, or else that of the header's field.
    fn number<T: std::str::FromStr + TryFrom<i128>>(&self, key: &str, field: &[u8]) -> Result<T> {
        self.get(key).map_or_else(|| number(field), decimal)
    }
}

/// Receives a piece of a file, and its offset in the file.
pub type ContentSink<'a> = &'a mut dyn FnMut(u64, &[u8]) -> Result<()>;

pub fn invalid(why: impl std::fmt::Display) -> Error {
    Error::Content(format!("invalid tar data: {why}"))
}

impl<'a> TarReader<'a> {
    pub fn new(input: &'a mut dyn BufRead, max_bytes: u64) -> Self {
        TarReader { input, position: 0, max_bytes, unread: 0, sparse: None }
    }

    fn check_limit(&self, more: u64) -> Result<()> {
        if self.position.saturating_add(more) > self.max_bytes {
            return Err(Error::Limit(format!("it is larger than the limit of {} bytes", self.max_bytes)));
        }
        Ok(())
    }

    /// Passes on `count` bytes, or fewer if the input ends. Returns how many.
    fn take(&mut self, count: u64, sink: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<u64> {
        let mut taken = 0;
        while taken < count {
            let buffer = self.input.fill_buf().map_err(|error| Error::Content(error.to_string()))?;
            let length = buffer.len().min(usize::try_from(count - taken).unwrap_or(usize::MAX));
            if length == 0 {
                break;
            }
            sink(&buffer[..length])?;
            self.input.consume(length);
            self.position += length as u64;
            taken += length as u64;
            self.check_limit(0)?;
        }
        Ok(taken)
    }

    fn take_exactly(&mut self, count: u64, sink: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
        if self.take(count, sink)? < count {
            return Err(invalid("unexpected EOF"));
        }
        Ok(())
    }

    pub(super) fn block(&mut self) -> Result<Vec<u8>> {
        let mut block = Vec::with_capacity(BLOCK);
        self.take_exactly(BLOCK as u64, &mut append_to(&mut block))?;
        Ok(block)
    }

    /// The size of the current entry's file, with its holes, until its content is read.
    pub fn file_size(&self) -> u64 {
        self.sparse.as_ref().map_or(self.unread, |map| map.size)
    }

    /// Passes on the content of the current entry, without its holes.
    pub fn content(&mut self, sink: ContentSink<'_>) -> Result<()> {
        let whole = 0..std::mem::take(&mut self.unread);
        for piece in self.sparse.take().map_or_else(|| vec![whole], |map| map.pieces) {
            let mut offset = piece.start;
            self.take_exactly(piece.end - piece.start, &mut |bytes| {
                sink(offset, bytes)?;
                offset += bytes.len() as u64;
                Ok(())
            })?;
        }
        Ok(())
    }

    /// `None` at the end. As in Go, the last padding and the two empty blocks may be missing.
    fn header(&mut self) -> Result<Option<Vec<u8>>> {
        self.content(&mut |_, _| Ok(()))?;
        self.take(self.position.wrapping_neg() % BLOCK as u64, &mut |_| Ok(()))?;
        let mut block = Vec::with_capacity(BLOCK);
        self.take(BLOCK as u64, &mut append_to(&mut block))?;
        if block.iter().all(|byte| *byte == 0) {
            self.take(BLOCK as u64, &mut append_to(&mut block))?;
            // To stop here would drop the entries that follow.
            if block.iter().any(|byte| *byte != 0) {
                return Err(invalid("an empty block is followed by more data"));
            }
            return Ok(None);
        }
        if block.len() < BLOCK {
            return Err(invalid("unexpected EOF"));
        }
        let (mut unsigned, mut signed) = (8 * i64::from(b' '), 8 * i64::from(b' '));
        for byte in block[..148].iter().chain(&block[156..]) {
            unsigned += i64::from(*byte);
            signed += i64::from(byte.cast_signed());
        }
        if !number(&block[148..156]).is_ok_and(|sum: i64| sum == unsigned || sum == signed) {
            return Err(invalid("a header has a wrong checksum"));
        }
        Ok(Some(block))
    }

    fn extension(&mut self, header: &[u8]) -> Result<Vec<u8>> {
        let size = number(&header[124..136])?;
        if size > MAX_EXTENSION_BYTES {
            return Err(Error::Limit("an extended tar header is larger than 1 MiB".into()));
        }
        let mut bytes = Vec::new();
        self.take_exactly(size, &mut append_to(&mut bytes))?;
        Ok(bytes)
    }

    /// At the end, this also consumes whatever follows the archive.
    pub fn next_entry(&mut self) -> Result<Option<Entry>> {
        let (mut pax, mut long_name, mut long_link) = (Vec::new(), Vec::new(), Vec::new());
        let header = loop {
            let Some(header) = self.header()? else {
                return self.take(u64::MAX, &mut |_| Ok(())).map(|_| None);
            };
            match header[156] {
                b'x' => pax = self.extension(&header)?,
                // Go, and so every other runtime, does not apply global headers.
                b'g' => drop(self.extension(&header)?),
                b'L' => long_name = text(&self.extension(&header)?),
                b'K' => long_link = text(&self.extension(&header)?),
                _ => break header,
            }
        };
        let pax = PaxRecords::parse(&pax)?;
        let first_of = |long: Vec<u8>, key: &str, short: Vec<u8>| match long.is_empty() {
            true => pax.get(key).map_or(short, <[u8]>::to_vec),
            false => long,
        };
        let mut path = first_of(long_name, "path", header_path(&header));
        let link = first_of(long_link, "linkpath", text(&header[157..257]));
        let refuse = |why: &str| invalid(format!("{}: {why}", shown(&path)));
        let kind = match header[156] {
            0 if path.ends_with(b"/") => Kind::Directory,
            0 | b'0' | b'7' | b'S' => Kind::File,
            b'1' => Kind::HardLink(link),
            b'2' => Kind::Symlink(link),
            b'3' => Kind::CharDevice(number(&header[329..337])?, number(&header[337..345])?),
            b'4' => Kind::BlockDevice(number(&header[329..337])?, number(&header[337..345])?),
            b'5' => Kind::Directory,
            b'6' => Kind::Fifo,
            other => return Err(refuse(&format!("the entry type {:?} is not supported", char::from(other)))),
        };
        if kind == Kind::File {
            self.unread = pax.number("size", &header[124..136])?;
            self.check_limit(self.unread)?;
            let map = match header[156] {
                b'S' => sparse::read_old_map(self, &header).map(Some),
                _ => sparse::read_pax_map(self, &pax),
            };
            self.sparse = map.map_err(|error| error.context(shown(&path)))?;
            if let Some(name) = pax.get("GNU.sparse.name").filter(|_| self.sparse.is_some()) {
                path = name.to_vec();
            }
        }
        if path.contains(&0)
            || matches!(&kind, Kind::HardLink(link) | Kind::Symlink(link) if link.contains(&0))
        {
            return Err(invalid(format!("{}: its name is invalid", shown(&path))));
        }
        Ok(Some(Entry { path, kind, attributes: attributes(&header, &pax)? }))
    }
}

fn header_path(header: &[u8]) -> Vec<u8> {
    let is_time = |field: &[u8]| field[0] == 0 || number::<i64>(field).is_ok();
    let prefix = match &header[257..263] {
        b"ustar\0" if &header[508..] == b"tar\0" => text(&header[345..476]),
        b"ustar\0" => text(&header[345..500]),
        // Before version 1.8, Go wrote a prefix where GNU's format has two times.
        b"ustar " if !header[345..369].chunks(12).all(is_time) => text(&header[345..500]),
        _ => Vec::new(),
    };
    if prefix.is_empty() { text(&header[..100]) } else { [prefix, text(&header[..100])].join(&b'/') }
}

fn attributes(header: &[u8], pax: &PaxRecords<'_>) -> Result<Attributes> {
    let id = |key: &str, field: &[u8]| match pax.number::<i64>(key, field)? {
        -1 => Ok(u32::MAX),
        id => u32::try_from(id).map_err(|_| invalid(format!("the {key} {id} is out of range"))),
    };
    let modified = match pax.get("mtime") {
        Some(value) => time(value)?,
        None => Timespec { tv_sec: number(&header[136..148])?, tv_nsec: 0 },
    };
    let is_in_range = (0..=MAX_SECONDS).contains(&modified.tv_sec);
    let xattr =
        |(key, value): &(&[u8], &[u8])| Some((key.strip_prefix(b"SCHILY.xattr.")?.to_vec(), value.to_vec()));
    Ok(Attributes {
        mode: (number::<i64>(&header[100..108])? & 0o7777) as u32,
        uid: id("uid", &header[108..116])?,
        gid: id("gid", &header[116..124])?,
        modified: if is_in_range { modified } else { Timespec { tv_sec: 0, tv_nsec: 0 } },
        xattrs: pax.0.iter().filter_map(xattr).collect(),
    })
}

/// A path for a message.
pub fn shown(path: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(&path[..path.len().min(300)]))
}

/// The components of a path, with `.` and `..` resolved by their names. The root is its own parent.
pub fn components(path: &[u8]) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    for part in path.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    parts
}

fn append_to(all: &mut Vec<u8>) -> impl FnMut(&[u8]) -> Result<()> {
    |bytes| {
        all.extend_from_slice(bytes);
        Ok(())
    }
}

fn text(field: &[u8]) -> Vec<u8> {
    field.split(|byte| *byte == 0).next().unwrap_or_default().to_vec()
}

/// Octal, or with the first bit set, two's complement.
pub fn number<T: TryFrom<i128>>(field: &[u8]) -> Result<T> {
    let value = match field {
        [first @ 0x80..=0xff, rest @ ..] => {
            let top = i128::from((first << 1).cast_signed() >> 1);
            Some(rest.iter().fold(top, |value, byte| value << 8 | i128::from(*byte)))
        }
        _ => str::from_utf8(field).ok().and_then(|digits| match digits.trim_matches([' ', '\0']) {
            "" => Some(0),
            digits => i128::from_str_radix(digits.split('\0').next()?, 8).ok(),
        }),
    };
    value.and_then(|value| T::try_from(value).ok()).ok_or_else(|| invalid("a header has an invalid number"))
}

pub fn decimal<T: std::str::FromStr>(value: &[u8]) -> Result<T> {
    let parsed = str::from_utf8(value).ok().and_then(|digits| digits.parse().ok());
    parsed.ok_or_else(|| invalid("a PAX record has an invalid number"))
}

/// Seconds with an optional fraction, which is dropped before 1970.
fn time(value: &[u8]) -> Result<Timespec> {
    let mut parts = value.splitn(2, |byte| *byte == b'.');
    let tv_sec = decimal(parts.next().unwrap_or_default())?;
    let fraction = parts.next().filter(|_| !value.starts_with(b"-")).unwrap_or_default();
    let digits: Vec<u8> = fraction.iter().chain(b"000000000").take(9).copied().collect();
    Ok(Timespec { tv_sec, tv_nsec: decimal::<u32>(&digits)?.into() })
}

/// Splits off `LENGTH key=value\n`.
fn pax_record<'a>(records: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let space = records.iter().position(|byte| *byte == b' ')?;
    let (record, rest) = records.split_at_checked(decimal(&records[..space]).ok()?)?;
    let pair = record.get(space + 1..)?.strip_suffix(b"\n")?;
    let equals = pair.iter().position(|byte| *byte == b'=')?;
    *records = rest;
    Some((&pair[..equals], &pair[equals + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_octal_or_binary() {
        let cases: [(&[u8], Option<i64>); 6] = [
            (b"0000755\0", Some(0o755)),
            (b"   17 \0\0", Some(15)),
            (b"\0\0\0\0", Some(0)),
            (b"\x80\0\x01\x02", Some(258)),
            (b"\xff\xff\xff\xfe", Some(-2)),
            (b"0009", None),
        ];
        for (field, expect) in cases {
            assert_eq!(number(field).ok(), expect, "{field:?}");
        }
    }

    #[test]
    fn a_pax_record_ends_where_its_length_says() {
        let mut records = b"9 a=1\n=2\n1 b=\n".as_slice();
        assert_eq!(pax_record(&mut records), Some((b"a".as_slice(), b"1\n=2".as_slice())));
        assert_eq!(pax_record(&mut records), None);
        assert_eq!(time(b"12.5").unwrap(), Timespec { tv_sec: 12, tv_nsec: 500_000_000 });
    }
}
