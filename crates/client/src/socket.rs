//! TCP options for AMQP sockets, shared by the broker and the client.

use socket2::SockRef;
use std::io;
use std::os::fd::AsFd;

/// Disables Nagle's algorithm and, on loopback, selects Reno congestion control.
///
/// Where BBR is the system default, it mistakes a peer that waits for a busy core for a slow
/// network, and paces loopback traffic down to a few MB/s.
///
/// # Errors
/// Fails if the peer has already disconnected.
pub fn prepare(stream: &impl AsFd) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    let peer = socket.peer_addr()?.as_socket();
    if peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback()) {
        // Reno is always available to unprivileged processes on Linux. On failure, keep the
        // default.
        let _ = socket.set_tcp_congestion(b"reno");
    }
    Ok(())
}
