//! Reads the nested buckets of another program's database, such as containerd's.

use std::sync::Arc;

use bytes::Bytes;

use super::Error;
use super::file::{Bucket, Database, Entry, Value};
use crate::disk::File;

/// The values at `path`, which names a bucket at each level, and last a key. `*` stands for any name. Each value comes
/// with the name that the last `*` has matched.
///
/// # Errors
/// The file is damaged.
pub fn find_values(file: Arc<dyn File>, path: &[&str]) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let database = Database::open(file)?;
    let mut seen = database.seen();
    let (mut level, mut values) = (vec![(Bytes::new(), database.root())], Vec::new());
    for part in path {
        let mut next: Vec<(Bytes, Bucket)> = Vec::new();
        values.clear();
        for (matched, bucket) in level {
            for entry in database.entries(&bucket, &mut seen)? {
                let Entry { key, value } = entry?;
                let name = match *part {
                    "*" => key,
                    part if key == part => matched.clone(),
                    _ => continue,
                };
                match value {
                    Value::Bucket(inner) => next.push((name, inner)),
                    Value::Bytes(value) => values.push((name, value)),
                }
            }
        }
        level = next;
    }
    Ok(values)
}
