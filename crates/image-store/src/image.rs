//! An image, as the store's users see it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::json::decode_fields;
use crate::layout::Stack;

/// An image in the store, with the names that it had when it was looked up.
#[derive(Debug, Clone)]
pub struct Image {
    /// `sha256:…`, the digest of the configuration.
    pub id: String,
    pub repo_tags: Vec<String>,
    pub repo_digests: Vec<String>,
    /// As containerd counts it: the manifest, the configuration and the layers as they were transferred.
    pub size: u64,
    pub pinned: bool,
    pub config: ImageConfig,
    /// Why the stored configuration cannot be used. `config` is empty then, and no container is created.
    pub(crate) config_error: Option<String>,
    pub(crate) stack: Arc<Stack>,
}

/// What an image says about its containers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageConfig {
    pub user: String,
    pub env: Vec<String>,
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    pub working_dir: String,
    pub stop_signal: String,
    pub volumes: BTreeSet<String>,
    pub labels: BTreeMap<String, String>,
}

decode_fields!(ImageConfig {
    "User" => user,
    "Env" => env,
    "Entrypoint" => entrypoint,
    "Cmd" => cmd,
    "WorkingDir" => working_dir,
    "StopSignal" => stop_signal,
    "Volumes" => volumes,
    "Labels" => labels,
});
