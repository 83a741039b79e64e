//! Copies a routed message to its queues: at once, or in steps as the node has room.

use std::sync::Arc;

use leveret_engine::queue::Attempt;
use leveret_engine::record::send_id::SendId;
use leveret_engine::{Block, ConfirmRun, PublishBatch};
use leveret_frontend::memory::untracked_bytes;
use smallvec::SmallVec;

use super::{InternalMessage, RETRY_MS, Targets};
use crate::proxy::OriginProxy;
use crate::state::{AT_ONCE, FanOut, LetterRoom, NodeState, QueueCell, Recipient, Timer, Turn};

pub(super) type Recipients = SmallVec<[Recipient; 2]>;

/// Publishes the copies of the node's own messages.
pub(crate) struct Copier {
    state: Arc<NodeState>,
    origin: Arc<OriginProxy>,
}

impl Copier {
    pub(super) fn new(state: &Arc<NodeState>, origin: &Arc<OriginProxy>) -> Self {
        Self { state: Arc::clone(state), origin: Arc::clone(origin) }
    }

    /// Publishes a message to some of its targets.
    pub(super) fn publish_to(
        &self,
        recipients: Recipients,
        targets: Targets,
        message: &InternalMessage<'_>,
        attempt: Attempt,
        turn: &mut Turn<'_>,
    ) {
        let InternalMessage { block, id, .. } = *message;
        let n_copies = recipients.iter().map(|(cell, _)| targets.n_publishes_to(cell.id)).sum();
        let line = self.state.fan_outs();
        let must_wait = LetterRoom(&self.state).needs_steps(block, n_copies)
            || recipients.iter().any(|(cell, _)| line.has_copy_for(cell.id));
        if must_wait && targets.may_wait {
            let recipients = recipients.into_iter().collect();
            line.push(FanOut {
                block: block.clone(),
                id,
                copies: targets.copies,
                attempt,
                recipients,
            });
            return self.state.timers().arm(Timer::FanOuts, &line.armed, Some(AT_ONCE));
        }
        for (cell, confirm) in recipients {
            let blocks = copies_of(block, id, targets.copies.get(&cell.id));
            self.publish_each(&cell, blocks, confirm, attempt, turn);
        }
    }

    /// Runs one step of the waiting fan-outs, oldest first. Calls must not overlap.
    pub(crate) fn continue_fan_outs(&self, turn: &mut Turn<'_>) {
        let line = self.state.fan_outs();
        line.armed.reset();
        let mut bytes = 0;
        while self.may_copy_more(bytes)
            && let Some(mut fan_out) = line.take()
        {
            let mut n_served = 0;
            while self.may_copy_more(bytes)
                && let Some((cell, confirm)) = fan_out.recipients.get(n_served)
            {
                n_served += 1;
                let rule_copies = fan_out.copies.remove(&cell.id);
                let blocks = copies_of(&fan_out.block, fan_out.id, rule_copies.as_ref());
                bytes += blocks.len() * fan_out.block.byte_len();
                self.publish_each(cell, blocks, *confirm, fan_out.attempt, turn);
            }
            // A source must learn of a refusal before its next letter may leave.
            self.state.finish(turn);
            line.put_back(fan_out, n_served);
        }
        if !line.is_empty() {
            let next = if bytes > 0 { turn.now } else { turn.now.plus(RETRY_MS) };
            self.state.timers().arm(Timer::FanOuts, &line.armed, Some(next));
        }
    }

    /// Publishes blocks of one record to a queue, which answers `confirm` for each.
    pub(super) fn publish_each(
        &self,
        cell: &Arc<QueueCell>,
        blocks: impl Iterator<Item = Block>,
        confirm: Option<ConfirmRun>,
        attempt: Attempt,
        turn: &mut Turn<'_>,
    ) {
        for block in blocks {
            self.state.journal().pressure().note_published(untracked_bytes(&block));
            let confirms = SmallVec::from_iter(confirm);
            let incoming = PublishBatch { block, confirms };
            self.origin.publish(cell, None, incoming, attempt, turn);
        }
    }

    /// Returns whether a step that has copied `bytes` may go on.
    fn may_copy_more(&self, bytes: usize) -> bool {
        bytes < self.state.journal().step_bytes()
            && LetterRoom(&self.state).has_room_for_copies()
            && !self.state.letter_throttle().is_disk_exhausted()
    }
}

/// Returns the blocks to publish to one queue, each with one record.
fn copies_of<'a>(
    block: &'a Block,
    id: Option<SendId>,
    rule_copies: Option<&'a Vec<Block>>,
) -> impl ExactSizeIterator<Item = Block> {
    let blocks = rule_copies.map_or_else(|| std::slice::from_ref(block), Vec::as_slice);
    blocks.iter().enumerate().map(move |(n, block)| match id {
        Some(id) => block.with_send_id(id.of_copy(n as u64)),
        None => block.clone(),
    })
}
