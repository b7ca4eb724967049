//! Plugin registration.

use std::path::PathBuf;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use crate::context::Context;

/// What a plugin says about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plugin {
    pub name: String,
    /// The registration socket. During an upgrade, one name can have two.
    pub socket: PathBuf,
    /// The socket of the plugin's own API.
    pub endpoint: PathBuf,
    pub versions: Vec<String>,
}

pub async fn run(_context: Arc<Context>, _stop: CancellationToken) {}
