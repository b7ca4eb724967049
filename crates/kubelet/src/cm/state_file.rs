//! Writes the container manager's state files.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

use serde::Serialize;

/// Replaces a JSON file atomically and durably. Calls for one path must not run concurrently.
pub fn write(path: &Path, content: &impl Serialize) -> Result<(), String> {
    let replace = || -> io::Result<()> {
        let draft = path.with_extension("new");
        let mut file = File::create(&draft)?;
        file.write_all(&serde_json::to_vec(content)?)?;
        file.sync_all()?;
        std::fs::rename(draft, path)?;
        path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
    };
    replace().map_err(|error| format!("writing {}: {error}", path.display()))
}
