//! The HTTP body type of requests and responses, and helpers that wrap one.

mod drain;
mod line;

pub(crate) use self::{drain::drained, line::line};

use std::borrow::Borrow;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use tokio_util::sync::CancellationToken;

pub type BoxError = Box<dyn std::error::Error + Send + Sync + Sync>;

/// The body of a request or a response.
pub type Body = UnsyncBoxBody<Bytes, BoxError>;

/// An in-memory body.
pub fn body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// Breaks the body with the error `why` when `token` is cancelled.
pub(crate) fn until_cancelled<T>(content: Body, token: T, why: &'static str) -> Body
where
    T: Borrow<CancellationToken> + Send + 'static,
{
    let next = move |(mut content, token): (Body, T)| async move {
        let frame = T::borrow(&token).run_until_cancelled(content.frame()).await.ok_or(why)?;
        Ok::<_, BoxError>(frame.transpose()?.map(|frame| (frame, (content, token))))
    };
    StreamBody::new(futures::stream::try_unfold((content, token), next)).boxed_unsync()
}
