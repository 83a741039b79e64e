//! The broker's close of a connection: when the protocol gets it, and how long the client's answer
//! is awaited.
//!
//! A close is held back while it would cut a commit or a batch short. Afterwards, silence ends an
//! idle connection during a shutdown, and one whose answer cannot be read.

use leveret_engine::Timestamp;
use leveret_frontend::ConnectionState;
use leveret_frontend::contract::{Event, Protocol};
use leveret_frontend::limits::BUFFERED_INPUT_WAIT_MS;

use super::batch::Batches;
use crate::state::NodeState;

/// How long such a client may stay silent after the close, in milliseconds. The wait only lets its
/// close-ok arrive, which would otherwise be answered with a TCP reset.
// rabbitmq: a stopping node sends connection.close and does not wait at all
const CLOSE_SILENCE_MS: u64 = 500;

#[derive(Default)]
pub(super) struct BrokerClose {
    held: Vec<Event>,
    /// The time from which the commit or batch counts as stalled.
    stalled_from: Timestamp,
    /// When the connection ends unless the client sends or receives more.
    silence_end: Option<Timestamp>,
    /// See [`Self::take_notice`].
    is_noticed: bool,
}

impl BrokerClose {
    /// Keeps the closes among `events` for [`Self::release`].
    #[cold]
    pub(super) fn hold(&mut self, events: &mut Vec<Event>) {
        self.held.extend(events.extract_if(.., |event| is_close(event)));
    }

    /// Returns the held closes, and begins the wait for the answer, unless they must wait longer.
    #[cold]
    pub(super) fn release(
        &mut self,
        connection: &mut impl Protocol,
        batches: &Batches,
        state: &NodeState,
        now: Timestamp,
    ) -> Option<Vec<Event>> {
        let is_copying = batches.is_copying();
        let is_unfinished = connection.has_buffered_input() || is_copying;
        if now < self.stalled_from && is_unfinished && state.is_current(now) {
            return None;
        }
        if is_copying {
            // A shutdown must wait until the node has taken over the copies, because its steps can
            // pass the queue that has stalled them.
            state.connections().note_continued();
        }
        // The answer is not read while copies are left.
        if is_copying || state.connections().is_shutting_down() && is_idle(connection) {
            self.silence_end = Some(now.plus(CLOSE_SILENCE_MS));
        }
        Some(std::mem::take(&mut self.held))
    }

    /// Returns `true` once for a connection that is closing.
    #[inline]
    pub(super) fn take_notice(&mut self, connection: &impl Protocol) -> bool {
        let is_new = !self.is_noticed && connection.state() == ConnectionState::Closing;
        self.is_noticed |= is_new;
        is_new
    }

    /// Records that a commit or a batch has had one of several turns.
    pub(super) fn note_progress(&mut self, now: Timestamp) {
        self.stalled_from = now.plus(BUFFERED_INPUT_WAIT_MS);
    }

    /// Records that the client sends or receives, or cannot be heard.
    #[inline]
    pub(super) fn note_activity(&mut self, now: Timestamp) {
        if let Some(end) = &mut self.silence_end {
            *end = now.plus(CLOSE_SILENCE_MS);
        }
    }

    #[inline]
    pub(super) fn is_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns whether silence ends the connection.
    #[inline]
    pub(super) fn awaits_answer(&self) -> bool {
        self.silence_end.is_some()
    }

    /// Returns whether the client has been silent for too long.
    #[inline]
    pub(super) fn is_unanswered(&self, now: Timestamp) -> bool {
        self.silence_end.is_some_and(|end| end <= now)
    }

    /// Returns when a held close takes effect at the latest, or the silence becomes too long.
    #[inline]
    pub(super) fn deadline(&self, now: Timestamp) -> Option<Timestamp> {
        let silence_end = self.silence_end.filter(|end| *end > now);
        Timestamp::earliest(self.is_held().then_some(self.stalled_from), silence_end)
    }
}

pub(super) fn is_close(event: &Event) -> bool {
    matches!(event, Event::Close { .. })
}

/// Returns whether the client has no deliveries to acknowledge and no confirms to wait for. Any
/// other client may write before it reads, and lose unread output to the resulting TCP reset.
fn is_idle(connection: &mut impl Protocol) -> bool {
    let channels = connection.channel_infos();
    channels.iter().all(|channel| channel.unacked == 0 && channel.unconfirmed == 0)
}
