//! A connection that is being made outlasts the request that it was begun for, as in Go. Else, where a lookup or a
//! handshake takes longer than requests wait, each would begin anew and none would ever get through.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::Mutex;

/// The dials to one server. One at a time goes on alone, so that who hangs up cannot heap them up.
#[derive(Default)]
pub struct Dials(Arc<Mutex<()>>);

struct Begun<'a, T: Send + 'static, E: Send + 'static> {
    dials: &'a Dials,
    dial: Pin<Box<dyn Future<Output = Result<T, E>> + Send>>,
    /// `None` once the dial has ended.
    keep: Option<Box<dyn FnOnce(T) + Send>>,
}

impl Dials {
    /// What comes of `dial`, which has to have a deadline. If this is dropped before, the connection goes to `keep`.
    pub async fn make<T: Send + 'static, E: Send + 'static>(
        &self,
        dial: impl Future<Output = Result<T, E>> + Send + 'static,
        keep: impl FnOnce(T) + Send + 'static,
    ) -> Result<T, E> {
        let mut begun = Begun::<T, E> { dials: self, dial: Box::pin(dial), keep: Some(Box::new(keep)) };
        let made = begun.dial.as_mut().await;
        begun.keep = None;
        made
    }
}

impl<T: Send + 'static, E: Send + 'static> Drop for Begun<'_, T, E> {
    fn drop(&mut self) {
        let Some(keep) = self.keep.take() else { return };
        let Ok(alone) = Arc::clone(&self.dials.0).try_lock_owned() else { return };
        // At the end of the process nobody needs it.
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
