//! The consumers that other nodes have on queues led here, and the messages sent to those nodes.
//!
//! This is bookkeeping only. Callers change the queue to match, under the queue's lock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leveret_cluster::ids::{Epoch, NodeId};
use leveret_cluster::limits::Limits;
use leveret_cluster::wire::proxy::{Roster, SettledRange};
use leveret_engine::seq::RangeSet;
use leveret_engine::{ConsumerId, Queue, QueueId, SeqRange};
use parking_lot::Mutex;

use crate::state::{IdMap, QueueCell, first_id, node_of_id, range_of, ranges_of, row};

/// The remote consumers of all queues that this node leads.
#[derive(Default)]
pub(crate) struct RemoteConsumers {
    inner: Mutex<Inner>,
}

#[derive(Default)]
pub(crate) struct Inner {
    by_id: IdMap<ConsumerId, Subscription>,
    /// Consumer ids begin with their node, so this is also ordered by node within a queue.
    by_queue: BTreeSet<(QueueId, ConsumerId)>,
    gets: BTreeMap<(QueueId, NodeId), Gets>,
    /// The queues in which a node has claims on messages.
    claims: BTreeSet<(QueueId, NodeId)>,
}

/// One consumer of another node.
struct Subscription {
    cell: Arc<QueueCell>,
    /// The queue's epoch as the consumer's node knew it when it subscribed.
    epoch: Epoch,
    /// The flow control window: how many more bytes may be sent.
    room: u64,
    /// Messages that were sent and are not settled.
    unacked: RangeSet,
    /// The consumers whose messages wait for `room`: this one, and those behind it on its channel.
    waiters: BTreeSet<ConsumerId>,
    /// Whether it is cancelled. The entry stays until `unacked` is empty.
    cancelled: bool,
    /// Frames to or from its node may have been lost since it subscribed.
    suspended: bool,
}

/// Unsettled messages that one node fetched from one queue with `basic.get`.
#[derive(Default)]
struct Gets {
    current: RangeSet,
    /// Sent before the peer connection was lost, so the node may not have them.
    suspended: RangeSet,
}

/// Settlements of a node, split by whether this leader sent the messages.
#[derive(Default)]
pub(crate) struct SplitSettles {
    pub(crate) present: Vec<SettledRange>,
    pub(crate) earlier: Vec<SettledRange>,
}

/// Messages to requeue, by the consumer that took them; `None` is `basic.get`.
pub(crate) type Released = Vec<(Option<ConsumerId>, Vec<SeqRange>)>;

/// Removes everything but `held` from `out` and returns it.
fn take_all_but(out: &mut RangeSet, held: &[SeqRange]) -> Vec<SeqRange> {
    let mut lost = out.clone();
    held.iter().for_each(|range| _ = lost.remove(row(*range)));
    lost.iter().for_each(|range| _ = out.remove(range));
    ranges_of(&lost)
}

/// Moves the parts of `rest` that are in `out` to `present`, as settled by `owner`.
fn claim(
    out: &mut RangeSet,
    owner: Option<ConsumerId>,
    rest: &mut Vec<SettledRange>,
    present: &mut Vec<SettledRange>,
) {
    for settled in std::mem::take(rest) {
        let all = row(settled.range);
        let mut at = all.start;
        while at < all.end {
            let (end, is_out) = out.leading_run(at..all.end);
            let range = range_of(&(at..end));
            if is_out {
                out.remove(at..end);
                present.push(SettledRange { consumer: owner, range, ..settled });
            } else {
                rest.push(SettledRange { range, ..settled });
            }
            at = end;
        }
    }
}

impl Inner {
    fn ids(&self, queue: QueueId, node: NodeId) -> Vec<ConsumerId> {
        let start = |node| (queue, ConsumerId(first_id(node)));
        let of_node = self.by_queue.range(start(node)..start(NodeId(node.0 + 1)));
        of_node.map(|(_, id)| *id).collect()
    }

    fn all_ids(&self, queue: QueueId) -> Vec<ConsumerId> {
        let all = self.by_queue.range((queue, ConsumerId(0))..=(queue, ConsumerId(u64::MAX)));
        all.map(|(_, id)| *id).collect()
    }

    fn suspended(&self, queue: QueueId, node: NodeId) -> Vec<ConsumerId> {
        let mut ids = self.ids(queue, node);
        ids.retain(|id| self.by_id[id].suspended);
        ids
    }

    fn get_mut(&mut self, node: NodeId, id: ConsumerId) -> Option<&mut Subscription> {
        if node_of_id(id.0) != node {
            return None;
        }
        self.by_id.get_mut(&id)
    }

    fn remove(&mut self, id: ConsumerId) -> Option<Subscription> {
        let removed = self.by_id.remove(&id)?;
        self.by_queue.remove(&(removed.cell.id, id));
        Some(removed)
    }

