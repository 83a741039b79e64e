//! The released methods of [`Queue`] that concern its log, and that the product no longer calls.

use crate::annotation::Reason;
use crate::block::Block;
use crate::drops::DropCause;
use crate::ids::{QueueId, Seq, SeqRange};
use crate::queue::effects::{Budget, Delivery, Effects};
use crate::queue::features::parked::LetterTarget;
use crate::queue::stats::{Discarded, QueueResidence};
use crate::queue::storage::excerpt::Excerpt;
use crate::queue::storage::ops::encode::LoggedChunk;
use crate::queue::storage::ops::{OpIndex, ReturnCounts};
use crate::queue::storage::slice::Slice;
use crate::queue::storage::sparse::DiskSurvey;
use crate::queue::storage::stored::{Checkpoint, ChunkId};
use crate::queue::{IfAbsent, Queue, Restored};
use crate::record::Record;
use crate::time::Timestamp;
use bytes::Bytes;
use smallvec::SmallVec;

#[doc(hidden)]
impl Queue {
    /// Loads the messages of a damaged, paged-out chunk from `excerpts`. Returns `None` if that
    /// changes nothing.
    pub fn restore_chunk(
        &mut self,
        id: ChunkId,
        excerpts: &[Excerpt],
        if_absent: IfAbsent,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Option<Restored> {
        self.load_excerpts(id, excerpts, if_absent, |chunk| chunk, now, fx)
    }
}

impl Queue {
    /// Returns the index of the last emitted op, or `None` without a log.
    #[must_use]
    pub fn last_op(&self) -> Option<OpIndex> {
        self.log().last_op()
    }

    /// Returns the last op that is durable, or `None` if the queue emits no ops.
    #[must_use]
    pub fn last_durable_op(&self) -> Option<OpIndex> {
        self.log().last_durable_op()
    }

    /// Returns a lower bound for the ops that published the live messages; 0 if unknown.
    #[must_use]
    pub fn oldest_op(&self) -> OpIndex {
        self.log().oldest_op()
    }

    /// Whether messages of ops up to `upto` are still hidden because other replicas may lack them.
    #[must_use]
    pub fn has_hidden_messages(&self, upto: OpIndex) -> bool {
        self.log().has_hidden_messages(upto)
    }

    /// Whether hidden messages of ops up to `upto` may have a higher priority than the deliverable
    /// ones.
    #[must_use]
    pub fn may_hide_higher_priority(&self, upto: OpIndex) -> bool {
        self.log().may_hide_higher_priority(upto)
    }

    /// Returns the op from which the log contains the whole deduplication window, or `None` if no
    /// key outlives its message.
    #[must_use]
    pub fn window_complete_from(&self) -> Option<OpIndex> {
        self.log().window_complete_from()
    }

    /// Advances the op counter past `index`, for an entry of the replication log that is not a
    /// queue op.
    pub fn skip_op(&mut self, index: OpIndex) {
        self.log_mut().skip_op(index);
    }

    /// Sets the position of the next message of a priority, when a queue is rebuilt from storage.
    /// Positions that no op fills belong to messages that are done.
    pub fn skip_to(&mut self, next: Seq) {
        self.log_mut().skip_to(next);
    }

    /// Marks all stored messages as delivered before. After a restart or failover it is unknown
    /// which of them were.
    pub fn mark_all_redelivered(&mut self) {
        self.log_mut().mark_all_redelivered();
    }

    /// Reports `n` messages as dropped. The queue of a recent-history exchange reports nothing: it
    /// holds copies of messages that were routed.
    pub fn report_drop(&self, cause: DropCause, n: u64, fx: &mut Effects) {
        self.log().report_drop(cause, n, fx);
    }

    /// Returns the counters of messages that were dropped, purged or refused.
    #[must_use]
    pub fn discarded(&self) -> Discarded {
        self.log().discarded()
    }

    /// Parks dead letters until their targets confirm them, whatever the dead-letter strategy.
    /// Needed when targets may be on other nodes.
    pub fn always_park_dead_letters(&mut self) {
        self.log_mut().always_park_dead_letters();
    }

    /// Sets the node's memory limit for messages. A delayed message exchange uses most of it to
    /// read ahead, and yields that memory to [`Self::page_out`]. The limit also bounds the bytes of
    /// unconfirmed letters.
    pub fn set_memory_limit(&mut self, bytes: usize) {
        self.log_mut().set_memory_limit(bytes);
    }

