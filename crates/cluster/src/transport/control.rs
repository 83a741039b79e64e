//! Control streams: opaque connections from a program that has the cluster secret but need not be a
//! member, such as a new node or a command-line tool. A node accepts them at any time, whether or
//! not it belongs to a cluster.

use std::sync::Arc;

use leveret_model::Timestamp;

use super::handshake::{self, Connection, ConnectionKind, HandshakeError};
use super::{Identity, Stream, StreamHandler, Transport};
use crate::ids::{Incarnation, NodeId};
use crate::wire::{ClusterId, HandshakeRefusal, Hello, Nonce};

impl Transport {
    /// Sets the handler of control streams. Until then, they are closed at once.
    pub fn set_control_handler(&self, handler: Arc<dyn StreamHandler>) {
        // Later calls are ignored.
        let _ = self.control.set(handler);
    }
}

/// Opens a control stream to the node at `address`.
///
/// # Errors
/// If the node is unreachable, has another secret, or runs release 0.1.0, which closes the
/// connection.
pub async fn open_control_stream(
    identity: &Identity,
    address: &str,
) -> Result<Stream, HandshakeError> {
    let nonce = Nonce((identity.draw)());
    let connection =
        connect_as_non_member(identity, nonce, ConnectionKind::Control, address).await?;
    connection.into_stream().ok_or_else(|| HandshakeError::Unreached {
        address: address.to_owned(),
        reason: "it sent data before a request".into(),
    })
}

/// Dials `address` from outside its cluster. Such a caller does not have the cluster time, and
/// stores no times. If it is refused for its clock, it retries with the peer's.
pub(super) async fn connect_as_non_member(
    identity: &Identity,
    nonce: Nonce,
    kind: ConnectionKind,
    address: &str,
) -> Result<Connection, HandshakeError> {
    let connect = |shift_ms: i64| {
        let own = Arc::clone(&identity.clock);
        let clock = Arc::new(move || Timestamp(own().0.saturating_add_signed(shift_ms)));
        let identity = Identity { clock, ..identity.clone() };
        let mut hello = Hello { nonce, ..identity.hello(Incarnation::default(), 0) };
        if kind == ConnectionKind::Control {
            // A member opens control streams too.
            (hello.cluster, hello.node) = (ClusterId::default(), NodeId::default());
        }
        async move { handshake::connect(&identity, hello, kind, address, |_| Ok(())).await }
    };
    let apart_ms = match connect(0).await {
        Err(HandshakeError::Refused {
            refused: HandshakeRefusal::Clock { apart_ms, .. }, ..
        }) => i64::try_from(apart_ms).unwrap_or(i64::MAX),
        connected => return connected,
    };
    // The refusal does not tell which clock is ahead.
    match connect(apart_ms).await {
        Err(HandshakeError::Refused { refused: HandshakeRefusal::Clock { .. }, .. }) => {}
        connected => return connected,
    }
    connect(-apart_ms).await
}
