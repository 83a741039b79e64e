//! Holds back acknowledgements until the store has what they promise: a retained message, or a
//! change of the QoS 2 state. One save is under way at a time, and covers all earlier changes.

use std::collections::VecDeque;

use super::session::MqttSession;
use crate::codec::AckKind;
use crate::store::entry::Qos2State;
use crate::store::journal::Ticket;

/// The number of a save. 0 is always complete.
pub(super) type SaveNumber = u64;

#[derive(Default)]
pub(super) struct Saves {
    n_started: SaveNumber,
    ticket: Option<Ticket>,
    is_wanted: bool,
    has_qos2_changed: bool,
    /// The PUBREL and PUBCOMP packets to send.
    replies: VecDeque<(SaveNumber, AckKind, u16)>,
}

impl Saves {
    /// Returns the save that covers the store's writes so far.
    pub(super) fn request(&mut self) -> SaveNumber {
        self.is_wanted = true;
        self.n_started + 1
    }

    /// Returns the save that covers a change of the QoS 2 state.
    pub(super) fn note_qos2_change(&mut self, session: &MqttSession) -> SaveNumber {
        self.has_qos2_changed |= session.is_durable();
        if session.is_durable() { self.request() } else { 0 }
    }

    pub(super) fn is_complete(&self, save: SaveNumber) -> bool {
        save <= self.last_complete()
    }

    pub(super) fn last_complete(&self) -> SaveNumber {
        self.n_started - u64::from(self.ticket.is_some())
    }

    pub(super) fn reply_after(&mut self, save: SaveNumber, kind: AckKind, id: u16) {
        self.replies.push_back((save, kind, id));
    }

    pub(super) fn n_replies(&self) -> usize {
        self.replies.len()
    }

    pub(super) fn pop_reply(&mut self) -> Option<(AckKind, u16)> {
        self.replies.front().filter(|(save, ..)| self.is_complete(*save))?;
        self.replies.pop_front().map(|(_, kind, id)| (kind, id))
    }

    /// Completes the current save if it is done, and starts the next one.
    #[inline]
    pub(super) fn advance(&mut self, session: &mut MqttSession, qos2: impl FnOnce() -> Qos2State) {
        self.ticket.take_if(|ticket| session.is_done(*ticket));
        if self.ticket.is_none() && std::mem::take(&mut self.is_wanted) {
            if std::mem::take(&mut self.has_qos2_changed) {
                session.save_qos2(qos2());
            }
            self.ticket = Some(session.sync());
            self.n_started += 1;
        }
    }
}
