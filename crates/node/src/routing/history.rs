//! Replays the messages of a recent-history exchange to a new binding.
//!
//! A replay that fits in one step runs as part of its bind. Any other runs in steps, as the node
//! has room for the copies. Its bind is answered at its end, so later publishes follow it.

use std::sync::Arc;

use leveret_engine::exchange::RetainedMessage;
use leveret_engine::queue::Attempt;
use leveret_engine::{BindingSpec, BrokerError, Destination, QueueId, Topology};
use leveret_frontend::Screening;
use leveret_frontend::memory::UNCOUNTED_BYTES_MAX;
use smallvec::SmallVec;

use super::grants::{admit_copy, size_of_copy};
use super::{BROKER, InternalMessage, RETRY_MS, Router};
use crate::state::{AT_ONCE, LetterRoom, Originator, Replay, SteppedReplay, Timer, Turn};

impl Router {
    /// Refuses a new binding whose replay a disk alarm does not allow, or for whose list the memory
    /// has no room. The replay must precede the messages that the binding routes, so it can neither
    /// wait that long nor list the history later.
    pub(crate) fn check_replay(&self, spec: &BindingSpec) -> Result<(), BrokerError> {
        if self.state.exchanges().find(&spec.vhost, &spec.source).is_none() {
            return Ok(());
        }
        let has_alarm = self.state.letter_throttle().is_on();
        let list_bytes = self.state.replays().list_bytes(&spec.vhost);
        let has_too_many = list_bytes > self.state.memory().limits().overdraft;
        if !has_alarm && !has_too_many {
            return Ok(());
        }
        let replay = {
            let topology = self.state.topology().read();
            if topology.is_bound(spec) {
                return Ok(());
            }
            self.replay_of(&topology, spec)
        };
        let Some(Replay { queue, messages, .. }) = replay else { return Ok(()) };
        let BindingSpec { source, vhost, .. } = spec;
        let bytes = messages.iter().map(|message| size_of_copy(message.record())).sum();
        let is_new_list = Arc::strong_count(&messages) == 1;
        let is_long = size_of_val(messages.as_slice()) > UNCOUNTED_BYTES_MAX;
        let text = if has_too_many && is_new_list && is_long {
            format!(
                "unfinished replays of recent histories take {list_bytes} bytes; bind to exchange \
                 '{source}' in vhost '{vhost}' again when earlier binds have been answered"
            )
        } else if has_alarm && !queue.is_some_and(|id| admit_copy(&self.state, id, bytes)) {
            // An exchange could copy the replay to any number of queues.
            format!(
                "a disk alarm is active, and a binding to exchange '{source}' in vhost '{vhost}' \
                 would write {bytes} bytes of recent history; bind again when the alarm has ended"
            )
        } else {
            return Ok(());
        };
        Err(BrokerError::Validation(text.into()))
    }

    /// Schedules the replay to a new binding, or returns it if it is to run at once. The caller
    /// holds the topology's write lock, so every message is either replayed or routed through the
    /// binding.
    // rabbitmq: x-recent-history
    pub(crate) fn begin_replay(&self, topology: &Topology, spec: &BindingSpec) -> Option<Replay> {
        let replay = self.replay_of(topology, spec)?;
        if self.fits_at_once(topology, &replay) {
            return Some(replay);
        }
        let line = self.state.replays();
        line.push(replay);
        self.state.timers().arm(Timer::Replays, &line.armed, Some(AT_ONCE));
        None
    }

    fn replay_of(&self, topology: &Topology, spec: &BindingSpec) -> Option<Replay> {
        let messages = self.state.exchanges().find(&spec.vhost, &spec.source)?.history()?;
        let queue = match &spec.destination {
            Destination::Queue(name) => Some(topology.queue(&spec.vhost, name)?.id),
            Destination::Exchange(_) => None,
        };
        Some(Replay { binding: spec.clone(), queue, messages })
    }

    /// Like a light publisher, a small replay passes while the node has no room.
    fn fits_at_once(&self, topology: &Topology, replay: &Replay) -> bool {
        let journal = self.state.journal();
        let n_queues = match &replay.binding.destination {
            Destination::Queue(_) => 1,
            // Its copies may have to wait behind those for the same queues.
            Destination::Exchange(_) if !self.state.fan_outs().is_empty() => return false,
            Destination::Exchange(name) => {
                topology.vhost(&replay.binding.vhost).map_or(0, |vhost| vhost.fan_out(name))
            }
        };
        let bytes: usize = replay.messages.iter().map(RetainedMessage::memory).sum();
        let is_full = LetterRoom(&self.state).is_full();
        let bytes_max = if is_full { UNCOUNTED_BYTES_MAX } else { journal.step_bytes() };
        bytes.saturating_mul(n_queues) <= bytes_max && !journal.pressure().stops_all()
    }

