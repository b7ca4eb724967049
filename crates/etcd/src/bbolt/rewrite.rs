//! Rewrites a database without its free pages.

use std::io::Write;
use std::sync::Arc;

use super::contents::plain;
use super::file::Database;
use super::write::{self, Buckets};
use super::{Error, schema};
use crate::disk::File;

/// Writes a copy of a database without its free pages.
///
/// # Errors
/// The database is damaged, or `out` cannot be written.
pub fn defragment(file: Arc<dyn File>, out: &mut dyn Write) -> Result<(), Error> {
    rewrite(file, None, out).map(drop)
}

/// Writes a copy of a database with this storage version, or without one.
///
/// # Errors
/// As [`defragment`].
pub fn set_storage_version(
    file: Arc<dyn File>,
    version: Option<&str>,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let change =
        Change { bucket: schema::META, key: schema::STORAGE_VERSION, value: version.map(str::as_bytes) };
    rewrite(file, Some(&change), out).map(drop)
}

/// An entry to set, or to delete if it has no value.
struct Change<'a> {
    bucket: &'static str,
    key: &'static str,
    value: Option<&'a [u8]>,
}

/// Writes the same entries, except for one `change`, packed as densely as possible. Returns the number of
/// bytes written.
fn rewrite(file: Arc<dyn File>, change: Option<&Change<'_>>, out: &mut dyn Write) -> Result<u64, Error> {
    let database = Database::open(file)?;
    let fill = |buckets: &mut Buckets<'_>| {
        let mut seen = database.seen();
        for (name, bucket) in database.buckets(&mut seen)? {
            let mut change = change.filter(|change| name == change.bucket);
            buckets.bucket(&name, |new| {
                database.entries(&bucket, &mut seen)?.try_for_each(|item| {
                    let (key, value) = plain(item?)?;
                    // Insert it before the first key that is not smaller, replacing an entry with the same
                    // key.
                    if let Some(due) = change.take_if(|change| *key >= *change.key.as_bytes()) {
                        due.value.map_or(Ok(()), |value| new.put(due.key.as_bytes(), value))?;
                        if key == due.key {
                            return Ok(());
                        }
                    }
                    new.put(&key, &value)
                })?;
                let left = change.and_then(|change| Some((change.key, change.value?)));
                left.map_or(Ok(()), |(key, value)| new.put(key.as_bytes(), value))
            })?;
        }
        Ok(())
    };
    let shape = write::measure(&fill)?;
    write::write(shape, out, &fill)?;
    out.flush().map_err(Error::writing)?;
    Ok(shape.size())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bbolt::Contents;
    use crate::disk::{Disk, SimDisk};

    fn file(bytes: &[u8]) -> Arc<dyn File> {
        let file = SimDisk::new().create("db").expect("a file");
        file.write_at(0, bytes).expect("written");
        file
    }

    /// Adds, changes and deletes one entry, and checks that the others are unchanged.
    #[test]
    fn an_entry_is_changed() {
        let rewritten = |bytes: &[u8], change: Option<Change<'_>>| {
            let mut out = Vec::new();
            rewrite(file(bytes), change.as_ref(), &mut out).expect("sound");
            out
        };
        let plain = rewritten(include_bytes!("../../tests/data/snapshot-3.5.db"), None);
        let mut bytes = plain.clone();
        for (value, version) in [(Some("3.6.0"), Some(6)), (Some("3.7.0"), Some(7)), (None, None)] {
            let value = value.map(str::as_bytes);
            let change = Change { bucket: schema::META, key: schema::STORAGE_VERSION, value };
            bytes = rewritten(&bytes, Some(change));
            assert_eq!(Contents::open(file(&bytes)).expect("sound").meta().storage_version, version);
        }
        assert!(bytes == plain);
        for (key, value) in [("a", "first"), ("zz", "last")] {
            let change = |value| Change { bucket: schema::META, key, value };
            let with = rewritten(&plain, Some(change(Some(value.as_bytes()))));
            assert!(with != plain && rewritten(&with, Some(change(None))) == plain, "{key}");
        }
    }
}
