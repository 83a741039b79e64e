//! Posts JSON to the webhook or the trace collector.

use crate::clock;
use bytes::Bytes;
use leveret_client::http::address::Address;
use leveret_client::http::header::{CONTENT_TYPE, HeaderMap};
use leveret_client::http::{HttpError, HttpResponse, Method, RequestBuilder, StatusCode};
use std::time::Duration;

/// The limits on reading an ignored body so that its connection can be reused. Beyond either, the
/// connection is closed.
const DRAIN_BYTES_MAX: usize = 64 * 1024;
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// A post that the server did not accept.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub(crate) struct PostError {
    reason: String,
    /// The response status, or `None` if there was no response.
    pub(crate) status: Option<StatusCode>,
    /// The delay that the response's `Retry-After` header asks for.
    pub(crate) retry_after: Option<Duration>,
}

/// Posts a JSON body; the response's status alone decides the outcome. An `Authorization` in
/// `headers` replaces the URL's credentials.
pub(crate) async fn post(
    address: &Address,
    headers: &HeaderMap,
    body: &str,
) -> Result<(), PostError> {
    let request = address.client.request(Method::POST, &address.url);
    let request = request.header(CONTENT_TYPE, "application/json").headers(headers.clone());
    match send_for_status(request.body(body.to_owned())).await {
        Ok(response) if response.status.is_success() => Ok(()),
        Ok(response) => Err(PostError {
            reason: format!("HTTP status {}", response.status),
            status: Some(response.status),
            retry_after: response.retry_after(clock::wall_time()),
        }),
        Err(error) => Err(PostError { reason: error.to_string(), status: None, retry_after: None }),
    }
}

/// Sends a request whose status is all that matters. The returned body is empty.
async fn send_for_status(request: RequestBuilder) -> Result<HttpResponse, HttpError> {
    let mut response = request.send().await?;
    let headers = std::mem::take(response.headers_mut());
    let drain = async {
        let mut n_bytes = 0;
        while n_bytes <= DRAIN_BYTES_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            n_bytes += chunk.len();
        }
    };
    // A body that is unfinished only costs the connection.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, drain).await;
    Ok(HttpResponse { status: response.status(), headers, body: Bytes::new() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_client::http::{Redirects, Trust};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[tokio::test]
    async fn status_decides_whether_the_body_is_large_truncated_or_endless() {
        for (status, n_sent, hangs) in
            [(200, 200_000, true), (200, 10, false), (202, 10, true), (429, 200_000, true)]
        {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}/token", listener.local_addr().unwrap());
            tokio::spawn(async move {
                let (mut stream, mut request) = (listener.accept().await.unwrap().0, Vec::new());
                while !request.ends_with(b"{}") {
                    request.push(stream.read_u8().await.unwrap());
                }
                let head = format!("HTTP/1.1 {status} X\r\ncontent-length: 200000\r\n\r\n");
                let _ = stream.write_all((head + &"x".repeat(n_sent)).as_bytes()).await;
                if hangs {
                    std::future::pending::<()>().await;
                }
            });
            let address = Address::parse(&url, Trust::AnyCertificate, Redirects::Never).unwrap();
            let refusal = post(&address, &HeaderMap::new(), "{}").await.err();
            let refusal = refusal.map(|error| error.status.map(|status| status.as_u16()));
            assert_eq!(refusal, (status == 429).then_some(Some(429)));
            assert_eq!(address.origin() + "/token", url);
        }
    }
}
