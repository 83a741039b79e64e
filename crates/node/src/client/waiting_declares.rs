//! [`WaitingDeclares`]: keeps a queue from expiring while a declare of it waits for the cluster.
//!
//! A declare restarts `x-expires` when it is answered. That can take seconds if a node is slow, and
//! the client cannot use the queue meanwhile.

use std::sync::{Arc, Weak};

use leveret_cluster::wire::Frame;
use leveret_cluster::wire::proxy::ProxyRequest;
use leveret_engine::QueueId;
use leveret_engine::command::QueueDeclare;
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
    /// A declare is dropped with its answer. Each channel has at most one that waits.
    declares: Mutex<Vec<Weak<QueueDeclare>>>,
    timer: Armed,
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

    pub(super) fn add(&self, declare: Weak<QueueDeclare>, turn: &Turn<'_>) {
        self.declares.lock().push(declare);
        self.arm(turn);
    }

    /// Renews the queues of the declares that still wait.
    pub(crate) fn tick(&self, turn: &mut Turn<'_>) {
        self.timer.reset();
        let waiting: Vec<_> = {
            let mut declares = self.declares.lock();
            declares.retain(|declare| declare.strong_count() > 0);
            declares.iter().filter_map(Weak::upgrade).collect()
        };
        for declare in &waiting {
            if let Some(queue) = self.expiring_queue(declare) {
                self.renew(queue, turn);
            }
        }
        if !waiting.is_empty() {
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

    /// A queue does not expire while its leader is missing, or cannot reach this node.
    fn renew(&self, queue: QueueId, turn: &mut Turn<'_>) {
        let (peers, now) = (self.state.peers(), turn.now);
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
            Route::There(..) | Route::Nowhere(_) => {}
        }
    }
}
