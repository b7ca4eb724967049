//! Reduces the cost of serving HTTP/2 with hyper, for the etcd server and the API server.
//!
//! [`Turns`] runs a connection and all its streams in one task, [`Wire`] coalesces the writes of one turn,
//! [`ReadAhead`] reads a request in one system call, and `Pool` reuses the allocations of request futures.

mod bearer;
mod head;
mod pool;
mod read_ahead;
mod turns;
mod wire;

pub use bearer::bearer_token;
pub use head::Head;
pub use pool::Pool;
pub use read_ahead::ReadAhead;
pub use turns::{Begun, Turns};
pub use wire::Wire;

type BoxError = Box<dyn std::error::Error + Send + Sync>;
