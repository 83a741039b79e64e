//! The destination of the broker's outgoing HTTP requests: the webhook, the trace collector or a
//! JWKS server.

use crate::clock;
use crate::net::tls::TlsError;
use leveret_client::http::header::{CONTENT_TYPE, HeaderMap};
use leveret_client::http::{
    HttpClient, HttpError, HttpOptions, HttpUrl, Method, Redirects, StatusCode, Trust, UrlError,
    send,
};
use std::time::Duration;

/// The size limit of the response to a post, in bytes. Its body is ignored.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// An unusable URL configuration.
#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    /// The URL is invalid. The text has no credentials.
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
        let url = url.parse().map_err(|UrlError(shown)| AddressError::Url(shown))?;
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

    /// Posts a JSON body. An `Authorization` in `headers` replaces the URL's credentials.
    pub(crate) async fn post(&self, headers: &HeaderMap, body: &str) -> Result<(), PostError> {
        let request = self.client.request(Method::POST, &self.url);
        let request = request.header(CONTENT_TYPE, "application/json").headers(headers.clone());
        match send(request.body(body.to_owned()), RESPONSE_BYTES_MAX).await {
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
