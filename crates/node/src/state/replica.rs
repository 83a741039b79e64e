//! A queue's replica: applies the replication log to the queue, and appends the queue's ops to it.

mod incoming;
mod outgoing;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use leveret_cluster::bugs::Bug;
use leveret_cluster::ids::{Epoch, Position, ProducerId};
use leveret_cluster::metadata::{QueueAssignment, ReplicaRole, SyncMode};
use leveret_cluster::replication;
use leveret_cluster::replication::stored::{
    CheckpointHead, LogWrite, ReplicaIdentity, ReplicaRecovery,
};
use leveret_cluster::replication::{
    Entry, OpBytes, Payload, ProducerState, PublishRange, Replica, ReplicaEvent, SnapshotPart,
    Write, WriteKind, WriteTicket,
};
use leveret_engine::queue::Queue;
use leveret_engine::queue::storage::ops::encode::{LoggedChunk, decode_ops, encode_op};
use leveret_engine::queue::storage::ops::{LoggedOp, Op, OpIndex};
use leveret_engine::seq::RangeSet;
use leveret_engine::{Confirm, ConfirmOutcome, Corrupt, Effects, SeqRange, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;

use self::incoming::{IncomingSnapshot, changes_entries};
use self::outgoing::OutgoingSnapshots;
use super::ids::{producer_channel, producer_of};
use super::journal::{ReplicaWrite, op_size};
use super::queues::QueueCell;
use super::ranges::row;

pub(crate) use self::outgoing::{OutgoingSnapshot, SnapshotStage};

/// Ranges of messages that clients have, of which the next leader is told, at most: with more it waits until the lease is over.
const UNACKED_RANGES_MAX: usize = 4096;

/// How long a copy is not looked after again, in milliseconds.
const POLL_MIN_MS: u64 = 10;

/// Where a queue's cell has its copy.
#[derive(Default)]
pub(crate) struct ReplicaCell {
    present: AtomicBool,
    /// How often the queue was made again.
    n_rebuilds: AtomicU64,
    driver: Mutex<Option<Box<ReplicaDriver>>>,
}

/// A copy of a queue. What an idle one has no use for is in boxes: a node may have very many.
#[derive(Debug)]
pub(crate) struct ReplicaDriver {
    log: Log,
    /// The queue has done the ops up to here; `None` while it is being made again.
    applied: Option<OpIndex>,
    /// It leads, and the queue begins with this op once it has been made again.
    to_lead: Option<OpIndex>,
    /// From when on it may deliver, if it leads, whatever is known of the last leader.
    deliver_from: Timestamp,
    /// What is known of that, until this one delivers.
    previous_leader: Option<Box<PreviousLeader>>,
    /// The last reign of this copy, and what clients had when it ended.
    epoch: Epoch,
    deposed: Option<Box<Deposed>>,
    /// Whether the queue delivers, and until when it may.
    delivers: bool,
    /// Whether that has changed, so that calls of `basic.get` that wait are to be tried again.
    pub(crate) delivery_changed: bool,
    /// Whether applying stopped at an entry that cannot be decoded. The node must then end.
    pub(crate) has_unreadable_entry: bool,
    lease_until: Timestamp,
    /// When that was last looked at.
    polled_at: Timestamp,
    /// What the disk has been told of its life.
    identity: ReplicaIdentity,
    /// The last ticket that was given out.
    ticket: WriteTicket,
    /// The ops up to here are committed, though the leader may not have said so: a checkpoint has them.
    recovered_upto: OpIndex,
    /// `None` while no copy is on its way here.
    pub(crate) incoming: Option<Box<IncomingSnapshot>>,
    /// `None` while none is on its way from here.
    pub(crate) outgoing: Option<Box<OutgoingSnapshots>>,
    /// The oldest op that has a message in the queue, as it was after another.
    oldest: Option<Box<(OpIndex, OpIndex)>>,
    /// Blocks of entries that the queue has not done yet, which group commits have written whole.
    logged: VecDeque<(Position, LoggedChunk, u64)>,
    /// Whose publishes are in ops that the queue has just emitted.
    origins: VecDeque<(OpIndex, PublishRange)>,
}

// The allocator's next size is 640.
const _: () = assert!(size_of::<ReplicaDriver>() <= 512);

/// What clients had when a copy was deposed.
#[derive(Debug, Default)]
struct Deposed {
    /// All of them, until the next leader is told.
    unacked: Option<Vec<SeqRange>>,
    /// Those of this node, until they settle it.
    local_unacked: RangeSet,
}

/// A new leader waits for as long as the last one may have a lease. If that says that it delivers no more, what its clients
/// have is waited for, since it would come twice.
#[derive(Debug, Default)]
struct PreviousLeader {
    /// Before which reign it was, and what its clients had.
    unacked: Option<(Epoch, RangeSet)>,
    /// What was settled of that, perhaps before it was known.
    accounted: RangeSet,
}

impl PreviousLeader {
    /// Whether it delivers no more and all is settled.
    fn is_done(&mut self, epoch: Option<Epoch>) -> bool {
        let Some((before, unacked)) = &mut self.unacked else { return false };
        self.accounted.iter().for_each(|range| _ = unacked.remove(range));
        Some(*before) == epoch && unacked.is_empty()
    }
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "all are live soon after a start")]
enum Log {
    /// As it was found on disk, before anything is known of the others.
    Recovered(Option<Box<ReplicaRecovery>>),
    Live(Replica),
}

