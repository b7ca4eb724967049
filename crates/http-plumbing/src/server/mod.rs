//! What makes answering over HTTP/2 cheap, for this crate's server and whoever else serves with hyper.
//!
//! [`Turns`] is the task of a connection and all its streams, [`Wire`] gathers what one turn has to say, [`ReadAhead`] takes in
//! a request with one call, `Pool` keeps the memory of requests in flight.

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
