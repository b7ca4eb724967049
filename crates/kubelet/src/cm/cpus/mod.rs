//! The CPU manager.

use crate::config::Config;

pub struct CpuManager {}

impl CpuManager {
    pub fn new(_config: &Config) -> Result<CpuManager, String> {
        Ok(CpuManager {})
    }

    /// The CPUs that a container has to itself.
    pub fn exclusive(&self, _pod_uid: &str, _container: &str) -> Vec<u32> {
        Vec::new()
    }

    /// The CPUs that containers can get to themselves.
    pub fn allocatable(&self) -> Vec<u32> {
        Vec::new()
    }
}