impl ReplicaCell {
    /// Whether there is a copy: the queue has others elsewhere.
    #[inline]
    pub(crate) fn is_present(&self) -> bool {
        self.present.load(Ordering::Relaxed)
    }

    /// Under the queue's lock.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Option<Box<ReplicaDriver>>> {
        self.driver.lock()
    }

    /// How often the queue was made again.
    pub(crate) fn n_rebuilds(&self) -> u64 {
        self.n_rebuilds.load(Ordering::Relaxed)
    }

    pub(crate) fn count_rebuild(&self) {
        self.n_rebuilds.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn set_present(&self, here: bool) {
        self.present.store(here, Ordering::Relaxed);
    }

    /// Whether the queue is as it should be.
    pub(crate) fn may_checkpoint(&self) -> bool {
        !self.is_present() || self.lock().as_ref().is_none_or(|driver| driver.may_checkpoint())
    }

    /// When the copy is to be looked after, if that is before `deadline`.
    pub(crate) fn deadline(&self, deadline: Option<Timestamp>) -> Option<Timestamp> {
        let guard = self.lock();
        let own = guard.as_ref().and_then(|driver| driver.next_deadline());
        deadline.into_iter().chain(own).min()
    }
}

impl QueueCell {
    /// A checkpoint of the queue is on disk: what of the log is in it need not stay in memory, nor for a copy that is sent
    /// somewhere if that is more than `bytes_max`.
    pub(crate) fn retire_log(&self, bytes_max: usize) {
        if !self.replica.is_present() {
            return;
        }
        let _queue = self.queue.lock();
        if let Some(replica) = self.replica.lock().as_mut().and_then(|driver| driver.replica_mut())
        {
            replica.compact(self.journal.retired(), bytes_max);
        }
    }
}

impl ReplicaDriver {
    /// A copy as it was found on disk, whose queue has done the ops up to `applied`.
    pub(crate) fn from_store(found: ReplicaRecovery, applied: OpIndex) -> Self {
        let identity = found.identity();
        Self::with(Log::Recovered(Some(Box::new(found))), identity, applied)
    }

    /// A copy that begins with what the queue holds after `applied`.
    pub(crate) fn new(replica: Replica, applied: OpIndex) -> Self {
        let identity = identity_of(&replica);
        Self::with(Log::Live(replica), identity, applied)
    }

    fn with(log: Log, life: ReplicaIdentity, applied: OpIndex) -> Self {
        Self {
            log,
            applied: Some(applied),
            to_lead: None,
            deliver_from: Timestamp(0),
            previous_leader: None,
            epoch: Epoch::default(),
            deposed: None,
            delivers: false,
            delivery_changed: false,
            has_unreadable_entry: false,
            lease_until: Timestamp(0),
            polled_at: Timestamp(0),
            identity: life,
            ticket: WriteTicket::default(),
            recovered_upto: applied,
            incoming: None,
            outgoing: None,
            oldest: None,
            logged: VecDeque::new(),
            origins: VecDeque::new(),
        }
    }

