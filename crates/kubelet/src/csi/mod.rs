//! CSI volumes.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::context::Context;
use crate::plugins::Plugin;
use crate::pods::Pods;

pub struct Csi {}

impl Csi {
    pub fn new(_config: &Config) -> Csi {
        Csi {}
    }

    /// For the node's `status.volumesInUse`; `None` leaves the field as it is.
    pub fn volumes_in_use(&self) -> Option<Vec<String>> {
        None
    }
}

/// The error is sent to the plugin.
pub async fn register(_context: &Arc<Context>, _plugin: &Plugin) -> Result<(), String> {
    Ok(())
}

pub async fn deregister(_context: &Arc<Context>, _plugin: &Plugin) {}

pub async fn run(_context: Arc<Context>, _pods: Pods, _stop: CancellationToken) {}
