//! Reduces the cost of serving HTTP/2 with hyper, for the etcd server and the API server.
//!
//! [`ConnectionTask`] runs a connection and all its streams in one task, [`CoalescingStream`] coalesces the
//! writes of one turn, [`ReadAhead`] reads a request in one system call, and [`Pool`] reuses the allocations
//! of request futures. [`Head`] and [`bearer_token`] are helpers for request handlers.
//!
//! A connection that carries heartbeats gets a second task for them: see `urgent_lane`.

mod bearer;
mod coalescing_stream;
mod connection_task;
mod head;
mod pool;
mod read_ahead;
mod sliced_streams;
mod stream_executor;
mod urgent_lane;

pub use bearer::bearer_token;
pub use coalescing_stream::CoalescingStream;
pub use connection_task::ConnectionTask;
pub use head::Head;
pub use pool::Pool;
pub use read_ahead::ReadAhead;
pub use stream_executor::StreamExecutor;

type BoxError = Box<dyn std::error::Error + Send + Sync>;
