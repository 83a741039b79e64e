//! The addresses of a running broker, for the programs that play recordings.

use std::net::{SocketAddr, ToSocketAddrs as _};

/// A broker to play against.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The AMQP address.
    pub amqp: SocketAddr,
    /// The management API address.
    pub management: SocketAddr,
}

impl Target {
    /// Parses two `HOST:PORT` addresses.
    ///
    /// # Errors
    /// If an address does not resolve.
    pub fn parse(amqp: &str, management: &str) -> Result<Self, String> {
        Ok(Self { amqp: address(amqp)?, management: address(management)? })
    }
}

fn address(text: &str) -> Result<SocketAddr, String> {
    let mut found = text.to_socket_addrs().map_err(|error| format!("{text}: {error}"))?;
    found.next().ok_or_else(|| format!("`{text}` is not HOST:PORT"))
}
