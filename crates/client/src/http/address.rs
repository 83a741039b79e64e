//! A configured destination of requests, such as the webhook, the trace collector or a JWKS server.

use super::{HttpClient, HttpError, HttpOptions, HttpUrl, Redirects, Trust, UrlError, redact_path};
use crate::tls::TlsError;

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
pub struct Address {
    pub url: HttpUrl,
    pub client: HttpClient,
}

impl Address {
    pub fn parse(url: &str, trust: Trust, redirects: Redirects) -> Result<Self, AddressError> {
        let url = url.parse().map_err(|_: UrlError| AddressError::Url(redact_path(url)))?;
        Self::new(url, trust, redirects)
    }

    pub fn new(url: HttpUrl, trust: Trust, redirects: Redirects) -> Result<Self, AddressError> {
        let options = HttpOptions { trust, redirects, ..HttpOptions::default() };
        let client = HttpClient::new(&url, options).map_err(|error| match error {
            HttpError::Tls(error) => error,
            other => TlsError::Verifier(other.to_string()),
        })?;
        Ok(Self { url, client })
    }

    /// Returns the URL for the log, without its path, which may be a token.
    pub fn origin(&self) -> String {
        self.url.as_url().origin().ascii_serialization()
    }
}
