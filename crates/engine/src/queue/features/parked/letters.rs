//! Tracks letters, which are parked dead letters and due messages, from their first hand-out until
//! every target has answered. It knows positions and sizes, but no message contents.
//!
//! Each target queue has a *lane*. A letter that its target cannot take now is *held* in the lane,
//! in order, and is later handed out again for that target alone. Held letters do not count against
//! the window of new letters, so one target never delays another.
//!
//! *Invariant:* one batch of hand-outs is routed at a time, so that turns cannot reorder them.

use super::{LetterAnswer, LetterTarget};
use crate::drops::DropCause;
use crate::ids::{QueueId, Seq};
use crate::limits::{
    DEAD_LETTER_RETRY_MS, DEAD_LETTER_STEP_MESSAGES, DEAD_LETTERS_SENT_BYTES_MAX,
    DEAD_LETTERS_SENT_MAX, LETTER_OVERDUE_MS, LETTER_RETRY_MIN_MS, LETTERS_HELD_MAX,
};
use crate::queue::features::moves::Serials;
use crate::queue::stats::Amount;
use crate::queue::storage::op_log::OpLog;
use crate::record::send_id::MoveNumber;
use crate::time::Timestamp;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

/// The memory of a letter, and of its place in each lane that holds it.
const LETTER_BYTES: usize = 112;
const HELD_BYTES: usize = 32;

/// How many times the memory limit of the node's queues the letters of one queue may take. With the
/// default settings, more would raise the memory alarm.
const MEMORY_FACTOR: usize = 3;

/// The letters of a queue that were handed out and are not finished.
#[derive(Debug, Default)]
pub(super) struct Letters {
    by_position: BTreeMap<Seq, Letter>,
    /// The number of letters so far, which ranks the next one.
    n_ranked: u64,
    serials: Serials,
    /// The letters in flight that limit further new ones.
    window: Amount,
    /// The limit on the bytes of the window and of each lane, from the first hand-out on.
    bytes_max: Option<u64>,
    /// The hand-outs that the caller has yet to route, oldest first.
    routing: VecDeque<HandOut>,
    /// Whether the caller reports its routing. Otherwise it only answers whole letters.
    is_routing_reported: bool,
    /// The hand-outs since the last tick.
    n_in_step: u64,
    lanes: BTreeMap<QueueId, Lane>,
    /// The sum of their held letters.
    n_held: usize,
    /// The lanes that may send a held letter now.
    ready: BTreeSet<QueueId>,
    /// The ends of the lanes' pauses.
    resumes: BTreeSet<(Timestamp, QueueId)>,
    /// Letters to route again, because they had no route or were refused as a whole, by rank.
    retries: BTreeMap<u64, Seq>,
    /// The rank at which retries resume, so that those which fail again do not block later ones.
    next_retry: u64,
    /// How many of `retries` may be handed out before `retry_at`.
    n_retries_due: usize,
    retry_at: Option<Timestamp>,
    /// When the proxied letters below this rank leave the window, if they are still unanswered.
    overdue: Option<(Timestamp, u64)>,
    /// Nothing is handed out before this time.
    paused_until: Option<Timestamp>,
}

#[derive(Debug, Default)]
struct Letter {
    rank: u64,
    /// `None` while no target can have it.
    serial: Option<u64>,
    bytes: u64,
    /// The number of lanes that hold it or wait for its confirm.
    n_lanes: u32,
    is_in_window: bool,
    is_retry: bool,
    /// Whether any target has answered for good.
    is_answered: bool,
    /// Whether a target may have it despite a refusal.
    keeps_serial: bool,
    dropped: Option<DropCause>,
}

#[derive(Clone, Copy, Debug)]
struct HandOut {
    position: Seq,
    /// The lane that held the letter, if any.
    lane: Option<QueueId>,
    is_admitted: bool,
}

/// The letters for one target queue.
#[derive(Debug, Default)]
struct Lane {
    /// The held letters by rank.
    held: BTreeMap<u64, Seq>,
    /// The rank and size of each letter that is being routed or waits for its confirm.
    sent: BTreeMap<Seq, (u64, u64)>,
    bytes_sent: u64,
    /// How many of `sent` are still being routed.
    n_routing: u32,
    is_proxied: bool,
    is_paused: bool,
    /// The length of the last pause; 0 if the target has refused nothing.
    pause_ms: u64,
    /// The letters accepted since the last pause.
    n_accepted: u64,
}

