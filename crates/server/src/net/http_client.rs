//! A minimal HTTP client for the broker's outgoing requests: the webhook, the trace collector and
//! JWKS servers. Each request uses a new connection.

use crate::net::tls::{self, TlsError};
use axum::body::{Body, Bytes, to_bytes};
use hyper::client::conn::http1;
use hyper::{Request, StatusCode, Uri, header, http::request};
use hyper_util::rt::TokioIo;
use std::path::Path;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

/// An unusable URL configuration.
#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    /// The URL is invalid.
    #[error("expected http://HOST:PORT/PATH or https://HOST:PORT/PATH, found '{0}'")]
    Url(String),
    /// The CA file cannot be loaded.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// A parsed URL with its TLS connector.
pub(crate) struct Address {
    pub(crate) uri: Uri,
    host: String,
    port: u16,
    tls: Option<TlsConnector>,
}

impl Address {
    /// Parses a URL. `authorities` is the CA file for `https`, and `key` names its setting in
    /// errors.
    pub(crate) fn parse(
        url: &str,
        authorities: &Path,
        key: &'static str,
    ) -> Result<Self, AddressError> {
        let bad = || AddressError::Url(url.to_owned());
        let uri: Uri = url.parse().map_err(|_| bad())?;
        let secure = match uri.scheme_str() {
            Some("http") => false,
            Some("https") => true,
            _ => return Err(bad()),
        };
        let host = uri.host().ok_or_else(bad)?.trim_matches(['[', ']']).to_owned();
        let port = uri.port_u16().unwrap_or(if secure { 443 } else { 80 });
        let tls = secure.then(|| tls::connector(authorities, key)).transpose()?;
        Ok(Self { uri, host, port, tls })
    }

    /// Sends a request and reads the response. A body larger than `bytes_max` is an error. The
    /// caller must apply a timeout.
    pub(crate) async fn send(
        &self,
        request: request::Builder,
        body: String,
        bytes_max: usize,
    ) -> Result<(StatusCode, Bytes), String> {
        let stream = TcpStream::connect((&*self.host, self.port)).await.map_err(text)?;
        let Some(tls) = &self.tls else {
            return self.exchange(stream, request, body, bytes_max).await;
        };
        let name = ServerName::try_from(self.host.clone()).map_err(text)?;
        let stream = tls.connect(name, stream).await.map_err(text)?;
        self.exchange(stream, request, body, bytes_max).await
    }

    async fn exchange<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        &self,
        stream: S,
        request: request::Builder,
        body: String,
        bytes_max: usize,
    ) -> Result<(StatusCode, Bytes), String> {
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(text)?;
        // The connection task ends when `sender` is dropped. Its errors surface in the request.
        tokio::spawn(connection);
        let path = self.uri.path_and_query().map_or("/", |path| path.as_str());
        let host = self.uri.authority().map_or("", |authority| authority.as_str());
        let request: Request<Body> =
            request.uri(path).header(header::HOST, host).body(Body::from(body)).map_err(text)?;
        let response = sender.send_request(request).await.map_err(text)?;
        let status = response.status();
        let read = to_bytes(Body::new(response.into_body()), bytes_max).await.map_err(text)?;
        Ok((status, read))
    }
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
