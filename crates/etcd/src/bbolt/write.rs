//! Streams sorted entries into a bbolt file, without buffering them.
//!
//! The two meta pages come first but point to the root page, which comes last. A stream cannot seek, so the
//! entries are supplied twice: once to compute the layout, and once to be written.

use std::io::Write;

use super::Error;
use super::page::{BRANCH, BUCKET, BUCKET_HEADER, ELEMENT, FREE, HEADER, Header, LEAF, MAX_KEY, Meta, PAGE};

/// The layout of a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Layout {
    root: u64,
    pages: u64,
}

impl Layout {
    /// The file's size in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.pages * PAGE as u64
    }
}

/// A callback that adds the buckets to a file, in name order.
pub(crate) type Fill<'a> = &'a dyn Fn(&mut Buckets<'_>) -> Result<(), Error>;

/// Computes the file's layout.
pub(crate) fn measure(fill: Fill<'_>) -> Result<Layout, Error> {
    lay(None, fill)
}

/// Writes the file. `fill` must supply the same entries as it did to [`measure`].
pub(crate) fn write(shape: Layout, out: &mut dyn Write, fill: Fill<'_>) -> Result<(), Error> {
    let meta = Meta { page_size: PAGE as u32, root: shape.root, freelist: 2, end: shape.pages, txid: 2 };
    let mut start = meta.page(0);
    // The two meta pages differ only in this number, as in a file that upstream has copied.
    start.extend(Meta { txid: 1, ..meta }.page(1));
    Header { id: 2, kind: FREE, count: 0, overflow: 0 }.write(&mut start);
    start.resize(3 * PAGE, 0);
    out.write_all(&start).map_err(Error::writing)?;
    if lay(Some(out), fill)? != shape {
        return Err(Error::Changed);
    }
    Ok(())
}

fn lay(out: Option<&mut dyn Write>, fill: Fill<'_>) -> Result<Layout, Error> {
    let mut buckets = Buckets { pages: Pages { out, next: 3, page: Vec::new() }, root: Tree::default() };
    fill(&mut buckets)?;
    let Buckets { mut pages, root } = buckets;
    let root = root.finish(&mut pages)?;
    Ok(Layout { root, pages: pages.next })
}

/// The pages after the first three, in order.
struct Pages<'a> {
    /// If `None`, pages are only counted.
    out: Option<&'a mut dyn Write>,
    next: u64,
    page: Vec<u8>,
}

impl Pages<'_> {
    /// Writes a page and returns its ID.
    fn put(&mut self, node: &Node, kind: u16) -> Result<u64, Error> {
        let id = self.next;
        let pages = node.len().div_ceil(PAGE);
        self.next += pages as u64;
        if let Some(out) = &mut self.out {
            self.page.clear();
            node.write(id, kind, (pages - 1) as u32, &mut self.page);
            self.page.resize(pages * PAGE, 0);
            out.write_all(&self.page).map_err(Error::writing)?;
        }
        Ok(id)
    }
}

/// A page's element for one key.
struct Element {
    key: u32,
    /// In a leaf: the value's length and its flags.
    value: u32,
    flags: u32,
    /// In a branch: the child page that starts with this key.
    page: u64,
}

/// The elements of one leaf or branch page.
#[derive(Default)]
struct Node {
    elements: Vec<Element>,
    /// The elements' keys and values.
    data: Vec<u8>,
}

impl Node {
    fn len(&self) -> usize {
        HEADER + self.elements.len() * ELEMENT + self.data.len()
    }

    /// Whether `more` additional bytes would overflow the page.
    fn full(&self, more: usize) -> bool {
        !self.elements.is_empty() && self.len() + ELEMENT + more > self.len().next_multiple_of(PAGE)
    }

    fn write(&self, id: u64, kind: u16, overflow: u32, into: &mut Vec<u8>) {
        Header { id, kind, count: self.elements.len() as u16, overflow }.write(into);
        let mut place = (self.elements.len() * ELEMENT) as u32;
        for element in &self.elements {
            if kind == LEAF {
                into.extend(element.flags.to_le_bytes());
            }
            into.extend(place.to_le_bytes());
            into.extend(element.key.to_le_bytes());
            match kind {
                LEAF => into.extend(element.value.to_le_bytes()),
                _ => into.extend(element.page.to_le_bytes()),
            }
            place = place + element.key + element.value - ELEMENT as u32;
        }
        into.extend(&self.data);
    }
}

/// The tree of a bucket under construction: the current leaf, and the branches above it.
#[derive(Default)]
struct Tree {
    leaf: Node,
    /// Per level, from the leaves up: the first key of each written page that has no parent yet.
    branches: Vec<Vec<(Vec<u8>, u64)>>,
    last: Vec<u8>,
}

