//! The worker's steps for devices and resource claims.

use std::sync::Arc;

use api::core::v1::{Container, Pod, PodStatus};
use cri::v1;

use super::{Step, Worker};
use crate::pod::runtime_state::PodRuntimeState;

impl Worker {
    /// The last step of admission, also for a pod that an earlier kubelet admitted.
    pub(super) async fn admit_devices(
        &mut self,
        _pod: &Arc<Pod>,
        _observed: &PodRuntimeState,
    ) -> Result<(), Step> {
        Ok(())
    }

    /// Called before a sandbox is created or a container is started.
    pub(super) async fn prepare_devices(&mut self, _pod: &Arc<Pod>) -> Result<(), String> {
        Ok(())
    }

    pub(super) async fn add_devices(
        &self,
        _pod: &Arc<Pod>,
        _container: &Container,
        _config: &mut v1::ContainerConfig,
    ) -> Result<(), String> {
        Ok(())
    }

    pub(super) fn show_devices(&self, _pod: &Pod, _status: &mut PodStatus) {}

    /// Called when all containers have exited for good, until it succeeds.
    pub(super) async fn release_devices(&mut self, _pod: &Pod) -> Result<(), String> {
        Ok(())
    }
}
