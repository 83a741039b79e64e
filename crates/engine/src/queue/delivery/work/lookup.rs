//! Executes [lookups](crate::queue::lookup), and parks the scheduled messages of a
//! numbered queue.
//!
//! A deferred message stays parked while it is locked, so no consumer, claim or failover has to
//! know of the lock. A new leader knows no locks, and accepts a settlement from any holder unless
//! it has given the lock to another. In a queue with sessions the holder is the consumer that owns
//! the session, and its locks last as long as it does.

use super::WorkDelivery;
use super::lookups::LEVEL;
use crate::amendment::Amendment;
use crate::annotation::Annotation;
use crate::ids::{ConsumerId, Seq, SeqRange};
use crate::limits::LOCK_BYTES_MAX;
use crate::queue::deaths;
use crate::queue::delivery::work::lookups::Lock;
use crate::queue::delivery::work::numbered::{Shown, position};
use crate::queue::delivery::work::{lookups, numbered};
use crate::queue::effects::Effects;
use crate::queue::features::delays;
use crate::queue::features::last_use::LastUse;
use crate::queue::log::Log;
use crate::queue::lookup::{
    DeferredSettlement, Demand, FIRST_ID, Found, Lookup, LookupError, Progress, State,
};
use crate::queue::ranges::n_in;
use crate::queue::storage::ops::{AckRanges, DropReason, QueueOp, ReturnCause};
use crate::queue::tracking::StreamError;
use crate::time::Timestamp;
use leveret_model::behaviour::Behaviour;
use std::collections::BTreeSet;

type Step = Result<Progress, LookupError>;

