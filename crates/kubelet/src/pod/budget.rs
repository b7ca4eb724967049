//! Limits how many bytes a pod can make the kubelet copy. References multiply: forty variables that each
//! refer to the previous one twice expand to terabytes.

use std::sync::atomic::{AtomicUsize, Ordering};

/// The limit per container, which is more than a runtime accepts in one request.
pub const MAX_CONTAINER_BYTES: usize = 16 << 20;

/// A byte budget for one purpose.
pub struct Budget {
    what: &'static str,
    most: usize,
    spent: AtomicUsize,
}

impl Budget {
    /// A budget for a container's environment or its command line.
    pub fn of_container(what: &'static str) -> Budget {
        Budget::new(what, MAX_CONTAINER_BYTES)
    }

    pub fn new(what: &'static str, most: usize) -> Budget {
        Budget { what, most, spent: AtomicUsize::new(0) }
    }

    /// # Errors
    /// A message for the pod's status or events, if the budget is exceeded.
    pub fn spend(&self, bytes: usize) -> Result<(), String> {
        match self.spent.fetch_add(bytes, Ordering::Relaxed) + bytes > self.most {
            true => Err(format!("{} would take more than {} bytes", self.what, self.most)),
            false => Ok(()),
        }
    }
}