    /// Makes the log that was found live.
    pub(crate) fn open(&mut self, open: impl FnOnce(replication::RecoveredReplica) -> Replica) {
        if let Log::Recovered(found) = &mut self.log {
            let found = found.take().unwrap_or_default();
            self.log = Log::Live(open(found.finish()));
        }
    }

    pub(crate) fn replica(&self) -> Option<&Replica> {
        if let Log::Live(replica) = &self.log { Some(replica) } else { None }
    }

    pub(crate) fn replica_mut(&mut self) -> Option<&mut Replica> {
        if let Log::Live(replica) = &mut self.log { Some(replica) } else { None }
    }

    /// Whether it knows what is agreed on.
    pub(crate) fn is_live(&self) -> bool {
        matches!(self.log, Log::Live(_))
    }

    /// Counts what is on its way to mirrors; whether it is less than before.
    pub(crate) fn count_in_flight(&mut self) -> bool {
        let Self { log: Log::Live(replica), outgoing: Some(sending), .. } = self else {
            return false;
        };
        let less = sending.count_in_flight(replica);
        if !replica.is_sending_snapshot() {
            self.outgoing = None;
        }
        less
    }

    pub(super) fn leader_epoch(&self) -> Option<Epoch> {
        self.replica().and_then(Replica::leader_epoch)
    }

    /// Its life.
    pub(crate) fn identity(&self) -> ReplicaIdentity {
        self.identity
    }

    /// How far it is known to be committed.
    pub(crate) fn commit(&self) -> OpIndex {
        self.replica().map(Replica::commit).unwrap_or_default()
    }

    /// How far its checkpoints may go: what was final when this process found it, and since.
    pub(crate) fn checkpoints_upto(&self) -> OpIndex {
        self.replica().map(Replica::final_upto).unwrap_or_default().max(self.recovered_upto)
    }

    fn may_checkpoint(&self) -> bool {
        self.applied.is_some() && self.is_live()
    }

    /// What stands before the state of a checkpoint that needs no op up to `retires`; `None` if it cannot be written now.
    pub(crate) fn head(&self, retires: OpIndex) -> Option<CheckpointHead> {
        let replica = self.replica()?;
        let log = replica.log();
        // The sessions are those of what the leader has said to be committed.
        let index = retires.min(replica.commit()).max(log.base().index);
        let base = Position { epoch: log.epoch_at(index)?, index };
        Some(CheckpointHead {
            life: identity_of(replica),
            base,
            sessions: replica.producer_positions(),
        })
    }

    /// What of a log's writes is to be kept, and what came of a copy on its way. `stored` is whether something is on disk.
    pub(crate) fn journal_writes(
        &mut self,
        writes: Vec<Write>,
        event: &[ReplicaEvent],
        stored: bool,
    ) -> Vec<ReplicaWrite> {
        let mut out = Vec::new();
        for event in event {
            if let ReplicaEvent::Received(part) = event {
                if part.part == 0 {
                    let is_part = stored && self.is_prefix_of(part);
                    self.incoming.get_or_insert_default().begin(is_part);
                    // So that there is a group behind which the queue can be made again.
                    out.push(ReplicaWrite::Log(LogWrite::Life(self.identity)));
                }
                out.extend(self.incoming.get_or_insert_default().receive(part));
            }
        }
        let Log::Live(replica) = &self.log else { return out };
        let identity = identity_of(replica);
        if identity != self.identity {
            self.identity = identity;
            out.push(ReplicaWrite::Log(LogWrite::Life(identity)));
        }
        for Write { ticket, what } in writes {
            self.ticket = ticket;
            out.push(match what {
                WriteKind::Append { first, entries } => {
                    ReplicaWrite::Log(LogWrite::Append { first, entries })
                }
                WriteKind::Truncate { first } => ReplicaWrite::Log(LogWrite::Truncate { first }),
                WriteKind::Replace { base } => {
                    let head = CheckpointHead {
                        life: identity,
                        base,
                        sessions: replica.producer_positions(),
                    };
                    let (state, from) = self.incoming.take().unwrap_or_default().complete();
                    ReplicaWrite::Replace { head, state, from }
                }
            });
        }
        if let Some(incoming) = self.incoming.as_mut().filter(|_| !replica.is_receiving_snapshot())
        {
            out.extend(incoming.abandon());
        }
        out
    }

