//! Decides when a persistent session's progress through its retained messages is stored.
//!
//! A change of its QoS 2 deliveries is stored at once. Any other one can wait, because a crash then
//! only repeats messages.

use leveret_model::Timestamp;

use crate::connection::session::MqttSession;
use crate::hub::Hub;
use crate::limits::POLL_MS;
use crate::store::entry::Kind;
use crate::store::replay::Replay;

#[derive(Default)]
pub(super) struct Progress {
    has_changed: bool,
    has_qos2_changed: bool,
    /// Whether the store has a replay of this connection.
    is_stored: bool,
    is_replicated: bool,
    saved_at: Timestamp,
}

impl Progress {
    pub(super) fn note_change(&mut self) {
        self.has_changed = true;
    }

    pub(super) fn note_qos2_change(&mut self) {
        self.has_changed = true;
        self.has_qos2_changed = true;
    }

    pub(super) fn has_changed(&self) -> bool {
        self.has_changed
    }

    pub(super) fn has_qos2_changed(&self) -> bool {
        self.has_qos2_changed
    }

    pub(super) fn is_stored(&self) -> bool {
        self.is_stored
    }

    pub(super) fn is_replicated(&self) -> bool {
        self.is_replicated
    }

    /// `is_done` tells whether nothing is left to send or to acknowledge.
    pub(super) fn is_due(&self, is_done: bool, now: Timestamp) -> bool {
        if is_done {
            return self.is_stored;
        }
        self.has_qos2_changed || self.has_changed && now >= self.saved_at.plus(POLL_MS)
    }

    pub(super) fn save(
        &mut self,
        replay: Option<Replay>,
        session: &mut MqttSession,
        hub: &Hub,
        now: Timestamp,
    ) {
        let may_replicate = hub.replicates_replays();
        let client_id = session.client_id();
        let mut store = session.store().lock();
        // Nothing would delete the replay of a session that has ended.
        let replay = replay.filter(|_| store.get(Kind::Session, client_id).is_some());
        self.is_stored = replay.is_some();
        if store.get(Kind::Replay, client_id).is_some() || may_replicate && self.is_stored {
            drop(store);
            session.write_replay(replay);
            self.is_replicated = true;
        } else {
            store.keep_replay(client_id, replay);
        }
        self.has_changed = false;
        self.has_qos2_changed = false;
        self.saved_at = now;
    }
}
