//! HTTP on the AMQP ports, for clients that have one address for both protocols.

use std::io::Cursor;

use axum::Router;
use leveret_management::Client;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::sync::watch;

use super::http;
use super::port_sharing::{Arrival, SecondaryProtocol};
use super::tls::Certificates;

const METHODS: &[&[u8]] = &[b"GET /", b"PUT /", b"POST /", b"DELETE /"];

/// The start of a TLS handshake record.
const CLIENT_HELLO: &[&[u8]] = &[b"\x16\x03"];

/// Returns the protocol for requests, or with `tls` for a TLS handshake that requests follow.
pub(crate) fn secondary(
    router: Router,
    tls: Option<Certificates>,
    closing: watch::Receiver<bool>,
) -> SecondaryProtocol {
    SecondaryProtocol {
        prefixes: if tls.is_some() { CLIENT_HELLO } else { METHODS },
        serve: Box::new(move |arrival| {
            let client = Client::Network(arrival.peer.remote);
            let tls = tls.as_ref().map(|tls| tls.borrow().rustls.clone());
            let router = router.clone();
            let closing = closing.clone();
            Box::pin(http::serve_client(rewind(arrival), client, tls, router, closing))
        }),
    }
}

/// Returns the connection as a stream that starts with the bytes already read from it.
fn rewind(arrival: Arrival) -> impl AsyncRead + AsyncWrite + Unpin + Send + 'static {
    let (reader, writer) = tokio::io::split(arrival.stream);
    tokio::io::join(Cursor::new(arrival.input).chain(reader), writer)
}
