//! Rewrites the files when the encryption configuration changes, so that no record of an encrypted resource stays in
//! plain text, or under a key that is about to be removed.

use std::io;

use bytes::Bytes;

use super::segment::{self, Record};
use super::{History, log};
use crate::encryption::Encryption;

impl History {
    /// `sealed` is the generation of the encryption configuration with which all files agree.
    pub(super) async fn reseal(&self, sealed: &mut Option<u64>) -> io::Result<()> {
        let Some(encryption) = &self.storage.encryption else { return Ok(()) };
        let generation = encryption.generation();
        if generation.is_none() || generation == *sealed {
            return Ok(());
        }
        let disk = &*self.config.disk;
        let names = {
            // An append in progress may still have the previous configuration.
            let _recorder = self.recorder.lock().await;
            log::list(disk)?
        };
        for name in names {
            tokio::task::yield_now().await;
            let mut slot = self.recorder.lock().await;
            // Without a recorder, the files may have a newer format.
            let Some(recorder) = slot.as_mut() else { return Ok(()) };
            let file = match log::read(disk, name) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                read => read?,
            };
            let rewritten = resealed(&file, encryption).await.map_err(io::Error::other)?;
            if rewritten != file {
                recorder.log().replace(name, &rewritten)?;
            }
        }
        *sealed = generation;
        Ok(())
    }
}

async fn resealed(file: &[u8], encryption: &Encryption) -> Result<Vec<u8>, String> {
    let (records, end) = segment::records(file);
    let mut out = file[..end.min(segment::HEADER_BYTES)].to_vec();
    for record in records {
        let mut payload = Bytes::copy_from_slice(record.payload);
        if !payload.is_empty() {
            payload = encryption.reseal(record.key, payload).await?;
        }
        Record { payload: &payload, ..record }.write(&mut out);
    }
    // What follows damage is never read, and may be plain text. One byte of it keeps the warning about the damage.
    if end < file.len() {
        out.push(0);
    }
    Ok(out)
}
