//! Sends a [`Download`] as a response body, each piece when the client is ready for it.

use axum::body::{Body, Bytes, HttpBody};
use http_body::Frame;
use leveret_model::view::BoxFuture;
use leveret_model::view::payload::{Download, NextPiece};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// Returns a body that an error aborts, so that a short one never looks complete.
pub(crate) fn to_body(download: Box<dyn Download>) -> Body {
    Body::new(Steps(step(download)))
}

/// The next piece, and the rest.
type Step = BoxFuture<'static, (NextPiece, Box<dyn Download>)>;

fn step(mut download: Box<dyn Download>) -> Step {
    Box::pin(async move { (download.next_piece().await, download) })
}

struct Steps(Step);

impl HttpBody for Steps {
    type Data = Bytes;
    type Error = String;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, String>>> {
        let (piece, rest) = ready!(self.0.as_mut().poll(context));
        self.0 = step(rest);
        Poll::Ready(piece.transpose().map(|piece| piece.map(Frame::data)))
    }
}
