//! Carries the files of an upgrade from the server at which it has begun, its origin, to each machine.
//!
//! A machine asks the API server that it uses anyway, which passes the request on unless it is the origin. The files
//! travel in pieces, so a download that is cut off goes on where it was.

use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use client::{Access, Client, HttpTransport, Secret};
use linux::run_blocking;
use machine::certificates::API_SERVER_NAME;
use settings::{Directory, Settings};

use super::endpoint::{Request, call};
use super::model::Upgrade;

pub const MAX_FILE_BYTES: u64 = 2 << 30;
const PIECE_BYTES: u64 = 4 << 20;
/// Enough for a link of 200 kbit/s.
const PIECE_TIMEOUT: Duration = Duration::from_secs(180);

/// Marks an error of the network, after which the download is tried again.
#[derive(Debug, thiserror::Error)]
#[error("downloading {0}")]
pub(super) struct Interruption(String);

fn all_folders(directory: &Directory) -> PathBuf {
    directory.state().join("upgrade")
}

/// Where the origin keeps the files for all machines.
pub fn source_folder(directory: &Directory, rollout: &str) -> PathBuf {
    all_folders(directory).join(rollout).join("source")
}

/// The URL at which the other machines get them from this server.
pub fn origin_url(settings: &Settings) -> String {
    format!("https://{}", SocketAddr::new(settings.advertise_address, settings.secure_port))
}

/// Where a machine keeps those that it installs.
pub(super) fn own_folder(directory: &Directory, rollout: &str) -> PathBuf {
    all_folders(directory).join(rollout).join("own")
}

/// Deletes the folders of the rollouts whose IDs match.
pub fn remove(directory: &Directory, matches: impl Fn(&str) -> bool) {
    for entry in all_folders(directory).read_dir().into_iter().flatten().flatten() {
        if matches(&entry.file_name().to_string_lossy())
            && let Err(error) = std::fs::remove_dir_all(entry.path())
        {
            tracing::warn!("removing {}: {error}", entry.path().display());
        }
    }
}

pub(super) fn origin_client(directory: &Directory, upgrade: &Upgrade) -> Result<Client> {
    let access = Access {
        server: upgrade.origin.clone(),
        certificate_authority: Some(Secret::File(directory.authority())),
        tls_server_name: API_SERVER_NAME.to_owned(),
        ..Access::default()
    };
    Ok(Client::new(Arc::new(HttpTransport::new(access)?), "corten-upgrade"))
}

async fn request_piece(
    client: &Client,
    rollout: &str,
    (file, offset): (&str, u64),
    forwarded: bool,
) -> Result<Bytes> {
    let request = Request::Download { rollout: rollout.to_owned(), file: file.to_owned(), offset, forwarded };
    tokio::time::timeout(PIECE_TIMEOUT, call(client, &request)).await.context("no response")?
}

/// The piece of a file that starts at an offset. The caller has checked that the upgrade has this file.
pub(super) async fn serve(
    directory: &Directory,
    rollout: &str,
    upgrade: &Upgrade,
    (file, offset): (&str, u64),
    forwarded: bool,
) -> Result<Bytes> {
    let path = source_folder(directory, rollout).join(file);
    if !path.exists() {
        ensure!(
            !forwarded,
            "{} no longer has it; run corten rollout abort, and upgrade again",
            upgrade.origin
        );
        return request_piece(&origin_client(directory, upgrade)?, rollout, (file, offset), true).await;
    }
    run_blocking(move || {
        let (mut file, mut piece) = (std::fs::File::open(path)?, Vec::new());
        file.seek(SeekFrom::Start(offset))?;
        file.take(PIECE_BYTES).read_to_end(&mut piece)?;
        Ok(piece.into())
    })
    .await
}

/// Brings a file into [`own_folder`]. Its content is not verified yet.
pub(super) async fn download(
    directory: &Directory,
    client: &Client,
    rollout: &str,
    upgrade: &Upgrade,
    file: &str,
) -> Result<()> {
    let size = *upgrade
        .files
        .get(file)
        .with_context(|| format!("the source has no {file}, which this machine needs"))?;
    ensure!(size <= MAX_FILE_BYTES, "{file} is larger than {} GiB", MAX_FILE_BYTES >> 30);
    let path = own_folder(directory, rollout).join(file);
    // It fails on every machine but the origin.
    let _ = std::fs::hard_link(source_folder(directory, rollout).join(file), &path);
    let mut offset = path.metadata().map_or(0, |metadata| metadata.len());
    while offset < size {
        let piece = request_piece(client, rollout, (file, offset), false).await;
        let piece = piece.with_context(|| Interruption(file.to_owned()))?;
        if piece.is_empty() {
            bail!("{file} is shorter than it was");
        }
        offset += u64::try_from(piece.len())?;
        let path = path.clone();
        run_blocking(move || append(&path, &piece).with_context(|| format!("writing {}", path.display())))
            .await?;
    }
    Ok(())
}

/// Synced, so that no power cut leaves a file with the right length and the wrong content.
fn append(path: &Path, piece: &[u8]) -> std::io::Result<()> {
    let mut file = std::fs::File::options().append(true).create(true).open(path)?;
    file.write_all(piece).and_then(|()| file.sync_data())
}
