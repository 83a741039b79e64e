//! [`QueueBrowser`]: scans the queues that this node leads, removes chosen messages from them, and
//! shows the messages that the node has dropped.

use std::sync::Arc;

use leveret_engine::browse::{BrowsedMessage, Cursor, Era, START, Slice};
use leveret_engine::queue::Log;
use leveret_engine::queue::features::moves::MoveNumbers;
use leveret_engine::record::send_id::{MoveNumber, Moved, SendId};
use leveret_engine::view::{
    DropGroup, DropQuery, MessageState, QueueOutline, Scan, Scanned, Visitor, WorkbenchError,
};
use leveret_engine::{ChunkId, Effects, Queue, QueueId, Seq, Timestamp};
use leveret_store::MessageStore;

use super::{Amqp10Sessions, QueueChanges, UnackedDeliveries};
use crate::dispatch::Dispatcher;
use crate::executor::QueueExecutor;
use crate::state::{NodeState, QueueCell, Turn, chunk_key};
use crate::stats::{DropSpan, Stats};

/// Takes the next block's worth of the messages that a scan visits.
type TakeSlice = fn(&Log, Seq, &[Seq]) -> Option<Slice>;

/// The workbench's access to queues. Each call locks a queue for one block or one batch at a time.
pub struct QueueBrowser {
    state: Arc<NodeState>,
    stats: Arc<Stats>,
    executor: Arc<QueueExecutor>,
    dispatcher: Arc<Dispatcher>,
    /// The start of this process, which delimits the eras of unreplicated queues.
    started: Timestamp,
}

impl QueueBrowser {
    pub(super) fn new(
        state: &Arc<NodeState>,
        stats: &Arc<Stats>,
        executor: &Arc<QueueExecutor>,
        dispatcher: &Arc<Dispatcher>,
        started: Timestamp,
    ) -> Self {
        Self {
            state: Arc::clone(state),
            stats: Arc::clone(stats),
            executor: Arc::clone(executor),
            dispatcher: Arc::clone(dispatcher),
            started,
        }
    }

