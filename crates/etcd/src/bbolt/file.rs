//! Reads a bbolt file: its buckets, and their entries in order.
//!
//! The file is untrusted. A traversal holds one page (with its overflow pages) per tree level, visits no page
//! twice, and checks that keys ascend.

use std::sync::Arc;

use bytes::Bytes;

use super::Error;
use super::page::{
    BRANCH, BUCKET, BUCKET_HEADER, ELEMENT, FREE, HEADER, Header, LEAF, Meta, NO_FREELIST, u32_at, u64_at,
};
use crate::disk;

/// The maximum size of a page with its overflow pages, far above any value that etcd accepts.
const MAX_PAGE_BYTES: u64 = 256 << 20;
/// At this depth, a tree with two children per page would have 2⁶⁴ leaves.
const MAX_DEPTH: usize = 64;

/// An open database, as of its last transaction.
pub(crate) struct Database {
    file: Arc<dyn disk::File>,
    meta: Meta,
}

/// The location of a bucket's entries.
#[derive(Debug, Clone)]
pub(crate) enum Bucket {
    Pages(u64),
    /// An inline bucket: its only page is stored in the bucket's value.
    Inline(Bytes),
}

pub(crate) struct Entry {
    pub key: Bytes,
    pub value: Value,
}

pub(crate) enum Value {
    Bytes(Bytes),
    Bucket(Bucket),
}

/// A bitmap of the pages that a traversal has visited.
pub(crate) struct VisitedPages(Vec<u64>);

impl VisitedPages {
    /// Marks a page. Returns false if it was already marked.
    fn mark(&mut self, page: u64) -> bool {
        let bit = 1 << (page % 64);
        match self.0.get_mut((page / 64) as usize) {
            Some(word) if *word & bit == 0 => {
                *word |= bit;
                true
            }
            _ => false,
        }
    }
}

fn damaged(page: u64, what: &'static str) -> Error {
    Error::Damaged { page, what }
}

impl Database {
    pub(crate) fn open(file: Arc<dyn disk::File>) -> Result<Database, Error> {
        let size = file.size().map_err(Error::reading)?;
        let meta_at = |offset: u64| {
            let mut bytes = [0; 128];
            let read = file.read_at(offset, &mut bytes).map_err(Error::reading)?;
            Ok::<_, Error>(Meta::read(bytes.get(HEADER..read).unwrap_or_default()))
        };
        let first = meta_at(0)?;
        // If the first meta page is damaged, the page size is unknown, so try each size for the second.
        let sizes = match first {
            Ok(meta) => vec![u64::from(meta.page_size)],
            Err(_) => (10..17).map(|shift| 1 << shift).collect(),
        };
        let mut best = first;
        for at in sizes {
            match (meta_at(at)?, &best) {
                (Ok(meta), Ok(other)) if meta.txid <= other.txid => {}
                (Ok(meta), _) => best = Ok(meta),
                (Err(_), _) => {}
            }
        }
        let meta = best.map_err(|what| damaged(0, what))?;
        if !meta.page_size.is_power_of_two() || !(1 << 10..=1 << 16).contains(&meta.page_size) {
            return Err(damaged(0, "invalid page size"));
        }
        if meta.end.checked_mul(meta.page_size.into()).is_none_or(|end| end > size) {
            return Err(damaged(0, "the file is truncated"));
        }
        Ok(Database { file, meta })
    }

    /// The size of all pages in bytes. A checksum may follow them.
    pub(crate) fn size(&self) -> u64 {
        self.meta.end * u64::from(self.meta.page_size)
    }

    /// An empty bitmap, for one traversal of the file or of a part of it.
    pub(crate) fn seen(&self) -> VisitedPages {
        let mut seen = VisitedPages(vec![0; self.meta.end.div_ceil(64) as usize]);
        seen.mark(0);
        seen.mark(1);
        seen
    }

    pub(crate) fn root(&self) -> Bucket {
        Bucket::Pages(self.meta.root)
    }

    /// The buckets, in the order of their names.
    pub(crate) fn buckets(&self, seen: &mut VisitedPages) -> Result<Vec<(Bytes, Bucket)>, Error> {
        self.entries(&self.root(), seen)?
            .map(|entry| match entry? {
                Entry { key, value: Value::Bucket(bucket) } => Ok((key, bucket)),
                _ => Err(damaged(self.meta.root, "the root bucket has an entry that is not a bucket")),
            })
            .collect()
    }