    /// Whether what this copy has is a part of the one that begins to come: nothing older is missing, and all that is not
    /// committed comes before the state that is copied.
    fn is_prefix_of(&self, part: &SnapshotPart) -> bool {
        let whole = |replica: &Replica| {
            replica.lacks_upto() == OpIndex(0) && replica.log().end().index <= part.at.index
        };
        !part.last && self.replica().is_some_and(whole)
    }

    /// Whether what is to be written makes the queue another than it is, so that it has to be made again.
    pub(crate) fn needs_rebuild(&mut self, out: &[ReplicaWrite]) -> bool {
        let has_strays = self.incoming.as_deref().is_some_and(IncomingSnapshot::has_strays);
        let strays = has_strays && changes_entries(out);
        let undone = out.iter().any(|write| match write {
            ReplicaWrite::Log(LogWrite::Truncate { first }) => {
                self.applied.is_some_and(|applied| *first <= applied)
            }
            ReplicaWrite::Replace { .. } => true,
            ReplicaWrite::Log(_)
            | ReplicaWrite::Chunk { .. }
            | ReplicaWrite::Abandon
            | ReplicaWrite::Relocated => false,
        });
        // What the queue has done and may be undone is no part of a copy.
        let begins = self.awaits_checkpoint()
            && (has_strays || self.applied > Some(self.checkpoints_upto()));
        if undone || strays || begins {
            self.applied = None;
            self.logged.clear();
            self.outgoing = None;
            self.incoming.iter_mut().for_each(|incoming| incoming.forget_strays());
        }
        undone || strays || begins
    }

    /// Whether a copy on its way here waits for a checkpoint of what this one has.
    pub(crate) fn awaits_checkpoint(&self) -> bool {
        self.incoming.as_deref().is_some_and(IncomingSnapshot::wants_checkpoint)
    }

    /// The last entry of the log, and the ticket of the last write.
    pub(crate) fn written_upto(&self) -> (OpIndex, WriteTicket) {
        let end = self.replica().map(|replica| replica.log().end().index);
        (end.unwrap_or_default(), self.ticket)
    }

    /// This copy is about to be deposed: what all clients have. Whoever may not deliver yet knows nothing of others.
    pub(crate) fn note_stepped_down(&mut self, unacked: Vec<SeqRange>, now: Timestamp) {
        let alone = self.delivers || now >= self.deliver_from;
        self.deposed.get_or_insert_default().unacked =
            (alone && unacked.len() <= UNACKED_RANGES_MAX).then_some(unacked);
    }

    /// What clients had of this copy when `reign` took the place of its own.
    pub(crate) fn take_stepped_down(&mut self, epoch: Epoch) -> Option<Vec<SeqRange>> {
        self.deposed.as_mut()?.unacked.take().filter(|_| self.epoch.next() == epoch)
    }

    /// The leader before `reign` delivers no more, and its clients have this.
    pub(crate) fn note_previous_leader(&mut self, epoch: Epoch, unacked: &[SeqRange]) {
        let mut set = RangeSet::new();
        unacked.iter().for_each(|range| set.insert(row(*range)));
        self.previous_leader.get_or_insert_default().unacked = Some((epoch, set));
    }

    /// A client has settled what it had of an earlier leader.
    pub(crate) fn note_accounted(&mut self, settled: Range<u64>) {
        if !self.delivers {
            self.previous_leader.get_or_insert_default().accounted.insert(settled);
        }
    }

    /// This copy is about to be deposed: what clients of this node have.
    pub(crate) fn note_local_unacked(&mut self, left: RangeSet) {
        left.iter()
            .for_each(|range| self.deposed.get_or_insert_default().local_unacked.insert(range));
    }

    /// A client has settled some of what it had then.
    pub(crate) fn forget_local_unacked(&mut self, settled: Range<u64>) {
        if let Some(deposed) = &mut self.deposed {
            deposed.local_unacked.remove(settled);
        }
    }

    /// What clients of this node had when it was deposed, and have not settled.
    pub(crate) fn take_local_unacked(&mut self) -> RangeSet {
        self.deposed
            .as_mut()
            .map(|deposed| std::mem::take(&mut deposed.local_unacked))
            .unwrap_or_default()
    }

