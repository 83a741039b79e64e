//! Replays the messages of a recent-history exchange to a new binding.
//!
//! A replay that fits in one step runs as part of its bind. Any other runs in steps, as the node
//! has room for the copies. Its bind is answered at its end, so later publishes follow it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use leveret_engine::exchange::RetainedMessage;
use leveret_engine::queue::Attempt;
use leveret_engine::{BindingSpec, BrokerError, Destination, QueueId, Timestamp, Topology};
use leveret_frontend::Screening;
use leveret_frontend::memory::UNCOUNTED_BYTES_MAX;
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::grants::{admit_copy, size_of_copy};
use super::{BROKER, InternalMessage, Router};
use crate::state::{AT_ONCE, Armed, HoldNumber, LetterRoom, Timer, Turn};

/// The time between two looks for room, in milliseconds.
const RETRY_MS: u64 = 5;

/// Recent messages for a new binding.
pub(crate) struct Replay {
    vhost: Arc<str>,
    to: ReplayTo,
    /// Oldest first.
    messages: Arc<Vec<RetainedMessage>>,
}

enum ReplayTo {
    Queue(QueueId),
    Exchange(Arc<str>),
}

/// The replays that run in steps.
#[derive(Default)]
pub(super) struct ReplayLine {
    /// Oldest first. A step takes them out, so that no other lock is taken under this one.
    waiting: Mutex<Vec<SteppedReplay>>,
    /// The messages that they have yet to publish.
    n_unsent: AtomicU64,
    armed: Armed,
}

struct SteppedReplay {
    replay: Replay,
    /// The replay ends early if this is removed.
    binding: BindingSpec,
    hold: HoldNumber,
    n_sent: usize,
    /// The queues that it has published to.
    reached: BTreeSet<QueueId>,
    /// The time of its last publish.
    sent_at: Timestamp,
}

impl Router {
    /// Refuses a new binding whose replay a disk alarm does not allow. The replay cannot wait
    /// that long, because it must precede the messages that the binding routes.
    pub(crate) fn check_replay(&self, spec: &BindingSpec) -> Result<(), BrokerError> {
        if !self.state.letter_throttle().is_on() {
            return Ok(());
        }
        let replay = {
            let topology = self.state.topology().read();
            if topology.is_bound(spec) {
                return Ok(());
            }
            self.replay_of(&topology, spec)
        };
        let Some(Replay { to, messages, .. }) = replay else { return Ok(()) };
        let bytes = messages.iter().map(|message| size_of_copy(message.record())).sum();
        // An exchange could copy the replay to any number of queues.
        if matches!(to, ReplayTo::Queue(id) if admit_copy(&self.state, id, bytes)) {
            return Ok(());
        }
        let BindingSpec { source, vhost, .. } = spec;
        let text = format!(
            "a disk alarm is active, and a binding to exchange '{source}' in vhost '{vhost}' would \
             write {bytes} bytes of recent history; bind again when the alarm has ended"
        );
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
        let line = &self.replays;
        line.n_unsent.fetch_add(replay.messages.len() as u64, Ordering::Relaxed);
        let hold = self.state.replay_holds().begin(spec);
        line.waiting.lock().push(SteppedReplay {
            replay,
            binding: spec.clone(),
            hold,
            n_sent: 0,
            reached: BTreeSet::new(),
            sent_at: Timestamp(0),
        });
        self.state.timers().arm(Timer::Replays, &line.armed, Some(AT_ONCE));
        None
    }

    fn replay_of(&self, topology: &Topology, spec: &BindingSpec) -> Option<Replay> {
        let messages = self.state.exchanges().find(&spec.vhost, &spec.source)?.history()?;
        let to = match &spec.destination {
            Destination::Queue(name) => ReplayTo::Queue(topology.queue(&spec.vhost, name)?.id),
            Destination::Exchange(name) => ReplayTo::Exchange(Arc::clone(name)),
        };
        Some(Replay { vhost: Arc::clone(&spec.vhost), to, messages })
    }