    /// Runs a replay that [`Self::begin_replay`] has returned.
    pub(crate) fn replay(&self, replay: &Replay, turn: &mut Turn<'_>) {
        for n in 0..replay.messages.len() {
            self.replay_message(replay, nth_message(replay, n), turn);
        }
    }

    /// Publishes one message of a replay. Returns the queues that it has reached.
    fn replay_message(
        &self,
        replay: &Replay,
        retained: &RetainedMessage,
        turn: &mut Turn<'_>,
    ) -> SmallVec<[QueueId; 2]> {
        let now = turn.now;
        let block = retained.to_replay_block(now);
        let Destination::Exchange(name) = &replay.binding.destination else {
            let cell = replay.queue.and_then(|id| self.state.queues().get(id));
            let Some(cell) = cell else { return SmallVec::new() };
            self.copier.publish(&cell, None, block, None, Attempt::Final, turn);
            return SmallVec::from_iter([cell.id]);
        };
        let keys = retained.routing_keys();
        let message = InternalMessage::new(name, &keys, &block, BROKER);
        let screening = Screening::default();
        let targets = self.targets(&replay.binding.vhost, &message, |_| true, screening, now);
        let queues = targets.cells.iter().map(|cell| cell.id).collect();
        self.send_to(targets, &message, turn);
        queues
    }

    /// Runs one step of the waiting replays, oldest first. Calls must not overlap.
    pub(crate) fn continue_replays(&self, turn: &mut Turn<'_>) {
        let now = turn.now;
        let line = self.state.replays();
        line.armed.reset();
        let mut all = line.all();
        let is_unbound = |it: &mut Arc<SteppedReplay>| {
            !self.state.topology().read().is_bound(&it.replay.binding)
        };
        for unbound in all.extract_if(.., is_unbound) {
            line.end(&unbound);
        }
        let step_bytes = self.state.journal().step_bytes();
        let mut bytes = 0;
        for stepped in &all {
            while bytes < step_bytes && stepped.n_unsent() > 0 && self.has_room_for(stepped) {
                bytes += self.advance(stepped, turn);
            }
        }
        self.state.finish(turn);
        for stepped in &all {
            if stepped.n_unsent() == 0 && self.is_confirmed(stepped) {
                line.end(stepped);
            }
        }
        if !line.is_empty() {
            let next = if bytes > 0 { now } else { now.plus(RETRY_MS) };
            self.state.timers().arm(Timer::Replays, &line.armed, Some(next));
        }
    }

    /// Publishes the next message, and returns the size of its copies.
    fn advance(&self, stepped: &SteppedReplay, turn: &mut Turn<'_>) -> usize {
        let retained = nth_message(&stepped.replay, stepped.n_sent());
        let queues = self.replay_message(&stepped.replay, retained, turn);
        stepped.note_sent(&queues, turn.now);
        retained.memory() * queues.len().max(1)
    }

    /// A replay waits for other nodes only if its own queues have publishes to confirm.
    fn has_room_for(&self, stepped: &SteppedReplay) -> bool {
        let room = LetterRoom(&self.state);
        if room.are_queues_full() || self.state.are_steps_paused(Originator::Client) {
            return false;
        }
        let backlog_max = if room.has_too_much_unstored() { 1 } else { self.backlog_bytes_max() };
        let is_behind = |id: QueueId| {
            self.state.fan_outs().has_copy_for(id)
                || self.origin.publishes().own_backlog(id) >= backlog_max
        };
        let (queues, _) = stepped.reached();
        !queues.into_iter().any(is_behind)
    }

    /// A client's publish can overtake those that are still on their way to their queues.
    fn is_confirmed(&self, stepped: &SteppedReplay) -> bool {
        let (queues, sent_at) = stepped.reached();
        let is_open = |id: QueueId| {
            self.state.fan_outs().has_copy_for(id)
                || self.origin.publishes().has_unconfirmed_from(id, sent_at)
        };
        !queues.into_iter().any(is_open)
    }
}

/// Returns the message to publish as the `n`th.
fn nth_message(replay: &Replay, n: usize) -> &RetainedMessage {
    match replay.binding.destination {
        Destination::Queue(_) => &replay.messages[n],
        // rabbitmq: newest first, unlike to a queue; seen with 4.3 and 3.10
        Destination::Exchange(_) => &replay.messages[replay.messages.len() - 1 - n],
    }
}
