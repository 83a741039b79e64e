//! The peer address of a link's local connection, which has no socket.

/// The start of the peer address of a link's connection. A number follows.
pub(crate) const PEER_PREFIX: &str = "link:";

/// Returns whether a connection's peer address is that of a link.
pub(crate) fn is_link(peer: &str) -> bool {
    peer.starts_with(PEER_PREFIX)
}