impl Lane {
    /// Whether another letter may be sent. After a refusal the window reopens gradually. A proxied
    /// target gets one letter at a time for a while: its refusal arrives too late to stop the next
    /// letter, which could overtake the refused one.
    fn has_room(&self, bytes_max: u64) -> bool {
        let window = if self.pause_ms == 0 || self.n_accepted >= DEAD_LETTERS_SENT_MAX {
            DEAD_LETTERS_SENT_MAX
        } else if self.is_proxied {
            1
        } else {
            self.n_accepted + 1
        };
        !self.is_paused && (self.sent.len() as u64) < window && self.bytes_sent < bytes_max
    }

    fn add_sent(&mut self, position: Seq, letter: &Letter) {
        self.sent.insert(position, (letter.rank, letter.bytes));
        self.bytes_sent += letter.bytes;
    }

    /// Removes a sent letter and returns its rank.
    fn remove_sent(&mut self, position: Seq) -> Option<u64> {
        let (rank, bytes) = self.sent.remove(&position)?;
        self.bytes_sent -= bytes;
        Some(rank)
    }

    /// Starts a pause and returns its length, which doubles while the target accepts nothing.
    fn pause(&mut self) -> u64 {
        let doubled = if self.n_accepted > 0 { 0 } else { 2 * self.pause_ms };
        self.pause_ms = doubled.clamp(LETTER_RETRY_MIN_MS, DEAD_LETTER_RETRY_MS);
        self.is_paused = true;
        self.pause_ms
    }
}

impl Letter {
    fn enter(&mut self, window: &mut Amount) {
        if !std::mem::replace(&mut self.is_in_window, true) {
            *window += Amount { n: 1, bytes: self.bytes };
        }
    }

    fn leave(&mut self, window: &mut Amount) {
        if std::mem::take(&mut self.is_in_window) {
            *window -= Amount { n: 1, bytes: self.bytes };
        }
    }
}

/// Hand-outs.
impl Letters {
    /// Whether letters may be handed out now. `continues_batch` means that the hand-outs of the
    /// current call have not left the queue yet.
    pub(super) fn is_open(&self, continues_batch: bool) -> bool {
        self.paused_until.is_none()
            && (continues_batch || self.routing.is_empty() || !self.is_routing_reported)
    }

    /// Whether a letter is postponed. That lasts until all hand-outs behind it are back too.
    pub(super) fn is_paused(&self) -> bool {
        self.paused_until.is_some()
    }

    /// Whether the hand-outs wait for the next tick, so that one turn does bounded work.
    pub(super) fn is_step_full(&self) -> bool {
        self.n_in_step >= DEAD_LETTER_STEP_MESSAGES
    }

    /// Limits the bytes of the window and of each lane.
    pub(super) fn set_bytes_max(&mut self, bytes_max: u64) {
        if self.bytes_max.replace(bytes_max) != Some(bytes_max) {
            let lanes: Vec<_> = self.lanes.keys().copied().collect();
            lanes.into_iter().for_each(|id| self.update_lane(id));
        }
    }

    fn bytes_max(&self) -> u64 {
        self.bytes_max.unwrap_or(DEAD_LETTERS_SENT_BYTES_MAX)
    }

    /// Returns the free part of the window, if any.
    fn window_room(&self) -> Option<Amount> {
        let n = DEAD_LETTERS_SENT_MAX.saturating_sub(self.window.n);
        let bytes = self.bytes_max().saturating_sub(self.window.bytes);
        (n > 0 && bytes > 0).then_some(Amount { n, bytes })
    }

    /// Returns the room for new letters, if any. The last letter may exceed the bytes.
    /// `memory_limit` is that of the node's queues, in bytes.
    pub(super) fn room(&self, memory_limit: Option<usize>) -> Option<Amount> {
        let memory = self.by_position.len() * LETTER_BYTES + self.n_held * HELD_BYTES;
        let is_beyond_window = self.by_position.len() as u64 >= DEAD_LETTERS_SENT_MAX;
        if is_beyond_window && memory_limit.is_some_and(|limit| memory / MEMORY_FACTOR >= limit) {
            return None;
        }
        let n_free = LETTERS_HELD_MAX.saturating_sub(self.by_position.len() as u64);
        if n_free == 0 || self.is_step_full() {
            return None;
        }
        let room = self.window_room()?;
        Some(Amount { n: room.n.min(n_free), ..room })
    }

