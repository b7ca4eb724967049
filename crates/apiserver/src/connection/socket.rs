//! gRPC to a program at a socket of this machine.

use std::path::{Path, PathBuf};

use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::net::UnixStream;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::why;

/// The path of one of Linux's abstract sockets, which begins with a zero.
pub(crate) fn abstract_socket(name: &str) -> PathBuf {
    format!("\0{name}").into()
}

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

/// One message there and one back, on a connection of [`grpc`], which ends with that. The caller has to have a deadline.
pub(crate) async fn unary<T: Message + Default + 'static>(
    mut program: Grpc<Channel>,
    method: &'static str,
    request: impl Message + 'static,
) -> Result<T, tonic::Status> {
    let path = PathAndQuery::from_static(method);
    let answer = program.unary(tonic::Request::new(request), path, ProstCodec::default()).await;
    answer.map(tonic::Response::into_inner)
}
