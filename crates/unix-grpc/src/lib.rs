//! gRPC over Unix sockets, as the kubelet's plugins and container runtimes use it.
//!
//! [`connect_lazy`] gives a channel for a generated client. [`Router`] combines generated servers, and
//! [`serve`] runs it on a socket.

mod authority;
mod server;
mod socket;

use std::path::PathBuf;
use std::time::Duration;

use hyper_util::rt::TokioIo;
pub use tonic::transport::Channel;
use tonic::transport::{Endpoint, Uri};

pub use server::{Router, serve};
pub use socket::bind;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A channel that connects at the first call, and again after a failure. Must be called within a tokio
/// runtime.
pub fn connect_lazy(socket: impl Into<PathBuf>) -> Channel {
    let socket = socket.into();
    let connector = tower::service_fn(move |_: Uri| {
        let socket = socket.clone();
        async move { socket::connect(&socket).await.map(TokioIo::new) }
    });
    Endpoint::from_static("http://localhost")
        .connect_timeout(CONNECT_TIMEOUT)
        .connect_with_connector_lazy(connector)
}
