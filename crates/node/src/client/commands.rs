//! Proposes the declares, deletes and other topology commands of clients, and builds their
//! responses.
//!
//! A response is returned directly if the result is known at once. Otherwise it is posted to the
//! connection's mailbox when Raft, the queue's leader or the peers have responded.

use std::sync::{Arc, Weak};

use leveret_cluster::{Interest, ProposalResult};
use leveret_engine::command::{ClaimNumber, Outcome, Unclaimed};
use leveret_engine::view::DeleteConditions;
use leveret_engine::{
    BrokerError, ChannelKey, Command, QueueDeclare, QueueId, QueueKind, QueueMeta, Timestamp,
    TopologyCommand,
};
use leveret_frontend::contract::Event;
use leveret_frontend::{Answer, Counts, Declared};

use crate::executor::QueueExecutor;
use crate::metadata::MetadataApplier;
use crate::proposals::{MetadataProposer, PeerAcks, check_delete};
use crate::proxy::{OriginProxy, PendingRequest, ProxyCoordinator, RequestKind};
use crate::state::{
    ConnectionHandle, NodeState, Peers, QueueCell, RequestFence, Retry, Turn, declare_counts,
};
use crate::stats::log_removal;

/// A client's request to delete a queue.
pub(super) struct QueueDelete {
    pub(super) queue: Arc<QueueMeta>,
    pub(super) only: DeleteConditions,
    /// The first claim that refuses it, if any does.
    pub(super) unclaimed_since: Option<ClaimNumber>,
}

impl QueueDelete {
    /// Returns the conditions on which the queue's leader decides the deletion. It cannot decide
    /// one that a claim may still refuse, because the queue would take no messages meanwhile.
    pub(super) fn leader_conditions(&self) -> DeleteConditions {
        if self.unclaimed_since.is_some() { DeleteConditions::default() } else { self.only }
    }

    fn command(&self) -> TopologyCommand {
        let command = self.queue.delete_command();
        match self.unclaimed_since {
            Some(since) => Unclaimed { queue: self.queue.id, since }.guard(command),
            None => command.into(),
        }
    }
}

/// Proposes the topology changes of clients, and answers them at once or when they are applied.
pub(crate) struct ClientCommands {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    proposer: Arc<MetadataProposer>,
    acks: Arc<PeerAcks>,
    executor: Arc<QueueExecutor>,
    origin: Arc<OriginProxy>,
    coordinator: Arc<ProxyCoordinator>,
    applier: Arc<MetadataApplier>,
    /// For callbacks that outlive a call.
    me: Weak<Self>,
}

