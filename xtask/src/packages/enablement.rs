//! Disables the services that Debian packages enable when they are installed. The tasks need only their programs.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The links below `/etc` by which systemd or SysV init starts a service.
pub struct EnabledServices {
    etc: PathBuf,
    links: BTreeSet<PathBuf>,
}

impl EnabledServices {
    pub fn list(etc: &Path) -> Result<EnabledServices> {
        let mut links = BTreeSet::new();
        for directory in ["systemd/system", "systemd/user", "rcS.d", "rc2.d", "rc3.d", "rc4.d", "rc5.d"] {
            add_links(&etc.join(directory), &mut links)?;
        }
        Ok(EnabledServices { etc: etc.to_owned(), links })
    }

    /// Does what `systemctl disable` and `update-rc.d disable` do, for the services that were not enabled when this list
    /// was made. A later upgrade of the package keeps them disabled.
    pub fn disable_new_ones(self) -> Result<()> {
        for link in EnabledServices::list(&self.etc)?.links.difference(&self.links) {
            let name = link.file_name().unwrap_or_default().to_string_lossy();
            let disabled = if link.starts_with(self.etc.join("systemd")) {
                std::fs::remove_file(link)
            } else if let Some(order_and_service) = name.strip_prefix('S') {
                std::fs::rename(link, link.with_file_name(format!("K{order_and_service}")))
            } else {
                Ok(())
            };
            disabled.with_context(|| format!("disabling {}", link.display()))?;
        }
        Ok(())
    }
}

/// A link to `/dev/null` masks a unit, and is left out.
fn add_links(directory: &Path, links: &mut BTreeSet<PathBuf>) -> Result<()> {
    if !directory.is_dir() {
        return Ok(());
    }
    for entry in std::fs::read_dir(directory).with_context(|| format!("listing {}", directory.display()))? {
        let path = entry?.path();
        match path.read_link() {
            Ok(target) if target == Path::new("/dev/null") => {}
            Ok(_) => drop(links.insert(path)),
            Err(_) => add_links(&path, links)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_services_of_an_installation_are_disabled() {
        let etc = tempfile::tempdir().unwrap();
        let link = |name: &str, target: &str| {
            let path = etc.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::os::unix::fs::symlink(target, path).unwrap();
        };
        let exists = |name: &str| etc.path().join(name).is_symlink();
        let own = ["systemd/system/multi-user.target.wants/ssh.service", "rc2.d/S01ssh"];
        let new = ["systemd/system/multi-user.target.wants/redis-server.service", "rc2.d/S01redis-server"];
        own.iter().for_each(|name| link(name, "/ssh"));

        let before = EnabledServices::list(etc.path()).unwrap();
        new.iter().for_each(|name| link(name, "/redis"));
        link("systemd/system/masked.service", "/dev/null");
        before.disable_new_ones().unwrap();

        assert_eq!(own.map(exists), [true; 2]);
        assert_eq!(new.map(exists), [false; 2]);
        assert!(exists("rc2.d/K01redis-server") && exists("systemd/system/masked.service"));
    }
}