    /// In which reign this copy leads, and what its log has of a session.
    pub(crate) fn producer_state(&self, producer: ProducerId) -> (Epoch, ProducerState) {
        let known = self.replica().map(|replica| replica.producer_state(producer));
        (self.leader_epoch().unwrap_or_default(), known.unwrap_or_default())
    }

    /// In which reign this copy leads, and what its log has of every session.
    pub(crate) fn producer_states(&self) -> (Epoch, Vec<(ProducerId, ProducerState)>) {
        let open = self.replica().into_iter().flat_map(Replica::open_producers);
        let known = open.map(|producer| (producer, self.producer_state(producer).1));
        (self.leader_epoch().unwrap_or_default(), known.collect())
    }

    /// An op that the queue has just emitted has publishes of a session.
    pub(crate) fn note_origin(&mut self, op: OpIndex, origin: PublishRange) {
        self.origins.push_back((op, origin));
    }

    /// Puts an op of the queue into the log.
    pub(crate) fn append(
        &mut self,
        logged: &LoggedOp,
        now: Timestamp,
        effects: &mut replication::Effects,
    ) {
        let Log::Live(replica) = &mut self.log else { return };
        // A mirror that was promoted right after it had been sent a copy lacks entries that its queue has done. Others that say
        // nothing take their places.
        for _ in replica.log().end().index.0 + 1..logged.index.0 {
            _ = replica.end_producer(ProducerId::default(), now, effects);
        }
        // At once: growing step by step copies it several times.
        let mut bytes = Vec::with_capacity(op_size(logged));
        encode_op(logged, &mut bytes);
        let origin = self.origins.pop_front_if(|(op, _)| *op == logged.index);
        let origin = origin.map(|(_, origin)| origin);
        let op = OpBytes { origin, bytes: bytes.into() };
        let index = replica.append(op, now, effects);
        debug_assert_eq!(index, Ok(logged.index), "the log and its queue count alike");
        self.applied = Some(logged.index);
    }

    /// Notes in the log that a session has ended, if it knows the session and this copy leads.
    pub(crate) fn end_producer(
        &mut self,
        queue: &mut Queue,
        producer: ProducerId,
        now: Timestamp,
        effects: &mut replication::Effects,
    ) {
        let Log::Live(replica) = &mut self.log else { return };
        let known = replica.open_producers().any(|open| open == producer);
        if known
            && queue.is_leader()
            && let Ok(index) = replica.end_producer(producer, now, effects)
        {
            queue.skip_op(index);
            self.applied = Some(index);
        }
    }

    /// The sessions in the log of which something is said, if this copy leads.
    pub(crate) fn led_producers(&self, of: impl Fn(ProducerId) -> bool) -> Vec<ProducerId> {
        let leading = self.replica().filter(|replica| replica.leader_epoch().is_some());
        let open = leading.into_iter().flat_map(Replica::open_producers);
        open.filter(|producer| of(*producer)).collect()
    }

    /// Tells the queue what has happened to its log.
    pub(crate) fn apply_event(
        &mut self,
        queue: &mut Queue,
        event: ReplicaEvent,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        match event {
            ReplicaEvent::Leads { next, epoch } => {
                self.epoch = epoch;
                if let Some(last) = &mut self.previous_leader {
                    last.accounted = RangeSet::new();
                }
                self.deliver_from = self.replica().map(Replica::deliver_from).unwrap_or_default();
                self.to_lead = Some(next);
                self.lead_if_built(queue, now, fx);
            }
            ReplicaEvent::Deposed => {
                self.to_lead = None;
                (self.outgoing, self.oldest) = (None, None);
                let before = fx.settled.len();
                queue.step_down(fx);
                // Whoever published in a session does so again, to the next leader.
                let told = fx.settled.split_off(before);
                fx.settled.extend(told.into_iter().filter(|it| producer_of(it.channel).is_none()));
                (self.delivers, self.delivery_changed) = (false, true);
            }
            ReplicaEvent::Visible(upto) => {
                // A stream shows what is committed.
                if self.to_lead.is_none() && !queue.is_stream() {
                    queue.mark_visible(upto, now, fx);
                    self.delivery_changed = true;
                }
            }
            ReplicaEvent::Committed(_) => self.committed(queue, now, fx),
            ReplicaEvent::Confirmed { session: producer, first, n } => {
                let (channel, outcome) = (producer_channel(producer), ConfirmOutcome::Accepted);
                fx.settled.push(Confirm { channel, first_tag: first, n, outcome });
            }
            ReplicaEvent::Final | ReplicaEvent::Received(_) | ReplicaEvent::Quarantined { .. } => {}
        }
    }

