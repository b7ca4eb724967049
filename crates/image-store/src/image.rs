//! An image, as the store's users see it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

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
    pub(crate) stack: Arc<Stack>,
}

/// What an image says about its containers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ImageConfig {
    #[serde(deserialize_with = "nullable")]
    pub user: String,
    #[serde(deserialize_with = "nullable")]
    pub env: Vec<String>,
    #[serde(deserialize_with = "nullable")]
    pub entrypoint: Vec<String>,
    #[serde(deserialize_with = "nullable")]
    pub cmd: Vec<String>,
    #[serde(deserialize_with = "nullable")]
    pub working_dir: String,
    #[serde(deserialize_with = "nullable")]
    pub stop_signal: String,
    #[serde(deserialize_with = "keys")]
    pub volumes: BTreeSet<String>,
    #[serde(deserialize_with = "nullable")]
    pub labels: BTreeMap<String, String>,
}

/// Go writes an empty list or map as `null`.
pub(crate) fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    input: D,
) -> Result<T, D::Error> {
    Option::deserialize(input).map(Option::unwrap_or_default)
}

fn keys<'de, D: Deserializer<'de>>(input: D) -> Result<BTreeSet<String>, D::Error> {
    nullable::<_, BTreeMap<String, IgnoredAny>>(input).map(|map| map.into_keys().collect())
}
