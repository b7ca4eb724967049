//! Downloads a member's snapshot.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use sha2::{Digest as _, Sha256};

use super::{Client, error_text};
use crate::proto::etcdserverpb::SnapshotRequest;

/// Saves a member's snapshot to `path`. It is written to a temporary file first, so `path` is never
/// incomplete.
///
/// # Errors
/// A message for the user.
pub async fn save_snapshot(client: &Client, path: &Path) -> Result<(), String> {
    let part = path.with_added_extension("part");
    let draft = linux::file::Draft::create(&part, 0o600)
        .map_err(|error| format!("could not open {} ({error})", part.display()))?;
    receive(client, draft.file()).await?;
    draft
        .commit(path)
        .map_err(|error| format!("could not rename {} to {} ({error})", part.display(), path.display()))
}

/// Receives the database, and verifies the SHA-256 that follows it.
async fn receive(client: &Client, mut file: &File) -> Result<(), String> {
    const SUM: usize = 32;
    let text = |status| error_text(&status);
    let mut stream = client.maintenance().snapshot(SnapshotRequest {}).await.map_err(text)?.into_inner();
    let mut hasher = Sha256::new();
    let mut tail: Vec<u8> = Vec::new();
    let mut size: usize = 0;
    while let Some(part) = stream.message().await.map_err(text)? {
        file.write_all(&part.blob).map_err(|error| format!("writing the snapshot: {error}"))?;
        size += part.blob.len();
        tail.extend(part.blob);
        let settled = tail.len().saturating_sub(SUM);
        hasher.update(tail.drain(..settled).as_slice());
    }
    // The checksum follows pages whose size is a multiple of 512 bytes.
    if size % 512 != SUM {
        return Err(format!("sha256 checksum not found [bytes: {size}]"));
    }
    match hasher.finalize().as_slice() == tail {
        true => Ok(()),
        false => Err("the snapshot does not match its checksum".into()),
    }
}
