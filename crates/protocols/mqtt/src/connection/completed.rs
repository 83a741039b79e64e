//! The QoS 2 deliveries that a client has just completed. Their queue may not have stored the
//! acknowledgement yet, and then delivers them again after a crash.

use std::collections::VecDeque;

use leveret_model::Timestamp;

use crate::limits::{COMPLETED_MAX, COMPLETED_MS};
use crate::store::entry::Completed;

/// Oldest first. Only a later completion removes one, so they outlast any outage.
#[derive(Default)]
pub(crate) struct RecentlyCompleted(VecDeque<(Timestamp, Completed)>);

impl RecentlyCompleted {
    pub(crate) fn add(&mut self, delivery: Completed, now: Timestamp) {
        while self.0.front().is_some_and(|(at, _)| now.since(*at) > COMPLETED_MS)
            || self.0.len() >= COMPLETED_MAX
        {
            self.0.pop_front();
        }
        self.0.push_back((now, delivery));
    }

    /// Adds those of an earlier connection.
    pub(crate) fn restore(&mut self, stored: &[Completed]) {
        self.0.extend(stored.iter().map(|delivery| (Timestamp(0), *delivery)));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Completed> {
        self.0.iter().map(|(_, delivery)| *delivery)
    }
}
