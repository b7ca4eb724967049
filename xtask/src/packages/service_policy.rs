//! Keeps Debian packages from starting their services during an installation.
//!
//! `invoke-rc.d` and `deb-systemd-invoke` ask `policy-rc.d` first. Ours denies only the processes that have a variable set,
//! and defers to the machine's own policy otherwise. So it changes nothing if an interrupted run leaves it behind, and the
//! next run removes it.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

const VARIABLE: &str = "CORTEN_DENY_SERVICE_STARTS";

const SCRIPT: &str = r#"#!/bin/sh
# Written by Corten's `cargo xtask` for the duration of an installation.
[ -z "$CORTEN_DENY_SERVICE_STARTS" ] || exit 101
[ ! -x "$0.before-corten" ] || exec "$0.before-corten" "$@"
"#;

/// Our `policy-rc.d`, in place until [`ServicePolicy::restore`].
pub struct ServicePolicy {
    path: PathBuf,
    saved: PathBuf,
}

impl ServicePolicy {
    pub fn deny_starts(path: &Path) -> Result<ServicePolicy> {
        let policy =
            ServicePolicy { path: path.to_owned(), saved: path.with_added_extension("before-corten") };
        let left_behind = std::fs::read(path).is_ok_and(|text| text == SCRIPT.as_bytes());
        if !left_behind && path.symlink_metadata().is_ok() {
            std::fs::rename(path, &policy.saved).with_context(|| format!("saving {}", path.display()))?;
        }
        let written = std::fs::write(path, SCRIPT)
            .and_then(|()| std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)));
        if let Err(error) = written {
            policy.restore().ok();
            return Err(error).with_context(|| format!("writing {}", path.display()));
        }
        Ok(policy)
    }

    /// Denies starts to this command and its children.
    pub fn apply_to<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        command.env(VARIABLE, "1")
    }

    /// Puts back the machine's own policy, or none.
    pub fn restore(self) -> Result<()> {
        let restored = match self.saved.symlink_metadata() {
            Ok(_) => std::fs::rename(&self.saved, &self.path),
            Err(_) => std::fs::remove_file(&self.path),
        };
        restored.with_context(|| format!("restoring {}", self.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_are_denied_to_us_only_and_the_machines_policy_comes_back() {
        for own in [None, Some("#!/bin/sh\nexit 104\n")] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("policy-rc.d");
            if let Some(own) = own {
                std::fs::write(&path, own).unwrap();
                std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
            }
            let _interrupted = ServicePolicy::deny_starts(&path).unwrap();
            let policy = ServicePolicy::deny_starts(&path).unwrap();
            let code = |command: &mut Command| command.args(["redis", "start"]).status().unwrap().code();
            assert_eq!(code(policy.apply_to(&mut Command::new(&path))), Some(101));
            assert_eq!(code(&mut Command::new(&path)), Some(if own.is_some() { 104 } else { 0 }));
            policy.restore().unwrap();
            assert_eq!(std::fs::read_to_string(&path).ok().as_deref(), own);
            assert_eq!(directory.path().read_dir().unwrap().count(), usize::from(own.is_some()));
        }
    }
}
