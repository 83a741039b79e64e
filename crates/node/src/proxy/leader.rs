//! The leader side of the proxy: serves the requests of other nodes for queues that this node leads.

mod consumers;
mod deliveries;
mod failover;
mod publishes;
mod purges;
mod roll_call;
mod waiting;

use std::sync::Arc;

use leveret_cluster::ids::{Epoch, NodeId};
use leveret_cluster::wire::proxy::{ProxyEvent, ProxyRequest, ProxyResponse};
use leveret_engine::view::DeleteConditions;
use leveret_engine::{BrokerError, Command as C, DeleteCause, QueueId, Resumed, Timestamp};

use crate::node::Node;
use crate::proposals::may_delete;
use crate::state::{QueueCell, Turn, declare_counts, queue_of};

pub(crate) use self::purges::Purges;
pub(crate) use self::roll_call::RollCalls;

impl Node {
    /// Takes what a node asks of the leader of a queue, which it knows in this epoch.
    pub(crate) fn handle_request(
        &self,
        from: NodeId,
        epoch: Epoch,
        ask: ProxyRequest,
        now: Timestamp,
    ) {
        let queue = queue_of(&ask);
        if is_answered(&ask) && epoch < self.epoch_of(queue) {
            // It asks again in each new epoch, and another leader may have done this long ago.
            return;
        }
        let may_be_early = matches!(ask, ProxyRequest::StoodDown { .. });
        // Other nodes may have applied more of what was agreed on than this one.
        let is_not_here = match self.cell(queue) {
            Some(_) => !self.leads(queue),
            None => self.topology.read().is_future_queue_id(queue),
        };
        if is_not_here && !may_be_early {
            if let ProxyRequest::Settle { settles, .. } = ask {
                self.settle_elsewhere(from, queue, settles);
            }
            // It knows more than this node does, or less. In the first case it is told when this one knows, too; that may be now.
            self.remote.producers.turn_away(queue, from);
            return self.notify_waiting(queue);
        }
        if is_answered(&ask) && !self.remote.reaches(from) {
            // Its frames come here already, those of this node do not go there yet. It asks again when they do.
            return;
        }
        let mut turn = Turn::new(now);
        self.dispatch_request((from, epoch), ask, &mut turn);
        self.finish(&mut turn);
    }

    fn cell(&self, queue: QueueId) -> Option<Arc<QueueCell>> {
        self.queues.get(queue)
    }

    fn dispatch_request(
        &self,
        (from, epoch): (NodeId, Epoch),
        ask: ProxyRequest,
        turn: &mut Turn<'_>,
    ) {
        let answer = |request, queue, told| {
            self.send_event(from, ProxyEvent::Answer { request, queue, told });
        };
        let now = turn.now;
        match ask {
            ProxyRequest::Publish { queue, session, after, first, block } => {
                self.handle_publish(from, queue, session, (after, first), &block, turn);
            }
            ProxyRequest::EndSession { queue, session } => {
                self.end_producer(queue, session, turn);
            }
            ProxyRequest::Settle { queue, settles } => {
                self.handle_settle(from, queue, settles, turn)
            }
            ProxyRequest::Consume { request, queue, consumer } => {
                self.handle_consume((from, epoch), (request, queue), &consumer, None, turn);
            }
            ProxyRequest::Resume { request, queue, consumer, held, was_active } => {
                let resumed = Some(Resumed { held: &held, lost: &[], was_active });
                self.handle_consume((from, epoch), (request, queue), &consumer, resumed, turn);
            }
            ProxyRequest::Roster { queue, roster } => {
                self.handle_roster((from, epoch), queue, &roster, turn)
            }
            // Version 0.1.0 sends this to the old leader when it moves a consumer to the new one.
            ProxyRequest::Cancel { queue, .. } if epoch > self.epoch_of(queue) => {
                if let Some(cell) = self.cell(queue) {
                    self.suspend_consumers(&cell, from, epoch, turn);
                }
            }
            ProxyRequest::Cancel { queue, consumer, untaken, hand_over } => {
                self.handle_cancel(from, (queue, consumer), &untaken, hand_over, turn);
            }
            ProxyRequest::Finish { request, queue, consumer } => {
                self.handle_finish(from, queue, consumer, turn);
                answer(request, queue, ProxyResponse::Finished);
            }
            ProxyRequest::Room { consumer, bytes, .. } => {
                if self.remote.consumers.add_room(from, consumer, bytes) {
                    self.serve_consumer(consumer, turn);
                }
            }
            ProxyRequest::Credit { consumer, limit, .. } => {
                self.handle_credit(consumer, limit, turn)
            }
            ProxyRequest::HeldUp { consumer, .. } => self.handle_held_up(from, consumer),
            ProxyRequest::PutBack { consumer, untaken, .. } => {
                self.handle_put_back(from, consumer, &untaken, turn)
            }
            ProxyRequest::Get { request, queue } => match self.cell(queue) {
                Some(cell) => self.handle_get(from, request, (&cell, None), turn),
                None => answer(request, queue, ProxyResponse::Got(None)),
            },
            ProxyRequest::Purge { request, queue } => {
                let n = self.cell(queue).map_or(0, |cell| {
                    let purge = || self.with_queue(&cell, turn, |queue, fx| queue.purge(fx));
                    self.remote.purges.once((queue, from), request, purge)
                });
                answer(request, queue, ProxyResponse::Purged(n));
            }
            // Its name may be another queue's by now. The node hears that it is gone, which is its answer.
            ProxyRequest::Apply { queue, .. } if self.is_deleted(queue) => {}
            ProxyRequest::Apply { request, queue, command } => {
                // It concerns this node alone, and so is done at once.
                let (C::DeleteQueue { .. } | C::Bind(_) | C::Unbind(_)) = command.inner() else {
                    return tracing::error!(node = %from, "a change that is not one of a queue");
                };
                let before = self.remote.last_sent();
                let came = self.propose(*command, now, Box::new(|_| {}));
                let came = came.unwrap_or(Err(BrokerError::Internal("not applied at once".into())));
                let told = ProxyResponse::Applied(came);
                self.send_once_acked(before, from, ProxyEvent::Answer { request, queue, told });
            }
            ProxyRequest::StoodDown { queue, reign, had } => {
                let Some(cell) = self.cell(queue) else { return };
                self.with_queue(&cell, turn, |_, _| {
                    if let Some(copy) = cell.replica.lock().as_mut() {
                        copy.note_previous_leader(reign, &had);
                    }
                });
                self.poll_replica(&cell, turn);
            }
            ProxyRequest::DeleteIf { request, queue, if_unused, if_empty } => {
                self.handle_delete_if(
                    from,
                    (request, queue),
                    DeleteConditions { if_unused, if_empty },
                    turn,
                );
            }
            ProxyRequest::Counts { request, queue } => {
                self.handle_counts(from, (request, queue), turn)
            }
        }
    }