    /// The queue has been made again with the ops up to `applied`: the others follow.
    pub(crate) fn rebuilt(
        &mut self,
        queue: &mut Queue,
        applied: OpIndex,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        (self.applied, self.recovered_upto) = (Some(applied), applied);
        self.committed(queue, now, fx);
        self.lead_if_built(queue, now, fx);
    }

    /// Begins to lead, if that is due and the queue is here: with all that is in the log, committed or not.
    fn lead_if_built(&mut self, queue: &mut Queue, now: Timestamp, fx: &mut Effects) {
        let Some(next) = self.to_lead.filter(|_| self.applied.is_some()) else { return };
        self.to_lead = None;
        let last = OpIndex(next.0 - 1);
        self.apply_upto(queue, last);
        if self.has_unreadable_entry {
            return;
        }
        queue.become_leader(last, now, fx);
        // Even a copy in sync may lack what was delivered: it had received that, and crashed before it was on its disk.
        queue.skip_earlier_epochs(self.epoch.before());
    }

    /// What is committed is done; by a leader it has been.
    fn committed(&mut self, queue: &mut Queue, now: Timestamp, fx: &mut Effects) {
        if self.applied.is_none() || self.to_lead.is_some() {
            return;
        }
        let commit = self.commit();
        if self.leader_epoch().is_none() {
            self.apply_upto(queue, commit);
            queue.mark_visible(commit, now, fx);
        }
        queue.mark_durable(commit, now, fx);
    }

    /// Group commit `gcn` has written blocks of these entries whole: a checkpoint need not write them again.
    pub(crate) fn note_logged_chunks(
        &mut self,
        queue: &mut Queue,
        whole: Vec<(Position, LoggedChunk)>,
        gcn: u64,
    ) {
        let (Log::Live(replica), Some(applied)) = (&self.log, self.applied) else { return };
        for (position, block) in whole {
            if position.index > applied {
                self.logged.push_back((position, block, gcn));
            } else if replica.log().has(position) {
                queue.note_logged_chunk(&block, gcn);
            }
        }
    }

    /// Forgets which records hold blocks of the log whole, because those records are about to be retired.
    pub(crate) fn forget_records(&mut self, queue: &mut Queue) {
        self.logged.clear();
        queue.forget_commit_records();
    }

    fn apply_upto(&mut self, queue: &mut Queue, upto: OpIndex) {
        let (Log::Live(replica), Some(applied)) = (&self.log, &mut self.applied) else { return };
        while *applied < upto {
            let index = OpIndex(applied.0 + 1);
            let Some(entry) = replica.log().get(index) else { break };
            let Ok(ops) = decode_entry_ops(entry) else {
                self.has_unreadable_entry = true;
                return;
            };
            for (index, op) in ops {
                queue.apply(index, op);
            }
            queue.skip_op(index);
            *applied = index;
            while let Some((position, block, gcn)) =
                self.logged.pop_front_if(|(position, ..)| position.index <= index)
            {
                // Another one may have been in its place.
                if position == (Position { epoch: entry.epoch, index }) {
                    queue.note_logged_chunk(&block, gcn);
                }
            }
        }
    }

    /// Mirrors that take only what is new wait until what is older is gone; for sure, so not by what may be undone. Says what
    /// the log of a leader wants done then.
    pub(crate) fn note_oldest(
        &mut self,
        queue: &Queue,
        now: Timestamp,
    ) -> Option<replication::Effects> {
        let natural = |record: &Arc<QueueAssignment>| {
            let natural = ReplicaRole::Learner(SyncMode::Natural);
            record.replicas.iter().any(|replica| replica.role == natural)
        };
        if !queue.is_leader() || !self.assignment().is_some_and(natural) {
            return None;
        }
        let (commit, last) = (self.commit(), queue.last_op().unwrap_or_default());
        let earlier = self.oldest.take_if(|found| found.1 <= commit);
        self.oldest.get_or_insert_with(|| {
            let window = queue.window_complete_from().unwrap_or(OpIndex(u64::MAX));
            Box::new((queue.oldest_op().min(window), last))
        });
        let (oldest, _) = *self.oldest.take_if(|found| found.1 <= commit).or(earlier)?;
        let mut effects = replication::Effects::default();
        self.replica_mut()?.set_oldest_live(oldest, now, &mut effects);
        Some(effects)
    }

