//! A body that consists of text and a trailing newline. The text is usually a slice of a cached buffer, which
//! has no newline at that position.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt as _;

use super::{Body, BoxError, body};

/// Up to this size, a copy is cheaper than a second frame.
const SHORT: usize = 8 << 10;

pub fn line(text: Bytes) -> Body {
    match text.len() {
        ..=SHORT => body([&text[..], b"\n"].concat()),
        _ => Pieces([text, Bytes::from_static(b"\n")].into_iter()).boxed_unsync(),
    }
}

struct Pieces(std::array::IntoIter<Bytes, 2>);

impl http_body::Body for Pieces {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Poll::Ready(self.0.next().map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.len() == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.as_slice().iter().map(|piece| piece.len() as u64).sum())
    }
}

#[cfg(test)]
mod tests {
    use http_body::Body as _;

    use super::*;

    #[tokio::test]
    async fn it_says_its_length_and_ends_its_line() {
        for length in [0, SHORT, SHORT + 1] {
            let text = "x".repeat(length);
            let body = line(text.clone().into());
            assert_eq!(body.size_hint().exact(), Some(length as u64 + 1));
            assert_eq!(body.collect().await.unwrap().to_bytes(), text + "\n");
        }
    }
}
