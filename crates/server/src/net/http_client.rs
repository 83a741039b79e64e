//! HTTP requests that the broker makes of its own: to a webhook, to a server with signing keys. One connection for each.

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

/// Why an address cannot be asked at all.
#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    /// It cannot be used.
    #[error("it is http://HOST:PORT/PATH or https://HOST:PORT/PATH, not '{0}'")]
    Url(String),
    /// The authorities cannot be read.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// Whom to ask, and for what.
pub(crate) struct Address {
    pub(crate) uri: Uri,
    host: String,
    port: u16,
    tls: Option<TlsConnector>,
}

impl Address {
    /// Reads an address. `authorities` is the file that the certificate of an `https` server is checked with, `key` the
    /// configuration's name for it.
    pub(crate) fn of(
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

    /// Sends a request and reads the answer, of which more than `bytes_max` is an error. The caller bounds the time.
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
        // It ends with the sender; what went wrong the request says.
        tokio::spawn(connection);
        let path = self.uri.path_and_query().map_or("/", |path| path.as_str());
        let host = self.uri.authority().map_or("", |authority| authority.as_str());
        let request: Request<Body> =
            request.uri(path).header(header::HOST, host).body(Body::from(body)).map_err(text)?;
        let answer = sender.send_request(request).await.map_err(text)?;
        let status = answer.status();
        let read = to_bytes(Body::new(answer.into_body()), bytes_max).await.map_err(text)?;
        Ok((status, read))
    }
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