impl ClientCommands {
    pub(super) fn new(
        state: &Arc<NodeState>,
        proposer: &Arc<MetadataProposer>,
        acks: &Arc<PeerAcks>,
        executor: &Arc<QueueExecutor>,
        origin: &Arc<OriginProxy>,
        coordinator: &Arc<ProxyCoordinator>,
        applier: &Arc<MetadataApplier>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            proposer: Arc::clone(proposer),
            acks: Arc::clone(acks),
            executor: Arc::clone(executor),
            origin: Arc::clone(origin),
            coordinator: Arc::clone(coordinator),
            applier: Arc::clone(applier),
            me: Weak::clone(me),
        })
    }

    /// Proposes a basic command for a client. `reply` converts the result to the response, now or
    /// later; it returns `None` if it has arranged for another response.
    pub(super) fn propose_for_client(
        &self,
        handle: &Arc<ConnectionHandle>,
        channel: ChannelKey,
        command: TopologyCommand,
        now: Timestamp,
        reply: impl Fn(&Self, ProposalResult, Timestamp) -> Option<Answer>
        + Clone
        + Send
        + Sync
        + 'static,
    ) -> Option<Answer> {
        let command = match handle.actor() {
            Some(user) => command.by(&user),
            None => command,
        };
        let Some(basic) = command.basic() else { unreachable!("it belongs to `propose_durable`") };
        let fence = RequestFence::of_command(basic, handle, &self.state);
        if let Some(fence) = &fence
            && let Err(error) = fence.check(&self.state, now)
        {
            return reply(self, Err(error), now);
        }
        let interest = fence.map(|fence| interest_within(fence, &self.state));
        let removal = basic
            .inner()
            .is_removal()
            .then(|| Arc::new((Arc::clone(handle), basic.inner().clone())));
        let reply = move |this: &Self, proposed: ProposalResult, now: Timestamp| {
            if let (Some((handle, command)), Ok(outcome)) = (removal.as_deref(), &proposed) {
                log_removal(handle, command, outcome);
            }
            reply(this, proposed, now)
        };
        if let Some(queue) = self.applier.transient().remote_transient_queue(basic)
            && !is_meant_for_another(&command, queue)
        {
            let command = Box::new(basic.clone());
            let me = self.me.clone();
            let reply = Arc::new(move |proposed, now| reply(&*me.upgrade()?, proposed, now));
            let kind = RequestKind::Apply { channel, command, reply };
            self.origin
                .requests()
                .send(PendingRequest { queue, handle: Arc::clone(handle), kind }, now);
            return None;
        }
        let reply_later = reply.clone();
        // A transient exchange's declare is applied later if it has to wait for a deletion.
        let is_transient = matches!(basic.inner(), Command::DeclareExchange(it) if !it.durable);
        let last_sent = self.acks.last_sent();
        let client = handle;
        let me = self.me.clone();
        let handle = Arc::clone(handle);
        let later = Box::new(move |proposed: ProposalResult| {
            if let Some(this) = me.upgrade()
                && let Some(answer) = reply_later(&this, proposed, now)
                && let Some(answer) = match is_transient {
                    true => this.acks.answer_once_acked(last_sent, (&handle, channel), answer),
                    false => Some(answer),
                }
            {
                handle.mailbox.post(Event::Answer { channel, answer });
            }
        });
        let proposed = self.proposer.propose_while(command, interest, now, later)?;
        let answer = reply(self, proposed, now)?;
        self.acks.answer_once_acked(last_sent, (client, channel), answer)
    }

    /// Proposes a command that concerns no transient topology. Only a creation is the user's: the
    /// broker changes queues on its own behalf.
    pub(super) fn propose_durable(
        &self,
        handle: &Arc<ConnectionHandle>,
        channel: ChannelKey,
        command: TopologyCommand,
        now: Timestamp,
    ) -> Option<Answer> {
        let needs_actor = command.creation().is_some() && command.actor().is_none();
        let command = if needs_actor && let Some(user) = handle.actor() {
            command.by(&user)
        } else {
            command
        };
        let handle = Arc::clone(handle);
        let later = Box::new(move |proposed: ProposalResult| {
            handle.mailbox.post(Event::Answer { channel, answer: Answer::Applied(proposed) });
        });
        self.proposer.propose(command, now, later).map(Answer::Applied)
    }

    /// Deletes a queue for a client, unless `counts` violates its conditions.
    pub(super) fn delete_with_counts(
        &self,
        handle: &Arc<ConnectionHandle>,
        channel: ChannelKey,
        delete: &QueueDelete,
        counts: Counts,
        now: Timestamp,
    ) -> Option<Answer> {
        let meta = &delete.queue;
        if let Err(error) = check_delete(counts, delete.only) {
            return Some(Answer::Deleted(Err(error(meta.resource()))));
        }
        // rabbitmq: deleting a stream reports 0 messages
        let n = if meta.kind == QueueKind::Stream { 0 } else { counts.ready };
        let command = delete.command();
        let id = meta.id;
        let is_marked =
            delete.leader_conditions() != DeleteConditions::default() && self.peers.leads(id);
        self.propose_for_client(handle, channel, command, now, move |this, proposed, now| {
            if is_marked && proposed.is_err() {
                this.coordinator.abort_deletion(id, now);
            }
            Some(Answer::Deleted(proposed.map(|_| n)))
        })
    }

    /// Builds the response to a `queue.declare`. Returns `None` if it must wait for other nodes or
    /// be retried.
    pub(super) fn answer_declare(
        &self,
        (handle, channel): (&Arc<ConnectionHandle>, ChannelKey),
        declare: &Arc<QueueDeclare>,
        outcome: Outcome,
        now: Timestamp,
    ) -> Option<Answer> {
        let Outcome::QueueDeclared { queue, created } = outcome else {
            let error = BrokerError::Internal("a declare was applied as something else".into());
            return Some(Answer::Declared(Err(error)));
        };
        self.state.queues().churn().declared();
        let empty = |queue| Declared { queue, ready: 0, consumers: 0 };
        if self.peers.leads(queue.id) {
            let cell = self.state.queues().get(queue.id);
            let declared = match &cell {
                Some(cell) => self.renew_declared(queue, cell, now),
                None => empty(queue),
            };
            // Check after the declare has restarted `x-expires`. A new queue is not retried,
            // because it could expire every time.
            if !created && cell.is_none_or(|cell| cell.is_deleting()) {
                handle.mailbox.retry(Retry::Declare { channel, declare: Arc::clone(declare) });
                return None;
            }
            return self.acks.answer_declare_once_acked((handle, channel), declare, declared);
        }
        if created {
            return Some(Answer::Declared(Ok(empty(queue))));
        }
        if let Some(error) = self.origin.requests().no_leader_error(queue.id) {
            return Some(Answer::Declared(Err(error)));
        }
        let id = queue.id;
        let kind = RequestKind::Declare { channel, queue, declare: Arc::clone(declare) };
        self.origin
            .requests()
            .send(PendingRequest { queue: id, handle: Arc::clone(handle), kind }, now);
        None
    }

    fn renew_declared(
        &self,
        queue: Arc<QueueMeta>,
        cell: &Arc<QueueCell>,
        now: Timestamp,
    ) -> Declared {
        let mut turn = Turn::new(now);
        let counts = self.executor.with_queue(cell, &mut turn, |live, _| {
            live.renew(now);
            declare_counts(live)
        });
        Declared { queue, ready: counts.ready, consumers: counts.consumers }
    }

    /// Asks another node for the counts of a queue that it leads, and then deletes the queue.
    pub(super) fn delete_remote(
        &self,
        handle: &Arc<ConnectionHandle>,
        channel: ChannelKey,
        delete: QueueDelete,
        now: Timestamp,
    ) {
        let me = self.me.clone();
        let client = Arc::clone(handle);
        let queue = Arc::clone(&delete.queue);
        let id = queue.id;
        let DeleteConditions { if_unused, if_empty } = delete.leader_conditions();
        let then = Box::new(move |counts, now| {
            me.upgrade()?.delete_with_counts(&client, channel, &delete, counts, now)
        });
        let kind = RequestKind::Delete { channel, queue, if_unused, if_empty, then };
        self.origin
            .requests()
            .send(PendingRequest { queue: id, handle: Arc::clone(handle), kind }, now);
    }
}

/// Returns whether a command is for a queue whose name `queue` has taken since. It then stays on
/// this node, whose topology refuses it.
fn is_meant_for_another(command: &TopologyCommand, queue: QueueId) -> bool {
    matches!(command, TopologyCommand::IfUnclaimed { condition, .. } if condition.queue != queue)
}

/// Returns an interest that lasts while the fence admits its request.
fn interest_within(fence: RequestFence, node: &Arc<NodeState>) -> Interest {
    let node = Arc::downgrade(node);
    Box::new(move |now| node.upgrade().is_some_and(|node| fence.check(&node, now).is_ok()))
}
