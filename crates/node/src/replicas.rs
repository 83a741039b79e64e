//! The copies of queues on this node. A queue that other nodes have copies of has a [`Copy`] beside it: the log that its
//! leader sends to its mirrors. What the log wants done is carried out here, under the queue's lock, so that all copies
//! see everything in one order.
//!
//! ```text
//!  leader:  queue ──ops──▶ log ──▶ group commit          mirror:  frames ──▶ log ──▶ group commit
//!                           │                                                  │
//!                           └──▶ frames to mirrors                 committed ops ──▶ queue, which is passive
//! ```
//!
//! *Invariant:* the lock of a copy is taken under that of its queue, and frames are sent under both.

mod copy;
mod damage;
mod incoming;
mod pace;
mod parts;
mod readable;
mod records;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use leveret_cluster::replication::{
    self, Bug, ClusterCommand, Entry, Epoch, Fatal, Happened, Known, Message, NodeId, Payload,
    SessionId, Ticket,
};
use leveret_engine::queue::Queue;
use leveret_engine::queue::ops::encode::decode_ops;
use leveret_engine::queue::ops::{Op, OpIndex};
use leveret_engine::{Damaged, Effects, QueueId, Timestamp};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::effects::Scope;
use crate::id_map::IdMap;
use crate::node::Node;
use crate::queues::QueueCell;
use pace::Pace;
use readable::Suspended;

pub(crate) use copy::CopyPlace;
pub use parts::CopiesError;

/// A lease that ends so soon, in milliseconds, may be over by the time that somebody looks at it.
const LAPSES_MS: u64 = 500;

/// Bytes of what copies tell another node in one frame, at most, unless one message has more: a mirror that comes back may lack
/// more than a frame can have.
const FRAME_BYTES_MAX: usize = 4 << 20;

/// What concerns all copies of this node.
#[derive(Default)]
pub(crate) struct Replicas {
    /// Until when this node may deliver from queues with other copies (rule R14).
    lease_until: AtomicU64,
    /// The number of the next group to be written.
    next_group: AtomicU64,
    /// The highest ticket of the copies that have ended.
    last_ticket: AtomicU64,
    /// Queues that are to be made again from the store, once a group is written.
    again: Mutex<IdMap<QueueId, (Arc<QueueCell>, u64)>>,
    /// Queues of which parts are wanted.
    parts: Mutex<BTreeMap<QueueId, Arc<QueueCell>>>,
    /// When they may be sent.
    pace: Mutex<Pace>,
    /// Bytes of parts that are on their way to mirrors.
    under_way: Arc<AtomicUsize>,
    /// Followers that were sent something they cannot decode.
    suspended: Suspended,
    /// Why this node must not go on.
    fatal: Mutex<Option<Fatal>>,
}

/// Whether a copy begins to come.
fn begins_copy(happened: &Happened) -> bool {
    matches!(happened, Happened::Received(part) if part.part == 0)
}

/// Decodes the ops of a log entry.
pub(crate) fn ops_of(entry: &Entry) -> Result<SmallVec<[(OpIndex, Op); 1]>, Damaged> {
    let bytes: &[u8] = match &entry.payload {
        Payload::Op(op) => &op.bytes,
        Payload::EpochStart | Payload::SessionEnd(_) => &[],
    };
    decode_ops(bytes).collect()
}

impl Replicas {
    /// A group has been written, so that the store shows it.
    pub(crate) fn group_written(&self, number: u64) {
        self.next_group.fetch_max(number + 1, Ordering::Release);
    }

    fn lease_until(&self) -> Timestamp {
        Timestamp(self.lease_until.load(Ordering::Relaxed))
    }
}

impl Node {
    /// Whether this node knows what the others have, and what is agreed on but for the time of a lease. One that is alone does.
    #[inline]
    pub(crate) fn is_current(&self, now: Timestamp) -> bool {
        self.peers.membership().is_none()
            || now < self.replicas.lease_until() && self.has_met_others()
    }

    /// This node may serve clients, and deliver from queues with other copies, until then: a heartbeat was answered.
    pub fn set_lease(&self, until: Timestamp, now: Timestamp) {
        self.renew_transients(until, now);
        let before = self.replicas.lease_until.swap(until.0, Ordering::Relaxed);
        self.tell_operators(now);
        self.refuse_stuck(now);
        self.review_roll_calls(now);
        self.resume_senders(now);
        self.retry_deletions(now);
        self.tell_held_up();
        self.journal.loads.try_again();
        if before > now.plus(LAPSES_MS).0 {
            return;
        }
        self.read_clients();
        for cell in self.copied() {
            let mut scope = Scope::new(now);
            self.with_copy(&cell, &mut scope, |_, _, _| {});
            self.finish(&mut scope);
        }
    }

    /// Clients may not have been read until now, since this node was not [current](Self::is_current).
    pub(crate) fn read_clients(&self) {
        for handle in self.connections.all() {
            handle.mailbox.end_rest();
        }
    }

