//! Tells a connection's `Presence` when the node has caught up with its input. Hot path.

use leveret_engine::Timestamp;
use leveret_frontend::contract::Protocol;

use crate::state::{ConnectionHandle, NodeState};

/// More input than the two ends of a socket usually hold, in bytes. A client that never pauses has
/// caught up after that much.
const SOCKET_BUFFERS_BYTES: usize = 16 << 20;

/// The state of a connection's input when its task goes to sleep.
#[derive(Clone, Copy)]
pub(super) enum Idle {
    /// An alarm or a lapsed lease holds it back.
    Held,
    /// More may be waiting.
    Behind,
    /// The socket has no more.
    Drained,
}

#[derive(Default)]
pub(super) struct CatchUp {
    /// The bytes counted towards [`SOCKET_BUFFERS_BYTES`].
    input_bytes: usize,
}

impl CatchUp {
    /// Records that the protocol has consumed `bytes`.
    #[inline]
    pub(super) fn note_input(
        &mut self,
        bytes: usize,
        handle: &ConnectionHandle,
        state: &NodeState,
        now: Timestamp,
    ) {
        self.input_bytes += bytes;
        if self.input_bytes > SOCKET_BUFFERS_BYTES {
            self.input_bytes = 0;
            handle.presence.note_caught_up(state.n_interruptions(), now);
        }
    }

    /// Records that the connection's task is about to sleep.
    #[inline]
    pub(super) fn note_idle(
        &mut self,
        idle: Idle,
        connection: &impl Protocol,
        handle: &ConnectionHandle,
        n_interruptions: u64,
        now: Timestamp,
    ) {
        let presence = &handle.presence;
        let has_waited = presence.is_behind()
            || presence.interruptions_before_input(n_interruptions) < n_interruptions;
        match idle {
            Idle::Held => {
                self.input_bytes = 0;
                presence.note_held(n_interruptions);
            }
            Idle::Behind => presence.note_behind(),
            Idle::Drained if has_waited && connection.has_buffered_input() => {}
            Idle::Drained => {
                self.input_bytes = 0;
                presence.note_drained(n_interruptions, now);
            }
        }
    }
}
