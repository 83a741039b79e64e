//! Makes sure that a connection still has its client id before it retains a message.
//!
//! A node that was paused or cut off goes on reading a connection that its client has left. The
//! messages there are older than those that the client has retained elsewhere since, but would get
//! later stamps.

use leveret_model::{ConnectionId, Timestamp};

use super::saves::{SaveNumber, Saves};
use super::session::MqttSession;
use crate::fault::Fault;

/// How long a check holds, in milliseconds. It is below the time in which a node is found silent.
const VALID_MS: u64 = 2_000;

#[derive(Default)]
pub(super) struct ClaimCheck {
    /// The start of the latest check, or `None` if the CONNECT was the latest.
    started_at: Option<Timestamp>,
    /// The save after which the store knows of every earlier takeover.
    pending: Option<SaveNumber>,
}

impl ClaimCheck {
    /// Returns whether the input waits for the store.
    #[inline]
    pub(super) fn is_waiting(&self, saves: &Saves) -> bool {
        self.pending.is_some_and(|save| !saves.is_complete(save))
    }

    /// Returns whether a message may be retained now. Otherwise it is handled again after the wait.
    pub(super) fn pass(
        &mut self,
        session: &MqttSession,
        saves: &mut Saves,
        connection: ConnectionId,
        connected_at: Timestamp,
        now: Timestamp,
    ) -> Result<bool, Fault> {
        if self.is_waiting(saves) {
            return Ok(false);
        }
        // The message that has waited passes however long that took, so a slow store stops nothing.
        if self.pending.take().is_some()
            || now.since(self.started_at.unwrap_or(connected_at)) < VALID_MS
        {
            return session.check_claim(connection).map(|()| true);
        }
        self.started_at = Some(now);
        self.pending = Some(saves.request());
        Ok(false)
    }
}