    /// Records the first hand-out of a letter.
    pub(super) fn hand_out_new(&mut self, position: Seq, bytes: u64) {
        let mut letter = Letter { rank: self.n_ranked, bytes, ..Letter::default() };
        self.n_ranked += 1;
        letter.enter(&mut self.window);
        let before = self.by_position.insert(position, letter);
        debug_assert!(before.is_none(), "a letter is new only once");
        self.push_hand_out(position, None);
    }

    fn push_hand_out(&mut self, position: Seq, lane: Option<QueueId>) {
        self.n_in_step += 1;
        self.routing.push_back(HandOut { position, lane, is_admitted: false });
    }

    /// Returns the first lane from `from` on that may send a held letter, and that letter.
    pub(super) fn next_held(&mut self, from: QueueId) -> Option<(QueueId, Seq)> {
        while !self.is_step_full() && (self.routing.len() as u64) < DEAD_LETTERS_SENT_MAX {
            let id = *self.ready.range(from..).next()?;
            let first = self.lanes.get_mut(&id)?.held.first_entry()?;
            if self.by_position.contains_key(first.get()) {
                return Some((id, *first.get()));
            }
            first.remove();
            self.n_held -= 1;
            self.update_lane(id);
        }
        None
    }

    /// Records the hand-out of the letter from [`Self::next_held`].
    pub(super) fn hand_out_held(&mut self, id: QueueId) {
        if let Some(lane) = self.lanes.get_mut(&id)
            && let Some((_, position)) = lane.held.pop_first()
        {
            self.n_held -= 1;
            let letter = &self.by_position[&position];
            lane.add_sent(position, letter);
            lane.n_routing += 1;
            self.push_hand_out(position, Some(id));
        }
        self.update_lane(id);
    }

    /// Returns the next letter to route again, if one is due.
    pub(super) fn next_retry(&self) -> Option<Seq> {
        if self.n_retries_due == 0 || self.window_room().is_none() || self.is_step_full() {
            return None;
        }
        let mut retries = self.retries.range(self.next_retry..).chain(&self.retries);
        retries.next().map(|(_, position)| *position)
    }

    /// Records the hand-out of the letter from [`Self::next_retry`].
    pub(super) fn hand_out_retry(&mut self, position: Seq) {
        if let Some(letter) = self.by_position.get_mut(&position) {
            self.retries.remove(&letter.rank);
            self.next_retry = letter.rank + 1;
            letter.is_retry = true;
            letter.enter(&mut self.window);
            self.n_retries_due = (self.n_retries_due - 1).min(self.retries.len());
            self.push_hand_out(position, None);
        }
    }

    /// Whether a letter was handed out and is not finished.
    pub(super) fn contains(&self, position: Seq) -> bool {
        self.by_position.contains_key(&position)
    }

    /// Whether this lane holds the letter.
    pub(super) fn holds(&self, lane: QueueId, position: Seq) -> bool {
        let found = self.lanes.get(&lane).zip(self.by_position.get(&position));
        found.is_some_and(|(lane, letter)| lane.held.contains_key(&letter.rank))
    }

    /// Returns the letters that are being routed or wait for an answer.
    pub(super) fn in_flight(&self) -> BTreeSet<Seq> {
        let routing = self.routing.iter().map(|hand_out| &hand_out.position);
        let sent = self.lanes.values().flat_map(|lane| lane.sent.keys());
        let in_window = self.by_position.iter().filter(|(_, letter)| letter.is_in_window);
        routing.chain(sent).chain(in_window.map(|(position, _)| position)).copied().collect()
    }

    /// Returns the letters that are held for a target or wait for a route, oldest first.
    pub(super) fn unsent(&self) -> impl Iterator<Item = Seq> + use<> {
        let held = self.lanes.values().flat_map(|lane| &lane.held);
        let unsent = held.chain(&self.retries).filter(|(_, position)| self.contains(**position));
        BTreeMap::from_iter(unsent.map(|(rank, position)| (*rank, *position))).into_values()
    }