    fn forget_if_done(&mut self, id: ConsumerId) {
        if self.by_id.get(&id).is_some_and(|it| it.cancelled && it.unacked.is_empty()) {
            self.remove(id);
        }
    }

    fn forget_gets_if_done(&mut self, key: (QueueId, NodeId)) {
        let is_done = |gets: &Gets| gets.current.is_empty() && gets.suspended.is_empty();
        if self.gets.get(&key).is_some_and(is_done) {
            self.gets.remove(&key);
        }
    }
}

fn gets_of(queue: QueueId) -> std::ops::RangeInclusive<(QueueId, NodeId)> {
    (queue, NodeId(0))..=(queue, NodeId(u64::MAX))
}

impl RemoteConsumers {
    /// Adds or resumes a consumer whose client holds `held`. Returns the messages that were sent
    /// to it and have to be requeued, or `None` if it is new here.
    pub(crate) fn subscribe(
        &self,
        id: ConsumerId,
        cell: &Arc<QueueCell>,
        epoch: Epoch,
        held: &[SeqRange],
    ) -> Option<Vec<SeqRange>> {
        let mut inner = self.inner.lock();
        let mut out = RangeSet::new();
        let lost = inner.remove(id).map(|before| {
            out = before.unacked;
            // The queue adds a cancelled consumer anew, and adopts its messages again.
            take_all_but(&mut out, if before.cancelled { &[] } else { held })
        });
        let subscription = Subscription {
            cell: Arc::clone(cell),
            epoch,
            room: Limits::get().consumer_window_bytes,
            unacked: out,
            waiters: BTreeSet::new(),
            cancelled: false,
            suspended: false,
        };
        inner.by_id.insert(id, subscription);
        inner.by_queue.insert((cell.id, id));
        lost
    }

    /// Forgets a consumer; returns whether it was known.
    pub(crate) fn remove(&self, id: ConsumerId) -> bool {
        self.inner.lock().remove(id).is_some()
    }

    /// Forgets a queue's consumers and gets, and returns the nodes that had consumers.
    pub(crate) fn forget_queue(&self, queue: QueueId) -> BTreeSet<NodeId> {
        let mut inner = self.inner.lock();
        inner.gets.extract_if(gets_of(queue), |_, _| true).for_each(drop);
        inner.claims.extract_if(gets_of(queue), |_| true).for_each(drop);
        let ids = inner.all_ids(queue);
        ids.iter().for_each(|id| _ = inner.remove(*id));
        ids.into_iter().map(|id| node_of_id(id.0)).collect()
    }

    /// The queue of a consumer.
    pub(crate) fn queue_of(&self, id: ConsumerId) -> Option<Arc<QueueCell>> {
        self.inner.lock().by_id.get(&id).map(|it| Arc::clone(&it.cell))
    }

    /// The queues on which a node has consumers or unsettled messages.
    pub(crate) fn queues_of(&self, node: NodeId) -> BTreeSet<QueueId> {
        let inner = self.inner.lock();
        let consumed = inner.by_queue.iter().filter(|(_, id)| node_of_id(id.0) == node);
        let fetched = inner.gets.keys().chain(&inner.claims).filter(|(_, of)| *of == node);
        consumed.map(|(queue, _)| *queue).chain(fetched.map(|(queue, _)| *queue)).collect()
    }

    /// The nodes with consumers that subscribed to a queue before `epoch`.
    pub(crate) fn nodes_before(&self, queue: QueueId, epoch: Epoch) -> BTreeSet<NodeId> {
        let inner = self.inner.lock();
        let older = inner.all_ids(queue).into_iter().filter(|id| inner.by_id[id].epoch < epoch);
        older.map(|id| node_of_id(id.0)).collect()
    }

    /// Returns `taken` without the ranges sent to other nodes.
    pub(crate) fn locally_unacked(&self, queue: QueueId, taken: Vec<SeqRange>) -> RangeSet {
        let mut own = RangeSet::new();
        taken.into_iter().for_each(|range| own.insert(row(range)));
        let inner = self.inner.lock();
        let consumed = inner.all_ids(queue).into_iter().map(|id| &inner.by_id[&id].unacked);
        let fetched =
            inner.gets.range(gets_of(queue)).flat_map(|(_, it)| [&it.current, &it.suspended]);
        consumed.chain(fetched).flat_map(RangeSet::iter).for_each(|range| _ = own.remove(range));
        own
    }

    /// Returns how many more bytes may be sent to a consumer, or `None` if it cannot be served. A
    /// consumer with an empty window is marked as waiting.
    pub(crate) fn room(&self, id: ConsumerId) -> Option<u64> {
        let mut inner = self.inner.lock();
        let it = inner.by_id.get_mut(&id).filter(|it| !it.cancelled && !it.suspended)?;
        if it.room == 0 {
            it.waiters.insert(id);
            return None;
        }
        Some(it.room)
    }

