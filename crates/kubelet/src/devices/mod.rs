//! Devices: device plugins, DRA drivers and the pod resources API.

use std::sync::Arc;

use api::core::v1::NodeStatus;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::context::Context;
use crate::pods::Pods;

pub struct Devices {}

impl Devices {
    pub fn new(_config: &Config) -> Devices {
        Devices {}
    }

    /// Adds the resources of device plugins to `capacity` and `allocatable`.
    pub fn add_to_node_status(&self, _status: &mut NodeStatus) {}
}

pub async fn run(_context: Arc<Context>, _pods: Pods, _stop: CancellationToken) {}
