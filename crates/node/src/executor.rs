//! Runs work on a queue under its lock and applies the effects. Hot path.
//!
//! Ops go to the journal or the replication log before the lock is released. Consumers are woken
//! and confirms are sent afterwards. Effects on other queues go on the [`Turn`].

mod flushes;
mod replica_log;
mod store_tasks;

use std::cell::Cell;
use std::sync::Arc;

use leveret_cluster::ids::ProducerId;
use leveret_cluster::replication;
use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::drops::DropDetail;
use leveret_engine::queue::membership::GroupIncident;
use leveret_engine::queue::storage::ops::EmittedOp;
use leveret_engine::timeline::{Audience, Note};
use leveret_engine::{
    Confirm, ConfirmOutcome, ConsumerId, Effects, Queue, QueueId, QueueKind, Timestamp,
};
use leveret_frontend::contract::Event;
use leveret_frontend::{Unstored, UnstoredCause};

use self::replica_log::ReplicaLog;
use self::store_tasks::StoreTasks;
use crate::dedup::Deduplicator;
use crate::proposals::{Deletions, MetadataProposer};
use crate::remote::RemoteClients;
use crate::state::{
    LetterRoom, LetterTracker, NodeState, Peers, ProxyWork, QueueCell, Ready, ReplicaDriver,
    Source, Timer, Turn, count_visits, is_deduplicated, node_of_id, post, producer_of,
};
use crate::stats::Stats;

#[cfg(test)]
pub(crate) use self::replica_log::frames_of;

/// How long a queue that has emitted dead letters waits for its next timer while publishers are
/// throttled, in milliseconds. The timer starts the next step of mass dead-lettering.
const STEP_PAUSE_MS: u64 = 100;

/// The capacity above which [`OPS`] is freed after a visit.
const KEPT_OPS_MAX: usize = 256;

thread_local! {
    /// The buffer that is lent to each visited queue for its ops. It is empty between visits.
    static OPS: Cell<Vec<EmittedOp>> = const { Cell::new(Vec::new()) };
}

/// Runs work on queues and their replicas. Every change of a queue that has effects goes through
/// [`Self::with_queue`].
pub(crate) struct QueueExecutor {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    stats: Arc<Stats>,
    deletions: Arc<Deletions>,
    dedup: Arc<Deduplicator>,
    remote: Arc<RemoteClients>,
    store_tasks: Arc<StoreTasks>,
    replica_log: Arc<ReplicaLog>,
    confirms: Arc<dyn ProducerConfirms>,
}

