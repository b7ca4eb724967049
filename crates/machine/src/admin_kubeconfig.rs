//! The names in the administrator's kubeconfig, and how Corten's commands use that file.
//!
//! The user may add other clusters to it and select one, so the commands name the cluster's own context.

use std::path::Path;

use anyhow::{Context, Result};
use apimachinery::codec::yaml;
use client::Access;
use tree::Value;

use crate::data_dir::Directory;
use crate::settings::Settings;

/// The name of the context, the cluster and the user. It differs between machines, and between the clusters of
/// one machine. A cluster that replaces a purged one has the same name, so the user's contexts work with it.
pub fn name(directory: &Directory, settings: &Settings) -> String {
    match directory.is_default() {
        true => format!("corten-{}", settings.node_name),
        false => format!("corten-{}-{}", settings.node_name, directory.id()),
    }
}

pub fn server(settings: &Settings) -> String {
    format!("https://127.0.0.1:{}", settings.secure_port)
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

/// The cluster's own context, if `admin.conf` has it.
pub fn own_context(directory: &Directory) -> Option<String> {
    let name = name(directory, &directory.settings().ok()??);
    let document = read(&directory.admin_conf()).ok()?;
    document["contexts"].as_array()?.iter().any(|context| context["name"] == *name).then_some(name)
}

/// The administrator's access to this machine's server, whichever address the user has put into the file.
pub fn access(directory: &Directory) -> Result<Access> {
    let mut access = Access::from_kubeconfig(&directory.admin_conf(), own_context(directory).as_deref())?;
    if let Ok(Some(settings)) = directory.settings() {
        access.server = server(&settings);
    }
    Ok(access)
}
