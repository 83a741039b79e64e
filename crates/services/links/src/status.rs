//! The state and counters that a running link shares with the management API.

use leveret_model::parameter::ParameterValue;
use leveret_model::view::{LinkCounts, LinkState};
use parking_lot::Mutex;
use tokio::sync::watch;

/// The status of one link. A link updates it once per batch of messages.
#[derive(Debug)]
pub struct LinkStatus {
    state: watch::Sender<LinkState>,
    counts: Mutex<LinkCounts>,
    fields: Mutex<Vec<(&'static str, ParameterValue)>>,
}

impl Default for LinkStatus {
    fn default() -> Self {
        Self {
            state: watch::Sender::new(LinkState::Starting),
            counts: Mutex::default(),
            fields: Mutex::default(),
        }
    }
}

impl LinkStatus {
    /// Sets the state. Subscribers are notified only if it differs.
    pub fn set_state(&self, state: LinkState) {
        self.state.send_if_modified(|current| {
            let differs = *current != state;
            *current = state;
            differs
        });
    }

    /// Subscribes to the state.
    pub fn state(&self) -> watch::Receiver<LinkState> {
        self.state.subscribe()
    }

    /// Changes the counters.
    pub fn count(&self, change: impl FnOnce(&mut LinkCounts)) {
        change(&mut self.counts.lock());
    }

    /// Returns the counters.
    pub fn counts(&self) -> LinkCounts {
        *self.counts.lock()
    }

    /// Adds or replaces a field, such as the URI that the link has chosen from a list.
    pub fn set_field(&self, name: &'static str, value: ParameterValue) {
        let mut fields = self.fields.lock();
        match fields.iter_mut().find(|(key, _)| *key == name) {
            Some((_, old)) => *old = value,
            None => fields.push((name, value)),
        }
    }

    /// Removes a field that no longer applies.
    pub(crate) fn remove_field(&self, name: &str) {
        self.fields.lock().retain(|(key, _)| *key != name);
    }

    /// Returns the fields.
    pub fn fields(&self) -> Vec<(&'static str, ParameterValue)> {
        self.fields.lock().clone()
    }
}
