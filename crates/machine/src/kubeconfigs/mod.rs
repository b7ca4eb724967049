//! Keeps the administrator's credentials up to date in `admin.conf`, in the file of `--write-kubeconfig`, and in
//! a copy in `~/.kube/config`. Each file is [merged](kubeconfig::merge), never overwritten.

mod permissions;

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kubeconfig::file;
use kubeconfig::merge::{Credentials, Target};
use kubeconfig::replace::FileLock;
use settings::problems::{Problem, Problems};
use settings::{Directory, Settings};
use tree::Value;

use crate::admin_kubeconfig;
use crate::certificates::rotate::Bundle;

pub use permissions::Permissions;

const SUBJECT: &str = "kubeconfig";

pub struct Kubeconfigs {
    directory: Directory,
    name: String,
    server: String,
    /// The file of `--write-kubeconfig`. It gets the permissions in place of `admin.conf`.
    users_file: Option<PathBuf>,
    permissions: Permissions,
    written: Option<Credentials>,
}

impl Kubeconfigs {
    /// Writes them for this start.
    pub fn start(directory: &Directory, settings: &Settings, bundle: &Bundle) -> Result<Self> {
        let mut all = Self {
            directory: directory.clone(),
            name: admin_kubeconfig::name(directory, settings),
            server: admin_kubeconfig::server(settings),
            users_file: settings.kubeconfig.clone().filter(|file| *file != directory.admin_conf()),
            permissions: Permissions::of(&settings.control_plane)?,
            written: None,
        };
        all.write(bundle)?;
        Ok(all)
    }

    /// Does nothing unless a certificate has changed, or the last attempt has failed.
    pub fn write(&mut self, bundle: &Bundle) -> Result<()> {
        let (name, authority) = (&self.name, &bundle.authority.certificate);
        let text = kubeconfig::render::with_certificate(name, &self.server, authority, name, &bundle.admin);
        let own = Credentials::from_document(&kubeconfig::parse(text.as_bytes())?, name, self.server.clone());
        self.write_credentials(own.context("encoding the administrator's certificate")?)
    }

    fn write_credentials(&mut self, own: Credentials) -> Result<()> {
        if self.written.as_ref() == Some(&own) {
            return Ok(());
        }
        let (admin_conf, problems) = (self.directory.admin_conf(), Problems::of(&self.directory));
        let permissions = if self.users_file.is_none() { self.permissions } else { Permissions::default() };
        let mut warning = update(&admin_conf, &own, Target::Own, permissions)?;
        if let Some(file) = &self.users_file {
            match update(file, &own, Target::User, self.permissions) {
                Ok(found) => warning = found,
                // The cluster works without that file.
                Err(error) => {
                    let remedy =
                        format!("correct or move the file, and restart; or use {}", admin_conf.display());
                    problems.report(&Problem::error(SUBJECT, format!("{error:#}"), remedy));
                    return Ok(());
                }
            }
        }
        let shared = self.users_file.as_ref().unwrap_or(&admin_conf);
        if warning.is_none() {
            warning = self.permissions.open_path(shared, &self.directory)?;
        }
        warning.map_or_else(|| problems.clear(SUBJECT), |warning| problems.report(&warning));
        self.written = Some(own);
        Ok(())
    }
}

/// Merges the credentials into one file, and returns a warning if it does not get the permissions.
fn update(path: &Path, own: &Credentials, target: Target, requested: Permissions) -> Result<Option<Problem>> {
    // A lock that is still held after the wait is left from a crash.
    let _lock = FileLock::acquire(path).ok();
    let (file, mut about) = file::follow_links(path)?;
    let before = match about.as_ref().map(|_| kubeconfig::read(&file)).transpose() {
        // Corten's own commands need a working `admin.conf`.
        Err(error) if target == Target::Own => {
            file::set_aside(&file, &format!("{error:#}"))?;
            about = None;
            Value::Null
        }
        read => read?.unwrap_or_default(),
    };
    let mut after = before.clone();
    own.merge_into(&mut after, target);
    let exposes_others = own.has_other_users(&after) && about.as_ref().is_some_and(|it| requested.widens(it));
    let permissions = if exposes_others { Permissions::default() } else { requested };
    // Before the key is in the file. The new version inherits them.
    if about.is_some() {
        permissions.apply(&file)?;
    }
    if after != before {
        if let Some(copy) = file::rewrite(&file, &before, &after)? {
            tracing::warn!("{} has the earlier text of {}", copy.display(), file.display());
        }
        permissions.apply(&file)?;
    }
    Ok(exposes_others.then(|| {
        let message = format!("{} stays private, because it has other credentials too", path.display());
        Problem::warning(SUBJECT, message, "share a file of its own, with --write-kubeconfig")
    }))
}

