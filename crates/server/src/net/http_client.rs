//! The destination of the broker's outgoing HTTP requests: the webhook, the trace collector or a
//! JWKS server.

use crate::clock;
use crate::net::tls::TlsError;
use bytes::Bytes;
use leveret_client::http::header::{CONTENT_TYPE, HeaderMap};
use leveret_client::http::{
    HttpClient, HttpError, HttpOptions, HttpResponse, HttpUrl, Method, Redirects, RequestBuilder,
    StatusCode, Trust, UrlError, redact_path,
};
use std::time::Duration;

/// The limits on reading an ignored body so that its connection can be reused. Beyond either, the
/// connection is closed.
const DRAIN_BYTES_MAX: usize = 64 * 1024;
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// An unusable URL configuration.
#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    /// The URL is invalid. The text has no credentials and no path.
    #[error("{}", UrlError(.0.clone()))]
    Url(String),
    /// The CA certificates cannot be loaded.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// A URL with its client. Each request has a timeout of ten seconds.
pub(crate) struct Address {
    pub(crate) url: HttpUrl,
    pub(crate) client: HttpClient,
}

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

impl Address {
    pub(crate) fn parse(
        url: &str,
        trust: Trust,
        redirects: Redirects,
    ) -> Result<Self, AddressError> {
        let url = url.parse().map_err(|_: UrlError| AddressError::Url(redact_path(url)))?;
        Self::new(url, trust, redirects)
    }

    pub(crate) fn new(
        url: HttpUrl,
        trust: Trust,
        redirects: Redirects,
    ) -> Result<Self, AddressError> {
        let options = HttpOptions { trust, redirects, ..HttpOptions::default() };
        let client = HttpClient::new(&url, options).map_err(|error| match error {
            HttpError::Tls(error) => error,
            other => TlsError::Verifier(other.to_string()),
        })?;
        Ok(Self { url, client })
    }

    /// Returns the URL for the log, without its path, which may be a token.
    pub(crate) fn origin(&self) -> String {
        self.url.as_url().origin().ascii_serialization()
    }

    /// Posts a JSON body; the response's status alone decides the outcome. An `Authorization` in
    /// `headers` replaces the URL's credentials.
    pub(crate) async fn post(&self, headers: &HeaderMap, body: &str) -> Result<(), PostError> {
        let request = self.client.request(Method::POST, &self.url);
        let request = request.header(CONTENT_TYPE, "application/json").headers(headers.clone());
        match send_for_status(request.body(body.to_owned())).await {
            Ok(response) if response.status.is_success() => Ok(()),
            Ok(response) => Err(PostError {
                reason: format!("HTTP status {}", response.status),
                status: Some(response.status),
                retry_after: response.retry_after(clock::wall_time()),
            }),
            Err(error) => {
                Err(PostError { reason: error.to_string(), status: None, retry_after: None })
            }
        }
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
pub(crate) mod testing {
    //! A web server on loopback for the tests of outgoing requests.

    use axum::Router;
    use axum::http::{HeaderMap, Uri};
    use axum::response::Response;
    use std::sync::Arc;

    /// Serves until the runtime ends, and returns the address. `respond` gets the URI, the headers
    /// and the body of each request.
    pub(crate) async fn web_server(
        respond: impl Fn(Uri, HeaderMap, String) -> Response + Send + Sync + 'static,
    ) -> std::net::SocketAddr {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, respond) = (listener.local_addr().unwrap(), Arc::new(respond));
        let router = Router::new().fallback(move |uri: Uri, headers: HeaderMap, body: String| {
            std::future::ready(respond(uri, headers, body))
        });
        tokio::spawn(async move { axum::serve(listener, router).await });
        address
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
            let refusal = address.post(&HeaderMap::new(), "{}").await.err();
            let refusal = refusal.map(|error| error.status.map(|status| status.as_u16()));
            assert_eq!(refusal, (status == 429).then_some(Some(429)));
            assert_eq!(address.origin() + "/token", url);
        }
    }
}