/// Lookups.
impl WorkDelivery {
    pub(in crate::queue) fn step_lookup(
        &mut self,
        log: &mut Log,
        lookup: &Lookup,
        last_used: &mut LastUse,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Step {
        let is_peek = matches!(lookup, Lookup::Peek { .. });
        let needs_no_numbers = matches!(lookup, Lookup::Session(_) | Lookup::ConfirmRemoval(_));
        let is_numbered = log.behaviours.has(Behaviour::NumbersMessages);
        if let Lookup::Stream(_) = lookup {
            return Err(StreamError::NotAStream.into());
        } else if let Lookup::CheckRoom(demand) = lookup {
            return self.check_room(log, *demand);
        } else if !is_numbered && !needs_no_numbers && !is_peek {
            return Err(LookupError::NotNumbered);
        } else if !log.replica.is_serving() {
            return Ok(Progress::Waiting);
        }
        if !is_peek || is_numbered {
            last_used.advance(now);
        }
        match lookup {
            Lookup::Peek { from, n, session } => {
                let Some(at) = numbered::sole_level(&log.messages)? else {
                    return Ok(answer(Found::Messages(Vec::new())));
                };
                let shown = Shown { session: session.as_deref(), forwards: log.forwards() };
                let level = &mut log.messages[at];
                Ok(numbered::peek(level, (*from, *n), shown, &self.lookups, now, fx))
            }
            Lookup::Locate(ids) => Ok(self.index_for(log, ids, fx).unwrap_or_else(|| {
                let locate = |id: &u64| {
                    self.scheduled(log, *id, now).into_iter().max().map_or(*id, |at| at + 1)
                };
                answer(Found::Numbers(ids.iter().map(locate).collect()))
            })),
            Lookup::Session(call) => Ok(self.step_session_call(log, call, now, fx)?),
            Lookup::Stream(_) | Lookup::CheckRoom(_) => unreachable!("it has been answered"),
            Lookup::ConfirmRemoval(positions) => Ok(log.confirm_removal(positions)),
            Lookup::Cancel(numbers) => Ok(self.cancel_scheduled(log, numbers, now, fx)),
            Lookup::FindScheduled(numbers) => Ok(self.find_scheduled(log, numbers, now, fx)),
            Lookup::CancelBefore { numbers, due } => match numbers.first() {
                Some(number) if now >= *due => Err(LookupError::NotScheduled(*number)),
                _ => Ok(self.cancel_scheduled(log, numbers, now, fx)),
            },
            Lookup::Lock { numbers, holder, session } => {
                self.lock_deferred(log, numbers, *holder, session.as_deref(), now, fx)
            }
            Lookup::Renew { numbers, holder } => self.renew_deferred(log, numbers, *holder, now),
            Lookup::Settle { numbers, holder, how, headers } => {
                let held = self.held_by(log, *holder, numbers, now)?;
                self.settle_deferred(log, &held, *holder, (how, headers), now, fx)
            }
        }
    }

    fn check_room(&self, log: &Log, demand: Demand) -> Step {
        if !log.replica.is_leader() {
            Ok(Progress::Waiting)
        } else if self.has_room_for(log, demand) {
            Ok(answer(Found::Done))
        } else if log.replica.holds_deliveries() {
            // The messages that consumers hold count as ready meanwhile.
            Ok(Progress::Waiting)
        } else {
            Err(LookupError::Full)
        }
    }

    /// Completes the index of scheduled messages if one of `numbers` is an id. Returns the progress
    /// while that takes more steps.
    fn index_for(&mut self, log: &mut Log, numbers: &[u64], fx: &mut Effects) -> Option<Progress> {
        let level = log.messages.level_mut(LEVEL)?;
        numbers.iter().find(|number| **number >= FIRST_ID)?;
        self.lookups.term().index(level, fx)
    }

    /// Returns the positions of the scheduled messages with a sequence number or an id.
    fn scheduled(&mut self, log: &Log, number: u64, now: Timestamp) -> Vec<u64> {
        let mut all = Vec::from_iter(self.lookups.term().positions_of(number));
        all.push(position(number));
        all.retain(|at| is_in_state(log, *at, State::Scheduled, now));
        all
    }

    fn find_scheduled(
        &mut self,
        log: &mut Log,
        numbers: &[u64],
        now: Timestamp,
        fx: &mut Effects,
    ) -> Progress {
        if let Some(progress) = self.index_for(log, numbers, fx) {
            return progress;
        }
        let with_due = |number: &u64| {
            let positions = self.scheduled(log, *number, now);
            let marks = log.messages.level(LEVEL)?.marks.as_ref()?;
            Some((*number, positions.into_iter().filter_map(|at| marks.due(at)).min()?))
        };
        answer(Found::Scheduled(numbers.iter().filter_map(with_due).collect()))
    }

    fn cancel_scheduled(
        &mut self,
        log: &mut Log,
        numbers: &[u64],
        now: Timestamp,
        fx: &mut Effects,
    ) -> Progress {
        if let Some(progress) = self.index_for(log, numbers, fx) {
            return progress;
        }
        let all = BTreeSet::from_iter(numbers.iter().flat_map(|it| self.scheduled(log, *it, now)));
        let ranges = Vec::from_iter(all.into_iter().map(|at| one(Seq::new(LEVEL, at))));
        log.emit_purge(n_in(&ranges), ranges, fx, &mut self.backlog);
        log.done_when_durable()
    }

    fn lock_deferred(
        &mut self,
        log: &mut Log,
        numbers: &[u64],
        holder: u64,
        session: Option<&str>,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Step {
        if log.replica.is_paused() {
            return Err(LookupError::Unavailable);
        }
        // Only a session's owner asks for its messages, and an earlier owner's locks are over.
        let takes_over = session.is_some() && self.requires_session();
        let is_deferred = |it: &&u64| is_in_state(log, position(**it), State::Deferred, now);
        if let Some(unknown) = numbers.iter().find(|it| !is_deferred(it)) {
            return Err(LookupError::NotFound(*unknown));
        } else if !takes_over && let Some(locked) = self.locked_by_other(holder, numbers, now) {
            return Err(LookupError::Locked(locked));
        }
        let mut seen = BTreeSet::new();
        let all = numbers.iter().map(|it| numbered_seq(*it)).filter(|it| seen.insert(*it));
        let all = Vec::from_iter(all);
        if !load_deferred(log, &all, fx)? {
            return Ok(Progress::Waiting);
        }
        self.check_receivable(log, &all, session, now, fx)?;
        self.fail_unsettled(log, &all, holder, fx)?;
        self.start_locks(all.iter().copied(), holder, now);
        let read = |seq: &Seq| {
            let level = log.messages.level(LEVEL);
            let Some((level, piece)) = level.and_then(|it| Some((it, it.piece(at_only(*seq))?)))
            else {
                unreachable!("the messages are in memory")
            };
            numbered::read(level, piece, &self.lookups, now)
        };
        Ok(answer(Found::Messages(all.iter().map(read).collect())))
    }

    /// Fails unless all these resident messages belong to the session and are alive. A deferred
    /// message expires only now, when it is asked for.
    fn check_receivable(
        &mut self,
        log: &mut Log,
        all: &[Seq],
        session: Option<&str>,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<(), LookupError> {
        let mut missing = None;
        for seq in all {
            let piece = log.messages.level(LEVEL).and_then(|level| level.piece(at_only(*seq)));
            let piece = piece.filter(|piece| numbered::is_in_session(*piece, session));
            match piece.map(|piece| numbered::has_expired(piece, now)) {
                Some(false) => continue,
                Some(true) => self.discard_deferred(log, *seq, DropReason::Expired, fx),
                None => {}
            }
            missing.get_or_insert_with(|| seq.index() + 1);
        }
        missing.map_or(Ok(()), |number| Err(LookupError::NotFound(number)))
    }

    /// Counts the deliveries that earlier holders have left unsettled. Fails if that has taken one
    /// of the messages over the delivery limit.
    fn fail_unsettled(
        &mut self,
        log: &mut Log,
        all: &[Seq],
        holder: u64,
        fx: &mut Effects,
    ) -> Result<(), LookupError> {
        let mut missing = None;
        for &seq in all {
            if self.end_lock(seq, |earlier| earlier != holder) && !self.fail_deferred(log, seq, fx)
            {
                missing.get_or_insert_with(|| seq.index() + 1);
            }
        }
        missing.map_or(Ok(()), |number| Err(LookupError::NotFound(number)))
    }

    /// Ends the unsettled lock of a message if its holder `is_wanted`, and returns whether it has.
    fn end_lock(&mut self, seq: Seq, is_wanted: impl Fn(u64) -> bool) -> bool {
        let lock = self.lookups.term().locks.get_mut(&seq.index());
        lock.is_some_and(|lock| is_wanted(lock.holder) && lock.until.take().is_some())
    }

    /// Counts a failed delivery of a deferred message, and returns whether it stays in the queue.
    fn fail_deferred(&mut self, log: &mut Log, seq: Seq, fx: &mut Effects) -> bool {
        log.emit(
            QueueOp::Return { range: one(seq), from: ReturnCause::Failure },
            fx,
            &mut self.backlog,
        );
        let marks = log.messages.level(LEVEL).and_then(|level| level.marks.as_ref());
        let n_failures = marks.map_or(0, |marks| marks.own_failures(seq.index()));
        let stays = log.settings.delivery_limit.is_none_or(|limit| n_failures <= limit);
        if !stays {
            self.discard_deferred(log, seq, DropReason::DeliveryLimit, fx);
        }
        stays
    }

    /// Restarts locks. Unlike a settlement, it fails for every lock that is known to have ended.
    fn renew_deferred(&mut self, log: &Log, numbers: &[u64], holder: u64, now: Timestamp) -> Step {
        let owner = ConsumerId(holder);
        let owns_session = match self.backlog.groups.sessions() {
            // The lookup may have overtaken the owner on its way to a new leader.
            Some(sessions) if sessions.awaits_owners && !self.has_consumer(owner) => {
                return Ok(Progress::Waiting);
            }
            sessions => sessions.map(|sessions| sessions.of(owner).is_some()),
        };
        let is_current = |lock: Lock| {
            let is_running = |until| owns_session.unwrap_or(until > now);
            lock.holder == holder && lock.until.is_some_and(is_running)
        };
        let is_held = |number: u64| {
            owns_session != Some(false)
                && is_in_state(log, position(number), State::Deferred, now)
                && self.lookups.lock(position(number)).is_none_or(is_current)
        };
        if let Some(lost) = numbers.iter().find(|number| !is_held(**number)) {
            return Err(LookupError::LockLost(*lost));
        }
        let all = numbers.iter().copied().map(numbered_seq);
        Ok(answer(Found::LockedUntil(self.start_locks(all, holder, now))))
    }

    fn start_locks(
        &mut self,
        all: impl IntoIterator<Item = Seq>,
        holder: u64,
        now: Timestamp,
    ) -> Timestamp {
        let until = self.lookups.lock_end(now);
        let locks = all.into_iter().map(|seq| (seq.index(), Lock { holder, until: Some(until) }));
        self.lookups.term().locks.extend(locks);
        until
    }

    /// Returns those of `numbers` that are still deferred. The others may have been settled by an
    /// earlier attempt of the same lookup.
    fn held_by(
        &self,
        log: &Log,
        holder: u64,
        numbers: &[u64],
        now: Timestamp,
    ) -> Result<BTreeSet<Seq>, LookupError> {
        if let Some(lost) = self.locked_by_other(holder, numbers, now) {
            return Err(LookupError::LockLost(lost));
        }
        let is_deferred = |it: &u64| is_in_state(log, position(*it), State::Deferred, now);
        // A failover can undo a deferral that was not durable yet.
        let is_alive = |at| {
            let level = log.messages.level(LEVEL).filter(|level| level.is_live(at));
            level.is_some_and(|it| it.marks.as_ref().is_none_or(|marks| marks.death(at).is_none()))
        };
        if let Some(lost) = numbers.iter().find(|it| !is_deferred(it) && is_alive(position(**it))) {
            return Err(LookupError::LockLost(*lost));
        }
        Ok(numbers.iter().copied().filter(is_deferred).map(numbered_seq).collect())
    }

    fn locked_by_other(&self, holder: u64, numbers: &[u64], now: Timestamp) -> Option<u64> {
        let is_other = |lock: Lock| lock.holder != holder && lock.held_until(now).is_some();
        numbers.iter().copied().find(|it| self.lookups.lock(position(*it)).is_some_and(is_other))
    }

    fn settle_deferred(
        &mut self,
        log: &mut Log,
        held: &BTreeSet<Seq>,
        holder: u64,
        (how, headers): (&DeferredSettlement, &[u8]),
        now: Timestamp,
        fx: &mut Effects,
    ) -> Step {
        let reason = match how {
            DeferredSettlement::DeadLetter(_) if log.settings.dead_letter.is_none() => {
                return Err(LookupError::NoDeadLetterExchange);
            }
            DeferredSettlement::DeadLetter(reason) => reason.clone(),
            _ => None,
        };
        let annotation = Annotation { reason, delay_ms: None };
        let amendment = Amendment { annotation, headers: headers.to_vec(), author: None };
        if *how != DeferredSettlement::Complete {
            for seq in held {
                self.amend(log, *seq, &amendment, now, fx)
                    .map_err(|_| LookupError::AnnotationRefused)?;
            }
        }
        for &seq in held {
            // A repeated lookup finds the lock ended, and counts no second failure.
            let was_locked = self.end_lock(seq, |own| own == holder);
            match how {
                DeferredSettlement::Complete => {
                    log.stats.acked += 1;
                    log.emit(QueueOp::Ack(AckRanges::from([one(seq)])), fx, &mut self.backlog);
                }
                DeferredSettlement::DeadLetter(_) => {
                    if was_locked {
                        let from = ReturnCause::Failure;
                        log.emit(QueueOp::Return { range: one(seq), from }, fx, &mut self.backlog);
                    }
                    self.discard_deferred(log, seq, DropReason::Rejected, fx);
                }
                DeferredSettlement::Abandon if was_locked => _ = self.fail_deferred(log, seq, fx),
                DeferredSettlement::Abandon | DeferredSettlement::Release => {}
            }
        }
        Ok(log.done_when_durable())
    }

    /// Drops a deferred message or parks it as a dead letter, which needs no read from disk.
    fn discard_deferred(&mut self, log: &mut Log, seq: Seq, reason: DropReason, fx: &mut Effects) {
        let Some(at) = log.messages.index_of(LEVEL) else { unreachable!("it has a message") };
        if !log.dead_letters(reason) {
            return self.backlog.discard(log, at, at_only(seq), reason, fx);
        }
        deaths::count(&log.settings, 1, reason, fx);
        log.emit(QueueOp::Die { range: one(seq), reason }, fx, &mut self.backlog);
        log.send_dead_letters(fx);
    }

    #[inline]
    pub(in crate::queue) fn prune_lookups(&mut self, log: &Log) {
        self.lookups.prune(&log.messages, log.parked.delayed().n);
    }
}

/// Scheduled and delayed messages.
impl WorkDelivery {
    /// Prepares a new leader. No op records the end of a delay, so clients may already hold the
    /// messages that are due, and their settlements would be ignored while these are parked.
    pub(super) fn take_over_schedules(&mut self, log: &mut Log, now: Timestamp) {
        if log.schedules_messages()
            && let Some(level) = log.messages.level(LEVEL)
        {
            self.lookups.term().begin(level);
            while self.backlog.release_next(log, now) {}
        }
    }

    /// Parks the scheduled messages that the previous leader has left ready.
    fn park_scheduled(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        if log.schedules_messages()
            && let Some(level) = log.messages.level_mut(LEVEL)
        {
            let ops = self.lookups.term().missing_delays(level, now, fx);
            log.emit_all(ops, fx, &mut self.backlog);
        }
    }

    /// Parks the ready messages of a delayed message exchange, or the scheduled ones of a Service
    /// Bus queue, if this replica leads the queue.
    pub(in crate::queue) fn park_undelayed(
        &mut self,
        log: &mut Log,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.park_scheduled(log, now, fx);
        if log.settings.delays_for.is_some() && log.replica.is_leader() {
            let ops = delays::undelayed(&mut log.messages, now, fx);
            log.emit_all(ops, fx, &mut self.backlog);
        }
    }
}

/// Requests the messages that are paged out, and returns whether there are none.
fn load_deferred(log: &mut Log, all: &[Seq], fx: &mut Effects) -> Result<bool, LookupError> {
    let Some(level) = log.messages.level_mut(LEVEL) else { return Ok(true) };
    let bytes: u64 = all.iter().map(|seq| level.amount(at_only(*seq)).bytes).sum();
    if all.len() > 1 && bytes > LOCK_BYTES_MAX {
        return Err(LookupError::TooLarge);
    }
    all.iter().for_each(|seq| level.request_chunks(seq.index(), 1, &mut fx.loads));
    Ok(all.iter().all(|seq| level.piece(at_only(*seq)).is_some()))
}

fn is_in_state(log: &Log, at: u64, state: State, now: Timestamp) -> bool {
    log.messages.level(LEVEL).is_some_and(|level| lookups::state(level, at, now) == state)
}

fn answer(found: Found) -> Progress {
    Progress::Answered(Ok(found))
}

/// Returns the position of a sequence number. One that no message can have gives none that is used.
fn numbered_seq(number: u64) -> Seq {
    Seq(position(number))
}

fn one(first: Seq) -> SeqRange {
    SeqRange { first, n: 1 }
}

fn at_only(seq: Seq) -> std::ops::Range<u64> {
    seq.index()..seq.index() + 1
}
