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
