//! The [`ReplicaDriver`], which connects a queue to its replication log.
//!
//! On the leader it appends the queue's ops to the log, and marks them visible and durable as the
//! ISR acknowledges them; that releases deliveries and confirms. On a follower it applies committed
//! entries to the queue. It also decides when a leader may deliver (R14), and when the queue must
//! be rebuilt from the store. All of this runs under the queue's lock.

mod applier;
mod cell;
mod departures;
mod handover;
mod holdings;
mod incoming;
mod leadership;
mod lifecycle;
mod loans;
mod log_memory;
mod manual_sync;
mod outgoing;

use std::ops::Range;
use std::sync::Arc;

use leveret_cluster::ids::{Epoch, NodeId, Position, ProducerId};
use leveret_cluster::metadata::QueueAssignment;
use leveret_cluster::replication;
use leveret_cluster::replication::stored::{CheckpointHead, LogWrite, ReplicaIdentity};
use leveret_cluster::replication::{
    OpBytes, ProducerState, PublishRange, Replica, ReplicaEvent, ReplicaMessage, SnapshotPart,
    SnapshotRead, Write, WriteKind, WriteTicket,
};
use leveret_engine::queue::Queue;
use leveret_engine::queue::storage::ops::encode::{LoggedChunk, write_op};
use leveret_engine::queue::storage::ops::{EmittedOp, OpIndex};
use leveret_engine::seq::RangeSet;
use leveret_engine::{Confirm, ConfirmOutcome, Effects, SeqRange, Timestamp};
use leveret_frontend::memory::MemoryBudget;

use self::applier::EntryApplier;
use self::departures::Departures;
use self::handover::Handover;
use self::incoming::{IncomingSnapshot, changes_entries};
use self::leadership::Leadership;
use self::lifecycle::{ReplicaState, Transition};
use self::log_memory::LogMemory;
use self::outgoing::OutgoingSnapshots;
use super::ids::{producer_channel, producer_of};
use super::journal::{ReplicaWrite, is_ack, op_size};
use super::lease::NodeLease;

pub(crate) use self::applier::decode_entry_ops;
pub(crate) use self::cell::ReplicaCell;
pub(crate) use self::holdings::Holdings;
pub(crate) use self::outgoing::SnapshotStage;

/// The minimum interval between timer-driven polls of a replica, in milliseconds.
const POLL_MIN_MS: u64 = 10;

/// Drives one replica of a queue. State that an idle replica does not need is boxed, because a node
/// can have very many replicas.
#[derive(Debug)]
pub(crate) struct ReplicaDriver {
    log: Replica,
    state: ReplicaState,
    applier: EntryApplier,
    log_memory: LogMemory,
    handover: Handover,
    departures: Departures,
    /// Set when delivery or visibility changes, so that parked `basic.get` calls are retried.
    pub(crate) delivery_changed: bool,
    /// The time of the last [`Self::update_delivery`].
    polled_at: Timestamp,
    /// The identity that was last written to the journal.
    identity: ReplicaIdentity,
    /// The ticket of the newest write.
    ticket: WriteTicket,
    /// The last op recovered from a checkpoint. It is committed even if no leader has said so yet.
    recovered_upto: OpIndex,
}

// The allocator's next size class is 640.
const _: () = assert!(size_of::<ReplicaDriver>() <= 512);

impl ReplicaDriver {
    /// Creates the driver of a replica whose queue has applied the ops up to `applied`. It does
    /// nothing until [`Self::open`].
    pub(crate) fn new(log: Replica, applied: OpIndex) -> Self {
        Self {
            identity: identity_of(&log),
            log,
            state: ReplicaState::Recovered { applied },
            applier: EntryApplier::default(),
            log_memory: LogMemory::default(),
            handover: Handover::default(),
            departures: Departures::default(),
            delivery_changed: false,
            polled_at: Timestamp(0),
            ticket: WriteTicket::default(),
            recovered_upto: applied,
        }
    }

    /// Returns the log, for an assignment. The first call makes the replica live.
    pub(crate) fn open(&mut self) -> &mut Replica {
        if !self.is_live() {
            self.state.transition(Transition::Assigned);
        }
        &mut self.log
    }

