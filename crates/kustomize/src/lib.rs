//! Builds kustomizations, with the same output as Kustomize [`VERSION`].
//!
//! [`build`] reads a `kustomization` through a `loader`, collects its `resource`s, and runs its `generators` and
//! `transformers`. At the end it adds hash suffixes, updates name `references`, expands `vars` and sorts.
//!
//! **Invariants.**
//! - Upstream's quirks are kept, because a different name or selector would replace or break running objects.
//! - Nothing is run but `git`, and that only if the [`Host`] allows remote resources.
//! - Whatever multiplies the input is charged to the `budget`.
//!
//! ```
//! let directory = tempfile::tempdir()?;
//! let kustomization = "configMapGenerator: [{name: settings, literals: [mode=fast]}]";
//! std::fs::write(directory.path().join("kustomization.yaml"), kustomization)?;
//! let target = directory.path().to_string_lossy();
//! let objects = kustomize::build(&target, &Default::default(), &kustomize::LocalFiles)?;
//! assert_eq!(objects[0]["data"]["mode"].as_str(), Some("fast"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use std::fmt::Display;
use std::path::Path;

macro_rules! error {
    ($($message:tt)*) => { $crate::Error(format!($($message)*)) };
}

macro_rules! fail {
    ($($message:tt)*) => { return Err(error!($($message)*)) };
}

mod budget;
mod build;
mod config;
mod documents;
mod field_path;
mod field_spec;
mod fields;
mod folding;
mod generators;
mod git;
mod kustomization;
mod loader;
mod merge;
mod node;
mod order;
mod origin;
mod output;
mod plugins;
mod references;
mod resource;
mod schema;
mod selector;
mod transformers;
mod vars;

pub use budget::MAX_FILE_BYTES;
pub use build::{build, directories_in_use};
pub use loader::read_file;
pub use output::{file_names, to_yaml};

/// The release of Kustomize whose behaviour this is.
pub const VERSION: &str = "v5.8.1";
/// The names of the file that makes a directory a kustomization.
pub const FILE_NAMES: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];

#[derive(Clone, Debug, Default)]
pub struct Options {
    /// `--load-restrictor LoadRestrictionsNone`.
    pub allows_files_outside_root: bool,
    /// `--reorder none`. A kustomization's `sortOptions` take precedence.
    pub keeps_order: bool,
    pub adds_managed_by_label: bool,
}

/// What a build needs from its caller.
pub trait Host {
    /// Reads a file. The path is canonical.
    fn read(&self, path: &Path) -> std::io::Result<Vec<u8>> {
        read_file(path)
    }

    /// Whether URLs may be downloaded or cloned.
    fn allows_remote(&self) -> bool {
        false
    }

    fn download(&self, url: &str) -> Result<Vec<u8>, String> {
        Err(format!("{url} cannot be downloaded here"))
    }

    fn warn(&self, _message: &str) {}
}

/// A host without remote resources and warnings.
pub struct LocalFiles;

impl Host for LocalFiles {}

/// Says where the build failed, from the outermost kustomization inwards, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

type Result<T, E = Error> = std::result::Result<T, E>;

trait Context<T> {
    fn within<P: Display>(self, place: impl FnOnce() -> P) -> Result<T>;
}

impl<T, E: Display> Context<T> for Result<T, E> {
    fn within<P: Display>(self, place: impl FnOnce() -> P) -> Result<T> {
        self.map_err(|error| error!("{}: {error}", place()))
    }
}

#[cfg(test)]
mod tests;