/// Receives the confirms that a queue issues for producers, whose publishes came through a proxy.
///
/// The proxy implements it. It is a trait, and not an entry of the work list, so that a confirm
/// is recorded before the same turn looks at a resent publish or sends a later response.
pub(crate) trait ProducerConfirms: Send + Sync {
    /// Passes on a confirm of a queue on this node.
    fn confirm(&self, queue: QueueId, producer: ProducerId, confirm: &Confirm, turn: &mut Turn<'_>);
}

impl QueueExecutor {
    pub(crate) fn new(
        state: &Arc<NodeState>,
        stats: &Arc<Stats>,
        proposer: &Arc<MetadataProposer>,
        deletions: &Arc<Deletions>,
        dedup: &Arc<Deduplicator>,
        remote: &Arc<RemoteClients>,
        confirms: Arc<dyn ProducerConfirms>,
    ) -> Arc<Self> {
        let store_tasks = StoreTasks::new(state);
        let replica_log = ReplicaLog::new(state, proposer, remote, &store_tasks);
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            stats: Arc::clone(stats),
            deletions: Arc::clone(deletions),
            dedup: Arc::clone(dedup),
            remote: Arc::clone(remote),
            store_tasks,
            replica_log,
            confirms,
        })
    }

    pub(crate) fn stats(&self) -> &Stats {
        &self.stats
    }

    /// Returns how many dropped messages a call collects.
    #[inline]
    pub(crate) fn drop_detail(&self) -> DropDetail {
        if self.stats.spans().sampler().is_none() {
            DropDetail::Sampled
        } else {
            DropDetail::Traced
        }
    }

    pub(crate) fn store_tasks(&self) -> &StoreTasks {
        &self.store_tasks
    }

    /// Makes a locked queue store the messages that a queue of type `kind` does. Those that it
    /// already has follow with the next group commit.
    pub(crate) fn set_persistence(
        &self,
        cell: &Arc<QueueCell>,
        queue: &mut Queue,
        kind: QueueKind,
    ) {
        if cell
            .persistence(kind)
            .is_some_and(|persistence| queue.log_mut().set_persistence(persistence))
        {
            self.store_tasks().flushes().request(cell);
            self.state.journal().request_checkpoints();
        }
    }

    pub(crate) fn replica_log(&self) -> &ReplicaLog {
        &self.replica_log
    }

    /// Runs `work` on a queue under its lock, and logs the ops that it emits. Then releases the
    /// lock and applies the other effects.
    pub(crate) fn with_queue<R>(
        &self,
        cell: &Arc<QueueCell>,
        turn: &mut Turn<'_>,
        work: impl FnOnce(&mut Queue, &mut Effects) -> R,
    ) -> R {
        // A turn that waits for this one's routing may have a hold.
        if turn.hold.is_none() && !turn.is_routing {
            self.state.journal().yield_to_close();
        }
        let (result, deadline) = {
            let mut queue = cell.queue.lock();
            queue.log_mut().raise_format(self.peers.queue_format());
            let throttle = self.state.letter_throttle();
            queue.log_mut().throttle_letters(throttle.is_on());
            if queue.settings().dead_letter.is_some() {
                LetterRoom(&self.state).limit_unparked(&mut queue);
            }
            queue.log_mut().set_drop_detail(self.drop_detail());
            debug_assert!(
                queue.log().emitted_ops().is_empty(),
                "a queue was unlocked with ops to log"
            );
            let mut ops = OPS.take();
            if queue.log().emitted_ops().is_empty() {
                queue.log_mut().swap_ops(&mut ops);
            }
            if cell.replica.is_present() && turn.now >= self.state.lease().delivers_until() {
                self.replica_log.stop_delivery(cell, &mut queue, turn.now, &mut turn.fx);
            }
            let result = work(&mut queue, &mut turn.fx);
            // Under the lock, so that a notice keeps its place among the deliveries to a peer.
            if queue.requires_session() {
                self.state.send_session_notices(&mut queue);
            }
            queue.take_notices(|channel, consumer, notice| {
                self.state.notify_consumer(cell.id, (channel, consumer), notice);
            });
            if let Some(incidents) = queue.take_group_incidents() {
                incidents.into_iter().for_each(|it| self.report_incident(&queue, it, turn.now));
                turn.rare().group_letters.extend(std::iter::from_fn(|| queue.pop_group_letter()));
            }
            self.state.queues().usage().note_changed(cell);
            count_visits(1);
            if queue.log().wants_letter_grant() {
                let is_denied = queue.log().is_denied_letters();
                throttle.note_waiting(cell.id, is_denied, self.state.timers(), turn.now);
            }
            queue.log_mut().swap_ops(&mut ops);
            if !ops.is_empty() {
                if !turn.fx.dead_letters.is_empty() {
                    turn.hold.get_or_insert_with(|| self.state.journal().hold());
                }
                if cell.replica.is_present() {
                    self.replica_log.log_ops(cell, &mut queue, &mut ops, turn);
                } else {
                    self.state.journal().append(cell, &mut ops);
                }
            }
            if ops.capacity() <= KEPT_OPS_MAX {
                OPS.set(ops);
            }
            if cell.replica.is_present() && queue.log().awaited_op().is_some() {
                self.replica_log.hurry_followers(cell, &mut queue, turn);
            }
            self.state.journal().hurry_if(|| are_acks_due(cell, &queue));
            if turn.fx.delete.take().is_some() {
                turn.deletes.extend(self.deletions.decide_deletion(cell));
            }
            self.state.queues().demand().note_changed(cell, &queue);
            // A queue whose deletion is decided must not expire again, but its replica still has to
            // resend entries and notice the end of the lease.
            let mut deadline = if cell.is_deleting() { None } else { queue.next_deadline() };
            if !turn.fx.dead_letters.is_empty() && self.state.journal().is_congested() {
                deadline = deadline.map(|at| at.max(turn.now.plus(STEP_PAUSE_MS)));
            }
            if !turn.fx.dead_letters.is_empty() || !turn.fx.due.is_empty() {
                self.append_to_outbox(cell, turn);
            }
            if let Some(runs) = queue.log_mut().take_dropped() {
                turn.drop_samples().add(cell.id, (queue.vhost(), queue.name()), runs);
            }
            (
                result,
                if cell.replica.is_present() { cell.replica.deadline(deadline) } else { deadline },
            )
        };
        self.state.timers().arm(Timer::Queue(cell.id), &cell.armed, deadline);
        self.apply_effects(cell, turn);
        result
    }

    #[cold]
    fn report_incident(&self, stream: &Queue, incident: GroupIncident, now: Timestamp) {
        let GroupIncident { event, detail } = incident;
        let vhost = stream.vhost();
        tracing::warn!(?vhost, stream = ?stream.name(), detail, "a group of a stream is in trouble");
        let note = Note::new(event, Audience::Management, now, detail);
        let note = note.about(Some(vhost), stream.name()).on(Arc::clone(self.state.name()));
        self.state.timeline().note(Note { is_warning: true, ..note });
    }

    /// Like [`Self::with_queue`], for a step of dead-lettering. Retries the `basic.get` calls that
    /// have waited for it.
    pub(crate) fn with_step(
        &self,
        cell: &Arc<QueueCell>,
        turn: &mut Turn<'_>,
        step: impl FnOnce(&mut Queue, &mut Effects),
    ) {
        let was_awaited = self.with_queue(cell, turn, |queue, fx| {
            let was_awaited = queue.delivery_awaits_step();
            step(queue, fx);
            was_awaited
        });
        if was_awaited {
            self.retry_gets(cell, turn);
        }
    }

    /// Schedules the routing of a queue's dead letters and due messages. The caller holds its lock.
    fn append_to_outbox(&self, cell: &QueueCell, turn: &mut Turn<'_>) {
        // The deduplicator must learn of a rejected publish before it sees its dead letter.
        let is_refusal =
            |it: &Confirm| is_deduplicated(it) && it.outcome == ConfirmOutcome::Rejected;
        if turn.fx.settled.iter().any(is_refusal) {
            let letters = std::mem::take(&mut turn.fx.dead_letters);
            turn.rare().dead_letters.extend(letters);
        }
        let outbox = self.state.outboxes().append(cell.id, &mut turn.fx, turn.now);
        turn.rare().outboxes.push_back(outbox);
    }

    fn apply_effects(&self, cell: &Arc<QueueCell>, turn: &mut Turn<'_>) {
        for (connection, consumer) in turn.fx.wake.drain(..) {
            let ready = || Ready { source: Source::Queue(Arc::clone(cell)), consumer };
            match &mut turn.local {
                Some((own, out)) if *own == connection => out.ready.push(ready()),
                _ if self.peers.is_foreign(connection.0) => turn.ready_remote.push(consumer),
                _ => {
                    self.state.connections().with(connection, |to| to.mailbox.ready(ready()));
                }
            }
        }
        for confirm in turn.fx.settled.drain(..) {
            if LetterTracker::owns(&confirm) {
                if confirm.outcome == ConfirmOutcome::Rejected && !self.peers.leads(cell.id) {
                    self.state.letters().retry_if_rejected(&confirm);
                }
                self.state
                    .letters()
                    .confirm(&confirm, |outcome| turn.letter_outcomes.push(outcome));
            } else if is_deduplicated(&confirm) {
                if confirm.outcome == ConfirmOutcome::Rejected && !self.peers.leads(cell.id) {
                    self.dedup.mark_retryable(&confirm);
                }
                turn.unstored.extend(self.unstored(cell, &confirm).map(|why| (confirm, why)));
                turn.tracked.push(confirm);
            } else if let Some(producer) = producer_of(confirm.channel) {
                turn.producer_confirms.push((cell.id, producer, confirm));
            } else if self
                .unstored(cell, &confirm)
                .is_none_or(|why| !self.state.connections().notify_unstored(confirm, why))
            {
                let connection = confirm.channel.connection;
                post(
                    self.state.connections(),
                    &mut turn.local,
                    connection,
                    Event::Settled(confirm),
                );
            }
        }
        for (queue, producer, confirm) in std::mem::take(&mut turn.producer_confirms) {
            self.confirms.confirm(queue, producer, &confirm, turn);
        }
        for (_, channel, consumer) in turn.fx.cancelled.drain(..) {
            if self.peers.is_foreign(channel.connection.0) {
                turn.ready_remote.extend(self.remote.consumers().take_waiters(consumer));
                self.cancel_remote_consumer(cell.id, consumer);
                continue;
            }
            let event = Event::Cancelled { channel, consumer };
            post(self.state.connections(), &mut turn.local, channel.connection, event);
        }
        if !turn.fx.loads.is_empty() {
            if turn.fx.deaths.is_empty() {
                self.state.journal().loads().request(cell, &mut turn.fx.loads);
            } else {
                self.state.journal().request_throttled(cell, &mut turn.fx.loads);
            }
        }
        if let Some(timed) = turn.fx.timed.take() {
            self.stats.stages().add(timed);
        }
        for deaths in turn.fx.deaths.drain(..) {
            self.stats.deaths().add(deaths);
        }
    }

    /// Returns why a queue does not hold the messages of its confirm, unless it does.
    #[inline]
    fn unstored(&self, cell: &QueueCell, confirm: &Confirm) -> Option<Unstored> {
        let cause = match confirm.outcome {
            ConfirmOutcome::Accepted if cell.journal.is_deleted() => UnstoredCause::Deleted,
            ConfirmOutcome::Accepted => return None,
            ConfirmOutcome::Rejected if self.peers.leads(cell.id) => UnstoredCause::Full,
            ConfirmOutcome::Rejected => UnstoredCause::Unavailable,
        };
        Some(Unstored { queue: cell.id, cause })
    }

    /// Retries the `basic.get` calls that are parked on a queue.
    pub(crate) fn retry_gets(&self, cell: &Arc<QueueCell>, turn: &mut Turn<'_>) {
        for ((node, request), asked_at) in self.state.journal().loads().retry_gets(cell) {
            turn.defer(ProxyWork::RetryGet { cell: Arc::clone(cell), node, request, asked_at });
        }
    }

    /// Notifies the origin node that a queue has cancelled one of its consumers.
    fn cancel_remote_consumer(&self, queue: QueueId, consumer: ConsumerId) {
        if self.remote.consumers().remove(consumer) {
            self.peers
                .send_event(node_of_id(consumer.0), ProxyEvent::Cancelled { queue, consumer });
        }
    }

    /// Runs `work` on a queue's replica, if it has a live one, and applies the replication effects.
    pub(crate) fn with_replica(
        &self,
        cell: &Arc<QueueCell>,
        turn: &mut Turn<'_>,
        work: impl FnOnce(&mut replication::Replica, Timestamp, &mut replication::Effects),
    ) {
        self.with_driver(cell, turn, |driver, now, fx| {
            if let Some(replica) = driver.replica_mut() {
                work(replica, now, fx);
            }
        });
    }

    /// Like [`Self::with_replica`], but passes the whole driver.
    pub(crate) fn with_driver(
        &self,
        cell: &Arc<QueueCell>,
        turn: &mut Turn<'_>,
        work: impl FnOnce(&mut ReplicaDriver, Timestamp, &mut replication::Effects),
    ) {
        if !cell.replica.is_present() {
            return;
        }
        let now = turn.now;
        let (should_retry, began_to_lead) = self.with_queue(cell, turn, |queue, fx| {
            let mut guard = cell.replica.lock();
            let Some(driver) = guard.as_mut().filter(|driver| driver.is_live()) else {
                return (false, false);
            };
            let was_leader = queue.is_leader();
            let mut effects = replication::Effects::default();
            work(driver, now, &mut effects);
            self.replica_log.apply_replica_effects(cell, driver, queue, effects, now, fx);
            (std::mem::take(&mut driver.delivery_changed), queue.is_leader() && !was_leader)
        });
        if began_to_lead {
            turn.defer(ProxyWork::Resume(cell.id));
        }
        if should_retry {
            self.retry_gets(cell, turn);
        }
    }

    /// Polls a replica, since a settled message may complete a handover and enable delivery.
    pub(super) fn poll_replica(&self, cell: &Arc<QueueCell>, turn: &mut Turn<'_>) {
        self.with_replica(cell, turn, |_, _, _| {});
    }
}

/// Returns whether a queue's acks are written without waiting for the next publish.
///
/// A consumer whose ack overtakes a confirm will probably take the next message during that write,
/// and this message is then never written. A replica writes it in any case.
fn are_acks_due(cell: &QueueCell, queue: &Queue) -> bool {
    queue.awaits_durability()
        || (!cell.replica.is_present() && queue.log().has_confirms_until_durable())
}
