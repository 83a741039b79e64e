//! Listening sockets: address parsing, binding and the AMQP accept loop. Accepted streams go to the
//! connection task.

pub mod accept;
pub mod address;
pub(crate) mod memory_wait;
pub(crate) mod protocol;
pub(crate) mod switch;

#[cfg(test)]
mod tests;

use socket2::{Domain, Protocol, Socket, Type};
use std::net::SocketAddr;
use tokio::net::TcpListener;

/// An error in opening a listener.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The address is invalid.
    #[error(
        "`{text}` is not an address to listen on: expected HOST:PORT, such as 0.0.0.0:5672, [::]:5672 or localhost:5672{hint}"
    )]
    BadAddress {
        /// The address as written.
        text: String,
        /// The resolver's error with a leading separator, or an empty string.
        hint: String,
    },
    /// Binding or listening failed.
    #[error("cannot listen on {address}: {source}{}", advice(source))]
    Refused {
        /// The address.
        address: SocketAddr,
        /// The system error.
        source: std::io::Error,
    },
}

fn advice(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::AddrInUse => {
            "; another program, perhaps RabbitMQ or another leveret, uses this port: stop it or \
             choose another port"
        }
        std::io::ErrorKind::PermissionDenied => "; ports below 1024 require privileges",
        std::io::ErrorKind::AddrNotAvailable => "; no interface of this machine has this address",
        _ => "",
    }
}

/// A socket that is bound but not yet listening.
pub struct Bound {
    socket: Socket,
    address: SocketAddr,
    ipv6_only: bool,
}

/// Binds a socket. An IPv6 wildcard also accepts IPv4 unless `ipv6_only` is set.
///
/// # Errors
/// Fails if the address cannot be bound.
pub fn bind(address: SocketAddr, ipv6_only: bool) -> Result<Bound, ListenError> {
    let refused = |source| ListenError::Refused { address, source };
    let socket = bound(address, ipv6_only).map_err(refused)?;
    // With port 0, the system chooses the port.
    let given = socket.local_addr().ok().and_then(|address| address.as_socket());
    Ok(Bound { socket, address: given.unwrap_or(address), ipv6_only })
}

fn bound(address: SocketAddr, ipv6_only: bool) -> std::io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(ipv6_only)?;
    }
    // Lets a restarted broker bind while old connections are in `TIME_WAIT`.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

impl Bound {
    /// Returns the bound address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Like [`Self::listen`], but first disables Nagle's algorithm, so that even the first client
    /// can inherit that.
    fn listen_for_clients(self, backlog: u32) -> Result<TcpListener, ListenError> {
        // After a failure, the accept loop sets the option on each stream.
        _ = self.socket.set_tcp_nodelay(true);
        self.listen(backlog)
    }

    /// Starts listening with the given backlog.
    ///
    /// # Errors
    /// Fails if, for example, another process has started listening on the address since the bind.
    pub fn listen(self, backlog: u32) -> Result<TcpListener, ListenError> {
        let Self { socket, address, .. } = self;
        let listening = socket
            .listen(i32::try_from(backlog).unwrap_or(i32::MAX))
            .and_then(|()| TcpListener::from_std(socket.into()));
        listening.map_err(|source| ListenError::Refused { address, source })
    }
}
