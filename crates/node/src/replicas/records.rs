//! What is agreed on of queues, as their copies on this node act on it: a copy begins, is given up, or is the only one again.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use leveret_cluster::replication::stored::{FoundCopy, Kept};
use leveret_cluster::replication::wire::Frame;
use leveret_cluster::replication::wire::proxy::Ask;
use leveret_cluster::replication::{
    self, Changes, Epoch, Incarnation, Position, QueueRecord, Recovered, Replica, ReplicaRecord,
    Ticket,
};
use leveret_engine::queue::Queue;
use leveret_engine::queue::ops::OpIndex;
use leveret_engine::queue::recovery::Recovery;
use leveret_engine::{Effects, QueueId, Timestamp};
use parking_lot::MutexGuard;

use super::copy::Copy;
use crate::effects::Scope;
use crate::journal::CopyWrite;
use crate::node::Node;
use crate::peers::Membership;
use crate::queues::{QueueCell, kept};

/// What is agreed on of one queue, as this node sees it.
struct Known {
    me: Membership,
    record: Arc<QueueRecord>,
    mine: Option<ReplicaRecord>,
    /// The start of this node that is agreed on.
    registered: Incarnation,
}

impl Known {
    /// Whether what this node has of the queue may belong to a history that was given up, and no log of it is going to say so.
    fn leaves_behind(&self, copy: Option<&Copy>) -> bool {
        let Self { record, mine, me, .. } = self;
        match copy {
            Some(copy) => mine.is_none() && copy.life().lineage < record.lineage,
            // It had the queue alone, and never heard of the mirror that took over.
            None => record.lineage > 0 && !record.is_in_sync(me.node) && !record.is_lost(),
        }
    }
}

impl Node {
    /// Records of queues have changed.
    pub(crate) fn learn(&self, changes: &Changes, now: Timestamp) {
        for queue in &changes.touched {
            self.learn_of(*queue, now);
        }
    }

    /// The queues are as they were found on disk: what is agreed on of them is acted on.
    pub(crate) fn learn_all(&self, now: Timestamp) {
        if self.membership().is_none() {
            return;
        }
        let mut queues: Vec<_> = self.queues.all().iter().map(|cell| cell.id).collect();
        queues.sort_unstable();
        for queue in queues {
            self.call_roll_if_elected(queue, now);
            self.learn_of(queue, now);
        }
    }

    fn learn_of(&self, queue: QueueId, now: Timestamp) {
        let (Some(cell), Some(known)) = (self.queues.get(queue), self.known(queue)) else { return };
        let mut scope = Scope::new(now);
        self.with_queue(&cell, &mut scope, |queue, fx| {
            self.follow_record(&cell, queue, &known, now, fx);
        });
        self.retry_gets(&cell, &mut scope);
        self.finish(&mut scope);
    }

    fn known(&self, queue: QueueId) -> Option<Known> {
        let me = self.membership()?;
        self.with_metadata(|metadata| {
            let record = metadata.queue(queue)?;
            let mine = record.replica(me.node).copied();
            let registered = metadata.node(me.node).map(|node| node.incarnation)?;
            Some(Known { me, record: Arc::clone(record), mine, registered })
        })
    }

    fn follow_record(
        &self,
        cell: &Arc<QueueCell>,
        queue: &mut Queue,
        known: &Known,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let mut place = cell.copy.lock();
        if known.leaves_behind(place.as_deref()) {
            self.journal.set_aside(cell);
            self.give_copy_up(cell, &mut place, queue, now, fx);
        }
        let Some(mine) = known.mine else {
            return self.give_copy_up(cell, &mut place, queue, now, fx);
        };
        if place.is_none() && known.record.replicas.len() == 1 {
            // Nobody else has it: there is nothing that others would have to agree on.
            match mine.is_in_sync() {
                true if self.leads(cell.id) => lead_alone(queue, known.record.epoch, now, fx),
                // Its consumers have been led away.
                true => queue.rest(),
                false => queue.stand_down(fx),
            }
            return;
        }
        if place.is_none() {
            *place = Some(Box::new(self.begin_copy(cell, queue, known, mine, now, fx)));
            cell.copy.note_here(true);
        }
        let Some(copy) = place.as_mut() else { return };
        copy.open(|found| self.new_replica(cell.id, known.me, found));
        let Some(replica) = copy.replica_mut() else { return };
        let mut wanted = replication::Effects::default();
        replica.learn(&known.record, known.registered, now, &mut wanted);
        self.do_for_copy(cell, copy, queue, wanted, now, fx);
        let (leader, reign) = (known.record.leader, known.record.epoch);
        if let Some(leader) = leader.filter(|leader| leader.node != known.me.node)
            && let Some(had) = copy.take_stood_down(reign)
        {
            let told = Ask::StoodDown { queue: cell.id, reign, had };
            self.send_frame(leader.node, Frame::Ask(reign, told));
        }
        if fx.ops.is_empty() && copy.is_alone_and_done() {
            self.end_copy(cell, &mut place, queue, now, fx);
        }
    }

