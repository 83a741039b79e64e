//! Hands out letters, which are parked dead letters and due messages.
//!
//! A caller that knows the targets of each letter calls, in the order of the hand-outs:
//!
//! 1. [`Queue::admit_letter`], and publishes the letter to the queues that it returns;
//! 2. [`Queue::answer_letter`] for each target that refuses at once;
//! 3. [`Queue::end_letter_routing`];
//! 4. [`Queue::answer_letter`] for the other targets, whenever they answer.
//!
//! A letter with one outcome for all its targets skips step 1, and ends with
//! [`Queue::confirm_dead_letter`].
//!
//! Like a delivery, a letter waits until its message is visible. A new leader may otherwise lack
//! the message, get it again from its publisher, and send it under another id.

use super::{Parked, ParkedState, due_key};
use crate::block::UNCOUNTED_BYTES_MAX;
use crate::exchange::delay::DueMessage;
use crate::ids::{QueueId, Seq};
use crate::limits::DEAD_LETTERS_SENT_MAX;
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::deaths::DeadLetterRoute;
use crate::queue::effects::Effects;
use crate::queue::features::throttle::LetterFlow;
use crate::queue::identity::Identity;
use crate::queue::stats::Amount;
use crate::queue::storage::level::Level;
use crate::queue::storage::messages::Messages;
use crate::settings::QueueSettings;
use bytes::Bytes;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// The number of due messages, or of lanes, whose chunks are requested together.
const LOADS_MAX: usize = 16;

/// The body bytes of those chunks beyond which no further one is requested.
const LOAD_BYTES_MAX: u64 = 4 << 20;

/// A chunk whose due times differ by at most this many milliseconds is loaded as a whole.
const DUE_TOGETHER_MS: u64 = 100;

/// The limit for messages read ahead until [`Queue::set_memory_limit`] is called, in bytes.
const READ_AHEAD_BYTES_DEFAULT: usize = 4 << 20;

/// The queue whose letters are handed out.
pub(in crate::queue) struct LetterSource<'a> {
    pub(in crate::queue) identity: &'a Identity,
    pub(in crate::queue) settings: &'a QueueSettings,
    pub(in crate::queue) messages: &'a mut Messages,
    pub(in crate::queue) letter_flow: &'a mut LetterFlow,
    /// The limit on the bytes of unconfirmed letters.
    pub(in crate::queue) bytes_max: u64,
}

impl Parked {
    /// Hands out parked dead letters or due messages for routing, up to the in-flight limits.
    #[inline]
    pub(in crate::queue) fn send(&mut self, mut source: LetterSource<'_>, fx: &mut Effects) {
        let Some(parked) = &mut self.0 else { return };
        parked.letters.set_bytes_max(source.bytes_max);
        let route = DeadLetterRoute::of(source.identity, source.settings);
        // Without a dead-letter exchange they wait for one; RabbitMQ drops them.
        let has_exchange = source.settings.delays_for.is_some() || route.is_some();
        let continues_batch = !fx.dead_letters.is_empty() || !fx.due.is_empty();
        if !has_exchange || !parked.letters.is_open(continues_batch) {
            return;
        }
        source.send_again(parked, fx);
        if source.settings.delays_for.is_some() {
            source.send_due(parked, fx);
        } else if let Some(route) = route {
            source.send_new_dead_letters(parked, route, fx);
        }
    }

