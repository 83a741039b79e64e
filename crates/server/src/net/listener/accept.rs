//! The client accept loop: spawns a connection task for each stream, after the PROXY protocol
//! header and the TLS handshake if there are any. A client's error never ends the loop, and
//! descriptor exhaustion only slows it.

use crate::net::connection_log;
use crate::net::connection_task::{self, Context, Peer};
use crate::net::handshake_memory::{Meter, Metered};
use crate::net::listener::memory_wait::MemoryWait;
use crate::net::port_sharing::SecondaryProtocol;
use crate::net::proxy::Proxies;
use crate::net::tls::{Certificates, ClientAcceptor, ClientTls};
use crate::net::workers::{Socket, Workers};
use leveret_client::socket;
use leveret_frontend::contract::Protocol;
use leveret_protocol::connection::Connection;
use mio::net::TcpStream;
use socket2::SockRef;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::server::TlsStream;
use tracing::{debug, error, warn};

/// The pause when file descriptors are exhausted: long enough for some to be closed, and short
/// enough to go unnoticed afterwards.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The clients that are accepted in a row before established connections get a turn.
const ACCEPTS_PER_TURN: u64 = 32;

/// The TLS handshake timeout, as in RabbitMQ.
// rabbitmq: ssl_handshake_timeout
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// A limit on concurrent connections. All client listeners and links share one. When no slot is
/// free, clients wait in the kernel's backlog.
#[derive(Clone, Debug)]
pub struct ConnectionSlots {
    free: Arc<Semaphore>,
    n: u32,
    memory: Arc<MemoryWait>,
}

impl ConnectionSlots {
    /// Creates `sockets` slots, capped at 16 million.
    #[must_use]
    pub fn new(sockets: u64) -> Self {
        let n = u32::try_from(sockets).unwrap_or(u32::MAX).min(SLOTS_MAX);
        Self { free: Arc::new(Semaphore::new(n as usize)), n, memory: Arc::default() }
    }

    /// Returns the total number of slots.
    #[must_use]
    pub fn n(&self) -> u32 {
        self.n
    }

    fn n_taken(&self) -> u64 {
        u64::from(self.n) - self.free.available_permits() as u64
    }

    /// Waits until all connections have ended. The accept loops must be stopped first, because each
    /// holds a slot for its next client.
    pub async fn wait_until_empty(&self) {
        let _all = self.free.acquire_many(self.n).await;
    }

    /// Takes a slot for a link's socket, unless only the reserve for clients and `n_spared` more
    /// are left.
    pub(crate) fn try_acquire_for_link(&self, n_spared: usize) -> Option<OwnedSemaphorePermit> {
        let n_reserved = (self.n / CLIENT_RESERVE_DIVISOR) as usize + n_spared;
        let has_room = self.free.available_permits() > n_reserved;
        has_room.then(|| Arc::clone(&self.free).try_acquire_owned().ok()).flatten()
    }

    /// Waits for a free slot for the listener on `port`. `last_warning` is the time of the last
    /// warning that none was free.
    pub(crate) async fn acquire(
        &self,
        port: u16,
        last_warning: &mut Option<Instant>,
    ) -> Option<OwnedSemaphorePermit> {
        if let Ok(slot) = Arc::clone(&self.free).try_acquire_owned() {
            return Some(slot);
        }
        if last_warning.is_none_or(|at| at.elapsed() > FULL_WARNING_INTERVAL) {
            *last_warning = Some(now());
            warn!(
                port,
                places = self.n,
                "connection limit reached; new clients wait until a connection closes"
            );
        }
        Arc::clone(&self.free).acquire_owned().await.ok()
    }
}

#[expect(clippy::disallowed_methods, reason = "only used to rate-limit a warning")]
fn now() -> Instant {
    Instant::now()
}

/// More sockets than any machine can serve; keeps the count within 32 bits.
const SLOTS_MAX: u32 = 16_000_000;

/// Links leave one in this many slots free, so that clients can still connect.
const CLIENT_RESERVE_DIVISOR: u32 = 8;

/// The minimum interval between warnings that no slot is free.
const FULL_WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Accepts AMQP 0-9-1 connections until the task is dropped. If `tls` is set, all of them use TLS.
pub async fn run(
    listener: TcpListener,
    tls: Option<Certificates>,
    slots: ConnectionSlots,
    context: Arc<Context>,
) {
    run_protocol::<Connection>(listener, tls, slots, context).await;
}