    fn new_replica(&self, queue: QueueId, me: Membership, recovered: Recovered) -> Replica {
        let last = Ticket(self.replicas.last_ticket.load(Ordering::Relaxed));
        Replica::new(queue, me.node, me.incarnation, recovered).writing_after(last)
    }

    /// Takes the copy of a queue away, if there is one.
    fn take_copy(&self, cell: &QueueCell, place: &mut Option<Box<Copy>>) -> Option<Box<Copy>> {
        let copy = place.take()?;
        cell.copy.note_here(false);
        let (_, Ticket(last)) = copy.written_upto();
        self.replicas.last_ticket.fetch_max(last, Ordering::Relaxed);
        Some(copy)
    }

    /// The queue has other copies from now on: the log goes on behind what the queue has done so far, if this node had it,
    /// and begins if not.
    fn begin_copy(
        &self,
        cell: &Arc<QueueCell>,
        queue: &mut Queue,
        known: &Known,
        mine: ReplicaRecord,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Copy {
        let last = queue.last_op().unwrap_or_default();
        let base = Position { index: last, ..Position::default() };
        let (rid, lineage) = (mine.rid, known.record.lineage);
        let sessions = self.remote.written_sessions(cell.id);
        let recovered = Recovered { rid, lineage, base, sessions, ..Recovered::default() };
        let copy = Copy::beginning(self.new_replica(cell.id, known.me, recovered), last);
        let begins = Kept::Begins { life: copy.life(), base };
        self.journal.keep(cell, vec![CopyWrite::Kept(begins)], copy.written_upto());
        queue.set_copied(true, now, fx);
        if known.record.is_led_by(known.me.node) && queue.leads() {
            // If it has rested until now, it goes on behind the start of its epoch.
            return if queue.delivers() { copy.delivers_already() } else { copy };
        }
        queue.stand_down(fx);
        copy
    }

    /// No other node has a copy any more, and what the log says is done.
    pub(super) fn end_copy(
        &self,
        cell: &Arc<QueueCell>,
        place: &mut MutexGuard<'_, Option<Box<Copy>>>,
        queue: &mut Queue,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Some(copy) = self.take_copy(cell, place) else { return };
        let (reign, sessions) = copy.known_sessions();
        self.remote.take_log_over(cell.id, reign, sessions);
        self.store_all_positions(cell);
        self.journal.keep(cell, vec![CopyWrite::Kept(Kept::Ends)], copy.written_upto());
        queue.set_copied(false, now, fx);
        match self.leads(cell.id) {
            true => queue.may_deliver(true, now, fx),
            // Nobody does, while its node is not heard of.
            false => queue.rest(),
        }
    }

    /// This node has no copy of the queue any more, or never had: what is here goes.
    fn give_copy_up(
        &self,
        cell: &Arc<QueueCell>,
        place: &mut MutexGuard<'_, Option<Box<Copy>>>,
        queue: &mut Queue,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let had = self.take_copy(cell, place).is_some() || queue.last_op() > Some(OpIndex(0));
        queue.stand_down(fx);
        if had {
            cell.copy.count_making();
            self.journal.give_up(cell);
            queue.begin_again(kept(cell.keep, OpIndex(1)), now, fx);
        }
    }

    /// A copy as it was found on disk. Says how many messages its queue has.
    pub(crate) fn copy_found(
        &self,
        cell: &Arc<QueueCell>,
        recovery: Recovery,
        (found, applied): (FoundCopy, OpIndex),
        scope: &mut Scope<'_>,
    ) -> u64 {
        let now = scope.now;
        self.with_queue(cell, scope, |queue, fx| {
            *cell.copy.lock() = Some(Box::new(Copy::found(found, applied)));
            cell.copy.note_here(true);
            queue.stand_down(fx);
            refill(cell, queue, recovery, applied, now, fx);
            queue.counts().ready
        })
    }
}

/// Fills an empty queue that does not lead with what the store has of it.
pub(super) fn refill(
    cell: &QueueCell,
    queue: &mut Queue,
    recovery: Recovery,
    applied: OpIndex,
    now: Timestamp,
    fx: &mut Effects,
) {
    queue.recover(recovery, kept(cell.keep, OpIndex(applied.0 + 1)), now, fx);
    queue.set_copied(true, now, fx);
}

fn lead_alone(queue: &mut Queue, reign: Epoch, now: Timestamp, fx: &mut Effects) {
    queue.leads_after(reign.before());
    if !queue.leads() {
        let last = queue.last_op().unwrap_or_default();
        queue.lead(last, now, fx);
    }
    queue.may_deliver(true, now, fx);
}
