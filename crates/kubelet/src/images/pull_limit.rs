//! Limits image pulls: `serializeImagePulls`, `maxParallelImagePulls` and `registryPullQPS`.

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::config::Config;
use crate::rate_limit::TokenBucket;

pub struct PullLimit {
    running: Semaphore,
    rate: TokenBucket,
}

impl PullLimit {
    pub fn new(config: &Config) -> PullLimit {
        let most = if config.serialize_image_pulls { Some(1) } else { config.max_parallel_image_pulls };
        let running = Semaphore::new(most.unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS));
        PullLimit { running, rate: TokenBucket::new(config.pull_rate) }
    }

    /// Waits, in the order of the calls, until a pull may start. The pull holds the result.
    pub async fn acquire(&self) -> Option<SemaphorePermit<'_>> {
        let permit = self.running.acquire().await.ok();
        self.rate.acquire().await;
        permit
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_pull_beyond_the_limit_waits_for_another_to_end() {
        for (serialize_image_pulls, max_parallel_image_pulls, expect) in
            [(true, None, 1), (true, Some(1), 1), (false, Some(3), 3), (false, None, 9)]
        {
            let config = Config { serialize_image_pulls, max_parallel_image_pulls, ..Config::new("n") };
            let limit = PullLimit::new(&config);
            let mut running: Vec<_> = (0..9).filter_map(|_| limit.acquire().now_or_never()).collect();
            assert_eq!(running.len(), expect);
            running.pop();
            assert!(limit.acquire().now_or_never().is_some());
        }
    }
}
