//! Streams: non-destructive reads from a queue's log. Hot path.
//!
//! Each consumer reads from its own offset, and an ack only frees prefetch. Retention removes whole
//! segments, oldest first.
//!
//! *Invariant:* a reader sees only messages that survive a crash of this node, so an offset that a
//! client has seen is never reused for another message.
// rabbitmq: streams

mod retention;

use crate::block::Block;
use crate::ids::{ConsumerId, Seq};
use crate::limits::STREAM_SCAN_RECORDS;
use crate::queue::delivery::consumers::Consumer;
use crate::queue::effects::{Budget, Delivery};
use crate::queue::storage::level::Piece;
use crate::queue::storage::ops::ReturnCounts;
use crate::queue::storage::paging::READ_AHEAD;
use crate::queue::{Effects, Queue, Settle, Settlement};
use crate::time::Timestamp;
use leveret_codec::Properties;
use std::sync::Arc;

pub(in crate::queue) use retention::{Batch, Segments};

/// The header that holds a message's filter value.
const FILTER_VALUE: &str = "x-stream-filter-value";

/// The priority level of all messages in a stream.
const LEVEL: u8 = 0;

/// Where a stream consumer starts: `x-stream-offset`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StreamOffset {
    /// At the oldest retained message.
    First,
    /// At the most recently published batch.
    Last,
    /// At the next message to be published.
    #[default]
    Next,
    /// At this offset, or at the oldest retained message if that is later. The consumer waits for
    /// an offset that does not exist yet.
    At(u64),
    /// At the first message that arrived at or after this time, or else at the next one.
    Since(Timestamp),
    /// As `Since`, for this many milliseconds before now.
    Ago(u64),
}

/// A stream consumer's filter: `x-stream-filter`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamFilter {
    /// The filter values to match.
    pub values: Vec<Vec<u8>>,
    /// Whether messages with a missing or empty filter value match too:
    /// `x-stream-match-unfiltered`.
    pub unfiltered: bool,
}

impl StreamFilter {
    fn wants(&self, properties: &[u8]) -> bool {
        let headers = Properties::new(properties).headers();
        let value = headers.and_then(|headers| headers.get(FILTER_VALUE)?.as_bytes());
        // rabbitmq: seen with 4.3
        let value = value.unwrap_or_default();
        self.unfiltered && value.is_empty() || self.values.iter().any(|wanted| wanted == value)
    }
}

/// A consumer's stream options. Other queue types ignore them.
#[derive(Clone, Debug, Default)]
pub struct StreamRead {
    /// The start offset.
    pub from: StreamOffset,
    /// The filter; `None` matches all messages.
    pub filter: Option<Arc<StreamFilter>>,
}

/// A stream consumer's read position.
#[derive(Debug, Default)]
pub(in crate::queue) struct Reader {
    /// The next position to examine.
    next: u64,
    /// Messages that arrived before this time are skipped, up to this position, which was the end
    /// of the stream when the consumer subscribed.
    since: Option<(Timestamp, u64)>,
    /// Whether the reader has ever reached the end, and so is tailing rather than replaying.
    follows: bool,
}

impl Reader {
    pub(in crate::queue) fn next(&self) -> u64 {
        self.next
    }

    /// Returns how many leading records of a piece to skip, and how many after them, up to `n`, to
    /// deliver.
    fn select(&mut self, piece: &Piece<'_>, n: u32, filter: Option<&StreamFilter>) -> (u32, u32) {
        if self.since.is_some_and(|(_, end)| piece.start >= end) {
            self.since = None;
        }
        let block = piece.block;
        if self.since.is_none() && filter.is_none() && block.holes() == 0 {
            return (0, n);
        }
        let since = self.since;
        let wanted = |at: &u32| {
            let position = piece.start + u64::from(at - piece.first);
            let early = since.is_some_and(|(since, end)| {
                position < end && block.arrived_at(*at).is_some_and(|came| came < since)
            });
            !early
                && !block.is_hole(*at)
                && filter.is_none_or(|filter| filter.wants(block.record(*at).properties()))
        };
        let all = piece.first..piece.first + piece.n.min(STREAM_SCAN_RECORDS);
        let skipped = all.clone().take_while(|at| !wanted(at)).count() as u32;
        let rest = all.start + skipped..all.end;
        (skipped, rest.take_while(wanted).take(n as usize).count() as u32)
    }
}

/// The state of a stream at a reader's position.
enum ReadOutcome {
    /// A message is available.
    Message,
    /// The next message is being loaded from disk.
    Loading,
    /// The reader is at the end.
    End,
}

