//! Runs work on a queue under its lock and applies the effects. Hot path.
//!
//! Ops go to the journal or the replication log before the lock is released. Consumers are woken and
//! confirms are sent afterwards. Effects on other queues go on the [`Turn`].

mod replica_log;
mod store_tasks;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use leveret_cluster::wire::proxy::ProxyEvent;
use leveret_engine::{ConfirmOutcome, ConsumerId, Effects, Queue, QueueId};
use leveret_frontend::Event;

use crate::dedup::Dedup;
use crate::node::Node;
use crate::state::{
    LetterTracker, ProxyWork, QueueCell, Ready, Source, Timer, Turn, node_of_id, post, producer_of,
};

#[cfg(test)]
pub(crate) use self::replica_log::{FRAME_BYTES_MAX, frames_of};

impl Node {
    /// Runs `work` on a queue under its lock, then carries out its effects with the lock released.
    pub(crate) fn with_queue<R>(
        &self,
        cell: &Arc<QueueCell>,
        turn: &mut Turn<'_>,
        work: impl FnOnce(&mut Queue, &mut Effects) -> R,
    ) -> R {
        if turn.hold.is_none() {
            self.journal.yield_to_close();
        }
        let (result, deadline) = {
            let mut queue = cell.queue.lock();
            let result = work(&mut queue, &mut turn.fx);
            if !turn.fx.ops.is_empty() {
                if !turn.fx.dead_letters.is_empty() {
                    turn.hold.get_or_insert_with(|| self.journal.hold());
                }
                if cell.replica.is_present() {
                    self.log_ops(cell, &mut queue, turn.now, &mut turn.fx);
                } else {
                    self.journal.append(cell, &mut turn.fx.ops);
                }
            }
            if turn.fx.delete.take().is_some() {
                turn.deletes.extend(self.decide_deletion(cell));
            }
            let deadline = queue.next_deadline();
            (
                result,
                if cell.replica.is_present() { cell.replica.deadline(deadline) } else { deadline },
            )
        };
        if !cell.deleting.load(Ordering::Relaxed) {
            self.timers.arm(Timer::Queue(cell.id), &cell.armed, deadline);
        }
        self.apply_effects(cell, turn);
        result
    }

    fn apply_effects(&self, cell: &Arc<QueueCell>, turn: &mut Turn<'_>) {
        for (connection, consumer) in turn.fx.wake.drain(..) {
            let ready = || Ready { source: Source::Queue(Arc::clone(cell)), consumer };
            match &mut turn.local {
                Some((own, out)) if *own == connection => out.ready.push(ready()),
                _ if self.is_foreign(connection.0) => turn.ready_remote.push(consumer),
                _ => {
                    self.connections.with(connection, |to| to.mailbox.ready(ready()));
                }
            }
        }
        for settled in turn.fx.settled.drain(..) {
            if LetterTracker::owns(&settled) {
                if settled.outcome == ConfirmOutcome::Rejected && !self.leads(cell.id) {
                    self.letters.retry_if_refused(&settled);
                }
                self.letters.confirm(&settled, |answered| turn.letter_outcomes.push(answered));
            } else if Dedup::owns(&settled) {
                if settled.outcome == ConfirmOutcome::Rejected && !self.leads(cell.id) {
                    self.dedup.mark_retryable(&settled);
                }
                turn.tracked.push(settled);
            } else if let Some(session) = producer_of(settled.channel) {
                turn.producer_confirms.push((cell.id, session, settled));
            } else {
                let connection = settled.channel.connection;
                post(self, &mut turn.local, connection, Event::Settled(settled));
            }
        }
        for (queue, session, settled) in std::mem::take(&mut turn.producer_confirms) {
            self.queue_confirmed(queue, session, &settled, turn);
        }
        for (_, channel, consumer) in turn.fx.cancelled.drain(..) {
            if self.is_foreign(channel.connection.0) {
                self.cancel_remote_consumer(cell.id, consumer);
                continue;
            }
            let event = Event::Cancelled { channel, consumer };
            post(self, &mut turn.local, channel.connection, event);
        }
        turn.dead_letters.extend(turn.fx.dead_letters.drain(..));
        turn.due.extend(turn.fx.due.drain(..));
        if !turn.fx.loads.is_empty() {
            self.journal.loads.request(cell, &mut turn.fx.loads);
        }
        if let Some(timed) = turn.fx.timed.take() {
            self.stages.add(timed);
        }
        for deaths in turn.fx.deaths.drain(..) {
            self.deaths.add(deaths);
        }
    }

    /// Tries calls of `basic.get` again that have waited for a queue.
    pub(crate) fn retry_gets(&self, cell: &Arc<QueueCell>, turn: &mut Turn<'_>) {
        for ((node, request), asked_at) in self.journal.loads.retry_gets(cell) {
            turn.defer(ProxyWork::RetryGet { cell: Arc::clone(cell), node, request, asked_at });
        }
    }

    /// A queue has cancelled a consumer of another node.
    pub(crate) fn cancel_remote_consumer(&self, queue: QueueId, consumer: ConsumerId) {
        if self.remote.consumers.remove(consumer) {
            self.send_event(node_of_id(consumer.0), ProxyEvent::Cancelled { queue, consumer });
        }
    }
}