    /// Sends the deduplication window through the log to followers with manual sync, once it is all that they lack.
    pub(crate) fn repeat_window(&self, queue: &mut Queue, fx: &mut Effects) {
        let (Some(complete_from), Some(replica)) = (queue.window_complete_from(), self.replica())
        else {
            return;
        };
        let lacking = replica.manual_sync_starts().filter(|start| *start >= complete_from);
        if let Some(after) = lacking.filter(|start| *start < queue.oldest_op()).max() {
            queue.repeat_window(after, fx);
        }
    }

    /// Lets the queue deliver, or forbids it. Rule R14.
    pub(crate) fn update_delivery(
        &mut self,
        queue: &mut Queue,
        lease_until: Timestamp,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        // What was agreed on while this node was away comes with the time of then: a lease that is over stays over.
        let now = now.max(self.polled_at);
        let epoch = self.leader_epoch();
        if self.previous_leader.as_mut().is_some_and(|last| last.is_done(epoch)) {
            self.deliver_from = self.deliver_from.min(now);
        }
        // The queue does not go on hiding what earlier leaders have left it once it has published behind that.
        let is_followed = self.delivers || self.replica().is_some_and(Replica::is_epoch_visible);
        let may = queue.is_leader()
            && self.leader_epoch().is_some()
            && is_followed
            && now >= self.deliver_from
            && (now < lease_until || Bug::DeliversWithoutLease.is_planted())
            && self.assignment().is_some_and(|record| record.has_quorum());
        if may != self.delivers {
            (self.delivers, self.delivery_changed) = (may, true);
            self.previous_leader = None;
            queue.set_delivery_enabled(may, now, fx);
            if !may {
                queue.unassign_all();
            }
        }
        (self.lease_until, self.polled_at) = (lease_until, now);
    }

    /// The queue delivers already: it had no other copy until now.
    pub(crate) fn delivers_already(mut self) -> Self {
        self.delivers = true;
        self
    }

    fn assignment(&self) -> Option<&Arc<QueueAssignment>> {
        self.replica()?.assignment()
    }

    /// Whether there is no other copy any more, and nothing that a log is needed for.
    pub(crate) fn is_log_unneeded(&self) -> bool {
        let Some(replica) = self.replica().filter(|replica| replica.leader_epoch().is_some())
        else {
            return false;
        };
        let alone = self.assignment().is_some_and(|record| record.replicas.len() == 1);
        let log = replica.log();
        let done = replica.commit() == log.end().index && !log.is_writing();
        alone && done && self.applied == Some(log.end().index) && self.to_lead.is_none()
    }

    /// When it is to be looked after.
    fn next_deadline(&self) -> Option<Timestamp> {
        let replica = self.replica()?;
        let at = if self.delivers { self.lease_until } else { self.deliver_from };
        // What else it waits for is told.
        let delivery = replica.leader_epoch().map(|_| at).filter(|at| *at > self.polled_at);
        let next = replica.next_deadline().into_iter().chain(delivery).min();
        // What cannot be helped now is not looked at without a pause.
        next.map(|at| at.max(self.polled_at.plus(POLL_MIN_MS)))
    }
}

fn identity_of(replica: &Replica) -> ReplicaIdentity {
    ReplicaIdentity {
        rid: replica.replica_id(),
        lineage: replica.lineage(),
        lacks_upto: replica.lacks_upto(),
    }
}

/// Decodes the ops of a log entry.
pub(crate) fn decode_entry_ops(entry: &Entry) -> Result<SmallVec<[(OpIndex, Op); 1]>, Corrupt> {
    let bytes: &[u8] = match &entry.payload {
        Payload::Op(op) => &op.bytes,
        Payload::EpochStart | Payload::SessionEnd(_) => &[],
    };
    decode_ops(bytes).collect()
}
