//! What clients of this node settle of queues that are led elsewhere, or were until now.

use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::proxy::{ProxyRequest, SettleAction, SettledRange};
use leveret_engine::{
    ConsumerId, Effects, Queue, QueueId, SeqRange, Settle, Settlement, Timestamp,
};

use super::consumer::{range_of, row};
use super::{ProxyState, QueueProxy};
use crate::effects::Turn;
use crate::node::Node;
use crate::peers::Leads;
use crate::queues::QueueCell;

/// Ranges that clients have settled of one queue and nobody could be told of, at most: what is beyond is forgotten, and
/// delivered again.
const LATE_MAX: usize = 4096;

/// Messages of one queue that its next leader is told to be acknowledged although the last one was: what may be on its way.
const ACKED_MAX: u64 = 4096;

pub(super) fn how(settlement: Settlement) -> SettleAction {
    match settlement {
        Settlement::Ack => SettleAction::Ack,
        Settlement::Requeue => SettleAction::Requeue,
        Settlement::RequeueFailed => SettleAction::RequeueFailed,
        Settlement::Reject => SettleAction::Reject,
        Settlement::RejectFailed => SettleAction::RejectFailed,
    }
}

pub(super) fn settle_of(done: &SettledRange) -> Settle {
    let how = match done.how {
        SettleAction::Ack => Settlement::Ack,
        SettleAction::Requeue => Settlement::Requeue,
        SettleAction::RequeueFailed => Settlement::RequeueFailed,
        SettleAction::Reject => Settlement::Reject,
        SettleAction::RejectFailed => Settlement::RejectFailed,
    };
    Settle { consumer: done.consumer, range: done.range, how }
}

/// What a node says of messages that never reached a consumer's client.
pub(super) fn requeued(consumer: ConsumerId, untaken: &[SeqRange]) -> Vec<SettledRange> {
    let (consumer, how) = (Some(consumer), SettleAction::Requeue);
    untaken.iter().map(|range| SettledRange { consumer, range: *range, how }).collect()
}

impl ProxyState {
    /// Notes that a client has settled a range.
    fn note_settled(&mut self, settle: &Settle) {
        let Some(id) = settle.consumer else { return };
        if self.consumers.get(&id).is_some_and(|consumer| consumer.settled(settle.range)) {
            self.consumers.remove(&id);
        }
    }

    /// Notes what the leader is told to be acknowledged.
    pub(super) fn note_acked(&mut self, acked: impl IntoIterator<Item = SeqRange>) {
        acked.into_iter().for_each(|range| self.acked.insert(row(range)));
        while self.acked.len() > ACKED_MAX
            && let Some(oldest) = self.acked.first()
        {
            let excess = self.acked.len() - ACKED_MAX;
            self.acked.remove(oldest.start..oldest.end.min(oldest.start + excess));
        }
    }

    /// Keeps what clients have settled until somebody can be told.
    pub(super) fn buffer_settles(&mut self, settles: impl IntoIterator<Item = SettledRange>) {
        let room = LATE_MAX.saturating_sub(self.late.len());
        self.late.extend(settles.into_iter().take(room));
    }

    /// What the next leader is to hear first.
    pub(super) fn take_late(&mut self) -> Vec<SettledRange> {
        let (mut late, acked) = (std::mem::take(&mut self.late), std::mem::take(&mut self.acked));
        // No consumer that it knows: it may have delivered them again.
        let consumer = Some(ConsumerId::GET);
        let done = |row| SettledRange { consumer, range: range_of(&row), how: SettleAction::Ack };
        late.extend(acked.iter().map(done));
        late
    }

    /// Takes out of some settlements what was delivered by another leader than this node.
    fn split_earlier(&mut self, settles: &[Settle]) -> (Vec<Settle>, Vec<Settle>) {
        let (mut present, mut earlier) = (Vec::new(), Vec::new());
        for settle in settles {
            let all = row(settle.range);
            let mut at = all.start;
            while at < all.end {
                let (end, is_earlier) = self.earlier.leading_run(at..all.end);
                let part = Settle { range: range_of(&(at..end)), ..*settle };
                if is_earlier {
                    self.earlier.remove(at..end);
                    earlier.push(part);
                } else {
                    present.push(part);
                }
                at = end;
            }
        }
        (present, earlier)
    }
}

impl Node {
    /// Settles messages of a queue that this node does not lead, or did not until now. False: nothing of that kind is
    /// known, and the queue here has to be told.
    pub(crate) fn settle_proxied(
        &self,
        queue: QueueId,
        settles: &[Settle],
        turn: &mut Turn<'_>,
    ) -> bool {
        if self.membership().is_none() {
            return false;
        }
        let Some(proxy) = self.remote.proxy(queue) else {
            return match self.leader_of(queue) {
                Leads::Here => false,
                leads => {
                    self.settle_at(leads, &self.remote.proxy_or_new(queue), settles);
                    true
                }
            };
        };
        match self.leader_of(queue) {
            Leads::Here => self.settle_here(&proxy, settles, turn),
            leads => {
                self.settle_at(leads, &proxy, settles);
                true
            }
        }
    }

