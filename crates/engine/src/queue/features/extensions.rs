//! Switches the features of [`QueueExtensions`] on and off.

use super::groups::Groups;
use crate::exchange::deduplication::KeySource;
use crate::queue::{Effects, Queue};
use crate::settings::QueueExtensions;
use crate::time::Timestamp;
use std::sync::Arc;

impl Queue {
    /// Replaces the extensions, which a new queue does not have. They apply at once, also to the
    /// messages that the queue already holds.
    pub fn set_extensions(
        &mut self,
        extensions: &QueueExtensions,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if let Some(seen) = &mut self.dedup {
            seen.key_source = KeySource::new(extensions.deduplicates_message_id);
        }
        self.set_group_header(extensions.message_group_header.as_ref(), now, fx);
    }

    fn set_group_header(&mut self, header: Option<&Arc<str>>, now: Timestamp, fx: &mut Effects) {
        let header = header.filter(|_| !self.is_stream());
        if self.groups.as_deref().map(Groups::header) == header {
            return;
        }
        // Messages that were assigned together may belong to one group now.
        self.unassign_all();
        self.groups = header.map(|header| Box::new(Groups::new(Arc::clone(header))));
        self.requeue_order = None;
        self.assign(now, fx);
    }
}
