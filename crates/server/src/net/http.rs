//! Serves a router over HTTP/1, with or without TLS. Limits the number of connections, the time to
//! send request headers and the time for which a response may stay unread. Logs each request
//! at the `debug` level.

use crate::monitor::resources;
use crate::net::connection_task::Peer;
use crate::net::handshake_memory::{Meter, Metered};
use crate::net::listener::accept::{ConnectionSlots, unmapped};
use crate::net::peekable::Peekable;
use crate::net::proxy::Proxies;
use crate::net::tls::Certificates;
use crate::net::write_timeout::WriteTimeout;
use axum::Router;
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use leveret_management::{Client, redact_path};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tracing::{debug, warn};

/// The timeout for request headers, which is also the idle timeout. It bounds how long silent
/// connections can occupy all slots.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// The time for which a client may read nothing of a response. Its connection is then closed.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

/// The TLS handshake timeout.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after a failed accept, such as when file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Accepts connections until the task is dropped. Once `closing` is set, connections close after
/// their in-flight request.
pub async fn run(
    listener: TcpListener,
    tls: Option<Certificates>,
    router: Router,
    closing: watch::Receiver<bool>,
) {
    run_behind(Proxies::Never, listener, tls, router, closing).await;
}

/// Like [`run`], for clients that may connect through `proxies`.
pub(crate) async fn run_behind(
    proxies: Proxies,
    listener: TcpListener,
    tls: Option<Certificates>,
    router: Router,
    closing: watch::Receiver<bool>,
) {
    let slots = ConnectionSlots::new(resources::http_sockets_max(resources::descriptor_limit()));
    let port = listener.local_addr().map_or(0, |address| address.port());
    let mut last_full_warning = None;
    loop {
        let Some(slot) = slots.acquire(port, &mut last_full_warning).await else { return };
        let (mut stream, remote) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                debug!(%error, "accept failed");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let Ok(local) = stream.local_addr() else { continue };
        let peer = Peer { remote: unmapped(remote), local: unmapped(local), tls: None };
        let admission = proxies.admission(remote.ip());
        let tls = tls.as_ref().map(|tls| tls.borrow().rustls.clone());
        let router = router.clone();
        let closing = closing.clone();
        tokio::spawn(async move {
            let _slot = slot;
            let Some(Peer { remote, .. }) = admission.client(&mut stream, peer).await else {
                return;
            };
            serve_client(stream, Client::Network(remote), tls, router, closing).await;
        });
    }
}

/// Serves a network client, after the TLS handshake if there is one.
pub(super) async fn serve_client<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: S,
    client: Client,
    tls: Option<TlsAcceptor>,
    router: Router,
    closing: watch::Receiver<bool>,
) {
    let stream = WriteTimeout::new(stream, SEND_TIMEOUT);
    let Some(tls) = tls else { return serve(stream, client, router, closing).await };
    let stream = Metered::new(stream, Meter::default());
    match tokio::time::timeout(TLS_HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
        Ok(Ok(mut stream)) => {
            stream.get_mut().0.end_handshake();
            serve(stream, client, router, closing).await;
        }
        Ok(Err(error)) => warn!(%client, %error, "TLS handshake failed"),
        Err(_) => warn!(%client, "TLS handshake timed out"),
    }
}

async fn wait_for_closing(closing: &mut watch::Receiver<bool>) {
    // An error means that the sender was dropped, which also means shutdown.
    let _ = closing.wait_for(|closing| *closing).await;
}

/// Serves one connection until the client is done or `closing` is set. A received request is
/// completed even if the client disconnects, unless [`super::late_changes`] ends it.
pub(crate) async fn serve<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: S,
    client: Client,
    router: Router,
    mut closing: watch::Receiver<bool>,
) {
    let router = TowerToHyperService::new(router);
    let head_meter = Meter::default();
    let mut stream = Metered::new(stream, head_meter.clone());
    if !matches!(client, Client::Network(_)) {
        stream.end_handshake();
    }
    let stream = Peekable::new(stream);
    let shared = stream.clone();
    let is_closing = closing.clone();
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(client);
        request.extensions_mut().insert(shared.clone());
        let method = request.method().clone();
        let uri = request.uri().clone();
        let head_meter = head_meter.clone();
        head_meter.suspend();
        // A graceful shutdown waits for the rest of a head that has begun.
        let is_refused = matches!(client, Client::Network(_)) && *is_closing.borrow();
        let response = (!is_refused).then(|| router.call(request));
        async move {
            let Some(response) = response else {
                return Ok(
                    (StatusCode::SERVICE_UNAVAILABLE, "the listener is closed").into_response()
                );
            };
            response.await.inspect(|response| {
                head_meter.restart();
                let status = response.status().as_u16();
                // The query and the headers are left out, because they can contain tokens.
                debug!(%client, %method, path = &*redact_path(uri.path()), status, "HTTP request");
            })
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        // Otherwise hyper drops a request, possibly unhandled, when the client closes before the
        // response.
        .half_close(true)
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let served = tokio::select! {
        served = connection.as_mut() => served,
        () = wait_for_closing(&mut closing) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = served {
        debug!(%client, %error, "HTTP connection failed");
    }
}
