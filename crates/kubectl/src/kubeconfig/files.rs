//! Which kubeconfig files are used, and which of them a change goes to.

use std::collections::{BTreeMap, btree_map};
use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use apimachinery::codec::yaml;
use kubeconfig::replace::{self, FileLock};

use super::document::{Kubeconfig, Section};
use crate::error::path_error;
use crate::settings::schema::UnknownFields;
use crate::{Error, Result, errln, error, fail, log};

/// Where the list of files comes from.
#[derive(Clone, Debug, PartialEq)]
enum Source {
    Flag,
    Variable,
    Home,
    /// The local cluster's file, because `home` does not exist.
    LocalCluster {
        home: PathBuf,
    },
}

/// Whether a changed entry's paths are made relative to its file.
#[derive(Clone, Copy, PartialEq)]
pub enum Paths {
    Relativize,
    Keep,
}

/// The files to merge, in order of precedence.
#[derive(Clone, Debug, PartialEq)]
pub struct KubeconfigFiles {
    source: Source,
    paths: Vec<PathBuf>,
}

impl KubeconfigFiles {
    /// Chooses between `--kubeconfig`, `KUBECONFIG`, `~/.kube/config` and the local cluster's file.
    pub fn choose(flag: &str, variable: &OsStr, home: PathBuf, local: Option<&Path>) -> KubeconfigFiles {
        if !flag.is_empty() {
            return KubeconfigFiles { source: Source::Flag, paths: vec![flag.into()] };
        }
        if !variable.is_empty() {
            let mut paths = Vec::new();
            for path in std::env::split_paths(variable) {
                if !path.as_os_str().is_empty() && !paths.contains(&path) {
                    paths.push(path);
                }
            }
            return KubeconfigFiles { source: Source::Variable, paths };
        }
        match local {
            Some(local) if is_missing(&home) && !is_missing(local) => {
                KubeconfigFiles { source: Source::LocalCluster { home }, paths: vec![local.to_owned()] }
            }
            _ => KubeconfigFiles { source: Source::Home, paths: vec![home] },
        }
    }

    pub fn is_explicit(&self) -> bool {
        self.source == Source::Flag
    }

    /// The files for commands that need no cluster. They must work for a user who may not read the local
    /// cluster's kubeconfig.
    pub fn without_unreadable_fallback(self) -> KubeconfigFiles {
        match &self.source {
            Source::LocalCluster { home } if self.is_denied_fallback() => {
                KubeconfigFiles { source: Source::Home, paths: vec![home.clone()] }
            }
            _ => self,
        }
    }

    fn is_denied_fallback(&self) -> bool {
        let is_denied =
            |path| std::fs::File::open(path).is_err_and(|why| why.kind() == ErrorKind::PermissionDenied);
        matches!(self.source, Source::LocalCluster { .. }) && self.paths.iter().any(is_denied)
    }

    /// The file that gets new entries: the first that exists, or else the last.
    pub fn default_file(&self) -> PathBuf {
        self.paths.iter().find(|path| path.exists()).or(self.paths.last()).cloned().unwrap_or_default()
    }

    /// The merged files. One that `--kubeconfig` names must exist.
    pub fn load(&self) -> Result<Kubeconfig> {
        if let (true, Err(why)) = (self.is_explicit(), self.default_file().metadata())
            && why.kind() == ErrorKind::NotFound
        {
            return Err(path_error("stat", self.default_file(), &why));
        }
        if self.source == Source::Variable && log::enabled(1) && !self.default_file().exists() {
            let paths: Vec<_> = self.paths.iter().map(|path| path.to_string_lossy()).collect();
            log::info(1, || format!("Config not found: {}", paths.join(", ")));
        }
        self.load_existing()
    }

    /// Fails with advice if the file is the local cluster's, and the user may not read it.
    pub fn check_fallback(&self) -> Result<()> {
        if self.is_denied_fallback() {
            fail!(
                "cannot read {}, the kubeconfig of the local cluster: permission denied\n\
                 Use sudo, or start the cluster with `corten up --write-kubeconfig-mode 644` to let every user \
                 of this machine administer it.",
                self.default_file().display()
            );
        }
        Ok(())
    }