    /// Returns the access to unacknowledged messages, which scans leave out.
    #[doc(hidden)]
    #[must_use]
    pub fn holders(&self) -> UnackedDeliveries<'_> {
        UnackedDeliveries { state: &self.state }
    }

    /// Returns the access to queues that are changed in place.
    #[doc(hidden)]
    #[must_use]
    pub fn changes(&self) -> QueueChanges<'_> {
        QueueChanges { state: &self.state, stats: &self.stats, executor: &self.executor }
    }

    /// Returns the access to the sessions of AMQP 1.0 connections.
    #[doc(hidden)]
    #[must_use]
    pub fn sessions(&self) -> Amqp10Sessions<'_> {
        Amqp10Sessions { state: &self.state }
    }

    /// Returns the current era, counts and ends of a queue.
    ///
    /// # Errors
    /// If this node does not lead the queue.
    pub fn outline(&self, queue: QueueId) -> Result<QueueOutline, WorkbenchError> {
        let cell = self.cell(queue)?;
        let queue = cell.queue.lock();
        Ok(QueueOutline {
            era: self.era(&queue)?,
            counts: queue.counts(),
            ends: queue.log().level_ends(),
        })
    }

    /// Like [`QueueOutline::ends`], with the messages that not all replicas have received yet.
    pub(crate) fn stored_ends(&self, queue: QueueId) -> Result<Vec<Seq>, WorkbenchError> {
        let ends = self.cell(queue)?.queue.lock().log().next_positions();
        Ok(ends.into_iter().map(|(level, index)| Seq::new(level, index)).collect())
    }

    /// Visits ready messages and delayed retries in order until `visit` breaks. Paged-out blocks
    /// are read from `store` one at a time and bypass the queue. `visit` runs without a lock.
    ///
    /// # Errors
    /// If this node does not lead the queue, the cursor is stale, or a chunk is unreadable.
    pub fn scan(
        &self,
        scan: &Scan,
        store: &dyn MessageStore,
        visit: Visitor<'_>,
    ) -> Result<Scanned, WorkbenchError> {
        self.scan_slices(Log::slice, scan, store, visit)
    }

    /// Like [`Self::scan`], for all stored messages, whatever their state.
    ///
    /// # Errors
    /// As [`Self::scan`].
    #[doc(hidden)]
    pub fn scan_stored(
        &self,
        scan: &Scan,
        store: &dyn MessageStore,
        visit: Visitor<'_>,
    ) -> Result<Scanned, WorkbenchError> {
        self.scan_slices(Log::stored_slice, scan, store, visit)
    }

    /// Tells a job's numbers that it has removed its messages with a serial below `serial`.
    pub(crate) fn note_moved_below(&self, queue: QueueId, serial: u64, numbers: &mut MoveNumbers) {
        if let Some(cell) = self.state.queues().get(queue) {
            cell.queue.lock().log().note_moved_below(serial, numbers);
        }
    }

    /// Returns the id by which a target recognises a second copy of a message, if it gets one.
    pub(crate) fn move_id(
        &self,
        queue: QueueId,
        message: &BrowsedMessage<'_>,
        number: MoveNumber,
    ) -> Option<SendId> {
        let peers = self.state.peers();
        let moved = Moved { epoch: peers.own_epoch(queue).0, arrived_at: *message.arrived.start() };
        let id = SendId::of_move(queue, message.cursor.seq, number, moved);
        peers.identifies_move(message.record.persistent()).then_some(id)
    }

    /// Returns the state of a message, or `None` if it has left its queue.
    #[doc(hidden)]
    #[must_use]
    pub fn state_of(&self, queue: QueueId, position: Seq) -> Option<MessageState> {
        self.state.queues().get(queue)?.queue.lock().state_of(position)
    }

    /// Returns the recent drops that match, the latest first.
    #[doc(hidden)]
    #[must_use]
    pub fn recent_drops(&self, query: &DropQuery) -> Vec<DropGroup> {
        self.stats.drops().recent(query)
    }

    /// Takes the spans of the traced messages that were dropped since the last call.
    #[doc(hidden)]
    #[must_use]
    pub fn take_drop_spans(&self) -> Vec<DropSpan> {
        self.stats.spans().take_drop_spans()
    }

    fn scan_slices(
        &self,
        take: TakeSlice,
        scan: &Scan,
        store: &dyn MessageStore,
        visit: Visitor<'_>,
    ) -> Result<Scanned, WorkbenchError> {
        let outline = self.outline(scan.queue)?;
        let until = scan.until.clone().unwrap_or_else(|| outline.ends.clone());
        let Cursor { era, mut seq } = scan.from.unwrap_or(Cursor { era: outline.era, seq: START });
        let mut n_to_skip = scan.skip;
        let mut n_visited = 0;
        let mut unreadable = None;
        let only = scan.only.as_deref();
        while let Some(from) = only.map_or(Some(seq), |only| only.next_from(seq)) {
            let cell = self.cell(scan.queue)?;
            let Some(mut slice) = self.slice(take, &cell, Cursor { era, seq: from }, &until)?
            else {
                break;
            };
            let n_skipped = slice.skip(n_to_skip);
            if let Some(chunk) = slice.chunk()
                && let Err(reason) = load(&mut slice, chunk, &cell, store)
            {
                // The chunk may have been rewritten or dropped since the slice was taken.
                if unreadable.replace(chunk) != Some(chunk) {
                    continue;
                }
                // The store's reader meets the damage too, and starts the repair.
                self.state.journal().loads().request(&cell, &mut vec![chunk]);
                let text = format!("cannot read messages from disk: {reason}; try again later");
                return Err(WorkbenchError::Unavailable(text));
            }
            n_to_skip -= n_skipped;
            for message in
                slice.messages(era).filter(|it| only.is_none_or(|only| only.contains(it)))
            {
                if visit(&message).is_break() {
                    return Ok(Scanned { outline, n_visited, next: Some(message.cursor) });
                }
                n_visited += 1;
            }
            seq = slice.end();
        }
        Ok(Scanned { outline, n_visited, next: None })
    }

    /// Checks that messages may be put into queues. No publisher is involved that an alarm could
    /// block, and a move writes its copies before the originals are freed.
    ///
    /// # Errors
    /// If any node has a disk alarm.
    #[doc(hidden)]
    pub fn check_disk_alarm(&self) -> Result<(), WorkbenchError> {
        if !self.state.letter_throttle().is_on() {
            return Ok(());
        }
        let text = "a disk alarm is active, so no more messages are written; free disk space, then \
                    try again";
        Err(WorkbenchError::Unavailable(text.to_owned()))
    }

    /// Holds those of the `chosen` messages that are ready, and returns their positions in
    /// ascending order. The caller must pass each to [`Self::remove_held`] or
    /// [`Self::release_held`].
    ///
    /// # Errors
    /// If this node does not lead the queue in `era`, or the queue is paused.
    pub fn hold(
        &self,
        (queue, era): (QueueId, Era),
        chosen: &[Seq],
        now: Timestamp,
    ) -> Result<Vec<Seq>, WorkbenchError> {
        self.change(&self.cell(queue)?, now, |queue, fx| {
            self.check_removable(queue, era).map(|()| queue.hold(chosen, now, fx))
        })
    }

    /// Purges those of the `chosen` messages that are ready or delayed, and returns their number.
    ///
    /// # Errors
    /// As [`Self::hold`].
    pub fn delete(
        &self,
        (queue, era): (QueueId, Era),
        chosen: &[Seq],
        now: Timestamp,
    ) -> Result<u64, WorkbenchError> {
        self.change(&self.cell(queue)?, now, |queue, fx| {
            self.check_removable(queue, era).map(|()| queue.delete_chosen(chosen, now, fx))
        })
    }

    /// Removes held messages, and returns their number. It is lower if a leader change has ended
    /// their hold.
    pub fn remove_held(&self, queue: QueueId, held: &[Seq], now: Timestamp) -> u64 {
        let Some(cell) = self.state.queues().get(queue) else { return 0 };
        self.change(&cell, now, |queue, fx| queue.remove_held(held, now, fx))
    }

    /// Makes held messages ready again. Other positions are ignored.
    pub fn release_held(&self, queue: QueueId, held: &[Seq], now: Timestamp) {
        if let Some(cell) = self.state.queues().get(queue) {
            self.change(&cell, now, |queue, fx| queue.release_held(held, now, fx));
        }
    }

    fn cell(&self, queue: QueueId) -> Result<Arc<QueueCell>, WorkbenchError> {
        let cell = self.state.queues().get(queue).ok_or(WorkbenchError::QueueGone)?;
        if self.state.peers().leads(queue) { Ok(cell) } else { Err(WorkbenchError::NotLeader) }
    }

    fn era(&self, queue: &Queue) -> Result<Era, WorkbenchError> {
        match (queue.is_leader(), queue.has_replicas()) {
            (false, _) => Err(WorkbenchError::NotLeader),
            (true, true) => Ok(Era::replicated(queue.id())),
            (true, false) => Ok(Era::local(queue.id(), self.started)),
        }
    }

    fn check_era(&self, queue: &Queue, era: Era) -> Result<(), WorkbenchError> {
        if self.era(queue)? == era { Ok(()) } else { Err(WorkbenchError::Stale) }
    }

    fn check_removable(&self, queue: &Queue, era: Era) -> Result<(), WorkbenchError> {
        self.check_era(queue, era)?;
        if queue.can_remove_chosen() { Ok(()) } else { Err(WorkbenchError::Paused) }
    }

    fn slice(
        &self,
        take: TakeSlice,
        cell: &QueueCell,
        from: Cursor,
        until: &[Seq],
    ) -> Result<Option<Slice>, WorkbenchError> {
        let queue = cell.queue.lock();
        if cell.journal.is_deleted() {
            return Err(WorkbenchError::Stale);
        }
        self.check_era(&queue, from.era).map(|()| take(queue.log(), from.seq, until))
    }

    fn change<R>(
        &self,
        cell: &Arc<QueueCell>,
        now: Timestamp,
        work: impl FnOnce(&mut Queue, &mut Effects) -> R,
    ) -> R {
        let mut turn = Turn::new(now);
        let result = self.executor.with_queue(cell, &mut turn, work);
        // A `basic.get` may be waiting for a paged-out head that is no longer the head.
        self.executor.retry_gets(cell, &mut turn);
        self.dispatcher.finish(&mut turn);
        result
    }
}

fn load(
    slice: &mut Slice,
    chunk: ChunkId,
    cell: &QueueCell,
    store: &dyn MessageStore,
) -> Result<(), String> {
    let slot = cell.journal.slot().ok_or("the queue has no stored data")?;
    let data = store.read_chunk(&chunk_key(slot, chunk)).map_err(|error| error.to_string())?;
    slice.load(&data).map_err(|error| error.to_string())
}
