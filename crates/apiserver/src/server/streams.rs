//! Detects idle HTTP/2 connections. hyper does not report that, but it passes each stream to an executor,
//! which can count them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use http_plumbing::server::StreamExecutor;
use hyper::rt::Executor;
use tokio::time::{Instant, sleep};

/// An executor that counts the streams of one connection, and delegates to another executor.
#[derive(Clone)]
pub struct Streams {
    executor: StreamExecutor,
    count: Arc<Mutex<Count>>,
}

#[derive(Default)]
struct Count {
    open: u32,
    /// When the last stream ended, if none is open. Always `None` for HTTP/1.1.
    idle_since: Option<Instant>,
}

/// Counts a stream as open until it is dropped.
struct StreamGuard(Arc<Mutex<Count>>);

fn lock(count: &Mutex<Count>) -> MutexGuard<'_, Count> {
    count.lock().unwrap_or_else(PoisonError::into_inner)
}

impl StreamGuard {
    fn new(shared: &Arc<Mutex<Count>>) -> Self {
        let mut count = lock(shared);
        count.open += 1;
        count.idle_since = None;
        Self(shared.clone())
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        let mut count = lock(&self.0);
        count.open -= 1;
        count.idle_since = (count.open == 0).then(Instant::now);
    }
}

impl Streams {
    pub fn new(executor: StreamExecutor) -> Self {
        Self { executor, count: Arc::default() }
    }

    /// Returns once the connection has had streams, and then none for `time_limit`. It polls periodically, so
    /// that requests need not wake it.
    pub async fn idle_for(&self, time_limit: Duration) {
        loop {
            let since = lock(&self.count).idle_since;
            let left = time_limit.saturating_sub(since.map_or(Duration::ZERO, |since| since.elapsed()));
            if left.is_zero() {
                return;
            }
            sleep(left).await;
        }
    }
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Streams {
    fn execute(&self, stream: F) {
        let open = StreamGuard::new(&self.count);
        self.executor.execute(stream.map(move |()| drop(open)));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_is_what_has_had_streams_and_has_none() {
        const TIME_LIMIT: Duration = Duration::from_secs(90);
        let streams = Streams::new(StreamExecutor::default());
        let goes_within = |time: Duration| timeout(time, streams.idle_for(TIME_LIMIT));
        assert!(goes_within(TIME_LIMIT * 10).await.is_err(), "it may be one of HTTP/1.1");
        drop(StreamGuard::new(&streams.count));
        assert!(goes_within(TIME_LIMIT / 2).await.is_err());
        assert!(goes_within(TIME_LIMIT).await.is_ok());
        streams.execute(std::future::pending::<()>());
        drop(StreamGuard::new(&streams.count));
        assert!(goes_within(TIME_LIMIT * 10).await.is_err(), "a watch is open");
    }
}
