//! The `peer` span, which identifies a connection in its log lines.
//!
//! Enter the span only around code that logs. Instrumenting a connection's task would enter and
//! leave it on every poll, which under light load is once per frame.

use std::fmt::Display;

use tracing::{Span, field};

use super::handshake::ConnectionKind;
use crate::ids::NodeId;

/// Returns the span of a connection that this node dials. `name` is unknown until the first
/// handshake with the peer has succeeded.
pub(super) fn outbound(
    id: NodeId,
    name: Option<&str>,
    address: &str,
    kind: ConnectionKind,
) -> Span {
    let span = new("outbound", &address);
    identify(&span, id, name, kind);
    span
}

/// Returns the span of an accepted connection. Call [`identify`] once the peer has authenticated.
pub(super) fn inbound(address: &dyn Display) -> Span {
    new("inbound", address)
}

/// Records the peer and the connection kind. Call it once per span: the plain log format appends
/// a field each time it is recorded.
pub(super) fn identify(span: &Span, id: NodeId, name: Option<&str>, kind: ConnectionKind) {
    span.record("id", id.0).record("name", name).record("kind", kind.name());
}

fn new(direction: &'static str, address: &dyn Display) -> Span {
    // A span below `log.level` is disabled. The error level keeps its fields on every line.
    tracing::error_span!(
        "peer",
        direction,
        %address,
        id = field::Empty,
        name = field::Empty,
        kind = field::Empty,
    )
}