    /// Ends the hand-out of a deleted queue's letter. Returns the targets that still lack it, or
    /// none if it is for all.
    pub(super) fn take_last_targets(&mut self, position: Seq) -> SmallVec<[QueueId; 2]> {
        match self.find_hand_out(position).and_then(|at| self.routing.remove(at)) {
            Some(hand_out) => hand_out.lane.into_iter().collect(),
            None => self.lanes.keys().copied().filter(|lane| self.holds(*lane, position)).collect(),
        }
    }
}

/// Routing.
impl Letters {
    fn find_hand_out(&self, position: Seq) -> Option<usize> {
        self.routing.iter().position(|hand_out| hand_out.position == position)
    }

    /// Whether a letter that is being routed was held for one target.
    pub(super) fn is_resend(&self, position: Seq) -> bool {
        self.find_hand_out(position).is_some_and(|at| self.routing[at].lane.is_some())
    }

    /// Returns the number of a letter that was handed out.
    pub(super) fn number(
        &mut self,
        position: Seq,
        log: &OpLog,
        now: Timestamp,
    ) -> Option<MoveNumber> {
        let letter = self.by_position.get_mut(&position)?;
        let serial = *letter.serial.get_or_insert_with(|| self.serials.begin());
        Some(self.serials.number(serial, log, now))
    }

    /// Makes the serial of a letter last until the letter leaves the queue.
    pub(super) fn keep_serial(&mut self, position: Seq) {
        if let Some(letter) = self.by_position.get_mut(&position) {
            letter.keeps_serial = true;
        }
    }

    /// Ends the serial of a letter that now waits, unless another target may have it. Otherwise the
    /// targets of all later letters would have to remember those for as long as it waits.
    fn set_aside(&mut self, position: Seq) {
        if let Some(letter) = self.by_position.get_mut(&position)
            && letter.n_lanes <= 1
            && !letter.is_answered
            && !letter.keeps_serial
        {
            self.serials.end(letter.serial.take());
        }
    }

    /// Returns the targets to which a letter is published now. It is held for the others.
    pub(super) fn admit(
        &mut self,
        position: Seq,
        targets: &[LetterTarget],
    ) -> SmallVec<[QueueId; 2]> {
        self.is_routing_reported = true;
        let mut admitted = SmallVec::new();
        let hand_out = self.find_hand_out(position).map(|at| &mut self.routing[at]);
        // Otherwise the hand-out dates from before a change of leader.
        let Some(hand_out) = hand_out.filter(|it| !it.is_admitted) else { return admitted };
        hand_out.is_admitted = true;
        match hand_out.lane {
            Some(id) => {
                let target = targets.iter().find(|target| target.queue == id);
                admitted.extend(self.admit_held(position, id, target).then_some(id));
            }
            None => {
                let is_sent = |target: &&LetterTarget| self.admit_new(position, **target);
                admitted.extend(targets.iter().filter(is_sent).map(|target| target.queue));
                if admitted.is_empty() {
                    self.set_aside(position);
                }
            }
        }
        admitted
    }

    fn admit_new(&mut self, position: Seq, target: LetterTarget) -> bool {
        let bytes_max = self.bytes_max();
        let Some(letter) = self.by_position.get_mut(&position) else { return false };
        let lane = self.lanes.entry(target.queue).or_default();
        lane.is_proxied = target.is_proxied;
        letter.n_lanes += 1;
        let is_sent = lane.held.is_empty() && lane.n_routing == 0 && lane.has_room(bytes_max);
        if is_sent {
            lane.add_sent(position, letter);
        } else {
            lane.held.insert(letter.rank, position);
            self.n_held += 1;
            letter.leave(&mut self.window);
            self.update_lane(target.queue);
        }
        is_sent
    }

