//! When the states of a queue's sessions were set. The times are not stored, so a leader assumes
//! the latest possible one for the states that it has inherited, and a listing misses none.

use crate::limits::SESSION_PAGE_MAX;
use crate::queue::features::session_states::{SessionStates, StateChange};
use crate::session::SessionId;
use crate::time::Timestamp;
use std::collections::BTreeMap;

/// The memory of one time. Its id is shared with the state.
const ENTRY_BYTES: usize = 48;

#[derive(Debug, Default)]
pub(in crate::queue) struct StateUpdates {
    /// When this leader took over.
    inherited_at: Timestamp,
    since_then: BTreeMap<SessionId, Timestamp>,
}

impl StateUpdates {
    pub(in crate::queue) fn inherited_at(now: Timestamp) -> Self {
        Self { inherited_at: now, since_then: BTreeMap::new() }
    }

    pub(in crate::queue) fn record(&mut self, change: &StateChange, now: Timestamp) {
        self.since_then.remove(&change.id);
        if change.state.is_some() {
            self.since_then.insert(change.id.clone(), now);
        }
    }

    /// Returns a page of the sessions whose state was set after a time.
    pub(in crate::queue) fn list(
        &self,
        states: &SessionStates,
        after: Timestamp,
        skip: u32,
        top: u32,
    ) -> Vec<SessionId> {
        let set_at = |id: &SessionId| *self.since_then.get(id).unwrap_or(&self.inherited_at);
        let updated = states.ids().filter(|id| set_at(id) > after);
        updated.skip(skip as usize).take(top.min(SESSION_PAGE_MAX) as usize).cloned().collect()
    }

    pub(super) fn memory(&self) -> usize {
        self.since_then.len() * ENTRY_BYTES
    }
}
