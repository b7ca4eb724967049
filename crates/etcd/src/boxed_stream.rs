//! One type for TCP, TLS and Unix streams. hyper's HTTP/1 and HTTP/2 code is compiled again for each type of stream,
//! whereas the box costs one indirect call for each read or write.

use tokio::io::{AsyncRead, AsyncWrite};

pub type BoxedStream = Box<dyn ByteStream>;

pub trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for T {}
