//! Outgoing HTTP over reqwest, with the same rules for trust, timeouts, redirects and proxies for
//! every caller.
//!
//! Proxies come from `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`, in upper or lower
//! case. No error or [`HttpUrl`] prints the credentials or the query of a URL.

#[doc(hidden)]
pub mod address;
mod url;

pub use self::url::{HttpUrl, UrlError};
pub use leveret_text::redact;
#[doc(hidden)]
pub use leveret_text::redact_path;
pub use leveret_tls::{Identity, Trust};
pub use reqwest::{Method, RequestBuilder, StatusCode, header};

use crate::tls::TlsError;
use bytes::Bytes;
use header::HeaderMap;
use leveret_tls::{IdentityFiles, Restrictions, ServerVerifier};
use reqwest::redirect::{Action, Attempt, Policy};
use std::error::Error as _;
use std::path::Path;
use std::time::{Duration, SystemTime};
use tokio_rustls::rustls::ClientConfig;

/// The maximum number of redirects of one request. A longer chain fails the request.
pub const REDIRECTS_MAX: usize = 5;

const USER_AGENT: &str = concat!("leveret/", env!("CARGO_PKG_VERSION"));

/// The settings of an [`HttpClient`].
#[derive(Debug)]
pub struct HttpOptions {
    /// The verification of the server's certificate.
    pub trust: Trust,
    /// The client certificate.
    pub identity: Option<Identity>,
    /// The time limit for connecting, including the TLS handshake.
    pub connect_timeout: Duration,
    /// The time limit of a whole request, including its redirects and the response body.
    pub timeout: Option<Duration>,
    /// The time for which an idle connection is kept for reuse. `None` reuses no connection.
    pub keep_alive: Option<Duration>,
    /// The redirects to follow.
    pub redirects: Redirects,
}

impl Default for HttpOptions {
    fn default() -> Self {
        Self {
            trust: Trust::System,
            identity: None,
            connect_timeout: Duration::from_secs(10),
            timeout: Some(Duration::from_secs(10)),
            keep_alive: Some(Duration::from_secs(4)),
            redirects: Redirects::Any,
        }
    }
}

/// The redirects that a client follows; any other is returned as the response. A redirect from
/// `https` to `http` is never followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redirects {
    /// All, for `GET` requests. Another host or port does not receive the URL's credentials.
    Any,
    /// Only 307 and 308 to the same host name. The other statuses would turn a `POST` into a `GET`
    /// without a body, and another host would see the body and custom headers.
    SameRequest,
    /// None.
    Never,
}

/// A failure to set up a client or to complete a request.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The TLS settings are unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// No connection could be made.
    #[error("{0}")]
    Connect(String),
    /// The TLS handshake failed.
    #[error("{0}")]
    Handshake(String),
    /// The request exceeded [`HttpOptions::timeout`].
    #[error("timed out")]
    Timeout,
    /// The response body exceeds the caller's limit.
    #[error("the response is larger than {0} bytes")]
    TooLarge(usize),
    /// Any other failure, such as a closed connection or a forbidden redirect.
    #[error("{0}")]
    Other(String),
}

impl From<reqwest::Error> for HttpError {
    fn from(error: reqwest::Error) -> Self {
        let error = error.without_url();
        let causes = || std::iter::successors(error.source(), |cause| (*cause).source());
        let reason = causes().last().map_or_else(|| error.to_string(), ToString::to_string);
        if causes().any(is_tls_error) {
            Self::Handshake(reason)
        } else if error.is_connect() {
            Self::Connect(reason)
        } else if error.is_timeout() {
            Self::Timeout
        } else {
            Self::Other(reason)
        }
    }
}

