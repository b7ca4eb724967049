//! The cache of generated OpenAPI documents. `openapi` builds them.

use std::sync::{Mutex, OnceLock};

use bytes::Bytes;

use crate::runtime_config::Served;

/// The cache of generated documents.
#[derive(Default)]
pub struct Documents {
    pub(crate) served: Served,
    /// Keyed by path and whether in protobuf, oldest first.
    pub(crate) kept: Mutex<Vec<((String, bool), Bytes)>>,
    pub(crate) fingerprint: OnceLock<String>,
    pub(crate) turns: tokio::sync::Mutex<()>,
}

impl Documents {
    /// Creates the cache for the served resources.
    pub fn new(served: Served) -> Self {
        Self { served, ..Self::default() }
    }
}