    /// The file of `--kubeconfig`, which must exist.
    pub fn load_unmerged(&self) -> Result<Kubeconfig> {
        let path = self.default_file();
        Kubeconfig::parse(&std::fs::read(&path).map_err(|why| path_error("open", &path, &why))?, &path)
    }

    /// The merged files, of which none need exist.
    pub fn load_existing(&self) -> Result<Kubeconfig> {
        self.check_fallback()?;
        let (mut merged, mut errors) = (Kubeconfig::default(), Vec::new());
        for path in &self.paths {
            match read(path) {
                Ok(config) => merged.merge(config),
                Err(why) => errors.push(error!("error loading config file \"{}\": {why}", path.display())),
            }
        }
        Error::aggregate(errors).map(|()| merged)
    }

    /// Lets `change` edit the merged files while they are locked, and writes the files that it affects.
    pub fn modify<T>(&self, paths: Paths, change: impl FnOnce(&mut Kubeconfig) -> Result<T>) -> Result<T> {
        if self.paths.is_empty() {
            fail!("KUBECONFIG names no file");
        }
        replace::create_directory_of(&self.default_file())?;
        // One order for all writers, so that two cannot wait for each other.
        let mut sorted = self.paths.clone();
        sorted.sort();
        let _locks = sorted.iter().map(|path| FileLock::acquire(path)).collect::<Result<Vec<_>, _>>()?;
        let before = self.load_existing()?;
        let mut after = before.clone();
        let outcome = change(&mut after)?;
        for (path, config) in self.changed_files(&before, &after, paths)? {
            let text = yaml::to_string(&config.to_value(UnknownFields::Keep)?);
            replace::replace(&path, text.as_bytes(), 0o600)?;
        }
        Ok(outcome)
    }

    fn changed_files(
        &self,
        before: &Kubeconfig,
        after: &Kubeconfig,
        paths: Paths,
    ) -> Result<BTreeMap<PathBuf, Kubeconfig>> {
        let mut changed = ChangedFiles::default();
        let mut default_file = self.default_file();
        let has_new_entry =
            Section::ALL.iter().flat_map(|it| after[*it].values()).any(|it| it.origin.is_none());
        if let (Source::LocalCluster { home }, true) = (&self.source, has_new_entry) {
            // A purge deletes the cluster's file, which would lose the user's own entries.
            errln!("Creating {} from {}", home.display(), default_file.display());
            changed.0.insert(home.clone(), before.clone());
            default_file = home.clone();
        }
        for section in Section::ALL {
            let is_changed = |(name, entry): &(&String, _)| before[section].get(*name) != Some(*entry);
            for (name, entry) in after[section].iter().filter(is_changed) {
                let (mut entry, path) = (entry.clone(), entry.origin.as_ref().unwrap_or(&default_file));
                if paths == Paths::Relativize {
                    entry.relativize_paths(path);
                }
                changed.open(path)?[section].insert(name.clone(), entry);
            }
            for (name, entry) in
                before[section].iter().filter(|(name, _)| !after[section].contains_key(*name))
            {
                changed.open(entry.origin.as_ref().unwrap_or(&default_file))?[section].remove(name);
            }
        }
        for field in ["current-context", "preferences", "extensions"] {
            let (old, new) = (&before.top_level[field], &after.top_level[field]);
            if old == new {
                continue;
            }
            // A value is set in the default file, and removed from the first file that has it.
            let is_set = |value: &tree::Value| !value.is_null() && value.as_str() != Some("");
            let has_field = |path: &&PathBuf| read(path).is_ok_and(|config| is_set(&config.top_level[field]));
            let is_switch = field == "current-context" && is_set(new);
            let holder = self.paths.iter().filter(|_| !is_switch).find(has_field);
            if holder.is_some() || is_set(new) {
                changed.open(holder.unwrap_or(&default_file))?.top_level[field] = new.clone();
            }
        }
        Ok(changed.0)
    }
}

#[derive(Default)]
struct ChangedFiles(BTreeMap<PathBuf, Kubeconfig>);

