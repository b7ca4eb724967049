//! Copies a volume into a draft on another node, in passes. Each sends only the blocks that the draft lacks, so a
//! copy that was cut off continues.

use std::collections::{BTreeSet, HashMap, HashSet};

use anyhow::{Context, Result, bail, ensure};
use ordered::CollectOrdered;

use crate::OpenVolume;
use crate::stream::client::DraftChanges;
use crate::stream::connection::{Frame, printable};
use crate::stream::content::receive_block;
use crate::volume::destination::is_label;
use crate::volume::entry::{Entry, as_path, compare_paths, split};
use crate::volume::file_list::{FileList, find};

/// Each batch takes three round trips. An error of the destination shows at its end.
const BATCH_FILES: usize = 4096;
const BATCH_BYTES: u64 = 256 << 20;

/// What a pass has done.
#[derive(Debug, Default)]
pub struct Transfer {
    pub files: usize,
    /// Without the blocks that the draft had already.
    pub bytes: u64,
    /// The files that could not be read, by their index in the source's list, each with the reason.
    unreadable: Vec<(usize, String)>,
}

/// What makes a copy equal to its source. All numbers are indexes in the source's list.
#[derive(Debug, Default, PartialEq, Eq)]
struct Plan<'a> {
    /// Entries come before their directories.
    removals: Vec<&'a [u8]>,
    /// Directories and special files.
    creations: Vec<usize>,
    files: Vec<usize>,
    /// Each new name, and the first name of that file.
    links: Vec<(usize, usize)>,
    /// The directories whose attributes or entries change.
    directories: BTreeSet<usize>,
}

/// The entries of two lists by path, each with its index.
fn pairs<'a>(
    one: &'a [Entry],
    other: &'a [Entry],
) -> impl Iterator<Item = (Option<&'a Entry>, Option<(usize, &'a Entry)>)> {
    let (mut one, mut other) = (one.iter().peekable(), other.iter().enumerate().peekable());
    std::iter::from_fn(move || {
        let order = one.peek().zip(other.peek()).map(|(a, (_, b))| compare_paths(&a.path, &b.path));
        let first = one.next_if(|_| order.is_none_or(|order| order.is_le()));
        let second = other.next_if(|_| order.is_none_or(|order| order.is_ge()));
        (first.is_some() || second.is_some()).then_some((first, second))
    })
}

fn plan<'a>(copy: &'a [Entry], source: &'a [Entry]) -> Plan<'a> {
    let (mut plan, mut changed) = (Plan::default(), BTreeSet::new());
    for (old, new) in pairs(copy, source) {
        let is_replaced = |old: &&Entry| new.is_none_or(|(_, new)| new.kind() != old.kind());
        plan.removals.extend(old.filter(is_replaced).map(|old| &old.path[..]));
        changed.extend(new.filter(|(_, new)| old != Some(new)).map(|(index, _)| index));
    }
    plan.removals.reverse();
    // A renamed directory gives a file a new name and no new ctime, so all names of such a file are sent again.
    let groups = HashSet::<_>::from_iter(changed.iter().filter_map(|index| source[*index].link_group()));
    let is_linked = |entry: &Entry| entry.link_group().is_some_and(|group| groups.contains(&group));
    changed.extend((0..source.len()).filter(|index| is_linked(&source[*index])));
    let mut first_names = HashMap::new();
    for &index in &changed {
        let entry = &source[index];
        match entry.link_group().map(|group| *first_names.entry(group).or_insert(index)) {
            Some(first) if first != index => plan.links.push((index, first)),
            _ if entry.is_file() => plan.files.push(index),
            _ => plan.creations.push(index),
        }
    }
    let touched = changed.iter().map(|index| &source[*index].path[..]).chain(plan.removals.iter().copied());
    let parents = HashSet::<_>::from_iter(touched.map(|path| split(path).0));
    let parents =
        parents.iter().filter_map(|path| source.binary_search_by(|it| compare_paths(&it.path, path)).ok());
    plan.directories = parents.chain(changed).filter(|index| source[*index].is_dir()).collect_set();
    plan
}

/// The first path at which a copy differs from its source, in anything but content and times.
fn first_difference<'a>(copy: &'a [Entry], source: &'a [Entry]) -> Option<&'a [u8]> {
    let mut first_names = [HashMap::new(), HashMap::new()];
    let mut describe = |side: usize, entry: &'a Entry| {
        let extras = entry.extras();
        let xattrs = Vec::from_iter(extras.xattrs.iter().filter(|(name, _)| !is_label(name)));
        let first = entry.link_group().map(|group| *first_names[side].entry(group).or_insert(&entry.path));
        let numbers = (entry.mode, entry.uid, entry.gid, entry.size, extras.device);
        (numbers, &extras.link_target, xattrs, first.unwrap_or(&entry.path))
    };
    pairs(copy, source).find_map(|pair| match pair {
        (Some(old), Some((_, new))) if describe(0, old) == describe(1, new) => None,
        (old, new) => old.or(new.map(|(_, new)| new)).map(|entry| &entry.path[..]),
    })
}