    /// `target` is `None` if the letter is no longer routed to the lane's queue.
    fn admit_held(&mut self, position: Seq, id: QueueId, target: Option<&LetterTarget>) -> bool {
        let Some(lane) = self.lanes.get_mut(&id) else { return false };
        let Some(&(rank, _)) = lane.sent.get(&position) else { return false };
        lane.n_routing -= 1;
        let is_next = !lane.is_paused && lane.held.keys().next().is_none_or(|held| *held > rank);
        if let Some(target) = target
            && is_next
        {
            lane.is_proxied = target.is_proxied;
            return true;
        }
        lane.remove_sent(position);
        if target.is_some() {
            lane.held.insert(rank, position);
            self.n_held += 1;
            self.set_aside(position);
        } else if let Some(letter) = self.by_position.get_mut(&position) {
            letter.n_lanes -= 1;
        }
        self.update_lane(id);
        false
    }

    /// Ends the routing of a letter. Returns whether it is finished, because its last lane no
    /// longer leads to a target. If no target has it, it is routed again instead.
    pub(super) fn end_routing(&mut self, position: Seq, now: Timestamp) -> bool {
        self.is_routing_reported = true;
        let hand_out = self.find_hand_out(position).and_then(|at| self.routing.remove(at));
        self.watch_window(now);
        let Some(HandOut { lane: Some(id), is_admitted, .. }) = hand_out else { return false };
        if !is_admitted {
            self.admit_held(position, id, None);
        }
        let letter = self.by_position.get(&position).filter(|letter| letter.n_lanes == 0);
        match letter.map(|letter| letter.is_answered) {
            Some(false) => self.retry(position, now),
            Some(true) => return true,
            None => {}
        }
        false
    }

    /// Takes back a letter that cannot be routed now, and pauses all hand-outs. Returns whether the
    /// letter is new again, and must wait with the unsent ones.
    pub(super) fn postpone(&mut self, position: Seq, pause_ms: u64, now: Timestamp) -> bool {
        self.is_routing_reported = true;
        let at = self.find_hand_out(position).filter(|at| !self.routing[*at].is_admitted);
        let Some(hand_out) = at.and_then(|at| self.routing.remove(at)) else { return false };
        self.paused_until.get_or_insert_with(|| now.plus(pause_ms));
        if let Some(id) = hand_out.lane {
            if let Some(lane) = self.lanes.get_mut(&id)
                && let Some(rank) = lane.remove_sent(position)
            {
                lane.n_routing -= 1;
                lane.held.insert(rank, position);
                self.n_held += 1;
            }
            self.update_lane(id);
            return false;
        }
        let is_new = self.by_position.get(&position).is_some_and(|letter| !letter.is_retry);
        if is_new {
            self.forget(position..position.plus(1));
        } else {
            self.retry(position, now);
        }
        is_new
    }

    fn update_lane(&mut self, id: QueueId) {
        let Some(lane) = self.lanes.get(&id) else { return };
        if !lane.held.is_empty() && lane.has_room(self.bytes_max()) {
            self.ready.insert(id);
            return;
        }
        self.ready.remove(&id);
        if lane.held.is_empty() && lane.sent.is_empty() && !lane.is_paused {
            self.lanes.remove(&id);
        }
    }
}

/// Answers and timers.
impl Letters {
    /// Records a target's answer. Returns whether the letter is finished.
    pub(super) fn answer(
        &mut self,
        position: Seq,
        id: QueueId,
        answer: LetterAnswer,
        now: Timestamp,
    ) -> bool {
        // An answer from before a change of leader must not settle a letter that is not yet sent.
        let is_unsent =
            |it: &HandOut| it.position == position && it.lane == Some(id) && !it.is_admitted;
        let Some(lane) = self.lanes.get_mut(&id) else { return false };
        if lane.n_routing > 0 && self.routing.iter().any(is_unsent) {
            return false;
        }
        let Some(rank) = lane.remove_sent(position) else { return false };
        let mut is_finished = false;
        match (self.by_position.get_mut(&position), answer) {
            (None, _) => {}
            (Some(letter), LetterAnswer::Refused) => {
                letter.leave(&mut self.window);
                lane.held.insert(rank, position);
                self.n_held += 1;
                if !lane.is_paused {
                    self.resumes.insert((now.plus(lane.pause()), id));
                }
                self.set_aside(position);
            }
            (Some(letter), LetterAnswer::Accepted | LetterAnswer::Dropped(_)) => {
                if let LetterAnswer::Dropped(cause) = answer {
                    letter.dropped = Some(cause);
                }
                lane.n_accepted += 1;
                letter.is_answered = true;
                letter.n_lanes -= 1;
                is_finished = letter.n_lanes == 0;
            }
        }
        self.update_lane(id);
        is_finished
    }