    /// The entries of a bucket, in the order of their keys.
    pub(crate) fn entries<'a>(
        &'a self,
        bucket: &Bucket,
        seen: &'a mut VisitedPages,
    ) -> Result<Entries<'a>, Error> {
        let page = match bucket {
            Bucket::Pages(id) => self.page(*id, seen)?,
            Bucket::Inline(bytes) => Page::read(0, bytes.clone())?,
        };
        Ok(Entries { database: self, seen, stack: vec![(page, 0)], last: Bytes::new() })
    }

    fn page(&self, id: u64, seen: &mut VisitedPages) -> Result<Page, Error> {
        if !seen.mark(id) {
            return Err(damaged(id, "the page is referenced twice, or is outside the file"));
        }
        let size = u64::from(self.meta.page_size);
        let mut header = [0; HEADER];
        self.read(id * size, &mut header)?;
        let header = Header::read(&header).ok_or_else(|| damaged(id, "the page is truncated"))?;
        if header.id != id {
            return Err(damaged(id, "the page header has the wrong page ID"));
        }
        let overflow = u64::from(header.overflow);
        if !(id + 1..=id + overflow).all(|more| seen.mark(more)) || (overflow + 1) * size > MAX_PAGE_BYTES {
            return Err(damaged(id, "the page has too many overflow pages"));
        }
        let mut bytes = vec![0; ((overflow + 1) * size) as usize];
        self.read(id * size, &mut bytes)?;
        Page::read(id, bytes.into())
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> Result<(), Error> {
        let read = self.file.read_at(offset, into).map_err(Error::reading)?;
        if read < into.len() {
            return Err(damaged(offset / u64::from(self.meta.page_size), "the file is truncated"));
        }
        Ok(())
    }

    /// After a full traversal, checks that every page is either in use or on the freelist.
    pub(crate) fn check_free(&self, mut seen: VisitedPages) -> Result<(), Error> {
        if self.meta.freelist == NO_FREELIST {
            return Ok(());
        }
        let page = self.page(self.meta.freelist, &mut seen)?;
        if page.header.kind != FREE {
            return Err(damaged(page.id, "the page is not a freelist"));
        }
        // If the count overflows the header's field, it is stored as the first element.
        let (first, count) = match page.header.count {
            u16::MAX => (1, u64_at(&page.bytes, HEADER).unwrap_or(u64::MAX)),
            count => (0, count.into()),
        };
        for at in 0..count {
            let place = usize::try_from(at).ok().and_then(|at| (at + first).checked_mul(8));
            let free = place.and_then(|place| u64_at(&page.bytes, place.checked_add(HEADER)?));
            let free = free.ok_or_else(|| damaged(page.id, "the freelist is truncated"))?;
            if !seen.mark(free) {
                return Err(damaged(free, "the page is free and in use"));
            }
        }
        match (2..self.meta.end).find(|page| seen.mark(*page)) {
            Some(lost) => Err(damaged(lost, "the page is neither free nor in use")),
            None => Ok(()),
        }
    }
}

struct Page {
    id: u64,
    header: Header,
    bytes: Bytes,
}

impl Page {
    fn read(id: u64, bytes: Bytes) -> Result<Page, Error> {
        let header = Header::read(&bytes).ok_or_else(|| damaged(id, "the page is truncated"))?;
        Ok(Page { id, header, bytes })
    }

    fn slice(&self, start: usize, len: u32) -> Option<Bytes> {
        let end = start.checked_add(len as usize)?;
        (end <= self.bytes.len()).then(|| self.bytes.slice(start..end))
    }

    fn branch(&self, at: usize) -> Option<(Bytes, u64)> {
        let element = HEADER + at * ELEMENT;
        let place = u32_at(&self.bytes, element)? as usize;
        let key = self.slice(element + place, u32_at(&self.bytes, element + 4)?)?;
        Some((key, u64_at(&self.bytes, element + 8)?))
    }

    fn leaf(&self, at: usize) -> Option<Entry> {
        let element = HEADER + at * ELEMENT;
        let number = |word: usize| u32_at(&self.bytes, element + word * 4);
        let place = element + number(1)? as usize;
        let key = self.slice(place, number(2)?)?;
        let value = self.slice(place + key.len(), number(3)?)?;
        let value = match number(0)? & BUCKET {
            0 => Value::Bytes(value),
            _ => match u64_at(&value, 0)? {
                0 => Value::Bucket(Bucket::Inline(
                    value.get(BUCKET_HEADER..).map(|page| value.slice_ref(page))?,
                )),
                root => Value::Bucket(Bucket::Pages(root)),
            },
        };
        Some(Entry { key, value })
    }
}

/// An iterator over one bucket. It ends after an error.
pub(crate) struct Entries<'a> {
    database: &'a Database,
    seen: &'a mut VisitedPages,
    /// The pages from the root down, each with the index of its next element.
    stack: Vec<(Page, usize)>,
    last: Bytes,
}

impl Entries<'_> {
    fn step(&mut self) -> Result<Option<Entry>, Error> {
        loop {
            let depth = self.stack.len();
            let Some((page, at)) = self.stack.last_mut() else { return Ok(None) };
            if *at == usize::from(page.header.count) {
                self.stack.pop();
                continue;
            }
            *at += 1;
            let element = *at - 1;
            let broken = || damaged(page.id, "an entry extends beyond its page");
            match page.header.kind {
                LEAF => {
                    let entry = page.leaf(element).ok_or_else(broken)?;
                    if entry.key <= self.last {
                        return Err(damaged(page.id, "the keys are not in order"));
                    }
                    self.last = entry.key.clone();
                    return Ok(Some(entry));
                }
                BRANCH => {
                    let (key, child) = page.branch(element).ok_or_else(broken)?;
                    if key <= self.last && !self.last.is_empty() {
                        return Err(damaged(page.id, "the keys are not in order"));
                    }
                    if depth == MAX_DEPTH {
                        return Err(damaged(page.id, "the tree is too deep"));
                    }
                    let child = self.database.page(child, self.seen)?;
                    self.stack.push((child, 0));
                }
                _ => return Err(damaged(page.id, "the page has no entries")),
            }
        }
    }
}

impl Iterator for Entries<'_> {
    type Item = Result<Entry, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let step = self.step();
        if step.is_err() {
            self.stack.clear();
        }
        step.transpose()
    }
}
