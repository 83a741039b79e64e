//! The listeners of the client protocols other than AMQP 0-9-1, over TCP, TLS and WebSocket.
//!
//! All transports are one boxed type here, so the connection task is compiled once per protocol.
//! That costs a dynamic call per read and write, which AMQP's listeners avoid.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leveret_engine::view::BoxFuture;
use leveret_frontend::contract::Protocol;
use mio::net::TcpStream;
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::warn;

use super::accept::{Acceptor, accept_tls};
use crate::config::Network;
use crate::config::websocket::WebListener;
use crate::net::connection_task::{Context, Peer, Transport, serve_arrival};
use crate::net::port_sharing::Arrival;
use crate::net::proxy::Proxies;
use crate::net::tls::{ClientAcceptor, ClientTls};
use crate::net::websocket::upgrade::{Endpoint, Subprotocols, Upgrade};
use crate::net::workers::Socket;

/// Serves a client whose transport is ready.
type Serve = dyn Fn(Client, Arc<Context>) -> BoxFuture<'static, ()> + Send + Sync;

/// A client after the handshakes of its transport.
struct Client {
    stream: Box<dyn Transport>,
    peer: Peer,
    /// `None` without WebSocket.
    upgrade: Option<Upgrade>,
    endpoints: Endpoints,
}

/// The facts about a client's transport that a protocol may need.
pub(crate) struct Endpoints {
    /// The address that the client has connected to, which is the proxy's if that reports it.
    pub(crate) local: SocketAddr,
    pub(crate) is_tls: bool,
    /// The host name that the client has asked for in the TLS handshake.
    pub(crate) server_name: Option<String>,
    /// The client's verified certificate, in DER.
    pub(crate) certificate: Option<Box<[u8]>>,
}

/// The settings that all listeners of one service share, with and without TLS.
#[derive(Clone)]
pub(crate) struct ProtocolListener {
    serve: Arc<Serve>,
    proxies: Proxies,
    /// The places that the service's `max_connections` leaves, if it has a limit.
    places: Option<Arc<Semaphore>>,
    endpoint: Option<Arc<Endpoint>>,
    is_retired: Arc<AtomicBool>,
}

