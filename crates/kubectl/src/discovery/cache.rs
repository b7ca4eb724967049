//! The discovery cache: one file per server, beside upstream's files. A file that cannot be read is a miss.

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use super::Discovery;
use crate::{Context, Result, log};

/// Upstream's lifetime. A name that the cache does not have makes it refresh sooner.
const LIFETIME: Duration = Duration::from_secs(6 * 3600);
const FILE: &str = "corten-1.json";

pub struct DiscoveryCache {
    directory: PathBuf,
}

impl DiscoveryCache {
    /// `None` if there is no cache directory, as with `--cache-dir=`.
    pub fn of(context: &Context) -> Result<Option<DiscoveryCache>> {
        let variable =
            |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let root = match context.globals.string("cache-dir") {
            "" if context.globals.is_set("cache-dir") => None,
            "" => variable("KUBECACHEDIR").or_else(|| Some(variable("HOME")?.join(".kube/cache"))),
            directory => Some(directory.into()),
        };
        let server = &context.api()?.access.server;
        let host = server.split_once("://").map_or(server.as_str(), |(_, host)| host);
        let host = host.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "_");
        Ok(root.map(|root| DiscoveryCache { directory: root.join("discovery").join(host) }))
    }

    pub fn load(&self) -> Option<Discovery> {
        let path = self.directory.join(FILE);
        let age = std::fs::metadata(&path).ok()?.modified().ok()?.elapsed().ok()?;
        (age < LIFETIME).then(|| serde_json::from_slice(&std::fs::read(path).ok()?).ok())?
    }

    /// The command works without the cache, so a failure is only logged.
    pub fn store(&self, discovery: &Discovery) {
        let write = || -> std::io::Result<()> {
            std::fs::create_dir_all(&self.directory)?;
            let mut file = tempfile::NamedTempFile::new_in(&self.directory)?;
            file.write_all(&serde_json::to_vec(discovery)?)?;
            file.persist(self.directory.join(FILE))?;
            Ok(())
        };
        if let Err(error) = write() {
            log::info(1, || {
                format!("failed to write the discovery cache in {}: {error}", self.directory.display())
            });
        }
    }

    pub fn remove(&self) {
        let _ = std::fs::remove_file(self.directory.join(FILE));
    }
}