    /// The queues with a copy here, in one order.
    fn copied(&self) -> Vec<Arc<QueueCell>> {
        let mut cells = self.queues.all();
        cells.retain(|cell| cell.copy.is_here());
        cells.sort_unstable_by_key(|cell| cell.id);
        cells
    }

    /// What copies on another node tell those on this one.
    pub(crate) fn copies(&self, from: NodeId, messages: Vec<Message>, now: Timestamp) {
        let mut scope = Scope::new(now);
        for message in messages {
            // One that is not here, or not any more: its leader asks again.
            if let Some(cell) = self.queues.get(message.queue())
                && self.replicas.suspended.admits(&cell, from, &message, now)
            {
                self.with_copy(&cell, &mut scope, |replica, now, fx| {
                    replica.receive(message, now, fx);
                });
            }
        }
        self.finish(&mut scope);
    }

    /// The connection to a node is new: what was sent over the one before may be lost.
    pub(crate) fn copies_reconnected(&self, node: NodeId, now: Timestamp) {
        let mut scope = Scope::new(now);
        for cell in self.copied() {
            self.with_copy(&cell, &mut scope, |replica, now, fx| {
                replica.reconnected(node, now, fx);
            });
        }
        self.finish(&mut scope);
    }

    /// What a copy has written is on disk.
    pub(crate) fn copy_written(&self, cell: &Arc<QueueCell>, upto: Ticket, scope: &mut Scope<'_>) {
        self.with_live(cell, scope, |copy, now, fx| {
            if let Some(replica) = copy.replica_mut() {
                replica.written(upto, now, fx);
            }
            fx.sends.extend(copy.incoming.as_mut().and_then(|incoming| incoming.written()));
        });
    }

    /// In which reign this node leads a queue, and what the log of its copies has of a session; none while there is no other
    /// copy. The caller holds the queue's lock.
    pub(crate) fn known_publishes(
        &self,
        cell: &QueueCell,
        session: SessionId,
    ) -> Option<(Epoch, Known)> {
        let known = cell.copy.lock().as_ref().map(|copy| copy.known_of(session));
        if Bug::AppendsResentPublishes.is_planted() {
            return known.map(|(reign, _)| (reign, Known::default()));
        }
        known
    }

    /// A session has ended: the log of a queue need not know its publishes any more.
    pub(crate) fn end_logged_session(
        &self,
        cell: &Arc<QueueCell>,
        session: SessionId,
        scope: &mut Scope<'_>,
    ) {
        if !cell.copy.is_here() {
            return;
        }
        let now = scope.now;
        self.with_queue(cell, scope, |queue, fx| {
            let mut place = cell.copy.lock();
            let Some(copy) = place.as_mut() else { return };
            let mut wanted = replication::Effects::default();
            copy.end_session(queue, session, now, &mut wanted);
            self.do_for_copy(cell, copy, queue, wanted, now, fx);
        });
    }

    /// The same for all sessions of which something is said, of all queues that this node leads.
    pub(crate) fn end_logged_sessions(
        &self,
        ended: impl Fn(SessionId) -> bool,
        scope: &mut Scope<'_>,
    ) {
        for cell in self.copied() {
            let sessions = cell.copy.lock().as_ref().map(|copy| copy.led_sessions(&ended));
            for session in sessions.unwrap_or_default() {
                self.end_logged_session(&cell, session, scope);
            }
        }
    }

    /// Looks after a copy whose time has come.
    pub(crate) fn tick_copy(&self, cell: &Arc<QueueCell>, scope: &mut Scope<'_>) {
        self.with_copy(cell, scope, |replica, now, fx| {
            for node in self.peers.links.parked_for(cell.id) {
                replica.postpone_resend(node, now);
            }
            replica.tick(now, fx);
        });
    }

    /// Lets the copy of a queue work, if it is here, and does what it wants done.
    pub(crate) fn with_copy(
        &self,
        cell: &Arc<QueueCell>,
        scope: &mut Scope<'_>,
        work: impl FnOnce(&mut replication::Replica, Timestamp, &mut replication::Effects),
    ) {
        self.with_live(cell, scope, |copy, now, fx| {
            if let Some(replica) = copy.replica_mut() {
                work(replica, now, fx);
            }
        });
    }

    /// The same with all that belongs to the copy, once it knows what is agreed on.
    fn with_live(
        &self,
        cell: &Arc<QueueCell>,
        scope: &mut Scope<'_>,
        work: impl FnOnce(&mut copy::Copy, Timestamp, &mut replication::Effects),
    ) {
        if !cell.copy.is_here() {
            return;
        }
        let now = scope.now;
        let turned = self.with_queue(cell, scope, |queue, fx| {
            let mut place = cell.copy.lock();
            let Some(copy) = place.as_mut().filter(|copy| copy.is_live()) else { return false };
            let mut wanted = replication::Effects::default();
            work(copy, now, &mut wanted);
            self.do_for_copy(cell, copy, queue, wanted, now, fx);
            let turned = std::mem::take(&mut copy.turned);
            if fx.ops.is_empty() && copy.is_alone_and_done() {
                self.end_copy(cell, &mut place, queue, now, fx);
            }
            turned || place.is_none()
        });
        if turned {
            self.retry_gets(cell, scope);
        }
    }

