//! Notes cluster events for the timeline. The queues that one change affects in the same way share
//! one entry per vhost.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_cluster::metadata::MetadataEvent;
use leveret_engine::event::cluster::{ClusterEvent, ClusterEventInfo};
use leveret_engine::timeline::{Audience, Inbox, NAMES_MAX, Note};
use leveret_engine::{QueueMeta, Timestamp};

use super::Cause;

/// The notes of one metadata change.
pub(super) struct ChangeNotes<'a> {
    inbox: &'a Inbox,
    cause: &'a Cause,
    at: Timestamp,
    /// By the index of the event and the vhost.
    queues: BTreeMap<(usize, Arc<str>), Note>,
}

impl<'a> ChangeNotes<'a> {
    pub(super) fn new(inbox: &'a Inbox, cause: &'a Cause, at: Timestamp) -> Self {
        Self { inbox, cause, at, queues: BTreeMap::new() }
    }

    pub(super) fn add_node(&self, ClusterEventInfo { event, node, detail, .. }: &ClusterEventInfo) {
        let is_planned = *event == ClusterEvent::NodeDown && self.cause.is_planned_stop();
        let detail = if is_planned { format!("node {node} has stopped") } else { detail.clone() };
        let note = Note::new(event.name(), Audience::Monitoring, self.at, detail);
        let is_warning = event.is_warning() && !is_planned;
        self.inbox.note(Note { is_warning, ..note.on(Arc::clone(node)) });
    }

    pub(super) fn add_queue(&mut self, event: ClusterEvent, of: &MetadataEvent, queue: &QueueMeta) {
        let key = (event as usize, Arc::clone(&queue.vhost));
        if let Some(note) = self.queues.get_mut(&key) {
            note.count += 1;
            note.names.extend((note.names.len() < NAMES_MAX).then(|| Arc::clone(&queue.name)));
            return;
        }
        let detail = format!("because {}", self.cause.reason(of));
        let note = Note::new(event.name(), Audience::Management, self.at, detail);
        let (node, is_warning) = (self.cause.node().cloned(), event.is_warning());
        let note = Note { node, is_warning, ..note.about(Some(&queue.vhost), &queue.name) };
        self.queues.insert(key, note);
    }

    pub(super) fn finish(self) {
        self.queues.into_values().for_each(|note| self.inbox.tally(note));
    }
}