/// Looks for a rustls error. `io::Error::source` skips the error that it wraps.
fn is_tls_error(error: &(dyn std::error::Error + 'static)) -> bool {
    match error.downcast_ref::<std::io::Error>() {
        Some(io) => io.get_ref().is_some_and(|inner| is_tls_error(inner)),
        None => error.is::<tokio_rustls::rustls::Error>(),
    }
}

/// An HTTP client. Clones share its connections.
#[derive(Clone, Debug)]
pub struct HttpClient(reqwest::Client);

impl HttpClient {
    /// Creates a client for the server at `url`. It may also send requests to other URLs.
    ///
    /// # Errors
    /// Fails if `url` is `https` and there are no CA certificates to verify it against, or if the
    /// client certificate is unusable.
    pub fn new(url: &HttpUrl, options: HttpOptions) -> Result<Self, HttpError> {
        Ok(Self(Self::builder_for(url, options, None)?.build()?))
    }

    /// Like [`Self::new`], with further demands on an `https` server.
    ///
    /// # Errors
    /// As for [`Self::new`].
    #[doc(hidden)]
    pub fn restricted(
        url: &HttpUrl,
        mut options: HttpOptions,
        restrictions: Restrictions,
    ) -> Result<Self, HttpError> {
        let verifier = verifier(url, &options.trust)?.with_restrictions(restrictions);
        let tls = verifier.client_config(options.identity.take())?;
        Ok(Self(builder(tls, &options, url.credentials().is_some()).build()?))
    }

    /// Like [`Self::new`], but ignores the proxy variables.
    ///
    /// # Errors
    /// As for [`Self::new`].
    pub fn direct(url: &HttpUrl, options: HttpOptions) -> Result<Self, HttpError> {
        Self::direct_as(url, options, None)
    }

    /// Like [`Self::direct`], with a client certificate that follows its files.
    ///
    /// # Errors
    /// As for [`Self::new`].
    #[doc(hidden)]
    pub fn direct_as(
        url: &HttpUrl,
        options: HttpOptions,
        identity: Option<IdentityFiles>,
    ) -> Result<Self, HttpError> {
        Ok(Self(Self::builder_for(url, options, identity)?.no_proxy().build()?))
    }

    fn builder_for(
        url: &HttpUrl,
        mut options: HttpOptions,
        identity: Option<IdentityFiles>,
    ) -> Result<reqwest::ClientBuilder, TlsError> {
        let mut tls = verifier(url, &options.trust)?.client_config(options.identity.take())?;
        if let Some(identity) = identity {
            identity.present(&mut tls);
        }
        Ok(builder(tls, &options, url.credentials().is_some()))
    }

    /// Creates a client that sends every request to a Unix socket, and never to a proxy.
    ///
    /// # Errors
    /// Fails if the client certificate is unusable.
    pub fn unix(socket: &Path, mut options: HttpOptions) -> Result<Self, HttpError> {
        let tls = ServerVerifier::without_authorities().client_config(options.identity.take())?;
        let builder = builder(tls, &options, false);
        Ok(Self(builder.no_proxy().unix_socket(socket).build()?))
    }

    /// Starts a request for [`send`]. The URL's credentials become basic authentication.
    pub fn request(&self, method: Method, url: &HttpUrl) -> RequestBuilder {
        let request = self.0.request(method, url.as_url().clone());
        match url.credentials() {
            Some((user, password)) => request.basic_auth(user, Some(password)),
            None => request,
        }
    }
}

fn verifier(url: &HttpUrl, trust: &Trust) -> Result<ServerVerifier, TlsError> {
    match ServerVerifier::new(trust) {
        Err(_) if !url.is_https() => Ok(ServerVerifier::without_authorities()),
        verifier => verifier,
    }
}

fn builder(tls: ClientConfig, options: &HttpOptions, has_login: bool) -> reqwest::ClientBuilder {
    let HttpOptions { connect_timeout, timeout, keep_alive, redirects, .. } = *options;
    let mut builder = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .user_agent(USER_AGENT)
        .referer(false)
        .connect_timeout(connect_timeout)
        .redirect(Policy::custom(move |attempt| redirects.decide(attempt, has_login)));
    if let Some(timeout) = timeout {
        builder = builder.timeout(timeout);
    }
    match keep_alive {
        Some(idle) => builder.pool_idle_timeout(idle),
        None => builder.pool_max_idle_per_host(0),
    }
}

impl Redirects {
    fn decide(self, attempt: Attempt<'_>, has_login: bool) -> Action {
        let to = attempt.url();
        let chain = attempt.previous();
        let keeps_request = matches!(attempt.status().as_u16(), 307 | 308)
            && chain.iter().all(|from| from.host() == to.host());
        // reqwest removes `Authorization` only from a hop that changes the server, and restores it
        // on the next hop within that server.
        let is_at = |url: Option<&reqwest::Url>| url.is_some_and(|url| url.origin() == to.origin());
        let leaks_login = has_login && is_at(chain.last()) && !is_at(chain.first());
        if self == Self::Never || (self == Self::SameRequest && !keeps_request) {
            attempt.stop()
        } else if to.scheme() != "https" && chain.iter().any(|from| from.scheme() == "https") {
            attempt.error("refused a redirect from https to http")
        } else if leaks_login {
            attempt.error("refused a redirect that would send the credentials to another server")
        } else if chain.len() > REDIRECTS_MAX {
            attempt.error(format!("more than {REDIRECTS_MAX} redirects"))
        } else {
            attempt.follow()
        }
    }
}

/// A response with its whole body.
#[derive(Debug)]
pub struct HttpResponse {
    /// The status.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

impl HttpResponse {
    /// Returns the delay that the `Retry-After` header asks for, as seconds or as a date.
    pub fn retry_after(&self, now: SystemTime) -> Option<Duration> {
        let text = self.headers.get(header::RETRY_AFTER)?.to_str().ok()?.trim();
        if let Ok(seconds) = text.parse() {
            return Some(Duration::from_secs(seconds));
        }
        Some(httpdate::parse_http_date(text).ok()?.duration_since(now).unwrap_or_default())
    }

    fn within(self, body_bytes_max: usize) -> Result<Self, HttpError> {
        if self.body.len() > body_bytes_max {
            return Err(HttpError::TooLarge(body_bytes_max));
        }
        Ok(self)
    }
}

/// Sends a request and reads the response, whatever its status.
///
/// # Errors
/// Fails if there is no complete response in time, or its body exceeds `body_bytes_max`.
pub async fn send(
    request: RequestBuilder,
    body_bytes_max: usize,
) -> Result<HttpResponse, HttpError> {
    send_for_prefix(request, body_bytes_max.saturating_add(1)).await?.within(body_bytes_max)
}

/// Like [`send`], for a body whose syntax shows whether it is complete, such as a JSON object. It
/// may end with the connection, even if the server omits TLS's `close_notify`.
///
/// # Errors
/// As for [`send`].
#[doc(hidden)]
pub async fn send_for_document(
    request: RequestBuilder,
    body_bytes_max: usize,
) -> Result<HttpResponse, HttpError> {
    let response = request.send().await?;
    let framing = [header::CONTENT_LENGTH, header::TRANSFER_ENCODING];
    let is_framed = framing.iter().any(|name| response.headers().contains_key(name));
    let is_end = |error: &reqwest::Error| !is_framed && is_unexpected_end(error);
    read(response, body_bytes_max.saturating_add(1), is_end).await?.within(body_bytes_max)
}

/// Sends a request, and reads no more than the first `n_bytes` of the response's body.
///
/// # Errors
/// Fails if the server cannot be reached or does not answer in time.
#[doc(hidden)]
pub async fn send_for_prefix(
    request: RequestBuilder,
    n_bytes: usize,
) -> Result<HttpResponse, HttpError> {
    read(request.send().await?, n_bytes, |_| false).await
}

/// Reads up to `n_bytes` of a body. `is_end` selects the errors that only end it.
async fn read(
    mut response: reqwest::Response,
    n_bytes: usize,
    is_end: impl Fn(&reqwest::Error) -> bool,
) -> Result<HttpResponse, HttpError> {
    let mut body = Vec::new();
    while body.len() < n_bytes {
        let chunk = match response.chunk().await {
            Ok(Some(chunk)) => chunk,
            Err(error) if !is_end(&error) => return Err(error.into()),
            Ok(None) | Err(_) => break,
        };
        body.extend_from_slice(&chunk[..chunk.len().min(n_bytes - body.len())]);
    }
    let headers = std::mem::take(response.headers_mut());
    Ok(HttpResponse { status: response.status(), headers, body: body.into() })
}

fn is_unexpected_end(error: &reqwest::Error) -> bool {
    std::iter::successors(error.source(), |cause| (*cause).source())
        .filter_map(|cause| cause.downcast_ref::<std::io::Error>())
        .any(|cause| cause.kind() == std::io::ErrorKind::UnexpectedEof)
}

#[cfg(test)]
mod tests;