    /// Copies the messages that are needed soonest out of a chunk that was read for due messages.
    /// Returns `false` if the chunk must be loaded as a whole, as it must for a large message.
    pub(in crate::queue) fn read_due_ahead(
        &mut self,
        level: &mut Level,
        range: &Range<u64>,
        data: &Bytes,
        settings: &QueueSettings,
    ) -> bool {
        let Some(parked) = &mut self.0 else { return false };
        let priority = level.priority;
        let positions = Seq::new(priority, range.start)..Seq::new(priority, range.end);
        let wanted: SmallVec<[_; 4]> = parked.loading.extract_if(positions, |_, _| true).collect();
        let (Some(marks), Some(slot)) = (&level.marks, level.slot(range.start)) else {
            return false;
        };
        // A chunk whose messages are due together is used up before it would be paged out again.
        let times = || marks.delayed_in(range).map(|(_, until)| until.0);
        let first = times().next().unwrap_or_default();
        let is_dense = times().all(|until| until.abs_diff(first) <= DUE_TOGETHER_MS);
        if wanted.is_empty() || settings.delays_for.is_none() || is_dense {
            return false;
        }
        let Ok(block) = slot.decode(priority, data) else { return false };
        let limit = parked.memory_limit.unwrap_or(READ_AHEAD_BYTES_DEFAULT);
        let lane = wanted.iter().find_map(|(_, lane)| *lane);
        let is_large = |index: u64| {
            block.record((index - slot.first()) as u32).body_len() > UNCOUNTED_BYTES_MAX
        };
        for (index, until) in marks.delayed_in(range).filter(|(index, _)| !is_large(*index)) {
            let position = Seq::new(priority, index);
            let record = (index - slot.first()) as u32;
            if !parked.letters.contains(position) {
                parked.due_ahead.offer((until, position), &block, record, limit / 4 * 3);
            } else if lane.is_some_and(|lane| parked.letters.holds(lane, position)) {
                parked.held_ahead.offer((until, position), &block, record, limit / 8);
            }
        }
        // The next new message is the earliest, and so always stays. A letter may be crowded out.
        let is_served = wanted.iter().all(|(position, _)| {
            let key = marks.due(position.index()).map(|until| (until, *position));
            if parked.letters.contains(*position) {
                key.is_some_and(|it| parked.held_ahead.contains(it))
            } else {
                key.is_none() || !is_large(position.index())
            }
        });
        if is_served {
            level.end_load(range.start);
        }
        is_served
    }

    /// Returns the number of letters that are in flight to all targets that lack them.
    pub(in crate::queue) fn n_in_flight(&self) -> u64 {
        let Some(parked) = &self.0 else { return 0 };
        let mut in_flight = parked.letters.in_flight();
        for position in parked.letters.unsent() {
            in_flight.remove(&position);
        }
        in_flight.iter().filter(|position| parked.letters.contains(**position)).count() as u64
    }

    /// Returns the priorities and positions of the letters that are still to send, oldest first.
    pub(in crate::queue) fn unsent(&self) -> VecDeque<(u8, Range<u64>)> {
        let Some(parked) = &self.0 else { return VecDeque::new() };
        let held = parked.letters.unsent().map(|it| (it.level(), it.index()..it.index() + 1));
        let waiting = parked.dead_letters.iter().flat_map(|dead_letters| {
            dead_letters.waiting.iter().map(|range| (dead_letters.priority, range))
        });
        held.chain(waiting).collect()
    }

    /// Hands out the unsent dead letters that are in memory, without waiting for their answers.
    /// Returns their number.
    pub(in crate::queue) fn flush(
        &self,
        messages: &Messages,
        route: DeadLetterRoute<'_>,
        fx: &mut Effects,
    ) -> u64 {
        let mut n_flushed = 0;
        for (priority, mut range) in self.unsent() {
            let Some(level) = messages.level(priority) else { continue };
            while !range.is_empty() {
                if let Some(run) = route.send_leading(level, &mut range, DEAD_LETTERS_SENT_MAX, fx)
                {
                    n_flushed += u64::from(run.n);
                }
            }
        }
        n_flushed
    }
}