impl ChangedFiles {
    fn open(&mut self, path: &Path) -> Result<&mut Kubeconfig> {
        Ok(match self.0.entry(path.to_owned()) {
            btree_map::Entry::Occupied(opened) => opened.into_mut(),
            btree_map::Entry::Vacant(place) => place.insert(read(path)?),
        })
    }
}

/// A file in a directory that the user cannot enter may exist.
fn is_missing(path: &Path) -> bool {
    path.metadata().is_err_and(|why| why.kind() != ErrorKind::PermissionDenied)
}

/// One file; a missing one is empty.
fn read(path: &Path) -> Result<Kubeconfig> {
    match std::fs::read(path) {
        Ok(bytes) => {
            log::info(6, || format!("Config loaded from file:  {}", path.display()));
            Kubeconfig::parse(&bytes, path)
        }
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(Kubeconfig::default()),
        Err(why) if why.kind() == ErrorKind::IsADirectory => Err(path_error("read", path, &why)),
        Err(why) => Err(path_error("open", path, &why)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubeconfig::Section::Contexts;

    fn names(path: &Path) -> Vec<String> {
        read(path).unwrap()[Contexts].keys().cloned().collect()
    }

    #[test]
    fn the_local_cluster_is_the_last_resort() {
        let directory = tempfile::tempdir().unwrap();
        let [present, absent, local] = ["present", "absent", "local"].map(|name| directory.path().join(name));
        std::fs::write(&present, "").unwrap();
        std::fs::write(&local, "").unwrap();
        for (flag, variable, home, fallback, expect) in [
            ("f", "a", &present, &local, vec!["f".into()]),
            ("", "a::b:a", &absent, &local, vec!["a".into(), "b".into()]),
            ("", "", &present, &local, vec![present.clone()]),
            ("", "", &absent, &local, vec![local.clone()]),
            ("", "", &absent, &directory.path().join("none"), vec![absent.clone()]),
        ] {
            assert_eq!(
                KubeconfigFiles::choose(flag, variable.as_ref(), home.clone(), Some(fallback)).paths,
                expect
            );
        }
    }

    #[test]
    fn a_change_goes_to_the_file_that_defines_the_entry() {
        let directory = tempfile::tempdir().unwrap();
        let [absent, first, second] = ["absent", "first", "second"].map(|name| directory.path().join(name));
        std::fs::write(&first, "contexts: [{name: a}]").unwrap();
        std::fs::write(&second, "{current-context: b, contexts: [{name: b}, {name: c}], mine: 1}").unwrap();
        let list = std::env::join_paths([&absent, &first, &second]).unwrap();
        let files = KubeconfigFiles::choose("", &list, PathBuf::new(), None);
        let change = |config: &mut Kubeconfig| {
            config[Contexts].entry("b".into()).or_default().body["user"] = "u".into();
            config[Contexts].entry("new".into()).or_default();
            config[Contexts].remove("c");
            config.set_current_context("");
            Ok(())
        };
        files.modify(Paths::Keep, change).unwrap();
        assert_eq!([names(&first).join(" "), names(&second).join(" ")], ["a new", "b"]);
        let second = read(&second).unwrap();
        assert_eq!((second.current_context(), second.top_level["mine"].as_i64()), ("", Some(1)));
        assert_eq!(second[Contexts]["b"].body["user"], "u");
        assert_eq!(directory.path().read_dir().unwrap().count(), 2);
    }

    #[test]
    fn new_entries_do_not_go_to_the_local_clusters_file() {
        let directory = tempfile::tempdir().unwrap();
        let [home, local] = [".kube/config", "admin.conf"].map(|name| directory.path().join(name));
        std::fs::write(&local, "contexts: [{name: corten}]").unwrap();
        let files = KubeconfigFiles::choose("", "".as_ref(), home.clone(), Some(&local));
        for (name, is_home_created) in [("corten", false), ("other", true)] {
            let change = |config: &mut Kubeconfig| {
                config[Contexts].entry(name.into()).or_default().body["namespace"] = "n".into();
                Ok(())
            };
            files.modify(Paths::Keep, change).unwrap();
            assert_eq!(home.exists(), is_home_created);
        }
        assert_eq!([names(&local).join(" "), names(&home).join(" ")], ["corten", "corten other"]);
    }
}
