//! Shares the connections of a listener among its clients, so that none can lock the others out.
//!
//! No client is limited while there is capacity, since one address may be a proxy or a NAT for many users. At the
//! capacity, a new connection replaces, in this order:
//!
//! 1. the longest idle connection of the largest client that has one;
//! 2. a connection of the largest client that is new or in use, if that client has far more than the newcomer.
//!
//! Failing that, a client's first connection waits, and its further ones are closed.
//!
//! A connection costs O(log n), amortized. A request costs a few atomic operations and no lock.
//!
//! ```no_run
//! # async fn serve(_: shedding::Stream) {}
//! # async fn run(listener: tokio::net::TcpListener) {
//! let pool = shedding::Pool::new(shedding::Share::KUBELET.capacity());
//! loop {
//!     let stream = pool.accept(&listener).await;
//!     tokio::spawn(stream.usage().until_shed(serve(stream)));
//! }
//! # }
//! ```

mod activity;
mod pool;
mod share;
mod stream;
mod table;
mod usage;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use activity::Activity;
pub use pool::{Admission, Pool, client_key};
pub use share::{Share, open_files};
pub use stream::Stream;
pub use usage::{Request, ResponseBody, Usage};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