impl LetterSource<'_> {
    /// Hands out the letters that were held for a target, and those that are due for a retry.
    fn send_again(&mut self, parked: &mut ParkedState, fx: &mut Effects) {
        let mut from = QueueId(0);
        let mut n_loading = 0;
        while n_loading < LOADS_MAX
            && let Some((lane, position)) = parked.letters.next_held(from)
        {
            if self.hand_out(parked, position, Some(lane), fx).is_some() {
                parked.letters.hand_out_held(lane);
            } else {
                (from, n_loading) = (QueueId(lane.0 + 1), n_loading + 1);
            }
        }
        while let Some(position) = parked.letters.next_retry()
            && self.hand_out(parked, position, None, fx).is_some()
        {
            parked.letters.hand_out_retry(position);
        }
    }

    fn send_new_dead_letters(
        &mut self,
        parked: &mut ParkedState,
        route: DeadLetterRoute<'_>,
        fx: &mut Effects,
    ) {
        let mut at = 0;
        while let Some(room) = parked.letters.room(parked.memory_limit)
            && let Some(dead_letters) = parked.dead_letters.get_mut(at)
        {
            let priority = dead_letters.priority;
            let Some(level) = self.messages.level_mut(priority) else { break };
            let Some(range) = dead_letters.next(room.n, level.visible()) else {
                at += 1;
                continue;
            };
            if level.needs_load(range.start) {
                level.request_chunks(range.start, 1, &mut fx.loads);
                at += 1;
                continue;
            }
            let Some(mut letter) = route.parked(level, range.clone()) else {
                dead_letters.waiting.remove(range.start..range.start + 1);
                continue;
            };
            letter.n = letter.block.fill(letter.first..letter.first + letter.n, room.bytes);
            if self.letter_flow.is_throttled() {
                letter.n = parked.n_granted(&letter.block, letter.first..letter.first + letter.n);
                if letter.n == 0 {
                    return self.letter_flow.block();
                }
                let bytes = letter.block.body_bytes(letter.first..letter.first + letter.n);
                parked.use_grant(Amount { n: letter.n.into(), bytes });
            }
            let dead_letters = &mut parked.dead_letters[at];
            let sent = range.start..range.start + u64::from(letter.n);
            dead_letters.waiting.remove(sent.clone());
            dead_letters.next = sent.end;
            for (position, record) in sent.zip(letter.first..) {
                let bytes = letter.block.body_bytes(record..record + 1);
                parked.letters.hand_out_new(Seq::new(priority, position), bytes);
            }
            fx.dead_letters.push(letter);
        }
    }

    fn send_due(&mut self, parked: &mut ParkedState, fx: &mut Effects) {
        while parked.letters.room(parked.memory_limit).is_some()
            && let Some(&(_, position)) = parked.due.first().filter(|it| it.0 < parked.due_before)
            && let Some(level) = self.messages.level(position.level())
            && position.index() < level.visible()
        {
            let n_loads = fx.loads.len();
            let Some(bytes) = self.hand_out(parked, position, None, fx) else {
                if fx.loads.len() > n_loads {
                    self.load_next_due(parked, fx);
                }
                return;
            };
            parked.due.pop_first();
            parked.letters.hand_out_new(position, bytes);
        }
    }

    /// Requests the chunks of the next due messages, so that they are read concurrently.
    fn load_next_due(&mut self, parked: &mut ParkedState, fx: &mut Effects) {
        let mut bytes = 0;
        let due = parked.due.iter().take_while(|(at, _)| *at < parked.due_before);
        for &(until, position) in due.take(LOADS_MAX) {
            let Some(at) = self.messages.index_of(position.level()) else { continue };
            let level = &mut self.messages[at];
            let index = position.index();
            if !level.needs_load(index) || parked.due_ahead.contains((until, position)) {
                continue;
            }
            bytes += level.slot(index).map_or(0, |slot| slot.amount(&slot.positions()).bytes);
            if bytes > LOAD_BYTES_MAX {
                return;
            }
            level.request_chunks(index, 1, &mut fx.loads);
            parked.loading.entry(position).or_insert(None);
        }
    }

    /// Adds one letter to the effects and returns its body bytes, or else requests its chunk or a
    /// grant.
    fn hand_out(
        &mut self,
        parked: &mut ParkedState,
        position: Seq,
        lane: Option<QueueId>,
        fx: &mut Effects,
    ) -> Option<u64> {
        let at = self.messages.index_of(position.level())?;
        let index = position.index();
        if self.letter_flow.wants_grant() {
            return None;
        }
        let key = due_key(self.messages, position);
        let copy =
            key.and_then(|key| parked.due_ahead.take(key).or_else(|| parked.held_ahead.take(key)));
        if copy.is_none() && self.messages[at].needs_load(index) {
            self.messages[at].request_chunks(index, 1, &mut fx.loads);
            parked.loading.insert(position, lane);
            return None;
        }
        let piece = self.messages[at].piece(index..index + 1);
        let (block, record) = match copy {
            Some(copy) => (Arc::new(copy), 0),
            None => piece.map(|piece| (Arc::clone(piece.block), piece.first))?,
        };
        let bytes = block.body_bytes(record..record + 1);
        if self.letter_flow.is_throttled() {
            if parked.n_granted(&block, record..record + 1) == 0 {
                self.letter_flow.block();
                return None;
            }
            parked.use_grant(Amount { n: 1, bytes });
        }
        if let Some(exchange) = self.settings.delays_for.clone() {
            let source = self.identity.id;
            let vhost = Arc::clone(&self.identity.vhost);
            fx.due.push(DueMessage { block, record, source, position, vhost, exchange });
        } else {
            let route = DeadLetterRoute::of(self.identity, self.settings)?;
            fx.dead_letters.push(route.parked(&self.messages[at], index..index + 1)?);
        }
        Some(bytes)
    }
}