    /// Records the replicas that leave the ISR with an assignment that is about to be applied.
    pub(crate) fn note_departures(&mut self, next: &QueueAssignment) {
        self.departures.observe(&self.log, next);
    }

    pub(crate) fn departures(&self) -> &Departures {
        &self.departures
    }

    /// Returns the log of a live replica.
    pub(crate) fn replica(&self) -> Option<&Replica> {
        self.is_live().then_some(&self.log)
    }

    pub(crate) fn replica_mut(&mut self) -> Option<&mut Replica> {
        self.is_live().then_some(&mut self.log)
    }

    /// Returns the log, unless it must not receive this message yet. The leader then resends it.
    /// A part that does not fit the incoming snapshot makes that start over.
    pub(crate) fn replica_for(
        &mut self,
        message: &ReplicaMessage,
        fx: &mut replication::Effects,
    ) -> Option<&mut Replica> {
        if let ReplicaMessage::Part(part) = message
            && let Some(snapshot) = self.state.incoming()
        {
            if snapshot.is_early(part) {
                return None;
            }
            let conflicts = self.log.expects_part(part) && snapshot.conflicts_with(part);
            if conflicts || snapshot.is_renumbered_by(part) {
                self.log.abandon_snapshot(fx);
            }
        }
        self.replica_mut()
    }

    /// Returns whether the replica is live, rather than recovered and waiting for its assignment.
    pub(crate) fn is_live(&self) -> bool {
        !matches!(self.state, ReplicaState::Recovered { .. })
    }

    /// Returns whether the queue waits to be rebuilt from the store.
    pub(crate) fn is_rebuilding(&self) -> bool {
        matches!(self.state, ReplicaState::Rebuilding(_))
    }

    /// Returns whether applying stopped at an entry that cannot be decoded. The process must then
    /// exit.
    pub(crate) fn has_unreadable_entry(&self) -> bool {
        self.applier.has_failed()
    }

    /// Returns whether the queue shows the whole log. A follower applies only committed entries.
    pub(crate) fn has_applied_all(&self) -> bool {
        self.state.applied() >= Some(self.log.log().end().index)
    }

