//! Serves the requests for the locks of this node's clients, and keeps those whose consumers have
//! ended. [`Lookups`](super::lookups::Lookups) sends the requests, from any node.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use leveret_cluster::wire::calls::SettledLock;
use leveret_engine::queue::lookup::Found;
use leveret_engine::{ConnectionId, Timestamp};
use leveret_frontend::subscriber::{
    DetachedLocks, EndedLock, LockHandOver, LockResult, LockSettlement, lock_duration_ms,
};
use parking_lot::Mutex;

use super::settling::SettleForwarder;
use crate::proxy::settlements::{settle_action, settlement_of};
use crate::proxy::table::ProxyTable;
use crate::state::{Armed, Errand, LockCall, LockCallId, NodeState, Timer, Turn};

/// The most locks that expire in one turn. The timer then fires again.
const EXPIRIES_PER_STEP: usize = 1024;

/// The latest settlements that are remembered. A repeat of an older one finds its lock lost.
const SETTLED_KEPT_MAX: usize = 4096;

/// The locks of this node's clients.
pub(crate) struct LockKeeper {
    state: Arc<NodeState>,
    proxies: Arc<ProxyTable>,
    settles: Arc<SettleForwarder>,
    armed: Armed,
    /// Only the ledger of client objects is locked under it.
    detached: Mutex<DetachedLocks>,
    /// A leaf lock.
    settled: Mutex<SettledCalls>,
}

/// The latest calls that have settled a lock. A call is repeated if its answer is late or lost.
#[derive(Default)]
struct SettledCalls {
    ids: BTreeSet<LockCallId>,
    oldest_first: VecDeque<LockCallId>,
}

impl LockKeeper {
    pub(super) fn new(
        state: &Arc<NodeState>,
        proxies: &Arc<ProxyTable>,
        settles: &Arc<SettleForwarder>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            proxies: Arc::clone(proxies),
            settles: Arc::clone(settles),
            armed: Armed::default(),
            detached: Mutex::default(),
            settled: Mutex::default(),
        })
    }

    /// Takes over the locks of a consumer that ends.
    pub(crate) fn keep(&self, locks: LockHandOver) {
        self.change(|detached| detached.keep(locks));
    }

    /// Ends the locks that do not outlast their connection.
    pub(crate) fn on_disconnect(&self, connection: ConnectionId, now: Timestamp) {
        self.change(|detached| detached.on_disconnect(connection, now));
    }

    /// Ends every lock, because the node was fenced and other receivers may have the messages.
    pub(crate) fn end_all(&self, turn: &mut Turn<'_>) {
        for handle in self.state.connections().all() {
            handle.mailbox.ask(Errand::EndLocks);
        }
        let ended = self.change(DetachedLocks::end_all);
        self.settle(ended, turn);
    }

    /// Returns the messages of the locks that have expired, as failed deliveries.
    pub(crate) fn tick(&self, turn: &mut Turn<'_>) {
        self.armed.reset();
        let expired = self.change(|detached| detached.expire(EXPIRIES_PER_STEP, turn.now));
        self.settle(expired, turn);
    }

    /// Serves a call, or returns `None` if the lock's connection will [finish](Self::finish) it.
    pub(super) fn start(&self, call: &LockCall, turn: &mut Turn<'_>) -> Option<LockResult> {
        let holder = self.state.connections().get(call.request.lock.connection);
        if holder.is_some_and(|holder| holder.mailbox.ask_for_lock(call)) {
            return None;
        }
        Some(self.finish(call, None, turn))
    }

    /// Returns the result of a call. `found` is that of the subscriber with the lock, if any.
    pub(super) fn finish(
        &self,
        call: &LockCall,
        found: Option<LockResult>,
        turn: &mut Turn<'_>,
    ) -> LockResult {
        let result = found.unwrap_or_else(|| {
            let request = &call.request;
            let mut ended = Vec::new();
            let duration_ms = lock_duration_ms(&self.state.topology().read(), request.queue);
            let result =
                self.change(|detached| detached.serve(request, duration_ms, turn.now, &mut ended));
            self.settle(ended, turn);
            result
        });
        let mut settled = self.settled.lock();
        if result == Ok(Found::Done) {
            settled.insert(call.id);
        }
        if settled.ids.contains(&call.id) { Ok(Found::Done) } else { result }
    }

    fn change<T>(&self, change: impl FnOnce(&mut DetachedLocks) -> T) -> T {
        let (result, deadline) = {
            let mut detached = self.detached.lock();
            (change(&mut detached), detached.next_deadline())
        };
        self.state.timers().arm(Timer::Locks, &self.armed, deadline);
        result
    }

    /// Passes the ends of locks to their queues. Neighbours of one queue go together, so that
    /// their messages return in order.
    fn settle(&self, ended: Vec<EndedLock>, turn: &mut Turn<'_>) {
        for run in ended.chunk_by(|one, next| one.queue == next.queue) {
            let Some(cell) = self.state.queues().get(run[0].queue) else { continue };
            for EndedLock { settle, amendment, .. } in run {
                if let Some(amendment) = amendment.clone() {
                    let position = settle.range.first;
                    self.proxies.annotations().hold(cell.id, position, amendment, turn.now);
                }
            }
            let settles = Vec::from_iter(run.iter().map(|lock| lock.settle));
            if !self.settles.settle_proxied(cell.id, &settles, turn) {
                self.settles.settle_local(&cell, &settles, turn);
            }
        }
    }
}

impl SettledCalls {
    fn insert(&mut self, id: LockCallId) {
        self.ids.insert(id);
        self.oldest_first.push_back(id);
        if self.oldest_first.len() > SETTLED_KEPT_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.ids.remove(&oldest);
        }
    }
}

pub(super) fn to_wire(settlement: &LockSettlement) -> SettledLock {
    SettledLock { how: settle_action(settlement.how), amendment: settlement.amendment.clone() }
}

pub(super) fn from_wire(SettledLock { how, amendment }: SettledLock) -> LockSettlement {
    LockSettlement { how: settlement_of(how), amendment }
}

#[cfg(test)]
mod tests {
    use leveret_cluster::ids::{Incarnation, NodeId};

    use super::*;

    #[test]
    fn oldest_settlement_is_forgotten_at_the_limit() {
        let id = |step| LockCallId { node: NodeId(1), incarnation: Incarnation(1), step };
        let mut settled = SettledCalls::default();
        (0..=SETTLED_KEPT_MAX as u64).for_each(|step| settled.insert(id(step)));
        assert_eq!((settled.ids.first(), settled.ids.len()), (Some(&id(1)), SETTLED_KEPT_MAX));
    }
}
