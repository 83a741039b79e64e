//! Enqueues numbered publishes on the queue's leader, and skips resends that it already has.
//!
//! Each op is tagged with its producer and publish numbers, so the next leader can recognize
//! resends from the log.

use std::ops::Range;
use std::sync::Arc;

use leveret_cluster::ids::{NodeId, ProducerId};
use leveret_cluster::replication::PublishRange;
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::drops::DropCause;
use leveret_engine::queue::Attempt;
use leveret_engine::queue::storage::ops::{EmittedOp, QueueOp};
use leveret_engine::{
    Block, ConfirmOutcome, ConfirmRun, Effects, PublishBatch, Queue, QueueId, Timestamp,
};
use smallvec::SmallVec;

use super::stored;
use super::waiting::WaitingOrigins;
use crate::executor::QueueExecutor;
use crate::proxy::confirms::ConfirmRelay;
use crate::proxy::producer::has_sequence;
use crate::proxy::table::{Followed, ProxyTable};
use crate::remote::{Admitted, Gap, RemoteClients};
use crate::replication::ReplicaManager;
use crate::state::{
    NodeState, Peers, QueueCell, Turn, attempt_of, connection_of, node_of_id, producer_channel,
    unpack_received,
};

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

/// The result of offering publishes to the local queue.
enum Receipt {
    /// The new publishes are enqueued. Holds the known outcomes of the resent ones, as (first
    /// number, count, outcome).
    Accepted(Vec<(u64, u32, ConfirmOutcome)>),
    /// Earlier publishes were lost in transit.
    Gap,
    /// The local replica is not the leader, or cannot decide yet. The origin resends later.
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
        block: &Arc<[u8]>,
        turn: &mut Turn<'_>,
    ) {
        let Ok(block) = unpack_received(block, self.state.memory()) else {
            tracing::error!(node = %from, "dropping proxied publish with a corrupt message block");
            return;
        };
        if node_of_id(producer.channel) != from || numbers.0 >= numbers.1 {
            tracing::error!(node = %from, "proxied publish has an invalid producer or range");
            return;
        }
        if numbers.0 == 0 {
            self.waiting.close_gap(queue, producer);
        }
        self.receive_publishes(Some(from), queue, producer, numbers, (block, turn.now), turn);
    }

    /// Enqueues publishes as the leader, at the time `now`. `from` is the origin node, or `None`
    /// for this node.
    pub(crate) fn receive_publishes(
        &self,
        from: Option<NodeId>,
        queue: QueueId,
        producer: ProducerId,
        (after, first): (u64, u64),
        (mut block, now): (Block, Timestamp),
        turn: &mut Turn<'_>,
    ) {
        let n = block.len();
        let Some(cell) = self.state.queues().get(queue) else {
            let n_new = self.remote.producers().admit_late((queue, producer), (first, n));
            self.state.record_drop_in(queue, DropCause::QueueDeleted, n_new, turn);
            let outcome = ConfirmOutcome::Accepted;
            return self.confirms.send_confirm((queue, producer), (first, n), outcome, turn);
        };
        let key = (queue, producer);
        let has_room = from.is_none() || stored::admits_block(&self.state, queue, &block, now);
        let receipt = self.executor.with_queue(&cell, turn, |queue, fx| {
            if !queue.is_leader() {
                // Record this under the queue's lock, so that the replica cannot become the leader
                // first.
                self.note_not_leader(from, queue.id());
                return Receipt::NotLeader;
            }
            if queue.should_postpone(&block) {
                self.waiting.postpone_publishes(queue.id());
                self.note_not_leader(from, queue.id());
                return Receipt::NotLeader;
            }
            let existing = self.replicas.logged_producer_state(&cell, producer);
            if let Some(log) = &existing
                && logs_refusals(queue, producer)
            {
                self.remote.producers().inherit_refusals(key, log);
            }
            match self.remote.producers().admit(key, (after, first, n), existing) {
                Ok(Admitted { fresh, answers }) => {
                    for numbers in fresh {
                        let part = part_of(&mut block, first, &numbers);
                        let start = (producer, numbers.start);
                        if has_room {
                            publish_numbered(queue, &cell, start, part, now, fx);
                        } else {
                            queue.log_mut().refuse_batch(&numbered_batch(start, part), fx);
                        }
                    }
                    self.remote.positions().store_position(&cell, producer, queue, fx);
                    Receipt::Accepted(answers)
                }
                Err(Gap) => Receipt::Gap,
            }
        });
        match (receipt, from) {
            (Receipt::Accepted(answers), _) => {
                for (first, n, outcome) in answers {
                    self.confirms.send_confirm(key, (first, n), outcome, turn);
                }
            }
            (Receipt::Gap, Some(node)) if self.waiting.open_gap(queue, producer) => {
                self.peers.send_event(node, ProxyEvent::Missing { queue, session: producer })
            }
            (Receipt::Gap, None) => self.rewind_local(queue, producer),
            (Receipt::NotLeader | Receipt::Gap, _) => {}
        }
    }

    /// Makes the caller, which is sending the proxy's publishes, start again at the first
    /// unconfirmed one. If the queue has turned that down, the resync that follows does so.
    fn rewind_local(&self, queue: QueueId, producer: ProducerId) {
        let Some(proxy) = self.proxies.get(queue) else { return };
        let mut state = proxy.state.lock();
        if !matches!(state.followed, Followed::Detached(_)) {
            state.rewind(connection_of(producer));
        }
    }

    /// Arranges for the origin to resend once the local replica leads.
    fn note_not_leader(&self, from: Option<NodeId>, queue: QueueId) {
        match (from, self.proxies.get(queue)) {
            (Some(node), _) => self.waiting.add(queue, node),
            (None, Some(proxy)) => proxy.state.lock().followed.detach(),
            (None, None) => {}
        }
    }

    /// Removes the deduplication state of a producer that has finished publishing to a queue led
    /// here.
    pub(crate) fn end_producer(&self, queue: QueueId, producer: ProducerId, turn: &mut Turn<'_>) {
        self.waiting.close_gap(queue, producer);
        self.remote.positions().forget_position(queue, producer);
        if let Some(cell) = self.state.queues().get(queue) {
            self.replicas.end_logged_producer(&cell, producer, turn);
        }
    }
}

