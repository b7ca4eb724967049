//! gRPC to a program at a socket of this machine.

use std::path::Path;

use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

use super::why;

/// One connection, ready for a call.
///
/// # Errors
/// What keeps us from the program.
pub(crate) async fn grpc(socket: &Path) -> Result<Grpc<Channel>, String> {
    let stream = UnixStream::connect(socket).await;
    // An abstract socket is written with an at sign for its zero.
    let name = socket.to_string_lossy().replace('\0', "@");
    let mut stream = Some(TokioIo::new(stream.map_err(|e| format!("dial unix {name}: connect: {e}"))?));
    let connector = service_fn(move |_| {
        let stream = stream.take().ok_or_else(|| std::io::Error::other("the stream is over"));
        async move { stream }
    });
    let channel = Endpoint::from_static("http://localhost").connect_with_connector(connector).await;
    let mut program = Grpc::new(channel.map_err(|e| why(&e))?);
    program.ready().await.map_err(|e| why(&e))?;
    Ok(program)
}
