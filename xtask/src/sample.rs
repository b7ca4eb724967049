//! The guestbook sample: its images and manifests.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::packages;
use crate::run::root;

pub const WEB_PROGRAM: &str = "/guestbook";
pub const REDIS_PROGRAMS: [&str; 2] = ["/usr/bin/redis-server", "/usr/bin/redis-cli"];

/// Without [`WEB_PROGRAM`].
pub fn web_image() -> oci::Image {
    oci::Image::new("guestbook.local/web:1").entrypoint(&[WEB_PROGRAM]).user("65534:65534")
}

/// Without [`REDIS_PROGRAMS`].
pub fn redis_image() -> oci::Image {
    oci::Image::new("guestbook.local/redis:1")
        .directory("/data", 0o777)
        .directory("/tmp", 0o1777)
        .entrypoint(&[REDIS_PROGRAMS[0], "--dir", "/data", "--save", "60 1", "--protected-mode", "no"])
}

/// Writes the image archives into a directory. `guestbook` is the compiled web tier.
pub fn write_images(guestbook: &Path, directory: &Path) -> Result<Vec<PathBuf>> {
    let web = web_image().program(guestbook, WEB_PROGRAM)?;
    let mut redis = redis_image();
    for path in REDIS_PROGRAMS {
        redis = redis.program(&packages::find(path.trim_start_matches("/usr/bin/"))?, path)?;
    }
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