    /// Like [`Self::set_memory_limit`], with the least that the bound on letters may be.
    pub fn set_memory_limits(&mut self, bytes: usize, letter_bytes_min: u64) {
        self.log_mut().set_memory_limits(bytes, letter_bytes_min);
    }

    /// Whether a letter that was just handed out has been routed before, and is sent again for one
    /// target. Stateful exchanges must then not see it a second time.
    #[must_use]
    pub fn is_letter_resent(&self, position: Seq) -> bool {
        self.log().is_letter_resent(position)
    }

    /// Returns those of a letter's targets to which it is published now. For the others it waits
    /// behind their earlier letters, and is handed out again.
    pub fn admit_letter(
        &mut self,
        position: Seq,
        targets: &[LetterTarget],
    ) -> SmallVec<[QueueId; 2]> {
        self.log_mut().admit_letter(position, targets)
    }

    /// Takes back a letter instead of routing it, and pauses all hand-outs for a while.
    pub fn postpone_letter(&mut self, position: Seq, now: Timestamp) {
        self.log_mut().postpone_letter(position, now);
    }

    /// Hands out the unsent at-most-once dead letters that are in memory, because the queue is
    /// being deleted. Returns how many letters are now in flight; the others are lost with the
    /// queue.
    pub fn flush_dead_letters(&self, fx: &mut Effects) -> u64 {
        self.log().flush_dead_letters(fx)
    }

    /// Returns the number of requeued messages that wait for their delay to end. The messages of a
    /// delayed message exchange are not among them.
    #[must_use]
    pub fn n_delayed_retries(&self) -> u64 {
        self.log().n_delayed_retries()
    }

