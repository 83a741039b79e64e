//! The session's windows, which count transfer frames. Hot path.
//!
//! The client's own windows never close, because link credit and TCP limit its input.

// spec: 2.5.6 session flow control

use bytes::BytesMut;
use leveret_amqp10::{Begin, Flow};

use super::{CHANNEL, left_of};

/// The client's windows. They are announced again when half of one may be used.
const WINDOW: u32 = 1 << 30;

#[derive(Debug, Default)]
pub(super) struct Windows {
    next_outgoing_id: u32,
    next_incoming_id: u32,
    /// The number of frames that the peer accepts.
    n_sendable: u32,
}

impl Windows {
    pub(super) fn begin() -> Begin<'static> {
        Begin { incoming_window: WINDOW, outgoing_window: WINDOW, ..Begin::default() }
    }

    pub(super) fn on_begin(&mut self, begin: &Begin<'_>) {
        (self.next_incoming_id, self.n_sendable) = (begin.next_outgoing_id, begin.incoming_window);
    }

    pub(super) fn on_flow(&mut self, flow: &Flow<'_>) {
        let base = flow.next_incoming_id.unwrap_or(0);
        self.n_sendable = left_of(flow.incoming_window, base, self.next_outgoing_id);
    }

    #[inline]
    pub(super) fn can_send(&self) -> bool {
        self.n_sendable > 0
    }

    #[inline]
    pub(super) fn count_sent(&mut self, out: &mut BytesMut) {
        self.n_sendable -= 1;
        self.next_outgoing_id = self.next_outgoing_id.wrapping_add(1);
        self.renew_at(self.next_outgoing_id, out);
    }

    #[inline]
    pub(super) fn count_received(&mut self, out: &mut BytesMut) {
        self.next_incoming_id = self.next_incoming_id.wrapping_add(1);
        self.renew_at(self.next_incoming_id, out);
    }

    #[inline]
    fn renew_at(&self, id: u32, out: &mut BytesMut) {
        if id.is_multiple_of(WINDOW / 2) {
            self.flow().put(out, CHANNEL);
        }
    }

    /// Returns a flow without a link.
    pub(super) fn flow(&self) -> Flow<'static> {
        Flow {
            next_incoming_id: Some(self.next_incoming_id),
            incoming_window: WINDOW,
            next_outgoing_id: self.next_outgoing_id,
            outgoing_window: WINDOW,
            ..Flow::default()
        }
    }
}