impl Tree {
    fn put(&mut self, pages: &mut Pages<'_>, key: &[u8], value: &[u8], flags: u32) -> Result<(), Error> {
        if key.is_empty() || key.len() > MAX_KEY {
            return Err(Error::Key);
        }
        let value_len = u32::try_from(value.len()).ok().filter(|len| *len < 1 << 31).ok_or(Error::Value)?;
        if self.last.as_slice() >= key {
            return Err(Error::Order);
        }
        self.last.clear();
        self.last.extend(key);
        if self.leaf.full(key.len() + value.len()) {
            self.end_leaf(pages)?;
        }
        self.leaf.elements.push(Element { key: key.len() as u32, value: value_len, flags, page: 0 });
        self.leaf.data.extend(key);
        self.leaf.data.extend(value);
        Ok(())
    }

    fn end_leaf(&mut self, pages: &mut Pages<'_>) -> Result<(), Error> {
        let first = self.leaf.elements.first().map_or(0, |element| element.key as usize);
        let key = self.leaf.data.get(..first).unwrap_or_default().to_vec();
        let id = pages.put(&self.leaf, LEAF)?;
        self.leaf.elements.clear();
        self.leaf.data.clear();
        self.page_done(pages, 0, key, id)
    }

    /// Adds a page to its parent branch. A branch is written when it is full and at least two pages remain
    /// for the next one, because upstream requires two children per branch.
    fn page_done(&mut self, pages: &mut Pages<'_>, level: usize, key: Vec<u8>, id: u64) -> Result<(), Error> {
        if self.branches.len() == level {
            self.branches.push(Vec::new());
        }
        let Some(waiting) = self.branches.get_mut(level) else { return Ok(()) };
        waiting.push((key, id));
        let mut len = HEADER;
        let fits = waiting.iter().take_while(|(key, _)| {
            len += ELEMENT + key.len();
            len <= PAGE
        });
        let fits = fits.count().max(2);
        if waiting.len() < fits + 2 {
            return Ok(());
        }
        let rest = waiting.split_off(fits);
        let full = std::mem::replace(waiting, rest);
        self.branch(pages, level, full)
    }

    fn branch(
        &mut self,
        pages: &mut Pages<'_>,
        level: usize,
        children: Vec<(Vec<u8>, u64)>,
    ) -> Result<(), Error> {
        let mut node = Node::default();
        for (key, page) in &children {
            node.elements.push(Element { key: key.len() as u32, value: 0, flags: 0, page: *page });
            node.data.extend(key);
        }
        let id = pages.put(&node, BRANCH)?;
        let first = children.into_iter().next().map(|(key, _)| key).unwrap_or_default();
        self.page_done(pages, level + 1, first, id)
    }

    /// Whether the bucket can be inline. Upstream's limit is a quarter of a page.
    fn is_small(&self) -> bool {
        self.branches.is_empty() && self.leaf.len() <= PAGE / 4
    }

    /// Writes the remaining pages, and returns the bucket's root page.
    fn finish(mut self, pages: &mut Pages<'_>) -> Result<u64, Error> {
        if !self.leaf.elements.is_empty() || self.branches.is_empty() {
            self.end_leaf(pages)?;
        }
        for level in 0.. {
            let mut children = self.branches.get_mut(level).map(std::mem::take).unwrap_or_default();
            if let [(_, root)] = children.as_slice() {
                return Ok(*root);
            }
            let len: usize = children.iter().map(|(key, _)| ELEMENT + key.len()).sum();
            if HEADER + len > PAGE && children.len() > 3 {
                let rest = children.split_off(children.len() - 2);
                self.branch(pages, level, children)?;
                children = rest;
            }
            self.branch(pages, level, children)?;
        }
        unreachable!("the tree has a root page")
    }
}

/// A file under construction.
pub(crate) struct Buckets<'a> {
    pages: Pages<'a>,
    root: Tree,
}

impl<'a> Buckets<'a> {
    /// Adds a bucket. Names must be added in ascending order.
    pub(crate) fn bucket(
        &mut self,
        name: &[u8],
        fill: impl FnOnce(&mut Bucket<'_, 'a>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut bucket = Bucket { pages: &mut self.pages, tree: Tree::default() };
        fill(&mut bucket)?;
        let tree = bucket.tree;
        let mut value = Vec::with_capacity(BUCKET_HEADER);
        if tree.is_small() {
            value.resize(BUCKET_HEADER, 0);
            tree.leaf.write(0, LEAF, 0, &mut value);
        } else {
            value.extend(tree.finish(&mut self.pages)?.to_le_bytes());
            value.resize(BUCKET_HEADER, 0);
        }
        self.root.put(&mut self.pages, name, &value, BUCKET)
    }
}

/// A bucket under construction.
pub(crate) struct Bucket<'a, 'b> {
    pages: &'a mut Pages<'b>,
    tree: Tree,
}

impl Bucket<'_, '_> {
    /// Adds an entry. Keys must be added in ascending order.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.tree.put(self.pages, key, value, 0)
    }
}
