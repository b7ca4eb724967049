//! Kubeconfig files as documents, which keep every field that the user has written.
//!
//! [`render`] writes new ones, and [`merge`] adds a cluster's credentials to an existing one. [`file::edit`] changes a
//! user's file under client-go's lock ([`replace`]). `client::Access` is what a connection takes from a kubeconfig.

pub mod file;
pub mod merge;
pub mod render;
pub mod replace;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use apimachinery::codec::yaml;
use tree::Value;

/// A file in `~/.kube`.
pub fn in_kube_directory(name: &str) -> PathBuf {
    Path::new(&std::env::var_os("HOME").unwrap_or_default()).join(".kube").join(name)
}

/// The content of a kubeconfig; null if the file is empty.
pub fn parse(bytes: &[u8]) -> Result<Value> {
    let (document, _) = yaml::parse(bytes)?;
    let is_list = |section: &str| match document[section].as_array() {
        Some(entries) => entries.iter().all(Value::is_object),
        None => document[section].is_null(),
    };
    let is_kubeconfig = (document.is_null() || document.is_object())
        && (document["kind"].is_null() || document["kind"] == "Config")
        && ["clusters", "users", "contexts"].into_iter().all(is_list);
    anyhow::ensure!(is_kubeconfig, "it is not a kubeconfig");
    Ok(document)
}

pub fn read(path: &Path) -> Result<Value> {
    let read = || parse(&std::fs::read(path)?);
    read().with_context(|| format!("reading {}", path.display()))
}

/// The items of a list of named entries, such as `clusters`, `users` or `contexts`.
pub fn entries<'a>(document: &'a Value, section: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    document[section].as_array().into_iter().flatten()
}

pub fn find<'a>(document: &'a Value, section: &str, name: &str) -> Option<&'a Value> {
    entries(document, section).find(|entry| entry["name"] == *name)
}

/// Empty if there is none.
pub fn current_context(document: &Value) -> &str {
    document["current-context"].as_str().unwrap_or_default()
}