/// Updates the cluster's entries in the user's own `copy`, after a renewal or a purge. `source` is
/// `admin.conf`. Returns whether the copy has changed.
pub fn refresh_copy(copy: &Path, source: &Path, name: &str, server: String) -> Result<bool> {
    // Under sudo, the file may be another user's.
    if !copy.metadata().is_ok_and(|it| it.is_file() && it.uid() == nix::unistd::geteuid().as_raw()) {
        return Ok(false);
    }
    // Most users may not read the source, and kubectl itself reports a broken copy.
    let own = kubeconfig::read(source).ok().and_then(|it| Credentials::from_document(&it, name, server));
    let Some(own) = own else { return Ok(false) };
    let renewal = || {
        let before = kubeconfig::read(copy).ok()?;
        own.renewed(&before).map(|after| (before, after))
    };
    if renewal().is_none() {
        return Ok(false);
    }
    let _lock = FileLock::acquire(copy)?;
    let Some((before, after)) = renewal() else { return Ok(false) };
    file::rewrite(copy, &before, &after).map(|_| true)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use pki::issue::{CertificateAuthority, Subject};

    use super::permissions::tests::permissions;
    use super::*;

    const OFFICE: &str = "users: [{name: office, user: {token: only-copy}}]\n";

    fn new_authority() -> CertificateAuthority {
        CertificateAuthority::new("kubernetes", None, jiff::Timestamp::now()).unwrap()
    }

    fn issue(ca: &CertificateAuthority) -> Credentials {
        let (name, server) = ("corten-a", "https://127.0.0.1:6443");
        let pair =
            ca.sign_for(&Subject::client("kubernetes-admin", &[]), jiff::Timestamp::now(), 3600).unwrap();
        let text = kubeconfig::render::with_certificate(name, server, &ca.pair.certificate, name, &pair);
        Credentials::from_document(&kubeconfig::parse(text.as_bytes()).unwrap(), name, server.into()).unwrap()
    }

    /// `admin.conf`, and the user's file `config` beside it.
    fn files(root: &Path, permissions: Permissions) -> Kubeconfigs {
        let (directory, users_file) = (Directory::new(root).unwrap(), Some(root.join("config")));
        Kubeconfigs {
            directory,
            name: String::new(),
            server: String::new(),
            users_file,
            permissions,
            written: None,
        }
    }

    fn text(path: &Path) -> String {
        std::fs::read_to_string(path).unwrap()
    }

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().mode() & 0o777
    }

    #[test]
    fn the_users_file_keeps_its_mode_at_a_renewal() {
        let (root, authority) = (tempfile::tempdir().unwrap(), new_authority());
        let mut files = files(root.path(), permissions("664", "").unwrap());
        for own in [issue(&authority), issue(&authority)] {
            files.write_credentials(own.clone()).unwrap();
            for (name, expect) in [("admin.conf", 0o600), ("config", 0o664)] {
                let path = root.path().join(name);
                assert_eq!(own.renewed(&kubeconfig::read(&path).unwrap()), None);
                assert_eq!(mode(&path), expect);
            }
        }
    }

    #[test]
    fn other_credentials_stay_and_are_not_shared() {
        let root = tempfile::tempdir().unwrap();
        let [link, real] = ["config", "real"].map(|name| root.path().join(name));
        std::fs::write(&real, OFFICE).unwrap();
        std::fs::set_permissions(&real, std::fs::Permissions::from_mode(0o600)).unwrap();
        symlink("real", &link).unwrap();
        let mut files = files(root.path(), permissions("644", "").unwrap());
        files.write_credentials(issue(&new_authority())).unwrap();
        assert!(link.is_symlink() && text(&real).contains("only-copy") && text(&real).contains("corten-a"));
        assert_eq!(mode(&real), 0o600);
        assert!(Problems::of(&files.directory).list()[0].message.contains("stays private"));
    }

    #[test]
    fn a_file_that_is_no_kubeconfig_is_not_lost() {
        for broken in ["users: [", "just text", "kind: Pod", "clusters: 1", "users: [1]"] {
            let root = tempfile::tempdir().unwrap();
            let [own, saved, users] =
                ["admin.conf", "admin.conf.saved-1", "config"].map(|it| root.path().join(it));
            [&own, &users].into_iter().try_for_each(|path| std::fs::write(path, broken)).unwrap();
            let (mut files, credentials) =
                (files(root.path(), Permissions::default()), issue(&new_authority()));
            files.write_credentials(credentials.clone()).unwrap();
            assert_eq!([text(&saved), text(&users)], [broken; 2]);
            assert!(text(&own).contains("corten-a"));
            assert_eq!(Problems::of(&files.directory).list().len(), 1);

            std::fs::write(&users, "").unwrap();
            files.write_credentials(credentials).unwrap();
            assert!(text(&users).contains("corten-a"));
            assert_eq!(Problems::of(&files.directory).list(), []);
        }
    }

    #[test]
    fn a_copy_follows_a_purge_and_an_unrelated_file_is_left_alone() {
        let root = tempfile::tempdir().unwrap();
        let [source, copy] = ["admin.conf", "copy"].map(|name| root.path().join(name));
        let create = || {
            let own = issue(&new_authority());
            update(&source, &own, Target::Own, Permissions::default()).unwrap();
            own.server
        };
        let server = create();
        let refresh = || refresh_copy(&copy, &source, "corten-a", server.clone()).unwrap();
        std::fs::write(&copy, OFFICE).unwrap();
        assert!(!refresh() && text(&copy) == OFFICE);
        std::fs::copy(&source, &copy).unwrap();
        assert!(!refresh());
        std::fs::remove_file(&source).unwrap();
        create();
        assert!(refresh());
        assert_eq!(text(&copy), text(&source));
    }
}
