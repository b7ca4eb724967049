//! Lets a dial outlive the request that started it, as in Go. Otherwise, if a DNS lookup or handshake takes
//! longer than the request timeout, every request would start a new dial and none would ever succeed.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::Mutex;

/// The dials to one server. At most one continues in the background, so cancelled requests cannot accumulate
/// them.
#[derive(Default)]
pub struct Dials(Arc<Mutex<()>>);

struct PendingDial<'a, T: Send + 'static, E: Send + 'static> {
    dials: &'a Dials,
    dial: Pin<Box<dyn Future<Output = Result<T, E>> + Send>>,
    /// `None` once the dial has ended.
    keep: Option<Box<dyn FnOnce(T) + Send>>,
}

impl Dials {
    /// Awaits `dial`, which must have a deadline. If this future is dropped first, the connection is passed
    /// to `keep`.
    pub async fn make<T: Send + 'static, E: Send + 'static>(
        &self,
        dial: impl Future<Output = Result<T, E>> + Send + 'static,
        keep: impl FnOnce(T) + Send + 'static,
    ) -> Result<T, E> {
        let mut begun = PendingDial::<T, E> { dials: self, dial: Box::pin(dial), keep: Some(Box::new(keep)) };
        let made = begun.dial.as_mut().await;
        begun.keep = None;
        made
    }
}

impl<T: Send + 'static, E: Send + 'static> Drop for PendingDial<'_, T, E> {
    fn drop(&mut self) {
        let Some(keep) = self.keep.take() else { return };
        let Ok(alone) = Arc::clone(&self.dials.0).try_lock_owned() else { return };
        // Without a runtime the process is exiting, and the connection is not needed.
        let Ok(runtime) = Handle::try_current() else { return };
        let dial = std::mem::replace(&mut self.dial, Box::pin(pending::<Result<T, E>>()));
        runtime.spawn(async move {
            if let Ok(made) = dial.await {
                keep(made);
            }
            drop(alone);
        });
    }
}
