//! Takes numbered publishes into a queue that this node leads, and skips those that are resent.

use std::ops::Range;
use std::sync::Arc;

use leveret_cluster::ids::{NodeId, ProducerId};
use leveret_cluster::replication::PublishRange;
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::queue::storage::ops::Op;
use leveret_engine::settings::QueueSettings;
use leveret_engine::{
    Block, ConfirmOutcome, ConfirmRun, Effects, PublishBatch, Queue, QueueId, Timestamp,
};
use smallvec::SmallVec;

use super::waiting::WaitingOrigins;
use crate::executor::QueueExecutor;
use crate::proxy::confirms::ConfirmRelay;
use crate::proxy::table::ProxyTable;
use crate::remote::{Admitted, Gap, RemoteClients};
use crate::replication::ReplicaManager;
use crate::state::{NodeState, Peers, QueueCell, Turn, node_of_id, producer_channel};

/// Enqueues the publishes of producers exactly once.
pub(crate) struct PublishReceiver {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    remote: Arc<RemoteClients>,
    executor: Arc<QueueExecutor>,
    replicas: Arc<ReplicaManager>,
    proxies: Arc<ProxyTable>,
    confirms: Arc<ConfirmRelay>,
    waiting: Arc<WaitingOrigins>,
}

/// What became of publishes that reached this node.
enum Receipt {
    /// Its queue has them. What became of those that it knows: the first, how many, and what.
    Accepted(Vec<(u64, u32, ConfirmOutcome)>),
    /// Some before them were lost on the way.
    Gap,
    /// Its copy of the queue does not lead, or not yet: they come again when that is settled.
    NotLeader,
}

impl PublishReceiver {
    pub(super) fn new(
        state: &Arc<NodeState>,
        remote: &Arc<RemoteClients>,
        executor: &Arc<QueueExecutor>,
        replicas: &Arc<ReplicaManager>,
        proxies: &Arc<ProxyTable>,
        confirms: &Arc<ConfirmRelay>,
        waiting: &Arc<WaitingOrigins>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            remote: Arc::clone(remote),
            executor: Arc::clone(executor),
            replicas: Arc::clone(replicas),
            proxies: Arc::clone(proxies),
            confirms: Arc::clone(confirms),
            waiting: Arc::clone(waiting),
        })
    }

    pub(super) fn handle_publish(
        &self,
        from: NodeId,
        queue: QueueId,
        producer: ProducerId,
        numbers: (u64, u64),
        block: &[u8],
        turn: &mut Turn<'_>,
    ) {
        let Ok(block) = Block::unpack(block) else {
            tracing::error!(node = %from, "publishes with damaged messages");
            return;
        };
        if node_of_id(producer.channel) != from || numbers.0 >= numbers.1 {
            tracing::error!(node = %from, "publishes of a session that is none of the node's");
            return;
        }
        self.receive_publishes(Some(from), queue, producer, numbers, block, turn);
    }

    /// Takes in publishes as the leader: from a node, or `None` from this one.
    pub(crate) fn receive_publishes(
        &self,
        from: Option<NodeId>,
        queue: QueueId,
        producer: ProducerId,
        (after, first): (u64, u64),
        mut block: Block,
        turn: &mut Turn<'_>,
    ) {
        let (n, now) = (block.len(), turn.now);
        let Some(cell) = self.state.queues().get(queue) else {
            let outcome = ConfirmOutcome::Accepted;
            return self.confirms.send_confirm((queue, producer), (first, n), outcome, turn);
        };
        let key = (queue, producer);
        let taken = self.executor.with_queue(&cell, turn, |queue, fx| {
            if !queue.is_leader() {
                // Under the queue's lock: it cannot begin to lead before this is noted.
                self.note_not_leader(from, queue.id());
                return Receipt::NotLeader;
            }
            let existing = self.replicas.logged_producer_state(&cell, producer);
            match self.remote.producers().admit(key, (after, first, n), existing) {
                Ok(Admitted { fresh, answers }) => {
                    for numbers in fresh {
                        let part = part_of(&mut block, first, &numbers);
                        publish_numbered(queue, &cell, (producer, numbers.start), part, now, fx);
                    }
                    self.remote.positions().store_position(&cell, producer, fx);
                    Receipt::Accepted(answers)
                }
                Err(Gap) => Receipt::Gap,
            }
        });
        match (taken, from) {
            (Receipt::Accepted(answers), _) => {
                for (first, n, outcome) in answers {
                    self.confirms.send_confirm(key, (first, n), outcome, turn);
                }
            }
            (Receipt::Gap, Some(node)) => {
                self.peers.send_event(node, ProxyEvent::Missing { queue, session: producer })
            }
            (Receipt::NotLeader, _) | (Receipt::Gap, None) => {}
        }
    }

    /// Whoever publishes is to begin again when the queue here leads.
    fn note_not_leader(&self, from: Option<NodeId>, queue: QueueId) {
        match (from, self.proxies.get(queue)) {
            (Some(node), _) => self.waiting.add(queue, node),
            (None, Some(proxy)) => proxy.state.lock().awaits_leader = true,
            (None, None) => {}
        }
    }

    /// A session will not publish to a queue any more that this node leads: nothing of it is remembered.
    pub(crate) fn end_producer(&self, queue: QueueId, producer: ProducerId, turn: &mut Turn<'_>) {
        self.remote.positions().forget_position(queue, producer);
        if let Some(cell) = self.state.queues().get(queue) {
            self.replicas.end_logged_producer(&cell, producer, turn);
        }
    }
}