    /// Returns whether a consumer has used `bytes` of its window. If so, `waiter` waits for that
    /// window.
    pub(crate) fn note_if_behind(&self, id: ConsumerId, bytes: u64, waiter: ConsumerId) -> bool {
        let mut inner = self.inner.lock();
        let Some(subscription) = inner.by_id.get_mut(&id) else { return false };
        let is_behind = !subscription.cancelled
            && subscription.room + bytes <= Limits::get().consumer_window_bytes;
        if is_behind {
            subscription.waiters.insert(waiter);
        }
        is_behind
    }

    /// Records messages sent to a consumer. Returns how many of them it had already, or `None`
    /// if it is unknown.
    pub(crate) fn note_sent(&self, id: ConsumerId, range: SeqRange, weight: u64) -> Option<u32> {
        let mut inner = self.inner.lock();
        let it = inner.by_id.get_mut(&id)?;
        it.room = it.room.saturating_sub(weight);
        let before = it.unacked.len();
        it.unacked.insert(row(range));
        let new = it.unacked.len() - before;
        Some(range.n.saturating_sub(new as u32))
    }

    /// Adds to a consumer's flow control window.
    pub(crate) fn add_room(&self, node: NodeId, id: ConsumerId, bytes: u64) {
        if let Some(it) = self.inner.lock().get_mut(node, id) {
            it.room = it.room.saturating_add(bytes).min(Limits::get().consumer_window_bytes);
        }
    }

    /// Takes the consumers that have waited for a consumer's window.
    pub(crate) fn take_waiters(&self, id: ConsumerId) -> BTreeSet<ConsumerId> {
        let mut inner = self.inner.lock();
        inner.by_id.get_mut(&id).map(|it| std::mem::take(&mut it.waiters)).unwrap_or_default()
    }

    /// Records whether a node has claims in a queue, so that the loss of its peer connection ends
    /// them.
    pub(crate) fn note_claims(&self, node: NodeId, queue: &Queue) {
        let claims = &mut self.inner.lock().claims;
        let key = (queue.id(), node);
        _ = if queue.has_claims(node.0) { claims.insert(key) } else { claims.remove(&key) };
    }

    /// Records a message sent in answer to `basic.get`.
    pub(crate) fn note_get(&self, node: NodeId, queue: QueueId, range: SeqRange) {
        self.inner.lock().gets.entry((queue, node)).or_default().current.insert(row(range));
    }

    /// Forgets a fetched message that was sent before the peer connection was lost. Returns whether
    /// it was still outstanding.
    pub(crate) fn forget_suspended_get(
        &self,
        node: NodeId,
        queue: QueueId,
        range: SeqRange,
    ) -> bool {
        let mut inner = self.inner.lock();
        let Some(gets) = inner.gets.get_mut(&(queue, node)) else { return false };
        let (_, is_outstanding) = gets.suspended.leading_run(row(range));
        gets.suspended.remove(row(range));
        inner.forget_gets_if_done((queue, node));
        is_outstanding
    }

    /// Splits the settlements of a node and forgets the messages that they settle.
    pub(crate) fn split_settles(
        &self,
        node: NodeId,
        queue: QueueId,
        settles: &[SettledRange],
    ) -> SplitSettles {
        let mut split = SplitSettles::default();
        let mut inner = self.inner.lock();
        let mut rest = Vec::new();
        let mut suspended = None;
        for settled in settles {
            rest.push(*settled);
            // After a reconnect a node repeats its last acks without naming their consumers.
            let is_repeated = settled.consumer == Some(ConsumerId::GET);
            let owners = match is_repeated {
                true => suspended.get_or_insert_with(|| inner.suspended(queue, node)).as_slice(),
                false => settled.consumer.as_slice(),
            };
            for &id in owners {
                if let Some(it) = inner.get_mut(node, id) {
                    claim(&mut it.unacked, Some(id), &mut rest, &mut split.present);
                    inner.forget_if_done(id);
                }
            }
            if (is_repeated || settled.consumer.is_none())
                && let Some(gets) = inner.gets.get_mut(&(queue, node))
            {
                claim(&mut gets.suspended, None, &mut rest, &mut split.present);
                if !is_repeated {
                    claim(&mut gets.current, None, &mut rest, &mut split.present);
                }
                inner.forget_gets_if_done((queue, node));
            }
            split.earlier.append(&mut rest);
        }
        split
    }

