//! Sends a per-object scrape while it is being written, because its text can exceed the memory.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use http_body::Frame;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::encoding::{Encoder, Encoding};
use crate::budget::{MemoryBudget, Workers, fetch_bytes_max};
use crate::error::ApiError;

/// The encoded size from which a part of the response is sent.
const PART_BYTES: usize = 1 << 20;

/// The memory for the parts that clients have not read yet. A scrape waits for it.
static UNREAD: MemoryBudget = MemoryBudget::mib(256);

/// A part of a response, with its share of [`UNREAD`].
struct Part {
    bytes: Bytes,
    is_last: bool,
}

/// Takes the text of a scrape, on a blocking thread.
pub(super) struct ResponseWriter {
    encoder: Encoder,
    parts: mpsc::Sender<Part>,
}

impl ResponseWriter {
    pub(super) fn write(&mut self, text: &str) -> Result<(), ApiError> {
        let encoded = self.encoder.write(text);
        if encoded.len() >= PART_BYTES {
            send(&self.parts, std::mem::take(encoded), false)?;
        }
        Ok(())
    }
}

fn send(parts: &mpsc::Sender<Part>, mut bytes: Vec<u8>, is_last: bool) -> Result<(), ApiError> {
    bytes.shrink_to_fit();
    let reservation = Handle::current().block_on(UNREAD.reserve(bytes.len()))?;
    let sent = parts.blocking_send(Part { bytes: reservation.attach(bytes.into()), is_last });
    sent.map_err(|_| ApiError::unavailable("the client has left"))
}

/// Runs `render` on one of the `workers`, and returns the body as soon as it has a part. A later
/// error aborts the response.
pub(super) async fn stream(
    workers: &'static Workers,
    encoding: Encoding,
    render: impl FnOnce(&mut ResponseWriter) -> Result<(), ApiError> + Send + 'static,
) -> Result<Body, ApiError> {
    // One slow client takes at most a quarter of `UNREAD`. Its scrape then waits for it.
    let (parts, mut receiver) = mpsc::channel(fetch_bytes_max() / PART_BYTES);
    // Once it has a thread, the work goes on without this future.
    let mut work = pin!(workers.run(move || {
        let mut writer = ResponseWriter { encoder: encoding.encoder(), parts };
        render(&mut writer)?;
        send(&writer.parts, writer.encoder.finish(), true)
    }));
    let first = tokio::select! {
        Some(part) = receiver.recv() => part,
        Err(error) = &mut work => return Err(error),
    };
    if first.is_last {
        return Ok(first.bytes.into());
    }
    Ok(Body::new(Parts { first: Some(first), receiver, has_ended: false }))
}

struct Parts {
    first: Option<Part>,
    receiver: mpsc::Receiver<Part>,
    has_ended: bool,
}

impl HttpBody for Parts {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let next = match self.first.take() {
            None => std::task::ready!(self.receiver.poll_recv(context)),
            first => first,
        };
        let Some(part) = next else {
            tracing::warn!("a scrape was aborted, because it or other scrapes took too long");
            return Poll::Ready(Some(Err(io::Error::other("the scrape was aborted"))));
        };
        self.has_ended = part.is_last;
        Poll::Ready(Some(Ok(Frame::data(part.bytes))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static WORKERS: Workers = Workers::new(1);

    #[tokio::test]
    async fn body_begins_before_its_end_is_written_and_a_late_error_aborts_it() {
        for fails in [false, true] {
            let (resume, resumed) = tokio::sync::oneshot::channel();
            let body = stream(&WORKERS, Encoding::Identity, move |writer| {
                writer.write(&"a".repeat(PART_BYTES))?;
                resumed.blocking_recv().unwrap();
                if fails { Err(ApiError::bad_request("late")) } else { writer.write("b") }
            });
            let body = body.await.unwrap();
            resume.send(()).unwrap();
            let text = axum::body::to_bytes(body, usize::MAX).await.ok();
            assert_eq!(text.map(|text| text.len()), (!fails).then_some(PART_BYTES + 1));
        }
    }
}