/// Like [`run`], for clients that speak protocol `P`.
pub async fn run_protocol<P: Protocol + Send + 'static>(
    listener: TcpListener,
    tls: Option<Certificates>,
    slots: ConnectionSlots,
    context: Arc<Context>,
) {
    let tls = tls.map(|certificates| ClientTls { certificates, config: None });
    match Workers::for_runtime() {
        Ok(workers) => {
            let acceptor = Acceptor {
                proxies: Proxies::Never,
                tls,
                slots,
                context,
                workers,
                secondaries: None,
                tcp_keepalive: false,
            };
            acceptor.run::<P>(listener).await;
        }
        Err(error) => error!(%error, "cannot start the connection threads"),
    }
}

/// Starts the task of an accepted stream, which holds the slot until it ends.
pub(super) trait Spawn:
    Fn(&Acceptor, TcpStream, Peer, OwnedSemaphorePermit) -> io::Result<()> + Send + Sync + 'static
{
}

impl<F> Spawn for F where
    F: Fn(&Acceptor, TcpStream, Peer, OwnedSemaphorePermit) -> io::Result<()>
        + Send
        + Sync
        + 'static
{
}

/// The settings and resources of a client listener.
#[derive(Clone)]
pub(crate) struct Acceptor {
    pub(crate) proxies: Proxies,
    pub(crate) tls: Option<ClientTls>,
    pub(crate) slots: ConnectionSlots,
    pub(crate) context: Arc<Context>,
    pub(crate) workers: Workers,
    /// The further protocols that [`Self::run`] serves.
    pub(crate) secondaries: Option<Arc<[SecondaryProtocol]>>,
    /// Whether the kernel probes idle clients.
    pub(crate) tcp_keepalive: bool,
}

impl Acceptor {
    /// Accepts clients that speak protocol `P`; see [`Self::run_with`].
    pub(crate) async fn run<P: Protocol + Send + 'static>(self, listener: TcpListener) {
        self.run_with(listener, Self::spawn::<P>).await;
    }

    /// Accepts clients until the future is dropped, which closes the listener at once. The loop
    /// runs on the workers, so a new client wakes only one thread.
    pub(super) async fn run_with(self, listener: TcpListener, spawn: impl Spawn) {
        let workers = self.workers.clone();
        let task = listener.into_std().and_then(|listener| {
            let listener = mio::net::TcpListener::from_std(listener);
            workers.spawn(listener, |listener| self.accept_all(listener, spawn))
        });
        match task {
            Ok(task) => {
                let _accepting = task.cancel_on_drop();
                std::future::pending().await
            }
            Err(error) => error!(%error, "cannot accept clients; the listener is closed"),
        }
    }

    async fn accept_all(self, listener: Socket<mio::net::TcpListener>, spawn: impl Spawn) {
        let port = listener.io().local_addr().map_or(0, |address| address.port());
        let options = StreamOptions::new(listener.io(), self.tcp_keepalive);
        let mut exhausted = false;
        let mut last_full_warning = None;
        for n in 1_u64.. {
            let Some(slot) = self.slots.acquire(port, &mut last_full_warning).await else { return };
            self.slots.memory.wait(port, || self.slots.n_taken()).await;
            let accepted = listener.accept().await;
            let start = |(stream, remote)| {
                let peer = prepare(&stream, remote, options)?;
                spawn(&self, stream, peer, slot)
            };
            match accepted.and_then(start) {
                Ok(()) => exhausted = false,
                Err(error) if is_exhausted(&error) => {
                    if !exhausted {
                        warn!(
                            %error,
                            "cannot accept clients: out of file descriptors (see ulimit -n); retrying"
                        );
                    }
                    exhausted = true;
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
                // The client disconnected before it was accepted.
                Err(error) => debug!(%error, "accept failed"),
            }
            if n.is_multiple_of(ACCEPTS_PER_TURN) {
                // Outside the runtime's own threads, this requeues the task at once.
                tokio::task::yield_now().await;
            }
        }
    }

    fn spawn<P: Protocol + Send + 'static>(
        &self,
        stream: TcpStream,
        peer: Peer,
        slot: OwnedSemaphorePermit,
    ) -> io::Result<()> {
        let tls = self.tls.as_ref().map(ClientTls::current);
        let admission = self.proxies.admission(peer.remote.ip());
        let context = Arc::clone(&self.context);
        let secondaries = self.secondaries.clone();
        let serve = |mut stream| async move {
            let _slot = slot;
            let Some(peer) = admission.client(&mut stream, peer).await else { return };
            match tls {
                None => {
                    connection_task::serve_host::<P, _>(stream, peer, context, secondaries).await
                }
                // Boxed, so that the tasks of plain connections do not reserve space for TLS.
                Some(acceptor) => {
                    Box::pin(serve_tls::<P>(stream, peer, acceptor, context, secondaries)).await
                }
            }
        };
        self.workers.spawn(stream, serve).map(drop)
    }
}

