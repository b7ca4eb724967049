//! Answers to HEAD, for the servers' side.

use http::{Method, Request, Response, Version, header};
use http_body::Body;

/// Whether the answer to a request must be made to have no body (RFC 9110, 9.3.2). hyper sees to that in HTTP/1 only;
/// in HTTP/2 it sends what it is given, and clients reset the stream.
#[derive(Clone, Copy)]
pub struct Head(bool);

impl Head {
    pub fn of<B>(request: &Request<B>) -> Head {
        Head(request.method() == Method::HEAD && request.version() == Version::HTTP_2)
    }

    /// The answer as it may be sent. It still says how long its body would have been, where that is known.
    pub fn fit<B: Body + Default>(self, mut answer: Response<B>) -> Response<B> {
        if self.0
            && let Some(length @ 1..) = std::mem::take(answer.body_mut()).size_hint().exact()
        {
            answer.headers_mut().insert(header::CONTENT_LENGTH, length.into());
        }
        answer
    }
}
