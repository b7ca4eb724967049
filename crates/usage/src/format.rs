//! The format of a file. Numbers are little-endian.
//!
//! ```text
//! header  "CORTENUS"  version: u32  cluster ID: u64  CRC-32 of those: u32
//! block   length: u32  CRC-32 of the payload: u32  payload: a protobuf `StoredBlock`
//! ```
//!
//! A key is written once for each file, and then referred to by its position. So a file is read up to its first damage.

use std::collections::BTreeMap;

use prost::Message;

use crate::key::{Key, Kind};
use crate::series::{self, Series};

const MAGIC: &[u8; 8] = b"CORTENUS";
const VERSION: u32 = 1;

#[derive(Clone, PartialEq, Message)]
struct StoredBlock {
    #[prost(int64, tag = "1")]
    revision: i64,
    #[prost(int64, tag = "2")]
    from: i64,
    #[prost(message, repeated, tag = "3")]
    new_keys: Vec<StoredKey>,
    /// The position of each series' key among those of the file.
    #[prost(uint32, repeated, tag = "4")]
    keys: Vec<u32>,
    #[prost(bytes = "vec", repeated, tag = "5")]
    series: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredKey {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(string, tag = "2")]
    namespace: String,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(int64, tag = "4")]
    created: i64,
    #[prost(string, tag = "5")]
    container: String,
}

/// The points of some minutes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Block {
    /// The store's, when the last point was measured.
    pub revision: i64,
    /// No point starts earlier.
    pub from: i64,
    pub series: Vec<(Key, Series)>,
}

impl Block {
    pub fn end(&self) -> i64 {
        self.series.iter().filter_map(|(_, series)| Some(series.last()?.end())).max().unwrap_or(self.from)
    }
}

/// Encodes the parts of one file.
#[derive(Default)]
pub struct Encoder {
    positions: BTreeMap<Key, u32>,
}

pub fn header(cluster_id: u64) -> Vec<u8> {
    let mut bytes = [&MAGIC[..], &VERSION.to_le_bytes(), &cluster_id.to_le_bytes()].concat();
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

impl Encoder {
    pub fn key_count(&self) -> usize {
        self.positions.len()
    }

    pub fn block(&mut self, block: &Block) -> Vec<u8> {
        let mut stored = StoredBlock { revision: block.revision, from: block.from, ..StoredBlock::default() };
        for (key, series) in &block.series {
            let next = self.positions.len() as u32;
            let position = *self.positions.entry(key.clone()).or_insert(next);
            if position == next {
                let [namespace, name, container] =
                    [&key.namespace, &key.name, &key.container].map(|it| it.to_string());
                stored.new_keys.push(StoredKey {
                    kind: key.kind as u32,
                    namespace,
                    name,
                    created: key.created,
                    container,
                });
            }
            stored.keys.push(position);
            stored.series.push(series.bytes().to_vec());
        }
        let payload = stored.encode_to_vec();
        [&(payload.len() as u32).to_le_bytes()[..], &crc32fast::hash(&payload).to_le_bytes(), &payload]
            .concat()
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum HeaderError {
    Damaged,
    UnknownVersion(u32),
}

/// Iterates over the blocks of a file.
pub struct Decoder<'a> {
    pub cluster_id: u64,
    rest: &'a [u8],
    /// `None` for a kind that a later release has added.
    keys: Vec<Option<Key>>,
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

impl<'a> Decoder<'a> {
    pub fn new(file: &'a [u8]) -> Result<Decoder<'a>, HeaderError> {
        let mut rest = file;
        let mut read = || {
            let (magic, version, cluster_id) = (take::<8>(&mut rest)?, take(&mut rest)?, take(&mut rest)?);
            let checksum = crc32fast::hash(&file[..file.len() - rest.len()]);
            let is_intact = magic == *MAGIC && take::<4>(&mut rest)? == checksum.to_le_bytes();
            is_intact.then(|| (u32::from_le_bytes(version), u64::from_le_bytes(cluster_id)))
        };
        match read().ok_or(HeaderError::Damaged)? {
            (VERSION, cluster_id) => Ok(Decoder { cluster_id, rest, keys: Vec::new() }),
            (version, _) => Err(HeaderError::UnknownVersion(version)),
        }
    }

    /// After the last block, whether that was the end of the file.
    pub fn is_complete(&self) -> bool {
        self.rest.is_empty()
    }
}

impl Iterator for Decoder<'_> {
    type Item = Block;

    fn next(&mut self) -> Option<Block> {
        let mut rest = self.rest;
        let (length, checksum) = (u32::from_le_bytes(take(&mut rest)?), u32::from_le_bytes(take(&mut rest)?));
        // After a power cut, a file may end in zeros, whose checksum is right.
        let payload = rest
            .split_off(..length as usize)
            .filter(|it| !it.is_empty() && crc32fast::hash(it) == checksum)?;
        let stored = StoredBlock::decode(payload).ok()?;
        self.rest = rest;
        self.keys.extend(stored.new_keys.into_iter().map(|key| {
            let kind = Kind::all().find(|kind| *kind as u32 == key.kind)?;
            Some(Key {
                container: key.container.into(),
                ..Key::new(kind, &key.namespace, &key.name, key.created)
            })
        }));
        let series = stored.keys.iter().zip(&stored.series).filter_map(|(position, bytes)| {
            Some((self.keys.get(*position as usize)?.clone()?, series::decode(bytes).collect()))
        });
        Some(Block { revision: stored.revision, from: stored.from, series: series.collect() })
    }
}