/// Whether the log of a replicated queue has a dead letter for a refused publish of `producer`.
fn logs_refusals(queue: &Queue, producer: ProducerId) -> bool {
    queue.settings().dead_letters_refused()
        && !queue.is_stream()
        && attempt_of(producer) == Attempt::Final
}

/// Returns the records with these publish `numbers` from a block that starts at number `first`.
fn part_of(block: &mut Block, first: u64, numbers: &Range<u64>) -> Block {
    let records = (numbers.start - first) as u32..(numbers.end - first) as u32;
    if records == (0..block.len()) {
        return std::mem::take(block);
    }
    let mut part = Block::new();
    part.append_from(block, records);
    part
}

/// Publishes a block whose numbers start at `first`. Splits it so that each op holds consecutive
/// numbers, because the log records one range per op.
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
        let n = contiguous_len(queue, &block, at);
        if n == block.len() {
            return publish_run(queue, cell, (producer, first), block, now, fx);
        }
        let mut part = Block::new();
        part.append_from(&block, at..at + n);
        publish_run(queue, cell, (producer, first + u64::from(at)), part, now, fx);
        at += n;
    }
}

/// Returns how many records from `at` are certain to stay consecutive in their ops. A priority
/// queue reorders records, and no queue reports which ones it has dropped as duplicates.
/// A stream's records with sequences are kept apart from those without.
fn contiguous_len(queue: &Queue, block: &Block, at: u32) -> u32 {
    let settings = queue.settings();
    let (low, high) = block.priorities();
    if settings.deduplication.is_some() || block.may_have_send_ids() {
        1
    } else if queue.is_stream() {
        let is_sequenced = has_sequence(block, at);
        (at..block.len()).take_while(|at| has_sequence(block, *at) == is_sequenced).count() as u32
    } else if settings.max_priority.is_some() && low != high {
        let priority = block.priority(at);
        (at..block.len()).take_while(|at| block.priority(*at) == priority).count() as u32
    } else {
        block.len() - at
    }
}

/// Returns a batch that confirms its records to `producer`, with numbers that start at `first`.
fn numbered_batch((producer, first): (ProducerId, u64), block: Block) -> PublishBatch {
    let channel = producer_channel(producer);
    let confirm = ConfirmRun { first_record: 0, n: block.len(), channel, first_tag: first };
    PublishBatch { block, confirms: SmallVec::from_iter([confirm]) }
}

fn publish_run(
    queue: &mut Queue,
    cell: &QueueCell,
    (producer, first): (ProducerId, u64),
    block: Block,
    now: Timestamp,
    fx: &mut Effects,
) {
    let channel = producer_channel(producer);
    let is_sequenced = has_sequence(&block, 0);
    let n = block.len();
    let incoming = numbered_batch((producer, first), block);
    let ops = queue.log().emitted_ops().len();
    let settled = fx.settled.len();
    queue.publish_as(incoming, attempt_of(producer), now, fx);
    let has_all =
        |it: &EmittedOp| matches!(&it.op, QueueOp::Publish { block, .. } if block.len() == n);
    if is_sequenced && !queue.log().emitted_ops()[ops..].iter().any(has_all) {
        // It is not known which ones the stream has dropped. It recognises them if they are resent.
        return;
    }
    let mut driver = cell.replica.lock();
    let Some(driver) = driver.as_mut() else { return };
    let is_rejected = |number: u64| {
        let mut answers = fx.settled[settled..].iter();
        answers.any(|it| {
            it.channel == channel
                && it.outcome == ConfirmOutcome::Rejected
                && (it.first_tag..it.first_tag + u64::from(it.n)).contains(&number)
        })
    };
    let mut number = first;
    for logged in &queue.log().emitted_ops()[ops..] {
        if let QueueOp::Publish { block, .. } | QueueOp::Refuse { block, .. } = &logged.op {
            while is_rejected(number) {
                number += 1;
            }
            let end = number + u64::from(block.len());
            let origin = match logged.op {
                // An empty range after the refused numbers makes the log record them as missing.
                QueueOp::Refuse { .. } => PublishRange { session: producer, first: end, n: 0 },
                _ => PublishRange { session: producer, first: number, n: block.len() },
            };
            driver.note_origin(logged.index, origin);
            number = end;
        }
    }
}