    /// Takes the ops that a queue has emitted into its log. The caller holds the queue's lock.
    pub(crate) fn log_ops(
        &self,
        cell: &Arc<QueueCell>,
        queue: &mut Queue,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let mut place = cell.copy.lock();
        let Some(copy) = place.as_mut() else {
            // It has just been given up.
            return fx.ops.clear();
        };
        // What becomes visible at once may let the queue emit more.
        while !fx.ops.is_empty() {
            let mut wanted = replication::Effects::default();
            for logged in fx.ops.drain(..) {
                copy.append(&logged, now, &mut wanted);
            }
            self.do_for_copy(cell, copy, queue, wanted, now, fx);
        }
        if copy.is_alone_and_done() {
            self.end_copy(cell, &mut place, queue, now, fx);
        }
    }

    /// Does what a copy wants done.
    fn do_for_copy(
        &self,
        cell: &Arc<QueueCell>,
        copy: &mut copy::Copy,
        queue: &mut Queue,
        wanted: replication::Effects,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let replication::Effects { writes, mut sends, alterations, supplies, happened, fatal } =
            wanted;
        if let Some(fatal) = fatal {
            return self.stop_for(fatal);
        }
        if happened.iter().any(|it| matches!(it, Happened::Quarantined { .. })) {
            self.journal.set_aside(cell);
        }
        let kept = copy.kept(writes, &happened, cell.place.slot().is_some());
        let again = copy.made_again_for(&kept);
        if !kept.is_empty() {
            let group = self.journal.keep(cell, kept, copy.written_upto());
            if again {
                cell.copy.count_making();
                self.replicas.again.lock().insert(cell.id, (Arc::clone(cell), group));
                self.journal.want();
            }
        }
        copy.incoming.iter_mut().for_each(|incoming| incoming.answer(&mut sends));
        if copy.is_filing() && happened.iter().any(begins_copy) {
            self.want_snapshot(cell);
        }
        let committed =
            happened.iter().any(|it| matches!(it, Happened::Committed(_) | Happened::Final));
        for happened in happened {
            if happened == Happened::Deposed {
                let had = queue.taken();
                copy.note_stood_down(had.clone(), now);
                // Where the record says so, they have been led away.
                if self.leads(cell.id) {
                    copy.note_left(self.remote.without_out(cell.id, had));
                }
            }
            copy.note(queue, happened, now, fx);
        }
        if copy.has_unreadable_entry {
            return self.stop_for(Fatal::UnreadableEntry { queue: cell.id });
        }
        copy.deliver(queue, self.replicas.lease_until(), now, fx);
        if committed && copy.sending.as_ref().is_some_and(|sending| sending.waits_for_commit()) {
            self.journal.want_checkpoints();
        }
        self.send_copies(cell.id, sends);
        for alteration in alterations {
            // The record tells whether it was done; until then it is asked for again.
            self.decide(ClusterCommand::Alter(alteration), now, Box::new(|_| {}));
        }
        if !supplies.is_empty() {
            copy.sending.get_or_insert_default().want(supplies);
            self.replicas.parts.lock().insert(cell.id, Arc::clone(cell));
            self.journal.want();
        }
        if copy.count_under_way() && !self.replicas.parts.lock().is_empty() {
            self.journal.want();
        }
        copy.repeat_window(queue, fx);
        if committed && let Some(wanted) = copy.note_oldest(queue, now) {
            self.do_for_copy(cell, copy, queue, wanted, now, fx);
        }
    }

    /// Makes the store's writer end the process.
    fn stop_for(&self, fatal: Fatal) {
        self.replicas.fatal.lock().get_or_insert(fatal);
        self.journal.want();
    }

    /// A checkpoint of a queue with all that it holds is wanted, for a copy that is sent or one that comes.
    fn want_snapshot(&self, cell: &Arc<QueueCell>) {
        self.replicas.parts.lock().insert(cell.id, Arc::clone(cell));
        self.journal.want_checkpoints();
    }

    fn send_copies(&self, queue: QueueId, sends: Vec<(NodeId, Message)>) {
        for (to, messages) in frames_of(sends) {
            self.peers.links.send_replication(to, queue, messages);
        }
    }
}

/// Messages that go to a node together, in their order.
fn frames_of(sends: Vec<(NodeId, Message)>) -> Vec<(NodeId, Vec<Message>)> {
    let mut frames: Vec<(NodeId, usize, Vec<Message>)> = Vec::new();
    for (to, message) in sends {
        let bytes = message.byte_len();
        let last = frames.iter_mut().rfind(|(node, ..)| *node == to);
        match last.filter(|(_, has, _)| *has + bytes <= FRAME_BYTES_MAX) {
            Some((_, has, messages)) => {
                *has += bytes;
                messages.push(message);
            }
            None => frames.push((to, bytes, vec![message])),
        }
    }
    frames.into_iter().map(|(to, _, messages)| (to, messages)).collect()
}
