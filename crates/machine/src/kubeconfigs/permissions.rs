//! The mode and group of the administrator's kubeconfig.

use std::fs::Metadata;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;

use anyhow::{Context, Result};
use kubeconfig::file::PRIVATE;
use settings::Directory;
use settings::options::ControlPlaneOptions;
use settings::problems::Problem;

use super::SUBJECT;

/// What `--write-kubeconfig-mode` and `--write-kubeconfig-group` ask for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    mode: Option<u32>,
    group: Option<u32>,
}

impl Permissions {
    pub fn of(options: &ControlPlaneOptions) -> Result<Permissions> {
        let mode = options.write_kubeconfig_mode.as_deref().filter(|text| !text.is_empty()).map(|text| {
            let mode =
                u32::from_str_radix(text.trim_start_matches("0o"), 8).ok().filter(|mode| *mode <= 0o777);
            mode.with_context(|| {
                format!("--write-kubeconfig-mode {text:?}: give a mode in octal, such as 640")
            })
        });
        let group = options.write_kubeconfig_group.as_deref().filter(|text| !text.is_empty()).map(|text| {
            let named = nix::unistd::Group::from_name(text).ok().flatten().map(|group| group.gid.as_raw());
            let group = named.or_else(|| text.parse().ok().filter(|id| *id != u32::MAX));
            group.with_context(|| {
                format!("--write-kubeconfig-group {text:?}: no such group; give a name or number")
            })
        });
        let (mode, group) = (mode.transpose()?, group.transpose()?);
        // Naming a group implies that it should be able to read the file.
        Ok(Permissions { mode: mode.or(group.map(|_| 0o640)), group })
    }

    /// Whether they would let more users read a file.
    pub(super) fn widens(self, file: &Metadata) -> bool {
        let mode = self.mode.unwrap_or(PRIVATE);
        mode & !file.mode() & 0o044 != 0
            || (mode & 0o040 != 0 && self.group.is_some_and(|id| id != file.gid()))
    }

    /// The file keeps its owner.
    pub(super) fn apply(self, file: &Path) -> Result<()> {
        let apply = || {
            let about = file.metadata()?;
            // A group that an earlier start has set must not keep its access.
            let own_group = (self.mode.is_some() && about.uid() == 0).then_some(0);
            let group = self.group.or(own_group).filter(|group| *group != about.gid());
            let mode = self.mode.unwrap_or(PRIVATE);
            if group.is_some() {
                std::fs::set_permissions(file, std::fs::Permissions::from_mode(PRIVATE))?;
                chown(file, None, group)?;
            }
            std::fs::set_permissions(file, std::fs::Permissions::from_mode(mode))
        };
        apply().with_context(|| format!("setting the mode and group of {}", file.display()))
    }

    /// Lets the users who may read `file` traverse the data directory. Other directories are not changed,
    /// only reported.
    pub(super) fn open_path(self, file: &Path, directory: &Directory) -> Result<Option<Problem>> {
        let mode = self.mode.unwrap_or(PRIVATE);
        let warning = |message: String, remedy: String| Ok(Some(Problem::warning(SUBJECT, message, remedy)));
        if mode & 0o044 == 0 {
            return match self.group {
                Some(_) => warning(
                    format!("mode {mode:o} does not let the group of --write-kubeconfig-group read it"),
                    "give --write-kubeconfig-mode 640".to_owned(),
                ),
                None => Ok(None),
            };
        }
        let own = file.metadata().with_context(|| format!("reading {}", file.display()))?;
        for folder in file.ancestors().skip(1) {
            let Ok(about) = folder.metadata() else { continue };
            let for_group = mode & 0o004 == 0 && about.gid() == own.gid();
            let search = if for_group { 0o010 } else { 0o001 };
            if about.mode() & search != 0 {
                continue;
            }
            if folder != directory.root {
                return warning(
                    format!(
                        "other users cannot reach {}: they may not enter {}",
                        file.display(),
                        folder.display()
                    ),
                    format!(
                        "run `chmod a+x {}`, or choose another place with --write-kubeconfig",
                        folder.display()
                    ),
                );
            }
            std::fs::set_permissions(folder, std::fs::Permissions::from_mode(about.mode() | 0o011))
                .with_context(|| format!("letting other users enter {}", folder.display()))?;
        }
        Ok(None)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn permissions(mode: &str, group: &str) -> Result<Permissions> {
        Permissions::of(&ControlPlaneOptions {
            write_kubeconfig_mode: Some(mode.to_owned()),
            write_kubeconfig_group: Some(group.to_owned()),
            ..ControlPlaneOptions::default()
        })
    }

    #[test]
    fn modes_and_groups() {
        for (mode, group, expect) in [
            ("", "", Some((None, None))),
            ("0644", "", Some((Some(0o644), None))),
            ("", "root", Some((Some(0o640), Some(0)))),
            ("0o660", "4711", Some((Some(0o660), Some(4711)))),
            ("648", "", None),
            ("4755", "", None),
            ("", "no-such-group", None),
        ] {
            assert_eq!(permissions(mode, group).ok().map(|it| (it.mode, it.group)), expect, "{mode} {group}");
        }
    }

    #[test]
    fn only_the_data_directory_is_opened() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(&temporary.path().join("d")).unwrap();
        std::fs::create_dir(&directory.root).unwrap();
        std::fs::write(directory.admin_conf(), "").unwrap();
        let folders = [temporary.path(), &directory.root];
        for folder in folders {
            std::fs::set_permissions(folder, std::fs::Permissions::from_mode(0o700)).unwrap();
        }
        let open =
            |mode| permissions(mode, "").unwrap().open_path(&directory.admin_conf(), &directory).unwrap();
        let modes = || folders.map(|folder| folder.metadata().unwrap().mode() & 0o777);
        assert_eq!((open("600"), modes()), (None, [0o700, 0o700]));
        assert!(open("644").unwrap().remedy.contains(&format!("chmod a+x {}`", temporary.path().display())));
        assert_eq!(modes(), [0o700, 0o711]);
    }
}
