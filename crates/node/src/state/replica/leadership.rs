//! The state that a replica has only while it leads, and the conditions for delivery (R14).

use std::collections::VecDeque;

use leveret_cluster::bugs::Bug;
use leveret_cluster::ids::Epoch;
use leveret_cluster::replication::{PublishRange, Replica};
use leveret_engine::Timestamp;
use leveret_engine::queue::Queue;
use leveret_engine::queue::storage::ops::OpIndex;

use super::manual_sync::ManualSync;
use super::outgoing::OutgoingSnapshots;
use crate::state::lease::NodeLease;

/// A leader's state in one epoch.
#[derive(Debug)]
pub(super) struct Leadership {
    epoch: Epoch,
    /// The index of the epoch's first entry.
    start: OpIndex,
    /// The time from which this leader may deliver even without a report from the previous leader.
    deliver_from: Timestamp,
    /// Whether delivery is enabled in the queue.
    delivers: bool,
    /// The producer and publish numbers of ops that are emitted but not appended yet.
    origins: VecDeque<(OpIndex, PublishRange)>,
    /// The snapshots that are being sent, if any.
    pub(super) outgoing: Option<Box<OutgoingSnapshots>>,
    pub(super) manual_sync: ManualSync,
}

impl Leadership {
    /// `delivers` is true for a queue that was unreplicated until now, and goes on delivering.
    pub(super) fn new(
        epoch: Epoch,
        start: OpIndex,
        deliver_from: Timestamp,
        delivers: bool,
    ) -> Self {
        Self {
            epoch,
            start,
            deliver_from,
            delivers,
            origins: VecDeque::new(),
            outgoing: None,
            manual_sync: ManualSync::default(),
        }
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the index of the epoch's first entry.
    pub(super) fn start(&self) -> OpIndex {
        self.start
    }

    pub(super) fn delivers(&self) -> bool {
        self.delivers
    }

    /// Returns whether the previous leader can no longer deliver.
    pub(super) fn has_taken_over(&self, now: Timestamp) -> bool {
        self.delivers || now >= self.deliver_from
    }

    /// Ends the wait for the previous leader's lease, because that leader has stopped.
    pub(super) fn end_handover(&mut self, now: Timestamp) {
        self.deliver_from = self.deliver_from.min(now);
    }

    /// Decides whether to deliver, and returns the decision if it has changed. A leader delivers
    /// only with a lease (R14), a quorum and a completed handover.
    pub(super) fn update_delivery(
        &mut self,
        log: &Replica,
        queue: &Queue,
        lease: &NodeLease,
        now: Timestamp,
    ) -> Option<bool> {
        // Wait until the ISR has the start of this epoch, and no inherited message is withheld. The
        // queue cannot keep those hidden once it has published after them.
        let has_started = self.delivers
            || log.is_epoch_visible() && !queue.log().has_withheld_messages(self.start);
        let may_deliver = has_started
            && now >= self.deliver_from
            && (lease.allows_delivery(now) || Bug::DeliversWithoutLease.is_planted())
            && log.assignment().is_some_and(|assignment| assignment.has_quorum());
        (std::mem::replace(&mut self.delivers, may_deliver) != may_deliver).then_some(may_deliver)
    }

    /// Returns when time alone can start deliveries. The other conditions change through events,
    /// and one timer of the node watches the lease.
    pub(super) fn delivery_deadline(&self) -> Option<Timestamp> {
        (!self.delivers).then_some(self.deliver_from)
    }

    /// Attaches a producer's publish numbers to an op that the queue has just emitted.
    pub(super) fn note_origin(&mut self, op: OpIndex, origin: PublishRange) {
        self.origins.push_back((op, origin));
    }

    /// Takes the publish numbers of the next op to append, if it has any.
    pub(super) fn take_origin(&mut self, op: OpIndex) -> Option<PublishRange> {
        self.origins.pop_front_if(|(of, _)| *of == op).map(|(_, origin)| origin)
    }
}
