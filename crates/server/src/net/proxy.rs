//! The PROXY protocol, with which a load balancer names the client behind a connection. The header
//! precedes TLS and is consumed exactly, so the stream continues as if it were direct.

pub mod header;

use crate::config::Network;
use crate::net::connection_task::Peer;
use crate::net::tls::TlsInfo;
use crate::net::workers::Socket;
use header::{Header, HeaderError, HeaderReader};
use leveret_config::Config;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tracing::{debug, warn};

/// The time for the whole header to arrive, after which the connection is closed.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// The bytes examined at once. Most headers fit.
const PEEK_BYTES: usize = 512;

/// The PROXY protocol settings of one kind of listener.
#[derive(Clone, Default)]
pub(crate) enum Proxies {
    /// The listener never expects a header.
    #[default]
    Never,
    /// The `amqp` section applies.
    Amqp(watch::Receiver<Arc<Config>>),
    /// The `management` section applies.
    Management(watch::Receiver<Arc<Config>>),
    /// A header is required from these networks, or from all if there are none. It takes a restart
    /// to change that.
    Required(Arc<[Network]>),
}

/// The treatment of a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The peer is the client.
    Direct,
    /// The peer is a proxy and must send a header.
    Proxied,
    /// A header is required, and the peer is not trusted to send one.
    Untrusted,
}

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("the connection closed without sending data")]
    HealthCheck,
    #[error("the address is not among the listener's trusted_proxies")]
    Untrusted,
    #[error("the connection closed inside the PROXY protocol header")]
    Truncated,
    #[error("the PROXY protocol header did not arrive in time")]
    TimedOut,
    #[error(transparent)]
    Header(#[from] HeaderError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Proxies {
    /// Decides how to treat a connection from `address`.
    pub(crate) fn admission(&self, address: IpAddr) -> Admission {
        let decide = |is_enabled: bool, trusted: &[Network]| {
            if !is_enabled {
                Admission::Direct
            } else if trusted.is_empty() || trusted.iter().any(|net| net.contains(address)) {
                Admission::Proxied
            } else {
                Admission::Untrusted
            }
        };
        match self {
            Self::Never => Admission::Direct,
            Self::Required(trusted) => decide(true, trusted),
            Self::Amqp(config) => {
                let amqp = &config.borrow().amqp;
                decide(amqp.proxy_protocol, &amqp.trusted_proxies)
            }
            Self::Management(config) => {
                let management = &config.borrow().management;
                decide(management.proxy_protocol, &management.trusted_proxies)
            }
        }
    }
}

/// A stream whose input can be inspected before it is read.
pub(crate) trait Peek: AsyncRead + Unpin {
    async fn peek(&self, room: &mut [u8]) -> io::Result<usize>;
}

impl Peek for TcpStream {
    async fn peek(&self, room: &mut [u8]) -> io::Result<usize> {
        Self::peek(self, room).await
    }
}

impl Peek for Socket {
    async fn peek(&self, room: &mut [u8]) -> io::Result<usize> {
        Self::peek(self, room).await
    }
}

impl Admission {
    /// Returns the client behind `peer`, after reading the header if one is required. Returns
    /// `None` if the connection must be closed, and logs the reason.
    pub(crate) async fn client(self, stream: &mut impl Peek, peer: Peer) -> Option<Peer> {
        let header = match self {
            Self::Direct => return Some(peer),
            // Boxed, so that every connection's task does not keep space for the buffer.
            Self::Proxied => Box::pin(read(stream, HEADER_TIMEOUT)).await,
            Self::Untrusted => Err(ReadError::Untrusted),
        };
        let proxy = peer.remote;
        match header {
            Ok(header) => {
                let client = forwarded(peer, header);
                debug!(%proxy, client = %client.remote, "PROXY protocol header read");
                return Some(client);
            }
            Err(reason @ ReadError::HealthCheck) => debug!(%proxy, "{reason}"),
            Err(reason) => warn!(client = %proxy, port = peer.local.port(), "closed: {reason}"),
        }
        None
    }
}

/// Reads the header, and waits for the rest of `timeout` to see whether any data follows it.
async fn read(stream: &mut impl Peek, timeout: Duration) -> Result<Header, ReadError> {
    let mut expired = std::pin::pin!(tokio::time::sleep(timeout));
    let header = tokio::select! {
        biased;
        header = read_header(stream) => header?,
        () = &mut expired => return Err(ReadError::TimedOut),
    };
    // A health check ends here. It would otherwise be logged as a failed handshake.
    let mut first = [0];
    tokio::select! {
        biased;
        peeked = stream.peek(&mut first) => match peeked {
            Ok(1..) => Ok(header),
            Ok(0) | Err(_) => Err(ReadError::HealthCheck),
        },
        () = &mut expired => Ok(header),
    }
}

async fn read_header(stream: &mut impl Peek) -> Result<Header, ReadError> {
    let mut reader = HeaderReader::default();
    let mut buffer = [0; PEEK_BYTES];
    loop {
        let n_peeked = match stream.peek(&mut buffer).await {
            Ok(0) | Err(_) if reader.is_empty() => return Err(ReadError::HealthCheck),
            Ok(0) => return Err(ReadError::Truncated),
            peeked => peeked?,
        };
        let (n_taken, header) = reader.feed(&buffer[..n_peeked])?;
        stream.read_exact(&mut buffer[..n_taken]).await?;
        if let Some(header) = header {
            return Ok(header);
        }
    }
}

/// Returns the endpoints of the client that `proxy` forwards.
fn forwarded(proxy: Peer, header: Header) -> Peer {
    let Some((mut remote, local)) = header.addresses else { return proxy };
    // A loopback address means the proxy's machine. Taken literally, it would let another machine
    // pass `loopback_users` and the login limit.
    if remote.ip().is_loopback() && !proxy.remote.ip().is_loopback() {
        remote.set_ip(proxy.remote.ip());
    }
    let tls = header.tls.map(|tls| TlsInfo {
        protocol: Some(tls.protocol),
        cipher: Some(tls.cipher),
        ..TlsInfo::default()
    });
    Peer { remote, local, tls }
}

#[cfg(test)]
mod tests;
