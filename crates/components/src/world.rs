//! The real clock and randomness, which every other crate takes as arguments.

use std::sync::Arc;

use apimachinery::clock::{Clock, Entropy};

/// The real clock and entropy.
#[derive(Clone)]
pub struct World {
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
}

impl World {
    pub fn real() -> World {
        World {
            clock: Arc::new(linux::time::SystemClock),
            entropy: Arc::new(linux::time::SystemEntropy::new()),
        }
    }
}

/// The real clock and the kernel's randomness, in the form that the etcd server takes.
pub(crate) fn for_etcd() -> etcd::server::World {
    let World { clock, entropy } = World::real();
    etcd::server::World {
        seconds: Arc::new(move || u64::try_from(clock.now().as_second()).unwrap_or(0)),
        random: Arc::new(move |bytes| entropy.fill(bytes)),
        spawn_blocking: Arc::new(|work| drop(tokio::task::spawn_blocking(work))),
    }
}
