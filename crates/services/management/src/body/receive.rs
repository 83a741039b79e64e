//! Receives request bodies within limits of size, time and memory.
//!
//! Making a [`RequestBody`] reads nothing. A handler first authorises the caller, and only then
//! asks for the content.

use super::{Fields, Shape};
use crate::budget::{MemoryBudget, Reservation, UNRESERVED_BYTES};
use crate::error::ApiError;
use crate::task::run_blocking;
use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::Request;
use axum::http::{HeaderMap, header};
use axum::middleware::Next;
use axum::response::Response;
use multer::Multipart;
use std::future::poll_fn;
use std::ops::Deref;
use std::pin::Pin;
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for receiving a body. It allows for a large definitions file on a slow link.
const BODY_TIME_MAX: Duration = Duration::from_secs(120);

/// Timeout for receiving the body of a request that is not authenticated.
const ANONYMOUS_TIME_MAX: Duration = Duration::from_secs(10);

/// An unwanted body is read and discarded up to this size. A client that is still sending does not
/// read the response, and would otherwise see only a closed connection.
const DISCARD_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// Maximum number of parts before the file in a form upload.
const FORM_PARTS_MAX: usize = 100;

/// The memory for the bytes of all bodies.
static RECEIVED: MemoryBudget = MemoryBudget::mib(128);

/// The memory for all parsed bodies. It is reserved only when a body is complete, so a slow sender
/// holds none of it.
static PARSED: MemoryBudget = MemoryBudget::mib(128);

/// A body that has not been read. Dropping an authenticated client's body discards the content in
/// the background; an anonymous client may not keep the connection busy that way.
pub(crate) struct RequestBody {
    body: Body,
    /// The multipart boundary, if the body is a form upload.
    boundary: Option<String>,
    /// Whether the client sends the body only after a `100 Continue`, which the first read causes.
    awaits_continue: bool,
    is_authenticated: bool,
    bytes_max: usize,
}

/// The content of a body, with the memory that is reserved for it.
pub(crate) struct Reserved<T> {
    content: T,
    reservation: Reservation,
}

impl<T> Deref for Reserved<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.content
    }
}

impl RequestBody {
    /// Returns the body of an anonymous request, which must be small and arrive promptly.
    pub(crate) fn new(headers: &HeaderMap, body: Body) -> Self {
        Self {
            body,
            boundary: boundary(headers),
            awaits_continue: headers.contains_key(header::EXPECT),
            is_authenticated: false,
            bytes_max: UNRESERVED_BYTES,
        }
    }

    /// Raises the limits to those of an authenticated client.
    pub(crate) fn admit(&mut self, bytes_max: usize) {
        self.is_authenticated = true;
        self.bytes_max = bytes_max;
    }

    /// Receives the body as it is, for one of axum's extractors.
    pub(crate) async fn into_received(mut self) -> Result<Body, ApiError> {
        Ok(self.receive().await?.content.into())
    }

    /// Replaces the size limit, which is `management.max_body_size` by default.
    pub(crate) fn with_bytes_max(mut self, bytes_max: usize) -> Self {
        self.bytes_max = bytes_max;
        self
    }

    /// Receives the body and parses it as a JSON object.
    pub(crate) async fn fields(self) -> Result<Reserved<Fields>, ApiError> {
        let bytes = self.bytes().await?;
        let shape = inspect(&bytes, Shape::of).await;
        shape.check_tree()?;
        // Handlers copy the tree into a command or a message.
        let reservation = PARSED.reserve(2 * (shape.tree_bytes + bytes.len())).await?;
        Ok(Reserved { content: inspect(&bytes, Fields::parse).await?, reservation })
    }

    /// Receives the body, or the file in it if it is a form upload.
    pub(crate) async fn bytes(mut self) -> Result<Reserved<Bytes>, ApiError> {
        let mut received = self.receive().await?;
        if let Some(boundary) = self.boundary.take() {
            let form = std::mem::take(&mut received.content);
            received.content = file_of(form, boundary).await.ok_or_else(ApiError::not_json)?;
        }
        received.reservation.shrink_to(received.content.len());
        Ok(received)
    }