    /// Appends ready messages to `out`, one per entry and in delivery order, starting at `from` or
    /// at the head. Returns the position to continue from if the budget ran out or a message must
    /// be loaded from disk first. A message that waits to be forwarded counts as ready here.
    pub fn peek(
        &mut self,
        from: Option<Seq>,
        budget: Budget,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> Option<Seq> {
        self.log_mut().peek(from, budget, out, fx)
    }

    /// Returns the position after the last deliverable message of each priority.
    #[must_use]
    pub fn level_ends(&self) -> Vec<Seq> {
        self.log().level_ends()
    }

    /// Returns the first block's worth of ready messages and delayed retries at or after `from` in
    /// scan order. `until` is a result of [`Self::level_ends`]; messages that have arrived since
    /// are left out. A message that waits to be forwarded counts as ready here.
    #[must_use]
    pub fn slice(&self, from: Seq, until: &[Seq]) -> Option<Slice> {
        self.log().slice(from, until)
    }

    /// Returns the position of the next message for each priority.
    #[must_use]
    pub fn next_positions(&self) -> Vec<(u8, u64)> {
        self.log().next_positions()
    }

    /// Returns the arrival time of the oldest ready message, or a slightly earlier time.
    #[must_use]
    pub fn oldest_ready(&self) -> Option<Timestamp> {
        self.log().oldest_ready()
    }

    /// Returns, for each priority, the ranges of all stored messages (ready or not) and the
    /// position of the next message.
    pub fn live_ranges(&self) -> impl Iterator<Item = (u8, Vec<SeqRange>, Seq)> {
        self.log().live_ranges()
    }

    /// Returns the return counts of all messages that were returned at least once. Empty unless the
    /// queue counts deliveries.
    pub fn delivery_counts(&self) -> impl Iterator<Item = (Seq, ReturnCounts)> {
        self.log().delivery_counts()
    }

    /// Returns the reasons of all messages that have one.
    pub fn reasons(&self) -> impl Iterator<Item = (Seq, &Reason)> {
        self.log().reasons()
    }

    /// Returns the delayed messages, soonest first: position, due time, and the record if it is in
    /// memory.
    pub fn delayed(&self) -> impl Iterator<Item = (Seq, Timestamp, Option<Record<'_>>)> {
        self.log().delayed()
    }

    /// Returns a copy of the ready messages that are in memory, in order.
    #[must_use]
    pub fn ready_messages(&self) -> Block {
        self.log().ready_messages()
    }

    /// Returns the offsets of the oldest message and of the next message to be published.
    #[must_use]
    pub fn offsets(&self) -> (u64, u64) {
        self.log().offsets()
    }

    /// Returns how many messages are in memory and how many are persistent. Visits the warm
    /// blocks, and every message of a block that mixes persistent and transient messages.
    #[must_use]
    pub fn residence(&self) -> QueueResidence {
        self.log().residence()
    }

    /// Returns the memory of the resident blocks in bytes, which is the most that paging can free.
    #[must_use]
    pub fn block_memory(&self) -> usize {
        self.log().block_memory()
    }

    /// Returns the in-memory bodies that are held by reference. Other queues may share them.
    pub fn shared_bodies(&self) -> impl Iterator<Item = &Bytes> {
        self.log().shared_bodies()
    }

    /// Returns the number of paged-out messages and their estimated body bytes.
    #[must_use]
    pub fn paged_out(&self) -> (u64, u64) {
        self.log().paged_out()
    }

    /// Builds a checkpoint that makes the ops up to `upto` obsolete. Live messages published by
    /// those ops are flushed to chunks; newer messages are not.
    ///
    /// The caller must write every checkpoint, in the order of the calls, and call
    /// [`Self::checkpoint_stored`] for each. Ops emitted before this call must be written in the
    /// same batch or an earlier one.
    #[must_use]
    pub fn checkpoint(&mut self, upto: OpIndex) -> Checkpoint {
        self.log_mut().checkpoint(upto)
    }

    /// Returns the cost of a checkpoint besides its chunks, as the number of message bytes that
    /// take about as long to write. It is 0 if the state is small. Takes constant time.
    #[must_use]
    pub fn checkpoint_cost(&self) -> u64 {
        self.log().checkpoint_cost()
    }

    /// Decides whether a periodic sweep checkpoints the queue to delete its obsolete chunks. While
    /// they are smaller than the checkpoint's cost, only every sixth sweep does.
    pub fn joins_sweep(&mut self) -> bool {
        self.log_mut().joins_sweep()
    }

    /// Records that group commit `gcn` wrote a block in chunk format, so that a checkpoint can
    /// refer to it instead of writing it again.
    pub fn note_logged_chunk(&mut self, block: &LoggedChunk, gcn: u64) {
        self.log_mut().note_logged_chunk(block, gcn);
    }

    /// Forgets which commit records hold blocks in chunk format, because those commit records are
    /// about to be retired.
    pub fn forget_commit_records(&mut self) {
        self.log_mut().forget_commit_records();
    }

    /// Returns the state to send to another replica in a snapshot. Call it right after a checkpoint
    /// that flushed everything. The state is valid for any set of chunks that together hold all
    /// live messages.
    #[must_use]
    pub fn snapshot_state(&self) -> Vec<u8> {
        self.log().snapshot_state()
    }

    /// Whether a checkpoint up to op `upto` would write no chunk, because all messages of those ops
    /// are done. This is a quick check that may return a false negative.
    #[must_use]
    pub fn needs_no_chunks(&self, upto: OpIndex) -> bool {
        self.log().needs_no_chunks(upto)
    }

    /// Returns the number of obsolete chunks on disk. The next checkpoint deletes them.
    #[must_use]
    pub fn n_obsolete_chunks(&self) -> usize {
        self.log().n_obsolete_chunks()
    }

    /// Requests all paged-out blocks from the first ready message on.
    pub fn load_ready(&mut self, fx: &mut Effects) {
        self.log_mut().load_ready(fx);
    }

    /// Whether the queue is waiting for this chunk to be loaded.
    #[must_use]
    pub fn awaits_chunk(&self, id: ChunkId) -> bool {
        self.log().awaits_chunk(id)
    }

    /// Finds the chunks that may be sparse and have not changed since the previous call. The
    /// interval between calls is thus the time for which a chunk must be idle.
    pub fn survey_disk(&mut self) -> DiskSurvey {
        self.log_mut().survey_disk()
    }

    /// Requests the paged-out chunks that the survey found, until `budget` bytes are spent. Chunks
    /// that are already requested or in memory count too. Returns whether any chunk is still due.
    ///
    /// Here and in the rewrite, any budget left reaches for as many bytes as the checkpoint
    /// [costs](Queue::checkpoint_cost).
    pub fn load_sparse_chunks(&mut self, budget: &mut u64, loads: &mut Vec<ChunkId>) -> bool {
        self.log_mut().load_sparse_chunks(budget, loads)
    }

    /// Whether the rewrite should wait for chunks that are still being read, so that one costly
    /// checkpoint covers them all.
    #[must_use]
    pub fn awaits_sparse_chunks(&self) -> bool {
        self.log().awaits_sparse_chunks()
    }
}