impl Queue {
    /// Whether the queue is a stream.
    #[must_use]
    pub fn is_stream(&self) -> bool {
        self.stream.is_some()
    }

    /// Returns the offsets of the oldest message and of the next message to be published.
    #[must_use]
    pub fn offsets(&self) -> (u64, u64) {
        let level = self.level_index(LEVEL).and_then(|at| self.levels.get(at));
        let Some(level) = level else { return (0, 0) };
        let next = level.next();
        (level.ready_head().map_or(next, |head| head.start), next)
    }

    /// Returns a consumer's next offset, or `None` if it is unknown or the queue is not a stream.
    #[must_use]
    pub fn next_offset_of(&self, consumer: ConsumerId) -> Option<u64> {
        let consumers = self.consumers.as_ref().filter(|_| self.is_stream())?;
        Some(consumers.get(consumers.key(consumer)?)?.reader.next)
    }

    /// Creates the reader for a new consumer.
    pub(in crate::queue) fn reader(&self, from: StreamOffset, now: Timestamp) -> Reader {
        let (first, _) = self.offsets();
        let level = self.level_index(LEVEL).and_then(|at| self.levels.get(at));
        // Messages that are not yet durable count as future messages.
        let end = level.map_or(0, |level| level.visible());
        let next = match from {
            StreamOffset::First => first,
            StreamOffset::Last => {
                let last = self.stream.as_ref().map_or(first, |segments| segments.last_batch());
                last.clamp(first, end.max(first))
            }
            StreamOffset::Next => end,
            StreamOffset::At(offset) => offset.max(first),
            StreamOffset::Since(since) => return self.reader_since(since, end),
            StreamOffset::Ago(ms) => {
                return self.reader_since(Timestamp(now.0.saturating_sub(ms)), end);
            }
        };
        Reader { next, ..Reader::default() }
    }

    /// Creates a reader at the last block that began before `since`.
    fn reader_since(&self, since: Timestamp, end: u64) -> Reader {
        let level = self.level_index(LEVEL).and_then(|at| self.levels.get(at));
        let next = level.map_or(end, |level| level.position_before(since));
        Reader { next, since: Some((since, end)), ..Reader::default() }
    }

    /// Wakes every reader that has room and a message to read, and requests paged-out blocks.
    pub(in crate::queue) fn wake_readers(&mut self, fx: &mut Effects) {
        let Some(mut consumers) = self.consumers.take() else { return };
        for consumer in consumers.all_mut() {
            self.wake_reader(consumer, fx);
        }
        self.consumers = Some(consumers);
    }

    /// Like [`Self::wake_readers`], for one consumer.
    pub(in crate::queue) fn wake_one_reader(&mut self, id: ConsumerId, fx: &mut Effects) {
        let may_read = self.ready.n > 0 && !self.waits_for_hidden();
        let Some(mut consumers) = self.consumers.take_if(|_| may_read) else { return };
        if let Some(consumer) = consumers.key(id).and_then(|key| consumers.get_mut(key)) {
            self.wake_reader(consumer, fx);
        }
        self.consumers = Some(consumers);
    }

    fn wake_reader(&mut self, consumer: &mut Consumer, fx: &mut Effects) {
        let could = self.replica.delivery_enabled && consumer.is_idle_reader();
        if could && matches!(self.advance_reader(&mut consumer.reader, fx), ReadOutcome::Message) {
            consumer.wake(fx);
        }
    }

    /// Whether most tailing readers are more than `records` messages or `bytes` body bytes behind
    /// the end. A single slow or replaying reader must not throttle publishers for the others.
    pub(in crate::queue) fn readers_lag(&self, records: u64, bytes: u64) -> bool {
        let Some(consumers) = &self.consumers else { return false };
        let (_, end) = self.offsets();
        let average = self.ready.bytes / self.ready.n.max(1);
        let limit = records.min(bytes / average.max(1));
        let following = consumers.all().map(|consumer| &consumer.reader);
        let (mut all, mut behind) = (0, 0);
        for reader in following.filter(|reader| reader.follows) {
            all += 1;
            behind += u32::from(end.saturating_sub(reader.next) > limit);
        }
        behind * 2 > all
    }