    async fn receive(&mut self) -> Result<Reserved<Bytes>, ApiError> {
        let time_max = if self.is_authenticated { BODY_TIME_MAX } else { ANONYMOUS_TIME_MAX };
        let too_large = || ApiError::bad_request("Exceeded HTTP request body size limit");
        let announced = self.body.size_hint().exact().map(|n| n.try_into().unwrap_or(usize::MAX));
        let expected = announced.unwrap_or(self.bytes_max);
        if expected > self.bytes_max {
            return Err(too_large());
        }
        self.awaits_continue = false;
        // The multipart parser makes two copies.
        let needed = expected.saturating_mul(if self.boundary.is_some() { 3 } else { 1 });
        let read = async {
            let mut bytes = Vec::new();
            let mut reservation = None;
            while let Some(data) = next_data(&mut self.body).await {
                let data =
                    data.map_err(|_| ApiError::bad_request("The request body is incomplete"))?;
                let len = bytes.len() + data.len();
                if len > self.bytes_max {
                    return Err(too_large());
                }
                // The whole amount is reserved at once, so that two bodies cannot deadlock.
                if len > UNRESERVED_BYTES && reservation.is_none() {
                    reservation = Some(RECEIVED.reserve(needed).await?);
                    bytes.reserve_exact(announced.unwrap_or(0).saturating_sub(bytes.len()));
                }
                bytes.extend_from_slice(&data);
            }
            Ok(Reserved { content: bytes.into(), reservation: reservation.unwrap_or_default() })
        };
        match timeout(time_max, read).await {
            Ok(Ok(received)) => {
                self.body = Body::empty();
                Ok(received)
            }
            Ok(Err(error)) => Err(error),
            Err(_) => {
                self.body = Body::empty();
                Err(ApiError::bad_request("The request body took too long"))
            }
        }
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if self.is_authenticated
            && !self.awaits_continue
            && !self.body.is_end_stream()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(timeout(BODY_TIME_MAX, discard(std::mem::take(&mut self.body))));
        }
    }
}

/// Middleware for a route that reads its body before authentication. It admits only a small body
/// that arrives promptly.
pub(crate) async fn limit_anonymous(request: Request, next: Next) -> Result<Response, ApiError> {
    let (parts, body) = request.into_parts();
    let body = RequestBody::new(&parts.headers, body).into_received().await?;
    Ok(next.run(Request::from_parts(parts, body)).await)
}

/// Applies `f` to the bytes, on a blocking thread unless they are few.
async fn inspect<T: Send + 'static>(bytes: &Bytes, f: fn(&[u8]) -> T) -> T {
    if bytes.len() <= UNRESERVED_BYTES {
        return f(bytes);
    }
    let bytes = bytes.clone();
    run_blocking(move || f(&bytes)).await
}

async fn next_data(body: &mut Body) -> Option<Result<Bytes, axum::Error>> {
    let frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await?;
    Some(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

async fn discard(mut body: Body) {
    let mut discarded = 0;
    while discarded <= DISCARD_BYTES_MAX
        && let Some(Ok(data)) = next_data(&mut body).await
    {
        discarded += data.len();
    }
}

/// Returns the multipart boundary if the body is a form upload, as sent by browsers and `curl -F
/// file=@definitions.json`.
fn boundary(headers: &HeaderMap) -> Option<String> {
    multer::parse_boundary(headers.get(header::CONTENT_TYPE)?.to_str().ok()?).ok()
}

/// Returns the content of the form part named `file`.
// rabbitmq: rabbit_mgmt_wm_definitions, seen with 3.10 and 4.3
async fn file_of(form: Bytes, boundary: String) -> Option<Bytes> {
    let mut parts = Multipart::new(Body::from(form).into_data_stream(), boundary);
    for _ in 0..=FORM_PARTS_MAX {
        let part = parts.next_field().await.ok()??;
        if part.name() == Some("file") {
            return part.bytes().await.ok();
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn extracts_file_from_multipart_form() {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, "multipart/form-data; boundary=b".parse().unwrap());
        let form = |n_other_parts| {
            let other = "--b\r\nContent-Disposition: form-data; name=\"x\"\r\n\r\n1\r\n";
            let file = "--b\r\nContent-Disposition: form-data; name=\"file\"; \
                filename=\"d.json\"\r\n\r\n{}\r\n--b--\r\n";
            Bytes::from(other.repeat(n_other_parts) + file)
        };
        let file = file_of(form(FORM_PARTS_MAX), boundary(&headers).unwrap()).await;
        assert_eq!(file.as_deref(), Some(&b"{}"[..]));
        assert_eq!(file_of(form(FORM_PARTS_MAX + 1), "b".to_owned()).await, None);
        assert_eq!(file_of(form(1), "c".to_owned()).await, None);
    }

    #[tokio::test]
    async fn size_limit_holds_without_a_content_length() {
        for (len, fits) in [(100_000, true), (100_001, false)] {
            let body = Body::from_stream(Body::from(vec![b' '; len]).into_data_stream());
            let received =
                RequestBody::new(&HeaderMap::new(), body).with_bytes_max(100_000).bytes().await;
            assert_eq!(received.is_ok_and(|bytes| bytes.len() == len), fits);
        }
    }
}
