//! Reads tar streams in the ustar, PAX and GNU formats.
//!
//! The `tar` crate holds an extended header of any size in memory, and splits PAX records at each newline,
//! which the binary value of an extended attribute can contain.

use std::io::BufRead;

use rustix::fs::Timespec;

use crate::{Error, Result};

const BLOCK: usize = 512;
/// Go's limit for a PAX header or a long name.
const MAX_EXTENSION_BYTES: u64 = 1 << 20;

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
    unread: u64,
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::Content(format!("invalid tar data: {why}"))
}

impl<'a> TarReader<'a> {
    pub fn new(input: &'a mut dyn BufRead, max_bytes: u64) -> Self {
        TarReader { input, position: 0, max_bytes, unread: 0 }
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

    /// Passes on the content of the current entry.
    pub fn content(&mut self, sink: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
        let count = std::mem::take(&mut self.unread);
        if self.take(count, sink)? < count {
            return Err(invalid("unexpected EOF"));
        }
        Ok(())
    }

    /// `None` at the end. As in Go, the last padding and the two empty blocks may be missing.
    fn header(&mut self) -> Result<Option<Vec<u8>>> {
        self.content(&mut |_| Ok(()))?;
        self.take(self.position.wrapping_neg() % BLOCK as u64, &mut |_| Ok(()))?;
        let mut block = Vec::with_capacity(BLOCK);
        self.take(BLOCK as u64, &mut append_to(&mut block))?;
        if block.iter().all(|byte| *byte == 0) {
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
        self.unread = number(&header[124..136])?;
        if self.unread > MAX_EXTENSION_BYTES {
            return Err(Error::Limit("an extended tar header is larger than 1 MiB".into()));
        }
        let mut bytes = Vec::new();
        self.content(&mut append_to(&mut bytes))?;
        Ok(bytes)
    }

    /// At the end, this also consumes whatever follows the archive.
    pub fn next_entry(&mut self) -> Result<Option<Entry>> {
        let (mut pax, mut long_name, mut long_link) = (Vec::new(), None, None);
        let header = loop {
            let Some(header) = self.header()? else {
                return self.take(u64::MAX, &mut |_| Ok(())).map(|_| None);
            };
            match header[156] {
                b'x' => pax = self.extension(&header)?,
                // Go, and so every other runtime, does not apply global headers.
                b'g' => drop(self.extension(&header)?),
                b'L' => long_name = Some(text(&self.extension(&header)?)),
                b'K' => long_link = Some(text(&self.extension(&header)?)),
                _ => break header,
            }
        };
        let mut path = long_name.unwrap_or_else(|| match text(&header[345..500]) {
            prefix if &header[257..263] == b"ustar\0" && !prefix.is_empty() => {
                [prefix, text(&header[..100])].join(&b'/')
            }
            _ => text(&header[..100]),
        });
        let mut link = long_link.unwrap_or_else(|| text(&header[157..257]));
        let mut size = number(&header[124..136])?;
        let mut attributes = Attributes {
            mode: (number::<i64>(&header[100..108])? & 0o7777) as u32,
            uid: number(&header[108..116])?,
            gid: number(&header[116..124])?,
            modified: Timespec { tv_sec: number(&header[136..148])?, tv_nsec: 0 },
            xattrs: Vec::new(),
        };
        let (mut records, mut is_sparse) = (pax.as_slice(), header[156] == b'S');
        while !records.is_empty() {
            let (key, value) =
                pax_record(&mut records).ok_or_else(|| invalid("a PAX record is malformed"))?;
            is_sparse |= key.starts_with(b"GNU.sparse.");
            match (key, key.strip_prefix(b"SCHILY.xattr.")) {
                (_, Some(name)) => attributes.xattrs.push((name.to_vec(), value.to_vec())),
                _ if value.is_empty() => {}
                (b"path", _) => path = value.to_vec(),
                (b"linkpath", _) => link = value.to_vec(),
                (b"size", _) => size = decimal(value)?,
                (b"uid", _) => attributes.uid = decimal(value)?,
                (b"gid", _) => attributes.gid = decimal(value)?,
                (b"mtime", _) => attributes.modified = time(value)?,
                _ => {}
            }
        }
        let refuse = |why: &str| invalid(format!("{}: {why}", shown(&path)));
        if is_sparse {
            return Err(refuse("sparse files are not supported"));
        }
        if attributes.uid == u32::MAX || attributes.gid == u32::MAX || path.contains(&0) || link.contains(&0)
        {
            return Err(refuse("its name or owner is invalid"));
        }
        let kind = match header[156] {
            0 if path.ends_with(b"/") => Kind::Directory,
            0 | b'0' | b'7' => Kind::File,
            b'1' => Kind::HardLink(link),
            b'2' => Kind::Symlink(link),
            b'3' => Kind::CharDevice(number(&header[329..337])?, number(&header[337..345])?),
            b'4' => Kind::BlockDevice(number(&header[329..337])?, number(&header[337..345])?),
            b'5' => Kind::Directory,
            b'6' => Kind::Fifo,
            other => return Err(refuse(&format!("the entry type {:?} is not supported", char::from(other)))),
        };
        self.unread = if kind == Kind::File { size } else { 0 };
        self.check_limit(self.unread)?;
        Ok(Some(Entry { path, kind, attributes }))
    }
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
fn number<T: TryFrom<i128>>(field: &[u8]) -> Result<T> {
    let value = match field {
        [first @ 0x80..=0xff, rest @ ..] => {
            let top = i128::from((first << 1).cast_signed() >> 1);
            Some(rest.iter().fold(top, |value, byte| value << 8 | i128::from(*byte)))
        }
        _ => str::from_utf8(field).ok().and_then(|digits| match digits.trim_matches([' ', '\0']) {
            "" => Some(0),
            digits => i128::from_str_radix(digits, 8).ok(),
        }),
    };
    value.and_then(|value| T::try_from(value).ok()).ok_or_else(|| invalid("a header has an invalid number"))
}

fn decimal<T: std::str::FromStr>(value: &[u8]) -> Result<T> {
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