/// Those of a block whose publishes are numbered from `first` on that have some `numbers`.
fn part_of(block: &mut Block, first: u64, numbers: &Range<u64>) -> Block {
    let records = (numbers.start - first) as u32..(numbers.end - first) as u32;
    if records == (0..block.len()) {
        return std::mem::take(block);
    }
    let mut part = Block::new();
    part.append_from(block, records);
    part
}

/// Publishes what a session has numbered from `first` on, so that the log of the queue's copies says whose each of them is:
/// one op has publishes with successive numbers.
fn publish_numbered(
    queue: &mut Queue,
    cell: &QueueCell,
    (producer, first): (ProducerId, u64),
    block: Block,
    now: Timestamp,
    fx: &mut Effects,
) {
    let mut at = 0;
    while at < block.len() {
        let n = contiguous_len(queue.settings(), &block, at);
        if n == block.len() {
            return publish_run(queue, cell, (producer, first), block, now, fx);
        }
        let mut part = Block::new();
        part.append_from(&block, at..at + n);
        publish_run(queue, cell, (producer, first + u64::from(at)), part, now, fx);
        at += n;
    }
}

/// How many records from `at` on surely become ops with successive records: a queue with priorities sorts them, and one
/// that leaves out duplicates does not say which it took.
fn contiguous_len(settings: &QueueSettings, block: &Block, at: u32) -> u32 {
    let (low, high) = block.priorities();
    if settings.deduplication.is_some() {
        1
    } else if settings.max_priority.is_some() && low != high {
        let priority = block.priority(at);
        (at..block.len()).take_while(|at| block.priority(*at) == priority).count() as u32
    } else {
        block.len() - at
    }
}

fn publish_run(
    queue: &mut Queue,
    cell: &QueueCell,
    (producer, first): (ProducerId, u64),
    block: Block,
    now: Timestamp,
    fx: &mut Effects,
) {
    let (n, channel) = (block.len(), producer_channel(producer));
    let confirm = ConfirmRun { first_record: 0, n, channel, first_tag: first };
    let incoming = PublishBatch { block, confirms: SmallVec::from_iter([confirm]) };
    let (ops, settled) = (fx.ops.len(), fx.settled.len());
    queue.publish(incoming, now, fx);
    let mut driver = cell.replica.lock();
    let Some(driver) = driver.as_mut() else { return };
    let refused = |number: u64| {
        let mut answers = fx.settled[settled..].iter();
        answers.any(|it| {
            it.channel == channel
                && it.outcome == ConfirmOutcome::Rejected
                && (it.first_tag..it.first_tag + u64::from(it.n)).contains(&number)
        })
    };
    let mut number = first;
    for logged in &fx.ops[ops..] {
        if let Op::Publish { block, .. } = &logged.op {
            while refused(number) {
                number += 1;
            }
            driver.note_origin(
                logged.index,
                PublishRange { session: producer, first: number, n: block.len() },
            );
            number += u64::from(block.len());
        }
    }
}
