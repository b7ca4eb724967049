//! Runs blocking work off the async threads, such as walks of large trees and any access to a network file
//! system.

/// Runs `work` on a blocking thread. It continues if the future is dropped, and a panic is propagated to the
/// caller.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(|error| error.try_into_panic()) {
        Ok(done) => done,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The tokio runtime is shutting down, and will drop the caller.
        Err(Err(_)) => std::future::pending().await,
    }
}
