//! The guestbook sample: its images and manifests.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::packages;
use crate::run::root;

/// Writes the image archives into a directory. `guestbook` is the compiled web tier.
pub fn write_images(guestbook: &Path, directory: &Path) -> Result<Vec<PathBuf>> {
    let web = oci::Image::new("guestbook.local/web:1")
        .program(guestbook, "/guestbook")?
        .entrypoint(&["/guestbook"])
        .user("65534:65534");
    let redis = oci::Image::new("guestbook.local/redis:1")
        .program(&packages::find("redis-server")?, "/usr/bin/redis-server")?
        .program(&packages::find("redis-cli")?, "/usr/bin/redis-cli")?
        .directory("/data", 0o777)
        .directory("/tmp", 0o1777)
        .entrypoint(&["/usr/bin/redis-server", "--dir", "/data", "--save", "60 1", "--protected-mode", "no"]);
    let write = |(name, image): (&str, oci::Image)| {
        let file = directory.join(name);
        image.write_to(&file)?;
        Ok(file)
    };
    [("web.tar", web), ("redis.tar", redis)].into_iter().map(write).collect()
}

/// The manifests, in the order in which they can be applied.
pub fn manifests() -> Result<Vec<PathBuf>> {
    let directory = root().join("examples/guestbook/manifests");
    let mut files: Vec<PathBuf> = std::fs::read_dir(&directory)
        .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect())
        .with_context(|| format!("listing {}", directory.display()))?;
    files.sort();
    Ok(files)
}
