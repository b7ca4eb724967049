//! The bbolt page layout: page header, elements, and the two meta pages.
//!
//! All numbers are little-endian. A page starts with 16 bytes: its ID (8), its kind (2), its element count
//! (2), and its number of overflow pages (4). Its elements follow, 16 bytes each, then their keys and values.
//! An element holds the offset of its key, relative to the element itself.

use std::hash::Hasher;

/// The page size that this crate writes, and that upstream writes on nearly all machines.
pub(crate) const PAGE: usize = 4096;
pub(crate) const HEADER: usize = 16;
pub(crate) const ELEMENT: usize = 16;

pub(crate) const BRANCH: u16 = 0x01;
pub(crate) const LEAF: u16 = 0x02;
pub(crate) const META: u16 = 0x04;
pub(crate) const FREE: u16 = 0x10;

/// Flags a leaf element whose value is a bucket.
pub(crate) const BUCKET: u32 = 0x01;
/// The size of the header of a bucket's value: its root page and a sequence number. Root page 0 marks an
/// inline bucket, whose only page follows in the value.
pub(crate) const BUCKET_HEADER: usize = 16;
/// The longest key that upstream accepts.
pub(crate) const MAX_KEY: usize = 32_768;
/// Marks a freelist that was not written.
pub(crate) const NO_FREELIST: u64 = u64::MAX;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// The number of bytes of a meta record that its checksum covers, and its full length.
const CHECKSUMMED_LEN: usize = 56;
const META_LEN: usize = 64;

pub(crate) fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    bytes.get(at..)?.first_chunk().copied().map(u16::from_le_bytes)
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().copied().map(u32::from_le_bytes)
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    bytes.get(at..)?.first_chunk().copied().map(u64::from_le_bytes)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub id: u64,
    pub kind: u16,
    pub count: u16,
    pub overflow: u32,
}

impl Header {
    pub(crate) fn read(bytes: &[u8]) -> Option<Header> {
        Some(Header {
            id: u64_at(bytes, 0)?,
            kind: u16_at(bytes, 8)?,
            count: u16_at(bytes, 10)?,
            overflow: u32_at(bytes, 12)?,
        })
    }

    pub(crate) fn write(&self, into: &mut Vec<u8>) {
        into.extend(self.id.to_le_bytes());
        into.extend(self.kind.to_le_bytes());
        into.extend(self.count.to_le_bytes());
        into.extend(self.overflow.to_le_bytes());
    }
}

/// The content of a meta page. Of the two, the one with the higher `txid` is current.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Meta {
    pub page_size: u32,
    /// The root page of the root bucket.
    pub root: u64,
    pub freelist: u64,
    /// The high-water mark: all page IDs are below it.
    pub end: u64,
    pub txid: u64,
}

impl Meta {
    /// Parses the meta record that follows the page header, or returns what is wrong with it.
    pub(crate) fn read(bytes: &[u8]) -> Result<Meta, &'static str> {
        let short = "the meta page is truncated";
        let bytes = bytes.get(..META_LEN).ok_or(short)?;
        let u32_at = |at| u32_at(bytes, at).ok_or(short);
        let u64_at = |at| u64_at(bytes, at).ok_or(short);
        if u32_at(0)? != MAGIC {
            return Err("not an etcd database");
        }
        if u32_at(4)? != VERSION {
            return Err("unsupported bbolt format version");
        }
        if u64_at(CHECKSUMMED_LEN)? != checksum(bytes) {
            return Err("the checksum is wrong");
        }
        Ok(Meta {
            page_size: u32_at(8)?,
            root: u64_at(16)?,
            freelist: u64_at(32)?,
            end: u64_at(40)?,
            txid: u64_at(48)?,
        })
    }

    /// Encodes the whole meta page.
    pub(crate) fn page(&self, id: u64) -> Vec<u8> {
        let mut page = Vec::with_capacity(PAGE);
        Header { id, kind: META, count: 0, overflow: 0 }.write(&mut page);
        page.extend(MAGIC.to_le_bytes());
        page.extend(VERSION.to_le_bytes());
        page.extend(self.page_size.to_le_bytes());
        page.extend(0u32.to_le_bytes());
        // The sequence number of the root bucket, which etcd does not use.
        for number in [self.root, 0, self.freelist, self.end, self.txid] {
            page.extend(number.to_le_bytes());
        }
        let sum = checksum(page.get(HEADER..).unwrap_or_default());
        page.extend(sum.to_le_bytes());
        page.resize(PAGE, 0);
        page
    }
}

/// FNV-1a over the checked bytes.
fn checksum(meta: &[u8]) -> u64 {
    let mut fnv = Fnv(0xcbf2_9ce4_8422_2325);
    fnv.write(meta.get(..CHECKSUMMED_LEN).unwrap_or(meta));
    fnv.finish()
}

struct Fnv(u64);

impl Hasher for Fnv {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_description_comes_back() {
        let meta = Meta { page_size: 4096, root: 7, freelist: 2, end: 9, txid: 3 };
        let page = meta.page(1);
        assert_eq!(page.len(), PAGE);
        assert_eq!(Header::read(&page), Some(Header { id: 1, kind: META, count: 0, overflow: 0 }));
        assert_eq!(Meta::read(&page[HEADER..]), Ok(meta));
        for at in 0..META_LEN {
            let mut damaged = page.clone();
            damaged[HEADER + at] ^= 1;
            assert!(Meta::read(&damaged[HEADER..]).is_err(), "byte {at}");
        }
        assert!(Meta::read(&page[HEADER..HEADER + 63]).is_err());
    }

    /// The published test vectors of FNV-1a.
    #[test]
    fn checksums_are_fnv() {
        let sum = |text: &str| checksum(text.as_bytes());
        assert_eq!(sum(""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(sum("a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(sum("foobar"), 0x8594_4171_f739_67e8);
    }
}
