//! Lets a client log in on a node that does not serve, and holds back what it has sent beyond that.
//!
//! Such a node may lack queues and bindings, so it would confirm messages that it cannot route. It
//! reads no open connection, but a client can send its first requests together with its login.

use leveret_engine::Timestamp;
use leveret_frontend::contract::{Broker, Protocol};
use leveret_frontend::{ConnectionState, Output};

/// Returns whether a connection has yet to open.
pub(super) fn is_pending(connection: &impl Protocol) -> bool {
    use ConnectionState::{Opening, Starting, Tuning};
    matches!(connection.state(), Starting | Tuning | Opening)
}

/// Like [`Protocol::receive`], up to the end of the handshake. Only the protocol knows where that
/// is, so it sees one more byte at a time.
#[cold]
pub(super) fn receive(
    connection: &mut impl Protocol,
    input: &[u8],
    now: Timestamp,
    broker: &mut impl Broker,
    out: &mut Output,
) -> usize {
    let mut used = 0;
    for end in 0..=input.len() {
        used += connection.receive(&input[used..end], now, broker, out);
        if !is_pending(connection) || !connection.wants_read() {
            break;
        }
    }
    used
}
