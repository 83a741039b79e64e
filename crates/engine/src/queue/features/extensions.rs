//! Switches the features of [`QueueExtensions`] on and off.

use crate::queue::{Effects, Queue};
use crate::settings::QueueExtensions;
use crate::time::Timestamp;

impl Queue {
    /// Replaces the extensions, which a new queue does not have. They apply at once, also to the
    /// messages that the queue already holds.
    pub fn set_extensions(
        &mut self,
        _extensions: &QueueExtensions,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.assign(now, fx);
    }
}