impl ProtocolListener {
    /// Creates the settings for protocol `P` over TCP. `configure` gives each new connection the
    /// protocol's own settings, and is passed the upgrade request of a WebSocket.
    pub(crate) fn new<P: Protocol + Send + 'static>(
        configure: impl Fn(&mut P, Option<Upgrade>) + Clone + Send + Sync + 'static,
    ) -> Self {
        Self::with_endpoints(move |it: &mut P, upgrade, _| configure(it, upgrade))
    }

    /// Like [`Self::new`]. `configure` is also passed the endpoints of the client's transport.
    pub(crate) fn with_endpoints<P: Protocol + Send + 'static>(
        configure: impl Fn(&mut P, Option<Upgrade>, &Endpoints) + Clone + Send + Sync + 'static,
    ) -> Self {
        let is_retired = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_retired);
        let serve = move |client: Client, context: Arc<Context>| -> BoxFuture<'static, ()> {
            let Client { stream, peer, upgrade, endpoints } = client;
            let configure = configure.clone();
            let at = context.clock.now();
            let arrival = Arrival { stream, input: Vec::new(), peer, context, at };
            serve_arrival(arrival, Some(Arc::clone(&flag)), move |it: &mut P| {
                configure(it, upgrade, &endpoints)
            })
        };
        Self {
            serve: Arc::new(serve),
            proxies: Proxies::Never,
            places: None,
            endpoint: None,
            is_retired,
        }
    }

    /// Drops the clients that have not logged in yet, when they try to.
    pub(crate) fn retire(self) {
        self.is_retired.store(true, Ordering::Release);
    }

    /// Requires a PROXY protocol header if `is_enabled`, and accepts it from the `trusted`
    /// networks.
    pub(crate) fn behind_proxies(mut self, is_enabled: bool, trusted: &[Network]) -> Self {
        self.proxies = if is_enabled { Proxies::Required(trusted.into()) } else { Proxies::Never };
        self
    }

    /// Closes new connections while `n` are open; 0 is unlimited.
    pub(crate) fn with_max_connections(mut self, n: u32) -> Self {
        self.places = (n > 0).then(|| Arc::new(Semaphore::new(n as usize)));
        self
    }

    /// Serves the protocol over WebSocket, with all settings of `section` but those of TLS.
    pub(crate) fn over_websocket(
        mut self,
        section: &WebListener,
        subprotocols: Subprotocols,
    ) -> Self {
        self.endpoint = Some(Arc::new(Endpoint {
            subprotocols,
            path: section.ws_path.clone(),
            origins: section.allow_origins.clone(),
            checks_host: false,
            frame_max: Some(section.max_frame_size.0).filter(|bytes| *bytes > 0),
            hsts_policy: section.hsts_policy.clone(),
        }));
        self.behind_proxies(section.proxy_protocol, &section.trusted_proxies)
            .with_max_connections(section.max_connections)
    }

    /// Accepts clients until the future is dropped.
    pub(crate) fn run(&self, acceptor: Acceptor, listener: TcpListener) -> BoxFuture<'static, ()> {
        let this = self.clone();
        let spawn =
            move |acceptor: &Acceptor, stream, peer, slot| this.spawn(acceptor, stream, peer, slot);
        Box::pin(acceptor.run_with(listener, spawn))
    }

    fn spawn(
        &self,
        acceptor: &Acceptor,
        stream: TcpStream,
        peer: Peer,
        slot: OwnedSemaphorePermit,
    ) -> io::Result<()> {
        let place = self.places.as_ref().map(|places| Arc::clone(places).try_acquire_owned());
        let Ok(place) = place.transpose() else {
            let port = peer.local.port();
            warn!(client = %peer.remote, port, "closed: the listener's max_connections is reached");
            return Ok(());
        };
        let admission = self.proxies.admission(peer.remote.ip());
        let tls = acceptor.tls.as_ref().map(ClientTls::current);
        let endpoint = self.endpoint.clone();
        let serve = Arc::clone(&self.serve);
        let context = Arc::clone(&acceptor.context);
        let task = |mut stream| {
            // Boxed, so that an open connection keeps no space for its handshakes.
            let handshakes = Box::pin(async move {
                let peer = admission.client(&mut stream, peer).await?;
                let client = shake_hands(stream, peer, tls, endpoint).await?;
                Some(serve(client, context))
            });
            async move {
                let _held = (slot, place);
                let Some(connection) = handshakes.await else { return };
                connection.await;
            }
        };
        acceptor.workers.spawn(stream, task).map(drop)
    }
}

/// Performs the TLS handshake and the WebSocket upgrade that the listener has. A failure is logged.
async fn shake_hands(
    stream: Socket,
    mut peer: Peer,
    tls: Option<ClientAcceptor>,
    endpoint: Option<Arc<Endpoint>>,
) -> Option<Client> {
    let mut endpoints = Endpoints {
        local: peer.local,
        is_tls: tls.is_some(),
        server_name: None,
        certificate: None,
    };
    let stream: Box<dyn Transport> = match tls {
        Some(tls) => {
            let stream = accept_tls(stream, &mut peer, tls).await?;
            let (_, session) = stream.get_ref();
            endpoints.server_name = session.server_name().map(str::to_owned);
            let own = session.peer_certificates().and_then(<[_]>::first);
            endpoints.certificate = own.map(|der| der.to_vec().into_boxed_slice());
            Box::new(stream)
        }
        None => Box::new(stream),
    };
    let Some(endpoint) = endpoint else {
        return Some(Client { stream, peer, upgrade: None, endpoints });
    };
    let accepted = endpoint.accept(stream, Vec::new()).await;
    let (socket, upgrade) = accepted.inspect_err(|error| error.log(&peer)).ok()?;
    Some(Client { stream: Box::new(socket), peer, upgrade: Some(upgrade), endpoints })
}
