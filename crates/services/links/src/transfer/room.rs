//! Reserves the node's memory for a large message before a link reads its body.

use std::task::Context;

use leveret_frontend::memory::{Admission, Reservation};

use crate::Host;

/// The size above which a body waits for memory. The links' windows bound the smaller ones.
const LARGE_BYTES: usize = 1 << 20;

/// The ticks of a transfer for which it keeps granted memory. Other publishers must not wait for
/// good because a remote broker is slow.
const HELD_TICKS_MAX: u32 = 20;

/// The place of a link's latest large message in the memory budget.
#[derive(Default)]
pub(super) struct Room {
    /// The delivery tag of that message.
    tag: u64,
    /// The size that it has last asked for.
    body_bytes: usize,
    reservation: Option<Reservation>,
    is_waiting: bool,
    n_held_ticks: u32,
}

/// A message whose body has yet to be read.
#[derive(Clone, Copy)]
pub(super) struct Announced {
    pub(super) tag: u64,
    pub(super) body_bytes: usize,
}

impl Room {
    /// Returns whether the source may be read. A blocked destination would leave the message in
    /// memory, which may be what it is blocked for.
    pub(super) fn poll_admit(
        &mut self,
        message: Option<Announced>,
        is_blocked: bool,
        host: &dyn Host,
        cx: &Context<'_>,
    ) -> bool {
        let Some(message) = message.filter(|it| it.body_bytes > LARGE_BYTES) else { return true };
        if message.tag != self.tag {
            *self = Self { tag: message.tag, ..Self::default() };
        }
        if message.body_bytes > self.body_bytes {
            self.body_bytes = message.body_bytes;
            self.is_waiting = true;
        }
        if !self.is_waiting {
            return true;
        }
        if is_blocked {
            self.reservation = None;
            return false;
        }
        if self.reservation.is_none() {
            self.reservation = host.services().and_then(|it| it.reservation());
        }
        let admission = match &mut self.reservation {
            Some(reservation) => reservation.grow_to(message.body_bytes, cx.waker()),
            None => Admission::Granted,
        };
        self.is_waiting = admission == Admission::Waiting;
        !self.is_waiting
    }

    /// Lets a message be read without any room.
    pub(super) fn waive(&mut self, message: Option<Announced>) {
        if let Some(Announced { tag, body_bytes }) = message {
            *self = Self { tag, body_bytes, ..Self::default() };
        }
    }

    pub(super) fn on_tick(&mut self) {
        if !self.is_waiting {
            self.n_held_ticks += 1;
        }
        if self.n_held_ticks >= HELD_TICKS_MAX {
            self.release();
        }
    }

    pub(super) fn release(&mut self) {
        *self = Self { tag: self.tag, body_bytes: self.body_bytes, ..Self::default() };
    }
}
