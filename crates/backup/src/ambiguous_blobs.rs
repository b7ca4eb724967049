//! Keeps a prune from deleting a blob whose ID is that of a tree and of a file's data.
//!
//! In restic's format, a blob is known by its type and its ID. `rustic_core`'s prune goes by the ID alone, and deletes
//! one of the two as a duplicate. A file that contains `{"nodes":[]}` and an empty directory are enough for that.

use std::collections::BTreeSet;

use anyhow::Result;
use bytes::Bytes;
use rustic_core::repofile::{BlobType, IndexFile};
use rustic_core::{FileType, Id};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::backend::path;
use crate::cipher::Cipher;
use crate::{Repository, one_line};

/// Each type with its name in an index, and its number in a pack's header when the blob is not compressed.
const TYPES: [(BlobType, &str, u8); 2] = [(BlobType::Data, "data", 0), (BlobType::Tree, "tree", 1)];

impl Repository {
    /// Stores such blobs again, with an index of their own. Call it between a prune's plan and its execution: the
    /// prune then knows nothing of these copies, and the next one deletes the surplus.
    pub(crate) fn copy_ambiguous_blobs(&self) -> Result<()> {
        let trees = self.blob_ids(BlobType::Tree, |_| true)?;
        let ambiguous = self.blob_ids(BlobType::Data, |id| trees.contains(id))?;
        if ambiguous.is_empty() {
            return Ok(());
        }
        let (indexed, cipher) = (self.session()?.to_indexed().map_err(one_line)?, Cipher::new(&self.key));
        for (kind, name, number) in TYPES {
            let (mut pack, mut header, mut blobs) = (Vec::new(), Vec::new(), Vec::new());
            for id in ambiguous.iter().map(|id| id.to_hex().to_string()) {
                let blob = cipher.seal(&indexed.cat_blob(kind, &id).map_err(one_line)?)?;
                header.push(number);
                header.extend(u32::try_from(blob.len())?.to_le_bytes());
                header.extend(hex::decode(&id)?);
                blobs.push(json!({"id": id, "type": name, "offset": pack.len(), "length": blob.len()}));
                pack.extend_from_slice(&blob);
            }
            let header = cipher.seal(&header)?;
            pack.extend_from_slice(&header);
            pack.extend(u32::try_from(header.len())?.to_le_bytes());
            let index =
                json!({"packs": [{"id": self.write_file(FileType::Pack, pack.into())?, "blobs": blobs}]});
            self.write_file(FileType::Index, cipher.seal(index.to_string().as_bytes())?)?;
        }
        Ok(())
    }

    fn blob_ids(&self, kind: BlobType, matches: impl Fn(&Id) -> bool) -> Result<BTreeSet<Id>> {
        let (session, mut ids) = (self.session()?, BTreeSet::new());
        for file in session.stream_files::<IndexFile>().map_err(one_line)? {
            let blobs = file.map_err(one_line)?.1.packs.into_iter().flat_map(|pack| pack.blobs);
            ids.extend(blobs.filter(|blob| blob.tpe == kind).map(|blob| *blob.id).filter(&matches));
        }
        Ok(ids)
    }

    fn write_file(&self, kind: FileType, content: Bytes) -> Result<Id> {
        let id = Id::new(Sha256::digest(&content).into());
        self.backend.storage.write(&path(kind, &id), &[content]).map(|()| id)
    }
}