    fn settle_at(&self, leads: Leads, proxy: &QueueProxy, settles: &[Settle]) {
        let done = |settle: &Settle| {
            let Settle { consumer, range, how: settlement } = *settle;
            SettledRange { consumer, range, how: how(settlement) }
        };
        let mut state = proxy.state.lock();
        for settle in settles {
            state.note_settled(settle);
            state.earlier.remove(row(settle.range));
        }
        match leads {
            Leads::There(leader) if self.remote.is_linked(leader) => {
                let acks = settles.iter().filter(|settle| settle.how == Settlement::Ack);
                state.note_acked(acks.map(|settle| settle.range));
                let settles = settles.iter().map(done).collect();
                self.send_request(leader, ProxyRequest::Settle { queue: proxy.id, settles });
            }
            _ => state.buffer_settles(settles.iter().map(done)),
        }
    }

    fn settle_here(&self, proxy: &QueueProxy, settles: &[Settle], turn: &mut Turn<'_>) -> bool {
        let (present, earlier) = {
            let mut state = proxy.state.lock();
            // Consumers that have yet to move here must not resume with these messages.
            settles.iter().for_each(|settle| state.note_settled(settle));
            if state.earlier.is_empty() {
                return false;
            }
            state.split_earlier(settles)
        };
        let Some(cell) = self.queues.get(proxy.id) else { return true };
        let now = turn.now;
        let present = self.with_queue(&cell, turn, |queue, fx| {
            // The same message may have been delivered again to another client of this node.
            earlier.iter().for_each(|settle| queue.settle_from_any_leader(settle, now, fx));
            if queue.is_leader() {
                note_accounted(&cell, earlier.iter().map(|settle| settle.range));
            }
            settle_led(queue, &cell, &present, now, fx)
        });
        self.poll_replica(&cell, turn);
        if !present {
            self.settle_later(proxy, settles);
        }
        true
    }

    /// Settles messages of a queue that this node leads, as far as it knows.
    pub(crate) fn settle_local(
        &self,
        cell: &Arc<QueueCell>,
        settles: &[Settle],
        turn: &mut Turn<'_>,
    ) {
        let now = turn.now;
        if !self.with_queue(cell, turn, |queue, fx| settle_led(queue, cell, settles, now, fx)) {
            self.settle_later(&self.remote.proxy_or_new(cell.id), settles);
        }
    }

    /// A node has settled messages with this one, which does not lead their queue any more, or not yet.
    pub(super) fn settle_elsewhere(
        &self,
        from: NodeId,
        queue: QueueId,
        settles: Vec<SettledRange>,
    ) {
        match self.leader_of(queue) {
            // Not back to where it may have come from.
            Leads::There(leader) if leader != from && self.remote.is_linked(leader) => {
                self.send_request(leader, ProxyRequest::Settle { queue, settles });
            }
            _ => self.remote.proxy_or_new(queue).state.lock().buffer_settles(settles),
        }
    }

    /// The queue here is about to lead: it hears of this when it does. Under the queue's lock, so that it cannot begin before
    /// this is noted.
    pub(super) fn settle_when_led(&self, queue: QueueId, settles: Vec<SettledRange>) {
        let proxy = self.remote.proxy_or_new(queue);
        let mut state = proxy.state.lock();
        state.awaits_leader = true;
        state.buffer_settles(settles);
    }

    /// A queue may have waited until something was settled.
    pub(super) fn poll_replica(&self, cell: &Arc<QueueCell>, turn: &mut Turn<'_>) {
        self.with_replica(cell, turn, |_, _, _| {});
    }

    /// A copy here has heard that it leads no more, and the node does not know who does: its leader is told.
    fn settle_later(&self, proxy: &QueueProxy, settles: &[Settle]) {
        self.settle_at(Leads::Nobody, proxy, settles);
    }
}

/// Settles what earlier leaders have delivered.
pub(super) fn settle_earlier(
    queue: &mut Queue,
    cell: &QueueCell,
    settles: &[Settle],
    fx: &mut Effects,
) {
    settles.iter().for_each(|settle| queue.settle_from_earlier_leader(settle, fx));
    if queue.is_leader() {
        note_accounted(cell, settles.iter().map(|settle| settle.range));
    }
}

/// Tells a new leader that it need not wait for these deliveries of the previous leader: they are
/// settled, or a resumed consumer holds them.
pub(super) fn note_accounted(cell: &QueueCell, ranges: impl Iterator<Item = SeqRange>) {
    if let Some(copy) = cell.replica.lock().as_mut() {
        ranges.for_each(|range| copy.note_accounted(row(range)));
    }
}

/// Settles messages, if this copy of the queue leads; whether it does.
fn settle_led(
    queue: &mut Queue,
    cell: &QueueCell,
    settles: &[Settle],
    now: Timestamp,
    fx: &mut Effects,
) -> bool {
    let leads = queue.is_leader();
    if leads {
        queue.settle(settles, now, fx);
    } else if let Some(copy) = cell.replica.lock().as_mut() {
        settles.iter().for_each(|settle| copy.forget_local_unacked(row(settle.range)));
    }
    leads
}
