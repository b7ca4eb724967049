//! The client side of exec, attach and port-forward: WebSocket first, and SPDY for older servers. The protocols
//! themselves are in crate `streaming`.

pub mod detach_keys;
pub mod port_forward;
pub mod session;
pub mod standard_io;
mod terminal;
pub mod upgrade;
