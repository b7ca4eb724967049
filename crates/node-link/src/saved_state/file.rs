//! The file of the saved state: a line with the version and a checksum, and then the collections as JSON.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use settings::Directory;
use sha2::{Digest as _, Sha256};

use super::collection::Collections;

const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Header {
    version: u32,
    /// Of the rest of the file. A damaged policy may well be a valid one.
    #[serde(default)]
    sha256: String,
}

#[derive(Clone)]
pub struct Files {
    pub state: PathBuf,
    /// Has the ID of the boot in which a server has listed the node's pods.
    pub contact: PathBuf,
}

impl Files {
    pub fn of(directory: &Directory) -> Files {
        let contact = format!("/run/corten-{}.server-contact", directory.id()).into();
        Files { state: directory.state().join("saved-state.jsonl"), contact }
    }

    /// Empty if the file is missing or of no use. A server has all that it holds, so the next save replaces it.
    pub fn load(&self) -> Collections {
        let loaded = match fs::read(&self.state) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Collections::new()),
            read => read.map_err(anyhow::Error::new).and_then(|bytes| decode(&bytes)),
        };
        loaded.unwrap_or_else(|error| {
            tracing::warn!("ignoring {}, so pods start only with a server: {error:#}", self.state.display());
            Collections::new()
        })
    }

    /// After an error there is no file, because the old one would bring back deleted pods and old policies.
    pub fn save(&self, collections: &Collections) -> io::Result<()> {
        if collections.is_empty() {
            return remove(&self.state);
        }
        let write = || {
            self.state.parent().map_or(Ok(()), fs::create_dir_all)?;
            linux::file::replace_state(&self.state, &encode(collections)?, 0o600)
        };
        write().or_else(|error| remove(&self.state).and(Err(error)))
    }

    /// Whether no server has listed the node's pods since the machine booted.
    pub fn is_boot(&self) -> bool {
        fs::read_to_string(&self.contact).ok() != Some(linux::sysinfo::boot_id().unwrap_or_default())
    }

    pub fn note_contact(&self) -> io::Result<()> {
        let boot = linux::sysinfo::boot_id().unwrap_or_default();
        linux::file::update_unsynced(&self.contact, boot.as_bytes(), 0o600).map(drop)
    }

    pub fn remove_all(&self) -> io::Result<()> {
        // A crash during a save leaves the second.
        remove(&self.state).and(remove(&self.state.with_added_extension("new"))).and(remove(&self.contact))
    }
}

/// The file stays removed after a power cut.
fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => {
            removed?;
            path.parent().map_or(Ok(()), |parent| linux::disk::sync_all(&fs::File::open(parent)?))
        }
    }
}

fn encode(collections: &Collections) -> io::Result<Vec<u8>> {
    let body = [serde_json::to_vec(collections)?, b"\n".into()].concat();
    let header = Header { version: VERSION, sha256: hex::encode(Sha256::digest(&body)) };
    Ok([serde_json::to_vec(&header)?, b"\n".into(), body].concat())
}

fn decode(bytes: &[u8]) -> Result<Collections> {
    let (header, body) =
        str::from_utf8(bytes).ok().and_then(|text| text.split_once('\n')).context("it is damaged")?;
    let Header { version, sha256 } = serde_json::from_str(header).context("it is damaged")?;
    ensure!(version == VERSION, "it has format {version}, and this version of Corten reads only {VERSION}");
    ensure!(sha256 == hex::encode(Sha256::digest(body)), "it is damaged");
    serde_json::from_str(body).context("it is damaged")
}