    /// Advances a reader past removed messages, and returns the state at its new position.
    fn advance_reader(&mut self, reader: &mut Reader, fx: &mut Effects) -> ReadOutcome {
        let found = self.level_index(LEVEL).and_then(|at| {
            let next = self.levels[at].live_from(reader.next)?;
            (next < self.levels[at].visible()).then_some((at, next))
        });
        let Some((at, next)) = found else {
            reader.follows = true;
            return ReadOutcome::End;
        };
        let level = &mut self.levels[at];
        reader.next = next;
        if level.has_paged_out() {
            level.request_chunks(next, 1 + READ_AHEAD, &mut fx.loads);
            if level.needs_load(next) {
                return ReadOutcome::Loading;
            }
        }
        ReadOutcome::Message
    }

    /// Reads messages for a consumer, within its prefetch and the budget. Returns `true` if there
    /// may be more, in which case the caller must call again.
    pub(in crate::queue) fn read(
        &mut self,
        consumer: ConsumerId,
        mut left: Budget,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> bool {
        let Some(mut consumers) = self.consumers.take() else { return false };
        let key = consumers.key(consumer);
        let mut more = false;
        if let Some(consumer) = key.and_then(|key| consumers.get_mut(key)) {
            more = true;
            let mut scanned = 0;
            while more && !left.is_spent() && scanned < STREAM_SCAN_RECORDS {
                match self.read_piece(consumer, &mut left, out, fx) {
                    Some(skipped) => scanned += skipped,
                    None => more = false,
                }
            }
            consumer.set_awake(more);
        }
        self.consumers = Some(consumers);
        more
    }

    /// Reads one run from a block. Returns the number of records skipped before it, or `None` if
    /// there is no message or no room.
    fn read_piece(
        &mut self,
        consumer: &mut Consumer,
        left: &mut Budget,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> Option<u32> {
        let room = consumer.room();
        let may = self.replica.delivery_enabled && room > 0 && !consumer.is_cancelled();
        if !may || !matches!(self.advance_reader(&mut consumer.reader, fx), ReadOutcome::Message) {
            return None;
        }
        let level = &self.levels[self.level_index(LEVEL)?];
        let piece = level.piece(consumer.reader.next..level.visible())?;
        let wanted = piece.n.min(room).min(left.records);
        let filter = consumer.spec.read.filter.as_deref();
        let (skipped, n) = consumer.reader.select(&piece, wanted, filter);
        let first = piece.first + skipped;
        let n = piece.block.fill(first..first + n, u64::from(left.bytes));
        let n = consumer.take_credit(n);
        let start = piece.start + u64::from(skipped);
        consumer.reader.next = start + u64::from(n);
        if n == 0 {
            return (skipped > 0).then_some(skipped);
        }
        left.spend(n, piece.block.body_bytes(first..first + n));
        out.push(delivery(piece.block, first, n, start, consumer.spec.id));
        consumer.note_read(n);
        self.stats.delivered += u64::from(n);
        Some(skipped)
    }

    /// Settles stream deliveries, which only frees prefetch. A nack or reject acts like an ack,
    /// because the message stays in the stream.
    // rabbitmq: streams, basic.ack and basic.nack
    pub(in crate::queue) fn settle_read(&mut self, settles: &[Settle], fx: &mut Effects) {
        let Some(mut consumers) = self.consumers.take() else { return };
        let mut shares_credit = false;
        for settle in settles {
            if settle.how == Settlement::Ack {
                self.stats.acked += u64::from(settle.range.n);
            }
            let Some(key) = settle.consumer.and_then(|id| consumers.key(id)) else { continue };
            consumers.note_settled(key, settle.range.n);
            if let Some(consumer) = consumers.get_mut(key) {
                shares_credit |= consumer.spec.channel_credit.is_some();
                self.wake_reader(consumer, fx);
            }
        }
        self.restore_consumers(consumers);
        if shares_credit {
            self.wake_readers(fx);
        }
    }

    /// Returns the next `n` slots of each reader.
    pub(in crate::queue) fn near_readers(&self, n: usize) -> Vec<(usize, u64)> {
        let Some(at) = self.level_index(LEVEL) else { return Vec::new() };
        let readers = self.consumers.iter().flat_map(|consumers| consumers.all());
        let slots = readers.flat_map(|consumer| {
            let slots = self.levels[at].slots_from(consumer.reader.next);
            slots.take(n).map(move |slot| (at, slot.first()))
        });
        slots.collect()
    }
}

fn delivery(block: &Arc<Block>, first: u32, n: u32, start: u64, to: ConsumerId) -> Delivery {
    Delivery {
        consumer: to,
        block: block.clone(),
        first,
        n,
        first_seq: Seq::new(LEVEL, start),
        redelivered: false,
        returns: ReturnCounts::default(),
        from_stream: true,
    }
}