    /// Like a light publisher, a small replay passes while the node has no room.
    fn fits_at_once(&self, topology: &Topology, replay: &Replay) -> bool {
        let journal = self.state.journal();
        let n_queues = match &replay.to {
            ReplayTo::Queue(_) => 1,
            ReplayTo::Exchange(name) => {
                topology.vhost(&replay.vhost).map_or(0, |vhost| vhost.fan_out(name))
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
            self.replay_message(replay, n, turn);
        }
    }

    /// Publishes the `n`th message of a replay. Returns the queues that it has reached.
    fn replay_message(
        &self,
        replay: &Replay,
        n: usize,
        turn: &mut Turn<'_>,
    ) -> SmallVec<[QueueId; 2]> {
        let now = turn.now;
        let retained = replay.message(n);
        match &replay.to {
            ReplayTo::Queue(id) => {
                let Some(cell) = self.state.queues().get(*id) else { return SmallVec::new() };
                let block = retained.to_replay_block(now);
                self.publish_each(&cell, std::iter::once(block), None, Attempt::Final, turn);
                SmallVec::from_iter([*id])
            }
            ReplayTo::Exchange(name) => {
                let block = retained.to_replay_block(now);
                let keys = retained.routing_keys();
                let message = InternalMessage::new(name, &keys, &block, BROKER);
                let screening = Screening::default();
                let targets = self.targets(&replay.vhost, &message, |_| true, screening, now);
                self.send_to(&targets, &message, turn);
                targets.cells.iter().map(|cell| cell.id).collect()
            }
        }
    }

    /// Returns the number of messages that wait to be replayed.
    pub(crate) fn n_unreplayed(&self) -> u64 {
        self.replays.n_unsent.load(Ordering::Relaxed)
    }

    /// Runs one step of the waiting replays, oldest first. Calls must not overlap.
    pub(crate) fn continue_replays(&self, turn: &mut Turn<'_>) {
        let now = turn.now;
        let line = &self.replays;
        line.armed.reset();
        let mut all = std::mem::take(&mut *line.waiting.lock());
        let step_bytes = self.state.journal().step_bytes();
        let mut bytes = 0;
        for unbound in all.extract_if(.., |it| !self.state.topology().read().is_bound(&it.binding))
        {
            self.end_replay(&unbound);
        }
        for stepped in &mut all {
            while bytes < step_bytes && !stepped.is_sent() && self.has_room_for(stepped) {
                bytes += self.advance(stepped, turn);
            }
        }
        self.state.finish(turn);
        for done in all.extract_if(.., |it| it.is_sent() && self.is_confirmed(it)) {
            self.end_replay(&done);
        }
        if !all.is_empty() {
            line.waiting.lock().splice(..0, all);
            let next = if bytes > 0 { now } else { now.plus(RETRY_MS) };
            self.state.timers().arm(Timer::Replays, &line.armed, Some(next));
        }
    }

    fn end_replay(&self, stepped: &SteppedReplay) {
        let n_unsent = stepped.replay.messages.len() - stepped.n_sent;
        self.replays.n_unsent.fetch_sub(n_unsent as u64, Ordering::Relaxed);
        self.state.replay_holds().end(stepped.hold);
    }

    /// Publishes the next message, and returns the size of its copies.
    fn advance(&self, stepped: &mut SteppedReplay, turn: &mut Turn<'_>) -> usize {
        let queues = self.replay_message(&stepped.replay, stepped.n_sent, turn);
        let bytes = stepped.replay.message(stepped.n_sent).memory() * queues.len().max(1);
        stepped.reached.extend(queues);
        stepped.n_sent += 1;
        stepped.sent_at = turn.now;
        self.replays.n_unsent.fetch_sub(1, Ordering::Relaxed);
        bytes
    }

    /// A replay waits for other nodes only if its own queues have publishes to confirm.
    fn has_room_for(&self, stepped: &SteppedReplay) -> bool {
        let room = LetterRoom(&self.state);
        let backlog_max = if room.has_too_much_unstored() { 1 } else { self.backlog_bytes_max() };
        let is_behind = |id: &QueueId| self.origin.publishes().own_backlog(*id) >= backlog_max;
        !room.are_queues_full()
            && !self.state.letter_throttle().is_disk_exhausted()
            && !stepped.reached.iter().any(is_behind)
    }

    /// A client's publish can overtake those that are still on their way to another node.
    fn is_confirmed(&self, stepped: &SteppedReplay) -> bool {
        let publishes = self.origin.publishes();
        !stepped.reached.iter().any(|id| publishes.has_unconfirmed_from(*id, stepped.sent_at))
    }
}

impl Replay {
    /// Returns the message to publish as the `n`th.
    fn message(&self, n: usize) -> &RetainedMessage {
        match self.to {
            ReplayTo::Queue(_) => &self.messages[n],
            // rabbitmq: newest first, unlike to a queue; seen with 4.3 and 3.10
            ReplayTo::Exchange(_) => &self.messages[self.messages.len() - 1 - n],
        }
    }
}

impl SteppedReplay {
    fn is_sent(&self) -> bool {
        self.n_sent == self.replay.messages.len()
    }
}