    /// Checks that the state, the log and the queue agree, and names the first broken invariant.
    /// It holds whenever the log's effects have been applied.
    pub(crate) fn check(&self, queue: &Queue) -> Result<(), &'static str> {
        let log = self.log.log();
        let leadership = self.state.leadership();
        let leads = matches!(self.state, ReplicaState::Leading { .. });
        let applied = self.state.applied();
        let invariants = [
            (
                leadership.map(Leadership::epoch) == self.log.leader_epoch(),
                "the state and the log name the same leader epoch",
            ),
            (
                self.state.incoming().is_some() == self.log.is_receiving_snapshot(),
                "the state and the log agree on an incoming snapshot",
            ),
            (
                queue.is_leader() == leads || self.has_unreadable_entry(),
                "the queue leads exactly if its replica does",
            ),
            (
                queue.is_delivery_enabled() == leadership.is_some_and(Leadership::delivers),
                "the queue delivers exactly if its leader may",
            ),
            (
                log.base().index <= self.log.commit() && self.log.commit() <= log.end().index,
                "the commit index is within the log",
            ),
            (
                applied.is_none_or(|applied| applied >= log.base().index),
                "the log has every entry that the queue has not applied",
            ),
            (
                !leads || applied >= Some(log.end().index) || self.has_unreadable_entry(),
                "a leader's queue has applied the whole log",
            ),
            (self.identity == identity_of(&self.log), "the journal has the replica's identity"),
        ];
        invariants.into_iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, broken)| Err(broken))
    }

    /// Returns the identity that was last written to the journal.
    pub(crate) fn identity(&self) -> ReplicaIdentity {
        self.identity
    }

    /// Returns the last op that a checkpoint may cover. Ops up to it can never be truncated.
    pub(crate) fn checkpoints_upto(&self) -> OpIndex {
        self.log.final_upto().max(self.recovered_upto)
    }

    fn may_checkpoint(&self) -> bool {
        self.is_live() && !self.is_rebuilding()
    }

    /// Returns the header for a checkpoint that retires the ops up to `retires`, or `None` if it
    /// cannot be written yet.
    pub(crate) fn head(&self, retires: OpIndex) -> Option<CheckpointHead> {
        let log = self.replica()?.log();
        // The producer positions are those at the commit index, so the base must not pass it.
        let index = retires.min(self.log.commit()).max(log.base().index);
        Some(self.head_at(Position { epoch: log.epoch_at(index)?, index }))
    }

    fn head_at(&self, base: Position) -> CheckpointHead {
        let life = identity_of(&self.log);
        let sessions = self.log.producer_positions();
        CheckpointHead { life, base, sessions }
    }

    /// Counts the log in the budget, after these writes.
    pub(crate) fn charge_entries(&mut self, writes: &[Write], memory: &Arc<MemoryBudget>) {
        self.log_memory.note_writes(writes, self.log.log(), memory);
    }

    /// Converts the log's writes and the received snapshot parts to journal writes. `stored` says
    /// whether the queue has a slot in the store.
    ///
    /// Also returns whether the writes invalidate the in-memory queue. No entry is then applied
    /// until the queue is rebuilt from the store.
    pub(crate) fn journal_writes(
        &mut self,
        writes: Vec<Write>,
        events: &[ReplicaEvent],
        stored: bool,
    ) -> (Vec<ReplicaWrite>, bool) {
        let mut out = Vec::new();
        for event in events {
            if let ReplicaEvent::Received(part) = event {
                self.receive_part(part, stored, &mut out);
            }
        }
        let identity = identity_of(&self.log);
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
                    let (state, from) = self.end_snapshot().unwrap_or_default().complete();
                    ReplicaWrite::Replace { head: self.head_at(base), state, from }
                }
            });
        }
        let mut needs_rebuild = self.is_invalidated_by(&out);
        if !self.log.is_receiving_snapshot()
            && let Some(abandoned) = self.end_snapshot()
        {
            needs_rebuild |= abandoned.has_strays();
            out.extend(abandoned.abandon());
        }
        if needs_rebuild {
            self.state.transition(Transition::Invalidated);
            self.applier.forget_logged_chunks();
            if out.is_empty() {
                // A rebuild waits for a group commit, so make sure that there is one.
                out.push(ReplicaWrite::Log(LogWrite::Life(identity)));
            }
        }
        (out, needs_rebuild)
    }

    fn receive_part(&mut self, part: &SnapshotPart, stored: bool, out: &mut Vec<ReplicaWrite>) {
        if self.state.incoming().is_none() {
            self.state.transition(Transition::SnapshotBegan);
        }
        // An incremental snapshot needs a replica that lacks no older messages, and whose log does
        // not extend beyond the snapshot.
        let is_incremental = stored
            && !part.last
            && self.log.lacks_upto() == OpIndex(0)
            && self.log.log().end().index <= part.at.index;
        if let Some(snapshot) = self.state.incoming_mut() {
            if part.part == 0 {
                snapshot.begin(is_incremental);
                out.push(ReplicaWrite::Log(LogWrite::Life(self.identity)));
            }
            out.extend(snapshot.receive(part));
        }
    }

    /// Takes the snapshot that is being received, if any.
    fn end_snapshot(&mut self) -> Option<IncomingSnapshot> {
        let snapshot = std::mem::take(self.state.incoming_mut()?);
        self.state.transition(Transition::SnapshotEnded);
        Some(snapshot)
    }

    fn is_invalidated_by(&self, writes: &[ReplicaWrite]) -> bool {
        let applied = self.state.applied();
        let has_strays = self.state.incoming().is_some_and(IncomingSnapshot::has_strays);
        let undoes = |write: &ReplicaWrite| match write {
            ReplicaWrite::Log(LogWrite::Truncate { first }) => applied >= Some(*first),
            ReplicaWrite::Replace { .. } => true,
            ReplicaWrite::Log(_)
            | ReplicaWrite::Chunk { .. }
            | ReplicaWrite::Abandon
            | ReplicaWrite::Relocating
            | ReplicaWrite::Relocated => false,
        };
        // The base of an incremental snapshot must not include ops that may still be truncated.
        let needs_clean_base =
            self.awaits_checkpoint() && (has_strays || applied > Some(self.checkpoints_upto()));
        needs_clean_base || writes.iter().any(undoes) || (has_strays && changes_entries(writes))
    }

    /// Returns the log's last index and the ticket of the newest write.
    pub(crate) fn written_upto(&self) -> (OpIndex, WriteTicket) {
        (self.log.log().end().index, self.ticket)
    }

    /// Reports that the writes up to `upto` are fsynced.
    pub(crate) fn on_durable(
        &mut self,
        upto: WriteTicket,
        now: Timestamp,
        effects: &mut replication::Effects,
    ) {
        self.log.on_durable(upto, now, effects);
        effects.sends.extend(self.state.incoming_mut().and_then(IncomingSnapshot::written));
    }

    /// Compacts the in-memory log up to op `upto`, which an fsynced checkpoint covers. Entries that
    /// an outgoing snapshot needs are retained up to `bytes_max`.
    pub(crate) fn compact(&mut self, upto: OpIndex, bytes_max: usize) {
        self.log.compact(upto, bytes_max);
        self.log_memory.note_compaction(upto, self.log.log());
    }

    /// Drops the entries that the last compaction kept for a snapshot, if that has ended or the log
    /// exceeds `bytes_max`. A follower that still lacks them needs a further, incremental one.
    pub(crate) fn drop_retained_entries(&mut self, bytes_max: usize) {
        if let Some(upto) = self.log_memory.last_compaction() {
            self.compact(upto, bytes_max);
        }
    }

    /// Records that commit record `gcn` holds these blocks in chunk form, so that a checkpoint can
    /// refer to them instead of writing them again.
    pub(crate) fn note_logged_chunks(
        &mut self,
        queue: &mut Queue,
        blocks: Vec<(Position, LoggedChunk)>,
        gcn: u64,
    ) {
        let Some(applied) = self.state.applied() else { return };
        for (position, block) in blocks {
            if position.index > applied {
                self.applier.note_logged_chunk(position, block, gcn);
            } else if self.log.log().has(position) {
                queue.log_mut().note_logged_chunk(&block, gcn);
            }
        }
    }

    /// Forgets which commit records hold blocks in chunk form, because they are about to be
    /// retired.
    pub(crate) fn forget_records(&mut self, queue: &mut Queue) {
        self.applier.forget_logged_chunks();
        queue.log_mut().forget_commit_records();
    }

    /// Returns whether an incremental snapshot waits for a checkpoint of this replica.
    pub(crate) fn awaits_checkpoint(&self) -> bool {
        self.state.incoming().is_some_and(IncomingSnapshot::wants_checkpoint)
    }

    /// Holds back the snapshot acks that must wait for the disk.
    pub(crate) fn delay_snapshot_acks(&mut self, sends: &mut Vec<(NodeId, ReplicaMessage)>) {
        if let Some(snapshot) = self.state.incoming_mut() {
            snapshot.answer(sends);
        }
    }

    /// Returns the snapshots that are being sent.
    pub(crate) fn outgoing(&mut self) -> Option<&mut OutgoingSnapshots> {
        self.state.leadership_mut()?.outgoing.as_deref_mut()
    }

    /// Like [`Self::outgoing`], for reading.
    pub(crate) fn outgoing_ref(&self) -> Option<&OutgoingSnapshots> {
        self.state.leadership()?.outgoing.as_deref()
    }

    /// Queues the leader's requests for snapshot parts.
    pub(crate) fn request_parts(&mut self, reads: Vec<SnapshotRead>) {
        if let Some(leadership) = self.state.leadership_mut() {
            leadership.outgoing.get_or_insert_default().request(reads);
        }
    }

    /// Recounts the snapshot bytes in flight, and returns whether they have decreased.
    pub(crate) fn count_in_flight(&mut self) -> bool {
        let Some(Leadership { outgoing, .. }) = self.state.leadership_mut() else { return false };
        let has_decreased = outgoing.as_mut().is_some_and(|it| it.count_in_flight(&self.log));
        outgoing.take_if(|_| !self.log.is_sending_snapshot());
        has_decreased
    }

    /// Returns whether a snapshot is being sent or received.
    fn transfers_snapshot(&self) -> bool {
        self.state.leadership().is_some_and(|it| it.outgoing.is_some())
            || self.state.incoming().is_some()
    }

    /// Returns whether a snapshot is being received.
    pub(crate) fn receives_snapshot(&self) -> bool {
        self.state.incoming().is_some()
    }

    /// Returns whether an incoming or outgoing snapshot needs a checkpoint.
    pub(crate) fn wants_snapshot(&self) -> bool {
        let outgoing = self.state.leadership().and_then(|it| it.outgoing.as_deref());
        self.awaits_checkpoint() || outgoing.is_some_and(OutgoingSnapshots::wants_checkpoint)
    }

    /// Records that checkpoint `number` was created for the waiting snapshots.
    pub(crate) fn snapshot_created(&mut self, number: u64, queue: &Queue) {
        if let Some(incoming) = self.state.incoming_mut() {
            incoming.checkpoint_created(number, queue.log().next_positions());
        }
        if let Some(outgoing) = self.outgoing() {
            outgoing.checkpoint_created(number, queue);
        }
    }

    /// Records that a checkpoint was written. Returns the ack to the leader that waited for it, if
    /// any.
    pub(crate) fn snapshot_stored(&mut self, number: u64) -> Option<(NodeId, ReplicaMessage)> {
        if let Some(outgoing) = self.outgoing() {
            outgoing.checkpoint_stored(number);
        }
        self.state.incoming_mut()?.checkpoint_stored(number)
    }

    /// Takes the unacked messages to report to the leader of `epoch`, if that is the direct
    /// successor.
    pub(crate) fn take_stepped_down(&mut self, epoch: Epoch) -> Option<Vec<SeqRange>> {
        self.handover.take_report(epoch)
    }

    /// Records that the leader before `epoch` has stopped delivering, with these messages unacked.
    pub(crate) fn note_previous_leader(&mut self, epoch: Epoch, unacked: &[SeqRange]) {
        self.handover.note_report(epoch, unacked);
    }

    /// Records that messages delivered by an earlier leader are accounted for.
    pub(crate) fn note_accounted(&mut self, settled: Range<u64>) {
        if !self.state.leadership().is_some_and(Leadership::delivers) {
            self.handover.note_accounted(settled);
        }
    }

    /// Records the unacked messages of local clients just before stepping down.
    pub(crate) fn note_local_unacked(&mut self, unacked: &RangeSet) {
        self.handover.note_local_unacked(unacked);
    }

    /// Removes settled messages from those recorded by [`Self::note_local_unacked`].
    pub(crate) fn forget_local_unacked(&mut self, settled: Range<u64>) {
        self.handover.forget_local_unacked(settled);
    }

    /// Takes the messages from before the step-down that local clients have not settled yet.
    pub(crate) fn take_local_unacked(&mut self) -> RangeSet {
        self.handover.take_local_unacked()
    }

    /// Returns the leader's epoch and a producer's state in the log.
    pub(crate) fn producer_state(&self, producer: ProducerId) -> (Epoch, ProducerState) {
        (self.log.leader_epoch().unwrap_or_default(), self.log.producer_state(producer))
    }

    /// Returns the open producers that match `filter`, or none unless this replica leads.
    pub(crate) fn led_producers(&self, filter: impl Fn(ProducerId) -> bool) -> Vec<ProducerId> {
        let open = self.state.leadership().into_iter().flat_map(|_| self.log.open_producers());
        open.filter(|producer| filter(*producer)).collect()
    }

    /// Attaches a producer's publish numbers to an op that the queue has just emitted.
    pub(crate) fn note_origin(&mut self, op: OpIndex, origin: PublishRange) {
        if let Some(leadership) = self.state.leadership_mut() {
            leadership.note_origin(op, origin);
        }
    }

    /// Encodes an op of the queue and appends it to the log.
    pub(crate) fn append(
        &mut self,
        logged: &EmittedOp,
        now: Timestamp,
        effects: &mut replication::Effects,
    ) {
        let ReplicaState::Leading { applied, leadership } = &mut self.state else {
            debug_assert!(false, "a queue has emitted an op in the state {:?}", self.state);
            return;
        };
        // The log of a follower promoted right after a snapshot can end before the queue's last op.
        // Fill the gap with no-op entries.
        for _ in self.log.log().end().index.0 + 1..logged.index.0 {
            _ = self.log.end_producer(ProducerId::default(), now, effects);
        }
        // Allocate once; growing the buffer would copy it several times.
        let mut bytes = Vec::with_capacity(op_size(logged));
        write_op(logged, &mut bytes);
        let op = OpBytes { origin: leadership.take_origin(logged.index), bytes: bytes.into() };
        let index = self.log.append(op, now, effects);
        debug_assert_eq!(index, Ok(logged.index), "log index differs from the queue's op index");
        *applied = logged.index;
    }

    /// Appends the end of a producer, if this replica leads and the producer is open in the log.
    pub(crate) fn end_producer(
        &mut self,
        queue: &mut Queue,
        producer: ProducerId,
        now: Timestamp,
        effects: &mut replication::Effects,
    ) {
        if self.log.open_producers().any(|open| open == producer) {
            self.append_producer_end(queue, producer, now, effects);
        }
    }

    /// Appends an empty entry if this replica leads and its log has only acks from the awaited op
    /// on. Any other entry already makes the followers write that op.
    pub(crate) fn follow_ack_with_no_op(
        &mut self,
        queue: &mut Queue,
        now: Timestamp,
    ) -> Option<replication::Effects> {
        let ReplicaState::Leading { applied, .. } = self.state else { return None };
        let awaited = queue.log().awaited_op().filter(|op| *op <= applied)?;
        let is_ack_at = |index| self.log.log().get(OpIndex(index)).is_some_and(is_ack);
        if !(awaited.0..=applied.0).all(is_ack_at) {
            return None;
        }
        let mut effects = replication::Effects::default();
        self.append_producer_end(queue, ProducerId::default(), now, &mut effects);
        Some(effects)
    }

    /// Appends the end of a producer if this replica leads, and makes the queue skip its index.
    fn append_producer_end(
        &mut self,
        queue: &mut Queue,
        producer: ProducerId,
        now: Timestamp,
        effects: &mut replication::Effects,
    ) {
        if let ReplicaState::Leading { applied, .. } = &mut self.state
            && let Ok(index) = self.log.end_producer(producer, now, effects)
        {
            queue.log_mut().skip_op(index);
            *applied = index.max(*applied);
        }
    }

    /// Applies an event of the replication log to the queue.
    pub(crate) fn apply_event(
        &mut self,
        queue: &mut Queue,
        event: ReplicaEvent,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        match event {
            ReplicaEvent::Leads { next, epoch } => {
                self.handover.note_elected();
                let start = OpIndex(next.0 - 1);
                let delivers = queue.is_delivery_enabled();
                let leadership = Leadership::new(epoch, start, self.log.deliver_from(), delivers);
                self.state.transition(Transition::Elected(Box::new(leadership)));
                self.take_over(queue, now, fx);
            }
            ReplicaEvent::Deposed => self.step_down(queue, now, fx),
            ReplicaEvent::Visible(upto) => self.mark_visible(queue, upto, now, fx),
            ReplicaEvent::Committed(_) => self.mark_committed(queue, now, fx),
            ReplicaEvent::Confirmed { session: producer, first, n } => {
                let channel = producer_channel(producer);
                let outcome = ConfirmOutcome::Accepted;
                fx.settled.push(Confirm { channel, first_tag: first, n, outcome });
            }
            ReplicaEvent::Final | ReplicaEvent::Received(_) | ReplicaEvent::Quarantined { .. } => {}
        }
    }

    /// Resumes after the queue was rebuilt up to `applied`, and catches up with the log.
    pub(crate) fn rebuilt(
        &mut self,
        queue: &mut Queue,
        applied: OpIndex,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.state.transition(Transition::Rebuilt(applied));
        self.recovered_upto = applied;
        self.take_over(queue, now, fx);
        // The followers may have acknowledged the start of the epoch during the rebuild.
        if let Some(start) = self.state.leadership().map(Leadership::start)
            && self.log.is_epoch_visible()
        {
            self.mark_visible(queue, start, now, fx);
        }
        self.mark_committed(queue, now, fx);
    }

    /// Makes the queue of a replica that has begun to lead the leader. It first applies the whole
    /// log, committed or not.
    fn take_over(&mut self, queue: &mut Queue, now: Timestamp, fx: &mut Effects) {
        let ReplicaState::Leading { applied, leadership } = &mut self.state else { return };
        self.applier.apply(
            self.log.log(),
            queue,
            applied,
            leadership.start(),
            &mut self.log_memory,
        );
        if self.applier.has_failed() {
            return;
        }
        queue.become_leader(leadership.start(), now, fx);
        queue.restart_expiry(now);
        // Even an in-sync replica can lack delivered messages, if it crashed between receiving and
        // fsyncing them. Their positions must not be reused.
        queue.skip_earlier_epochs(leadership.epoch().before());
    }

    fn step_down(&mut self, queue: &mut Queue, now: Timestamp, fx: &mut Effects) {
        if let Some(leadership) = self.state.leadership() {
            // A leader that was still waiting for its predecessor may have an incomplete list.
            let unacked = leadership.has_taken_over(now).then(|| queue.unacked_ranges());
            self.handover.note_stepped_down(leadership.epoch(), unacked);
        }
        self.state.transition(Transition::Deposed);
        let before = fx.settled.len();
        queue.step_down(fx);
        // Drop the nacks for producers, which resend to the next leader.
        let confirms = fx.settled.split_off(before);
        fx.settled.extend(confirms.into_iter().filter(|it| producer_of(it.channel).is_none()));
        self.delivery_changed = true;
    }

    fn mark_visible(&mut self, queue: &mut Queue, upto: OpIndex, now: Timestamp, fx: &mut Effects) {
        // A stream delivers only committed messages.
        if !self.is_rebuilding() && !queue.is_stream() {
            queue.mark_visible(upto, now, fx);
            self.delivery_changed = true;
        }
    }

    /// Marks the committed ops durable. A follower first applies them; a leader already has.
    fn mark_committed(&mut self, queue: &mut Queue, now: Timestamp, fx: &mut Effects) {
        let commit = self.log.commit();
        match &mut self.state {
            ReplicaState::Following { applied } | ReplicaState::Receiving { applied, .. } => {
                self.applier.apply(self.log.log(), queue, applied, commit, &mut self.log_memory);
                queue.mark_visible(commit, now, fx);
            }
            ReplicaState::Leading { .. } => {}
            ReplicaState::Recovered { .. } | ReplicaState::Rebuilding(_) => return,
        }
        self.delivery_changed |= queue.has_groups() || queue.log().has_withheld_messages(commit);
        queue.mark_durable(commit, now, fx);
    }

    /// Lets a leader's followers with manual sync catch up. Returns the log's further effects.
    /// A follower can be added to an idle queue, so this must not wait for a commit.
    pub(crate) fn advance_manual_sync(
        &mut self,
        queue: &mut Queue,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Option<replication::Effects> {
        let ReplicaState::Leading { leadership, .. } = &mut self.state else { return None };
        manual_sync::repeat_window(&self.log, queue, fx);
        leadership.manual_sync.report_oldest(&mut self.log, queue, now)
    }

    /// Enables or disables delivery.
    pub(crate) fn update_delivery(
        &mut self,
        queue: &mut Queue,
        lease: &NodeLease,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        // Replayed Raft entries carry old timestamps, which must not revive an expired lease.
        let now = now.max(self.polled_at);
        self.polled_at = now;
        if self.handover.is_done(self.log.leader_epoch())
            && let Some(leadership) = self.state.leadership_mut()
        {
            leadership.end_handover(now);
        }
        if !self.applier.has_failed()
            && let ReplicaState::Leading { leadership, .. } = &mut self.state
            && let Some(delivers) = leadership.update_delivery(&self.log, queue, lease, now)
        {
            self.delivery_changed = true;
            self.handover.forget_report();
            queue.set_delivery_enabled(delivers, now, fx);
            if !delivers {
                queue.unassign_all();
            }
        }
    }

    /// Returns when the replica must be polled next.
    fn next_deadline(&self) -> Option<Timestamp> {
        let delivery = self.state.leadership().and_then(Leadership::delivery_deadline);
        let delivery = delivery.filter(|at| *at > self.polled_at);
        let next = self.log.next_deadline().into_iter().chain(delivery).min();
        // Avoid a busy loop on a deadline that polling cannot clear.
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
