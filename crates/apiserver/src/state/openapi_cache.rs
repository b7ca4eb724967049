//! The cache of generated OpenAPI documents. `openapi` builds them.

use std::sync::{Mutex, OnceLock};

use bytes::Bytes;

use crate::runtime_config::ServedResources;

/// The cache of generated documents.
#[derive(Default)]
pub struct Documents {
    pub(crate) served: ServedResources,
    /// Keyed by path and whether in protobuf, oldest first.
    pub(crate) kept: Mutex<Vec<((String, bool), Bytes)>>,
    pub(crate) fingerprint: OnceLock<String>,
    pub(crate) turns: tokio::sync::Mutex<()>,
}

impl Documents {
    /// Creates the cache for the served resources.
    pub fn new(served: ServedResources) -> Self {
        Self { served, ..Self::default() }
    }
}
