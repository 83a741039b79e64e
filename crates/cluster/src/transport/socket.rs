//! A connection before its handshake. The Raft simulator replaces TCP here, and nothing else.

use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::TlsWrapper;
use super::handshake::ConnectionKind;
use super::resolver::Resolver;
use super::stream::{self, Halves};

/// The timeout for the TCP connection, after the DNS lookup.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The bytes that wait in the kernel besides those in flight. No frame passes another there.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// Shared by the whole process, as the name servers are.
static RESOLVER: LazyLock<Arc<Resolver>> = LazyLock::new(Arc::default);

/// An established connection to or from a peer.
pub(super) enum Socket {
    Tcp(TcpStream),
    #[cfg(test)]
    Simulated(Halves),
}

/// The side of a connection.
#[derive(Clone, Copy)]
pub(super) enum Direction<'a> {
    /// This node has dialled the address.
    To(&'a str),
    Inbound,
}

impl Socket {
    pub(super) async fn connect(address: &str) -> io::Result<Self> {
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "connection timed out");
        #[cfg(test)]
        if let Some(dialled) = super::simulated::dial(address) {
            return timeout(CONNECT_TIMEOUT, dialled)
                .await
                .map_err(timed_out)?
                .map(Self::Simulated);
        }
        let look_up = |name: String| async { Ok(lookup_host(name).await?.collect()) };
        let addresses = RESOLVER.resolve(address, look_up).await.map_err(io::Error::other)?;
        let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(&*addresses)).await;
        connected.map_err(timed_out)?.map(Self::Tcp)
    }

    /// Registers a plaintext connection with `runtime` if it announces frames.
    pub(super) async fn move_frames_to(self, runtime: &Handle) -> io::Result<Self> {
        match self {
            Self::Tcp(socket) => {
                if ConnectionKind::peek(&socket).await != Some(ConnectionKind::Frames) {
                    return Ok(Self::Tcp(socket));
                }
                let _entered = runtime.enter();
                socket.into_std().and_then(TcpStream::from_std).map(Self::Tcp)
            }
            #[cfg(test)]
            Self::Simulated(_) => Ok(self),
        }
    }

    /// Splits the connection, after the TLS handshake if there is a `wrap`.
    pub(super) async fn open(
        self,
        wrap: Option<&dyn TlsWrapper>,
        direction: Direction<'_>,
    ) -> io::Result<Halves> {
        match self {
            Self::Tcp(socket) => {
                // A failure only costs latency.
                let _ = socket.set_nodelay(true);
                #[cfg(target_os = "linux")]
                let _ = socket2::SockRef::from(&socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
                let wrapped = match (wrap, direction) {
                    (None, _) => return Ok(stream::split(socket)),
                    (Some(wrap), Direction::To(address)) => wrap.connect(address, socket),
                    (Some(wrap), Direction::Inbound) => wrap.accept(socket),
                };
                wrapped.await.map(stream::split_wrapped)
            }
            #[cfg(test)]
            Self::Simulated(halves) => Ok(halves),
        }
    }
}