    /// Marks a consumer as cancelled. Its messages stay with its channel.
    /// Returns the consumers that have waited for its window.
    pub(crate) fn mark_cancelled(&self, node: NodeId, id: ConsumerId) -> BTreeSet<ConsumerId> {
        let mut inner = self.inner.lock();
        let Some(it) = inner.get_mut(node, id) else { return BTreeSet::new() };
        it.cancelled = true;
        let waiters = std::mem::take(&mut it.waiters);
        inner.forget_if_done(id);
        waiters
    }

    /// Suspends a node's consumers of a queue that subscribed before `epoch`, and returns them.
    pub(crate) fn suspend(&self, queue: QueueId, node: NodeId, epoch: Epoch) -> Vec<ConsumerId> {
        let mut inner = self.inner.lock();
        if let Some(Gets { current, suspended }) = inner.gets.get_mut(&(queue, node)) {
            std::mem::take(current).iter().for_each(|range| suspended.insert(range));
        }
        let mut ids = inner.ids(queue, node);
        ids.retain(|id| {
            let older = inner.by_id.get_mut(id).filter(|it| it.epoch < epoch);
            older.map(|it| it.suspended = true).is_some()
        });
        ids
    }

    /// Suspends the consumers that a node's roster omits although they are being served, and
    /// returns them.
    pub(crate) fn suspend_unlisted(
        &self,
        (queue, node): (QueueId, NodeId),
        roster: &Roster,
    ) -> Vec<ConsumerId> {
        let mut inner = self.inner.lock();
        let listed: BTreeSet<_> = roster.running.iter().chain(&roster.starting).collect();
        let mut ids = inner.ids(queue, node);
        ids.retain(|id| {
            let Some(subscription) = inner.by_id.get_mut(id) else { return false };
            if subscription.cancelled || subscription.suspended || listed.contains(id) {
                return false;
            }
            subscription.suspended = true;
            true
        });
        ids
    }

    /// A node's suspended consumers of a queue, without the cancelled ones.
    pub(crate) fn suspended(&self, queue: QueueId, node: NodeId) -> Vec<ConsumerId> {
        let inner = self.inner.lock();
        let mut ids = inner.suspended(queue, node);
        ids.retain(|id| !inner.by_id[id].cancelled);
        ids
    }

    /// Whether a consumer has subscribed and is not suspended.
    pub(crate) fn is_attached(&self, id: ConsumerId) -> bool {
        self.inner.lock().by_id.get(&id).is_some_and(|it| !it.suspended)
    }

    /// Forgets and returns the messages sent to a node before its peer connection was lost, except
    /// `held` and those of the consumers that `resumes` names.
    pub(crate) fn release(
        &self,
        (queue, node): (QueueId, NodeId),
        held: &[SeqRange],
        resumes: impl Fn(ConsumerId) -> bool,
    ) -> Released {
        let mut inner = self.inner.lock();
        let mut released = Released::new();
        for id in inner.suspended(queue, node).into_iter().filter(|id| !resumes(*id)) {
            let lost = inner.by_id.get_mut(&id).map(|it| take_all_but(&mut it.unacked, held));
            released.extend(lost.map(|lost| (Some(id), lost)));
            inner.forget_if_done(id);
        }
        if let Some(gets) = inner.gets.get_mut(&(queue, node)) {
            released.push((None, take_all_but(&mut gets.suspended, held)));
            inner.forget_gets_if_done((queue, node));
        }
        released
    }
}

#[cfg(test)]
mod tests {
    use leveret_cluster::wire::proxy::SettleAction;
    use leveret_engine::Seq;

    use super::*;

    const QUEUE: QueueId = QueueId(1);
    const NODE: NodeId = NodeId(2);

    fn range(first: u64, n: u32) -> SeqRange {
        SeqRange { first: Seq(first), n }
    }

    #[test]
    fn settlements_for_an_earlier_leader_are_split_off() {
        let consumers = RemoteConsumers::default();
        consumers.note_get(NODE, QUEUE, range(3, 2));
        let settled = SettledRange { consumer: None, range: range(2, 3), how: SettleAction::Ack };
        let split = consumers.split_settles(NODE, QUEUE, &[settled]);
        assert_eq!(split.present, [SettledRange { range: range(3, 2), ..settled }]);
        assert_eq!(split.earlier, [SettledRange { range: range(2, 1), ..settled }]);
        let again = consumers.split_settles(NODE, QUEUE, &[settled]);
        assert_eq!(again.earlier, [settled]);
    }

    #[test]
    fn only_gets_from_before_the_connection_was_lost_are_released() {
        let consumers = RemoteConsumers::default();
        consumers.note_get(NODE, QUEUE, range(0, 3));
        consumers.suspend(QUEUE, NODE, Epoch(1));
        consumers.note_get(NODE, QUEUE, range(3, 1));
        let released = consumers.release((QUEUE, NODE), &[range(0, 1)], |_| false);
        assert_eq!(released, [(None, vec![range(1, 2)])]);
    }
}
