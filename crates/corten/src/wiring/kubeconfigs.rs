//! Writes the administrator's kubeconfig, and its copy for `--write-kubeconfig`.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use pki::file::write_file_with;

use crate::certificates::rotate::Bundle;
use crate::cluster::directory::Settings;
use crate::cluster::options::ControlPlaneOptions;
use crate::cluster::problems::{Problem, Problems};
use crate::cluster::{Directory, kubeconfig};

const PRIVATE: u32 = 0o600;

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

    /// Lets the users who may read `file` traverse the data directory. Other directories are not changed,
    /// only reported.
    fn open_path(self, file: &Path, directory: &Directory) -> Result<Option<Problem>> {
        let mode = self.mode.unwrap_or(PRIVATE);
        let warning =
            |message: String, remedy: String| Ok(Some(Problem::warning("kubeconfig", message, remedy)));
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

#[derive(Default)]
pub struct Kubeconfigs {
    /// The last one is for the user, and gets the permissions.
    paths: Vec<PathBuf>,
    permissions: Permissions,
    server: String,
    written: String,
    /// The process has restarted itself, so the user's edits are kept across this start.
    moved: bool,
}

impl Kubeconfigs {
    /// Writes them for this start.
    pub fn start(directory: &Directory, settings: &Settings, moved: bool, bundle: &Bundle) -> Result<Self> {
        let mut all = Self {
            paths: std::iter::once(directory.admin_conf()).chain(settings.kubeconfig.clone()).collect(),
            permissions: Permissions::of(&settings.control_plane)?,
            server: format!("https://127.0.0.1:{}", settings.secure_port),
            written: String::new(),
            moved,
        };
        all.write(bundle)?;
        let users = settings.kubeconfig.clone().unwrap_or_else(|| directory.admin_conf());
        if let Some(problem) = all.permissions.open_path(&users, directory)? {
            Problems::of(directory).report(&problem);
        }
        Ok(all)
    }

    /// Rewrites the files only if a certificate has changed, so that the user's edits last until then. A file
    /// that was given to a user keeps its owner.
    pub fn write(&mut self, bundle: &Bundle) -> Result<()> {
        let authority = &bundle.authority.certificate;
        self.write_text(kubeconfig::render(
            "corten",
            &self.server,
            authority,
            "kubernetes-admin",
            &bundle.admin,
        ))
    }

    fn write_text(&mut self, text: String) -> Result<()> {
        for path in self.paths.iter().filter(|_| text != self.written) {
            if self.moved && has_credentials(path, &text) {
                continue;
            }
            let before = std::fs::symlink_metadata(path)
                .ok()
                .filter(|before| before.is_file() && is_meant(path, before.uid()));
            let wanted =
                if Some(path) == self.paths.last() { self.permissions } else { Permissions::default() };
            // A group that an earlier start has set must not keep its access.
            let kept = before.as_ref().filter(|before| wanted.mode.is_none() || before.uid() != 0);
            let (owner, group) =
                (before.as_ref().map(|it| it.uid()), wanted.group.or(kept.map(|it| it.gid())));
            write_file_with(path, text.as_bytes(), PRIVATE, |file| {
                fchown(file, owner, group)?;
                file.set_permissions(std::fs::Permissions::from_mode(wanted.mode.unwrap_or(PRIVATE)))
            })?;
        }
        self.written = text;
        Ok(())
    }
}

/// Whether a file has all certificates and keys of the kubeconfig `text`.
fn has_credentials(file: &Path, text: &str) -> bool {
    let mut all = text.lines().filter_map(|line| line.split_once("-data: "));
    std::fs::read_to_string(file).is_ok_and(|has| all.all(|(_, data)| has.contains(data)))
}

/// Whether a file's owner can be kept: they own the directory, or only the directory's owner can write to it.
/// In `/tmp`, any user could have created the file to obtain the key.
fn is_meant(file: &Path, owner: u32) -> bool {
    std::fs::metadata(file.with_file_name(".")).is_ok_and(|it| it.uid() == owner || it.mode() & 0o022 == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_lies_in_wait_gets_no_key() {
        let directory = tempfile::tempdir().unwrap();
        let (path, theirs) = (directory.path().join("config"), directory.path().join("theirs"));
        std::fs::write(&theirs, "").unwrap();
        std::fs::hard_link(&theirs, directory.path().join("config.new")).unwrap();
        let mut files = Kubeconfigs { paths: vec![path.clone()], ..Kubeconfigs::default() };
        files.write_text("key".to_owned()).unwrap();
        assert_eq!(std::fs::read_to_string(&theirs).unwrap(), "");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "key");
    }

    fn permissions(mode: &str, group: &str) -> Result<Permissions> {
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
    fn the_users_copy_keeps_its_mode_at_a_renewal() {
        let directory = tempfile::tempdir().unwrap();
        let paths = ["admin.conf", "copy"].map(|name| directory.path().join(name));
        let permissions = permissions("664", "").unwrap();
        let mut files = Kubeconfigs { paths: paths.to_vec(), permissions, ..Kubeconfigs::default() };
        for text in ["first", "renewed"] {
            files.write_text(text.to_owned()).unwrap();
            assert_eq!(paths.each_ref().map(|path| path.metadata().unwrap().mode() & 0o777), [0o600, 0o664]);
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

    #[test]
    fn changes_stay_until_a_renewal() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config");
        let mut files = Kubeconfigs { paths: vec![path.clone()], ..Kubeconfigs::default() };
        let mut after = |text: &str| {
            files.write_text(text.to_owned()).unwrap();
            std::fs::read_to_string(&path).unwrap()
        };
        assert_eq!(after("first"), "first");
        std::fs::write(&path, "edited").unwrap();
        assert_eq!(after("first"), "edited");
        assert_eq!(after("renewed"), "renewed");
        assert!(is_meant(&path, 4711) && !is_meant(Path::new("/tmp/config"), 4711));
    }

    #[test]
    fn changes_outlast_a_move_but_no_other_start() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config");
        for (moved, text, stays) in
            [(true, "key-data: AA", true), (true, "key-data: BB", false), (false, "key-data: AA", false)]
        {
            std::fs::write(&path, "key-data: AA\nedited").unwrap();
            let mut files = Kubeconfigs { paths: vec![path.clone()], moved, ..Kubeconfigs::default() };
            files.write_text(text.to_owned()).unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap() != text, stays, "{moved} {text}");
        }
    }
}
