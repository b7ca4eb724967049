//! Runs blocking work off the async threads, such as walks of large trees and any access to a network file
//! system.

use std::any::Any;
use std::pin::Pin;

type AnyOutput = Box<dyn Any + Send>;

/// Runs `work` on a blocking thread. It continues if the future is dropped, and a panic is propagated to the
/// caller.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let output = run_boxed(Box::new(move || Box::new(work()))).await;
    *output.downcast().unwrap_or_else(|_| unreachable!("the output is that of `work`"))
}

/// Not generic, because tokio compiles its task machinery again for each type of closure.
#[inline(never)]
fn run_boxed(work: Box<dyn FnOnce() -> AnyOutput + Send>) -> Pin<Box<dyn Future<Output = AnyOutput> + Send>> {
    let task = tokio::task::spawn_blocking(work);
    Box::pin(async move {
        match task.await.map_err(|error| error.try_into_panic()) {
            Ok(output) => output,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The tokio runtime is shutting down, and will drop the caller.
            Err(Err(_)) => std::future::pending().await,
        }
    })
}