pub struct Mirror {
    source: OpenVolume,
    draft: OpenVolume,
    /// The versions of the source's entries that the draft has. At first they are its own, which equal none.
    copied: FileList,
}

impl Mirror {
    /// The two must belong to different agents.
    pub fn new(source: OpenVolume, mut draft: OpenVolume) -> Result<Mirror> {
        draft.scan().context("reading the destination")?;
        Ok(Mirror { copied: draft.list.clone(), source, draft })
    }

    /// A pass while the source is in use.
    pub fn copy(&mut self) -> Result<Transfer> {
        self.source.scan().context("reading the source")?;
        let transfer = self.transfer()?;
        // It leaves little to sync and to scan for the last pass.
        self.draft.scan().context("reading the copy")?;
        Ok(transfer)
    }

    /// The last pass. If it succeeds, the draft is durable, and equal to the source.
    pub fn finish(&mut self) -> Result<Transfer> {
        self.source
            .request_scan(false)
            .and_then(|()| self.source.receive_scan())
            .context("reading the source")?;
        let transfer = self.transfer()?;
        if let Some((index, reason)) = transfer.unreadable.first() {
            bail!("reading {:?}: {reason}", as_path(&self.source.list[*index].path));
        }
        self.source.request_scan(false).and_then(|()| self.draft.request_scan(true))?;
        let (source, draft) = (self.source.receive_scan(), self.draft.receive_scan());
        source.context("reading the source").and(draft.context("reading the copy"))?;
        ensure!(!self.source.has_changed, "something still writes to the volume");
        if let Some(path) = first_difference(&self.draft.list, &self.source.list) {
            bail!("the copy differs from the source at {:?}", as_path(path));
        }
        Ok(transfer)
    }

    fn transfer(&mut self) -> Result<Transfer> {
        ensure!(self.source.problems.is_empty(), "reading {}", self.source.problems.join("; "));
        let (list, mut transfer) = (&self.source.list, Transfer::default());
        let plan = plan(&self.copied, list);
        self.draft.write(|changes| {
            plan.removals.iter().try_for_each(|path| changes.remove(path))?;
            plan.creations.iter().try_for_each(|index| changes.create(&list[*index]))
        })?;
        let mut left = &plan.files[..];
        while !left.is_empty() {
            let mut bytes = 0_u64;
            let fits = |index: &&usize| {
                let was_below = bytes < BATCH_BYTES;
                bytes = bytes.saturating_add(list[**index].size);
                was_below
            };
            let (batch, rest) = left.split_at(left.iter().take(BATCH_FILES).take_while(fits).count());
            self.transfer_files(batch, &mut transfer)?;
            left = rest;
        }
        let mut missing = HashSet::<usize>::from_iter(transfer.unreadable.iter().map(|(index, _)| *index));
        self.draft.write(|changes| {
            for &(index, first) in &plan.links {
                if missing.contains(&first) {
                    missing.insert(index);
                    changes.remove(&list[index].path)?;
                } else {
                    changes.link(&list[index].path, &list[first].path)?;
                }
            }
            plan.directories.iter().try_for_each(|index| changes.finish_directory(&list[*index]))
        })?;
        let present = list.iter().enumerate().filter(|(index, _)| !missing.contains(index));
        self.copied = present.map(|(_, entry)| entry.clone()).collect();
        Ok(transfer)
    }

    fn transfer_files(&self, batch: &[usize], transfer: &mut Transfer) -> Result<()> {
        let entries = Vec::from_iter(batch.iter().map(|index| &self.source.list[*index]));
        let known = match entries.iter().any(|entry| find(&self.copied, &entry.path).is_some()) {
            true => self.draft.checksums(&entries)?,
            false => vec![Vec::new(); batch.len()],
        };
        self.source.request_files(batch.to_vec(), Some(&known)).context("reading the source")?;
        self.draft.write(|changes| batch.iter().try_for_each(|index| self.relay(changes, *index, transfer)))
    }

    fn relay(&self, changes: &mut DraftChanges, index: usize, transfer: &mut Transfer) -> Result<()> {
        let (entry, mut source) = (&self.source.list[index], self.source.connection());
        let mut left = entry.size;
        changes.create(entry)?;
        loop {
            let (frame, payload, _) = receive_block(&mut source, &mut left).context("reading the source")?;
            changes.0.send(frame, &payload)?;
            match frame {
                Frame::End => transfer.files += 1,
                Frame::Unreadable => {
                    transfer.unreadable.push((index, printable(&String::from_utf8_lossy(&payload))));
                }
                _ => {
                    transfer.bytes += payload.len() as u64;
                    continue;
                }
            }
            return Ok(());
        }
    }
}
