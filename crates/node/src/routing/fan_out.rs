//! Copies a routed message to its queues: at once, or in steps as the node has room.

use std::sync::Arc;

use leveret_engine::queue::Attempt;
use leveret_engine::record::send_id::SendId;
use leveret_engine::{Block, ConfirmRun, PublishBatch, QueueId, Timestamp};
use leveret_frontend::memory::{MemoryUse, untracked_bytes};
use smallvec::SmallVec;

use super::{InternalMessage, RETRY_MS, Targets};
use crate::proxy::OriginProxy;
use crate::state::{
    AT_ONCE, ClosedPublisher, ConnectionHandle, FanOut, LetterRoom, NodeState, Originator,
    QueueCell, Recipient, Service, Timer, Turn,
};

/// The time between two looks at the queues whose copies are set aside, in milliseconds.
const SET_ASIDE_RETRY_MS: u64 = 100;

/// Publishes the copies of the node's own messages, and those that closed connections have left.
pub(crate) struct Copier {
    state: Arc<NodeState>,
    origin: Arc<OriginProxy>,
}

impl Copier {
    pub(super) fn new(state: &Arc<NodeState>, origin: &Arc<OriginProxy>) -> Self {
        Self { state: Arc::clone(state), origin: Arc::clone(origin) }
    }

    /// Publishes a message to its targets. `confirm_for` gets each queue and the number of
    /// publishes to it, and returns the confirm that each of those answers.
    pub(super) fn publish_to(
        &self,
        targets: Targets,
        message: &InternalMessage<'_>,
        attempt: Attempt,
        confirm_for: impl FnMut(QueueId, usize) -> Option<ConfirmRun>,
        turn: &mut Turn<'_>,
    ) {
        let InternalMessage { block, id, .. } = *message;
        let line = self.state.fan_outs();
        let room = LetterRoom(&self.state);
        let must_wait = targets.may_wait
            && (room.needs_steps(targets.n_publishes(), targets.bytes(block))
                || targets.cells.iter().any(|cell| line.has_copy_for(cell.id)));
        let recipients = targets.into_recipients(confirm_for);
        if must_wait {
            let recipients = recipients.into_vec().into();
            let block = block.clone();
            return self.enqueue(FanOut { block, id, attempt, publisher: None, recipients });
        }
        for to in &recipients {
            self.publish(&to.cell, None, block_for(to, block, id), to.confirm, attempt, turn);
        }
    }

    /// Makes the remaining copies of a closed connection in steps, and then ends its producers.
    pub(crate) fn finish_publishes_of(
        &self,
        handle: &Arc<ConnectionHandle>,
        remainders: Vec<FanOut>,
        now: Timestamp,
    ) {
        if remainders.is_empty() {
            return self.origin.publishes().end_producers_of(handle, now);
        }
        let bytes = remainders.iter().map(FanOut::bytes).sum();
        let memory = self.state.memory();
        let _charge = memory.charge_in(handle.opened_vhost(), MemoryUse::FanOuts, bytes);
        let publisher = Arc::new(ClosedPublisher { handle: Arc::clone(handle), _charge });
        for remainder in remainders {
            self.enqueue(FanOut { publisher: Some(Arc::clone(&publisher)), ..remainder });
        }
        self.release(publisher, now);
    }

    fn enqueue(&self, fan_out: FanOut) {
        let line = self.state.fan_outs();
        line.push(fan_out);
        self.state.timers().arm(Timer::FanOuts, &line.armed, Some(AT_ONCE));
    }

    /// Ends the producers of a closed connection, unless the line has further messages of it.
    fn release(&self, publisher: Arc<ClosedPublisher>, now: Timestamp) {
        if let Some(last) = Arc::into_inner(publisher) {
            self.origin.publishes().end_producers_of(&last.handle, now);
        }
    }

    /// Runs one step of the waiting fan-outs, oldest first. Calls must not overlap.
    pub(crate) fn continue_fan_outs(&self, turn: &mut Turn<'_>) {
        let line = self.state.fan_outs();
        line.armed.reset();
        if !line.set_aside_queues().into_iter().all(|queue| self.is_unavailable(queue)) {
            line.resume_set_aside();
        }
        let mut bytes = 0;
        while self.may_copy_more(bytes)
            && let Some(mut fan_out) = line.take()
        {
            line.set_aside(&mut fan_out, |queue| self.is_unavailable(queue), self.state.memory());
            let publisher = fan_out.publisher.clone();
            let handle = publisher.as_ref().map(|it| &it.handle);
            let mut n_served = 0;
            while self.may_copy_more(bytes)
                && let Some(to) = fan_out.recipients.get(n_served)
            {
                n_served += 1;
                let block = block_for(to, &fan_out.block, fan_out.id);
                bytes += block.byte_len();
                self.publish(&to.cell, handle, block, to.confirm, fan_out.attempt, turn);
            }
            // A source must learn of a refusal before its next letter may leave.
            self.state.finish(turn);
            line.put_back(fan_out, n_served);
            if let Some(publisher) = publisher {
                self.release(publisher, turn.now);
            }
        }
        if line.is_empty() {
            return;
        }
        let pause_ms = match line.is_busy() {
            true if bytes > 0 => 0,
            true => RETRY_MS,
            false => SET_ASIDE_RETRY_MS,
        };
        self.state.timers().arm(Timer::FanOuts, &line.armed, Some(turn.now.plus(pause_ms)));
    }

    /// Returns whether a copy for this queue would only wait in memory.
    fn is_unavailable(&self, queue: QueueId) -> bool {
        self.state.peers().service(queue) != Service::Full && !self.state.is_deleted(queue)
    }

    /// Publishes a block of one record to a queue.
    pub(super) fn publish(
        &self,
        cell: &Arc<QueueCell>,
        publisher: Option<&Arc<ConnectionHandle>>,
        block: Block,
        confirm: Option<ConfirmRun>,
        attempt: Attempt,
        turn: &mut Turn<'_>,
    ) {
        self.state.journal().pressure().note_published(untracked_bytes(&block));
        let incoming = PublishBatch { block, confirms: SmallVec::from_iter(confirm) };
        self.origin.publish(cell, publisher, incoming, attempt, turn);
    }

    /// Returns whether a step that has copied `bytes` may go on.
    fn may_copy_more(&self, bytes: usize) -> bool {
        bytes < self.state.journal().step_bytes()
            && LetterRoom(&self.state).has_room_for_copies()
            && !self.state.are_steps_paused(Originator::Broker)
    }
}

/// Returns what a recipient gets of the message in `block`.
fn block_for(to: &Recipient, block: &Block, id: Option<SendId>) -> Block {
    let changed = to.copy.as_ref().map(|copy| copy.block(&block.record(0)));
    match id {
        Some(id) => changed.as_ref().unwrap_or(block).with_send_id(id.of_copy(to.number)),
        None => changed.unwrap_or_else(|| block.clone()),
    }
}