/// The options that must be set on each stream of a listener.
#[derive(Clone, Copy)]
struct StreamOptions {
    keepalive: bool,
    nodelay: bool,
}

impl StreamOptions {
    fn new(listener: &impl AsFd, keepalive: bool) -> Self {
        let inherits_nodelay =
            cfg!(target_os = "linux") && SockRef::from(listener).tcp_nodelay().unwrap_or(false);
        Self { keepalive, nodelay: !inherits_nodelay }
    }
}

/// Sets the options of an accepted stream, and returns its endpoints.
fn prepare(stream: &TcpStream, remote: SocketAddr, options: StreamOptions) -> io::Result<Peer> {
    let local = stream.local_addr()?;
    if options.keepalive {
        SockRef::from(stream).set_keepalive(true)?;
    }
    if options.nodelay
        && let Err(error) = socket::prepare(stream)
    {
        debug!(%remote, %error, "cannot set socket options");
    }
    Ok(Peer { remote: unmapped(remote), local: unmapped(local), tls: None })
}

fn is_exhausted(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let code = error.raw_os_error();
    // `NOSPC` is the poller's limit on registered sockets.
    [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM, Errno::NOSPC]
        .iter()
        .any(|errno| code == Some(errno.raw_os_error()))
}

/// Converts an IPv4-mapped address from a dual-stack socket to plain IPv4.
pub(crate) fn unmapped(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

async fn serve_tls<P: Protocol>(
    stream: Socket,
    mut peer: Peer,
    tls: ClientAcceptor,
    context: Arc<Context>,
    secondaries: Option<Arc<[SecondaryProtocol]>>,
) {
    if let Some(stream) = accept_tls(stream, &mut peer, tls).await {
        connection_task::serve_host::<P, _>(stream, peer, context, secondaries).await;
    }
}

/// Performs the TLS handshake and adds its details to `peer`. A failure is logged.
pub(super) async fn accept_tls(
    stream: Socket,
    peer: &mut Peer,
    tls: ClientAcceptor,
) -> Option<TlsStream<Metered<Socket>>> {
    let stream = Metered::new(stream, Meter::default());
    match tokio::time::timeout(TLS_HANDSHAKE_TIMEOUT, tls.acceptor.rustls.accept(stream)).await {
        Ok(Ok(mut stream)) => {
            stream.get_mut().0.end_handshake();
            let mut session = tls.session_info(stream.get_ref().1);
            // rabbitmq: shows the client's session with the proxy rather than the proxy's own
            if let Some(forwarded) = peer.tls.take() {
                (session.protocol, session.cipher) = (forwarded.protocol, forwarded.cipher);
            }
            peer.tls = Some(session);
            return Some(stream);
        }
        Ok(Err(error)) => {
            let _entered = connection_log::span(peer).entered();
            warn!(client = %peer.remote, %error, "TLS handshake failed");
        }
        Err(_) => {
            let _entered = connection_log::span(peer).entered();
            warn!(
                client = %peer.remote,
                "TLS handshake timed out after {} s",
                TLS_HANDSHAKE_TIMEOUT.as_secs()
            );
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::listener::bind;

    #[tokio::test]
    async fn streams_get_nodelay_from_the_listener_or_else_one_by_one() {
        let bound = || bind(([127, 0, 0, 1], 0).into(), false).unwrap();
        let own = bound().listen_for_clients(8).unwrap();
        let foreign = bound().listen(8).unwrap();
        for (listener, inherits) in [(own, cfg!(target_os = "linux")), (foreign, false)] {
            let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let options = StreamOptions::new(&listener, false);
            assert_eq!(options.nodelay, !inherits);
            let accepted = listener.accept().await.unwrap().0;
            let stream = TcpStream::from_std(accepted.into_std().unwrap());
            prepare(&stream, client.local_addr().unwrap(), options).unwrap();
            assert!(stream.nodelay().unwrap());
        }
    }
}