    /// Whether a letter waits for one answer that covers all its targets.
    pub(super) fn awaits_whole_answer(&self, position: Seq) -> bool {
        self.by_position.get(&position).is_some_and(|it| it.is_in_window && it.n_lanes == 0)
    }

    /// Returns the cause with which a target has dropped the letter, if any.
    pub(super) fn drop_cause(&self, position: Seq) -> Option<DropCause> {
        self.by_position.get(&position)?.dropped
    }

    /// Schedules a letter to be routed again.
    pub(super) fn retry(&mut self, position: Seq, now: Timestamp) {
        let Some(letter) = self.by_position.get_mut(&position) else { return };
        letter.leave(&mut self.window);
        self.retries.insert(letter.rank, position);
        self.retry_at.get_or_insert_with(|| now.plus(DEAD_LETTER_RETRY_MS));
        self.set_aside(position);
        self.end_unreported_routing(position);
    }

    /// Forgets letters that have left the queue. Their entries in lanes are removed lazily.
    pub(super) fn forget(&mut self, positions: Range<Seq>) {
        while let Some((&position, _)) = self.by_position.range(positions.clone()).next()
            && let Some(mut letter) = self.by_position.remove(&position)
        {
            letter.leave(&mut self.window);
            self.retries.remove(&letter.rank);
            self.serials.end(letter.serial);
            if letter.is_retry {
                // Retries continue without a pause for as long as they succeed.
                self.n_retries_due = (self.n_retries_due + 1).min(self.retries.len());
            }
            self.end_unreported_routing(position);
        }
    }

    fn end_unreported_routing(&mut self, position: Seq) {
        if !self.is_routing_reported
            && let Some(at) = self.find_hand_out(position)
        {
            self.routing.remove(at);
        }
    }

    /// Starts the timer for overdue letters if the window is full.
    fn watch_window(&mut self, now: Timestamp) {
        if self.overdue.is_none()
            && self.window_room().is_none()
            && self.lanes.values().any(|lane| lane.is_proxied && !lane.sent.is_empty())
        {
            self.overdue = Some((now.plus(LETTER_OVERDUE_MS), self.n_ranked));
        }
    }

    /// Runs the timers that are due, and starts the next step.
    pub(super) fn tick(&mut self, now: Timestamp) {
        self.n_in_step = 0;
        self.paused_until.take_if(|at| *at <= now && self.routing.is_empty());
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.n_retries_due = self.retries.len().min(DEAD_LETTERS_SENT_MAX as usize);
            let has_more = self.retries.len() > self.n_retries_due;
            if !has_more {
                self.next_retry = 0;
            }
            self.retry_at = has_more.then(|| now.plus(DEAD_LETTER_RETRY_MS));
        }
        while let Some(&(_, id)) = self.resumes.first().filter(|(at, _)| *at <= now) {
            self.resumes.pop_first();
            if let Some(lane) = self.lanes.get_mut(&id) {
                (lane.is_paused, lane.n_accepted) = (false, 0);
            }
            self.update_lane(id);
        }
        // Targets on this node share one disk, so none of them is slower than the others.
        if let Some((_, below)) = self.overdue.take_if(|(at, _)| *at <= now) {
            let proxied = self.lanes.values().filter(|lane| lane.is_proxied);
            for position in proxied.flat_map(|lane| lane.sent.keys()) {
                if let Some(letter) =
                    self.by_position.get_mut(position).filter(|it| it.rank < below)
                {
                    letter.leave(&mut self.window);
                }
            }
            self.watch_window(now);
        }
    }

    /// Returns the next time at which [`Self::tick`] has a timer to run.
    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        let resume = self.resumes.first().map(|(at, _)| *at);
        let overdue = self.overdue.map(|(at, _)| at);
        let pause = if self.routing.is_empty() { self.paused_until } else { None };
        [pause, self.retry_at, resume, overdue].into_iter().flatten().min()
    }
}