    fn handle_counts(&self, from: NodeId, (request, queue): (u64, QueueId), turn: &mut Turn<'_>) {
        let now = turn.now;
        // It may answer a declare. For a deleted queue the node hears nothing: it learns of the deletion, and declares a new one.
        let Some(cell) = self.cell(queue) else { return };
        let counts = self.with_queue(&cell, turn, |queue, _| {
            queue.touch(now);
            declare_counts(queue)
        });
        if cell.is_deleting() {
            return self.remote.producers.turn_away(queue, from);
        }
        let counts = Some((counts.ready, counts.consumers));
        let tell = ProxyEvent::Answer { request, queue, told: ProxyResponse::Counts(counts) };
        if queue.is_transient() {
            // It may answer a declare, and until then the queue may lose its name.
            return self.send_once_acked(0, from, tell);
        }
        self.send_event(from, tell);
    }

    /// Decides a conditional delete under the queue's lock, and completes it even if the asking node fails.
    fn handle_delete_if(
        &self,
        from: NodeId,
        (request, queue): (u64, QueueId),
        only: DeleteConditions,
        turn: &mut Turn<'_>,
    ) {
        // The node learns that the queue is deleted, which is its answer.
        let Some(cell) = self.cell(queue) else { return };
        if cell.is_deleting() {
            return self.remote.producers.turn_away(queue, from);
        }
        let counts = self.with_queue(&cell, turn, |queue, fx| {
            if may_delete(queue, only) {
                fx.delete = Some(DeleteCause::Unused);
            }
            queue.counts()
        });
        let told = ProxyResponse::Counts(Some((counts.ready, counts.consumers)));
        self.send_event(from, ProxyEvent::Answer { request, queue, told });
    }
}

/// Whether a node is told what becomes of what it asks.
fn is_answered(ask: &ProxyRequest) -> bool {
    match ask {
        ProxyRequest::Publish { .. }
        | ProxyRequest::Consume { .. }
        | ProxyRequest::Resume { .. }
        | ProxyRequest::DeleteIf { .. }
        | ProxyRequest::Finish { .. }
        | ProxyRequest::Get { .. }
        | ProxyRequest::Purge { .. }
        | ProxyRequest::Apply { .. }
        | ProxyRequest::Counts { .. } => true,
        ProxyRequest::EndSession { .. }
        | ProxyRequest::Settle { .. }
        | ProxyRequest::Cancel { .. }
        | ProxyRequest::Room { .. }
        | ProxyRequest::Credit { .. }
        | ProxyRequest::HeldUp { .. }
        | ProxyRequest::PutBack { .. }
        | ProxyRequest::Roster { .. }
        | ProxyRequest::StoodDown { .. } => false,
    }
}
