//! A pool of allocations for the futures of in-flight requests.
//!
//! A request's future is several kilobytes, whatever the request does. Allocating that much and moving it
//! around costs as much as reading an object. So the future stays in one slot, and successive requests reuse
//! the slot.

use std::{
    future::Future,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
};

/// The maximum number of free slots. Further ones are deallocated.
const MAX_FREE_SLOTS: usize = 128;

type Slot<F> = Pin<Box<Option<F>>>;

/// Slots for futures of one type. Clones share the pool.
pub struct Pool<F>(Arc<Mutex<Vec<Slot<F>>>>);

impl<F> Clone for Pool<F> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<F> Default for Pool<F> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<F> Pool<F> {
    fn lock(&self) -> MutexGuard<'_, Vec<Slot<F>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves the future into a slot of the pool.
    pub fn put(&self, future: F) -> PooledFuture<F> {
        let free = self.lock().pop();
        let mut place = free.unwrap_or_else(|| Box::pin(None));
        place.set(Some(future));
        PooledFuture { place: Some(place), pool: self.clone() }
    }
}

/// A future in a slot of a [`Pool`]. Dropping it returns the slot.
pub struct PooledFuture<F> {
    place: Option<Slot<F>>,
    pool: Pool<F>,
}

impl<F: Future> Future for PooledFuture<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        match self.place.as_mut().and_then(|place| place.as_mut().as_pin_mut()) {
            Some(future) => future.poll(cx),
            // Only `drop` takes the slot.
            None => Poll::Pending,
        }
    }
}

impl<F> Drop for PooledFuture<F> {
    fn drop(&mut self) {
        let Some(mut place) = self.place.take() else { return };
        // Before locking, because dropping the future may be slow.
        place.set(None);
        let mut free = self.pool.lock();
        if free.len() < MAX_FREE_SLOTS {
            free.push(place);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn places_are_used_again() {
        let pool = Pool::default();
        let held = Arc::new(());
        let work = async |number: usize, held: Arc<()>| {
            tokio::task::yield_now().await;
            number + Arc::strong_count(&held)
        };
        for number in 0..3 {
            assert_eq!(pool.put(work(number, held.clone())).await, number + 2);
            assert_eq!(pool.lock().len(), 1);
        }
        // One future that never completes, and more futures than the pool retains.
        let many: Vec<_> =
            (0..MAX_FREE_SLOTS + 5).map(|number| pool.put(work(number, held.clone()))).collect();
        assert_eq!((pool.lock().len(), Arc::strong_count(&held)), (0, MAX_FREE_SLOTS + 6));
        drop(many);
        assert_eq!((pool.lock().len(), Arc::strong_count(&held)), (MAX_FREE_SLOTS, 1));
    }
}
