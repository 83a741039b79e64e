//! [`WaitingDeclares`]: keeps a queue from expiring while a declare of it waits for the cluster.
//!
//! A declare restarts `x-expires` when it is answered. That can take seconds if a node is slow, and
//! the client cannot use the queue meanwhile.

use std::collections::BTreeSet;
use std::sync::Arc;

use leveret_cluster::wire::Frame;
use leveret_cluster::wire::proxy::ProxyRequest;
use leveret_engine::command::QueueDeclare;
use leveret_engine::{QueueId, Timestamp};
use parking_lot::Mutex;

use crate::executor::QueueExecutor;
use crate::state::{Armed, NodeState, Route, Timer, Turn};

/// The time between two renewals of a queue, in milliseconds.
const RENEW_EVERY_MS: u64 = 100;

/// No open request has this number, so the leader's answer is ignored.
const UNANSWERED: u64 = 0;

/// The declares of this node's clients that are not answered yet.
pub(crate) struct WaitingDeclares {
    state: Arc<NodeState>,
    executor: Arc<QueueExecutor>,
    declares: Mutex<Vec<Waiting>>,
    timer: Armed,
}

struct Waiting {
    /// Whatever will answer the declare holds another reference.
    declare: Arc<QueueDeclare>,
    since: Timestamp,
}

impl Waiting {
    fn is_answered(&self) -> bool {
        Arc::strong_count(&self.declare) == 1
    }
}

impl WaitingDeclares {
    pub(super) fn new(state: &Arc<NodeState>, executor: &Arc<QueueExecutor>) -> Self {
        Self {
            state: Arc::clone(state),
            executor: Arc::clone(executor),
            declares: Mutex::default(),
            timer: Armed::default(),
        }
    }

    /// Renews the queue of a declare, now and until that is answered.
    pub(super) fn add(&self, declare: Arc<QueueDeclare>, turn: &mut Turn<'_>) {
        if let Some(queue) = self.expiring_queue(&declare) {
            self.renew(queue, turn);
        }
        self.declares.lock().push(Waiting { declare, since: turn.now });
        self.arm(turn);
    }

    /// Renews the queues of the declares that still wait.
    pub(crate) fn tick(&self, turn: &mut Turn<'_>) {
        self.timer.reset();
        let mut all = std::mem::take(&mut *self.declares.lock());
        // A new queue counts from its proposal, so a slow declare renews it after its answer too.
        let is_slow = |waiting: &Waiting| turn.now.since(waiting.since) > 2 * RENEW_EVERY_MS;
        let due = all.iter().filter(|waiting| !waiting.is_answered() || is_slow(waiting));
        let queues = BTreeSet::from_iter(due.filter_map(|it| self.expiring_queue(&it.declare)));
        for queue in queues {
            self.renew(queue, turn);
        }
        all.retain(|waiting| !waiting.is_answered());
        if !all.is_empty() {
            self.declares.lock().append(&mut all);
            self.arm(turn);
        }
    }

    fn arm(&self, turn: &Turn<'_>) {
        let at = turn.now.plus(RENEW_EVERY_MS);
        self.state.timers().arm(Timer::Declares, &self.timer, Some(at));
    }

    fn expiring_queue(&self, declare: &QueueDeclare) -> Option<QueueId> {
        let topology = self.state.topology().read();
        let queue = topology.queue(&declare.vhost, &declare.name)?;
        queue.settings.expires.map(|_| queue.id)
    }

    fn renew(&self, queue: QueueId, turn: &mut Turn<'_>) {
        let peers = self.state.peers();
        let now = turn.now;
        match peers.route(queue) {
            Route::Here(_) => {
                if let Some(cell) = self.state.queues().get(queue) {
                    self.executor.with_queue(&cell, turn, |queue, _| queue.renew(now));
                }
            }
            Route::There(leader, epoch) if peers.is_reachable(leader) => {
                let request = ProxyRequest::Counts { request: UNANSWERED, queue };
                peers.send_frame(leader, Frame::Ask(epoch, request));
            }
            // The queue does not expire while its leader is missing, or cannot reach this node.
            Route::There(..) | Route::Nowhere(_) => {}
        }
    }
}
