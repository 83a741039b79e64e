//! Reads a stream's messages for its consumers. Hot path.

use super::groups::{ConsumerGroups, MessageState};
use crate::block::Block;
use crate::ids::{ConsumerId, Seq};
use crate::limits::STREAM_SCAN_RECORDS;
use crate::queue::delivery::consumers::{Consumer, Consumers};
use crate::queue::effects::{Budget, Delivery, Effects};
use crate::queue::features::stream::{LEVEL, StreamFilter};
use crate::queue::log::Log;
use crate::queue::stats::QueueStats;
use crate::queue::storage::level::Level;
use crate::queue::storage::loads::READ_AHEAD;
use crate::queue::storage::ops::ReturnCounts;
use crate::queue::{Settle, Settlement};
use std::ops::Range;
use std::sync::Arc;

/// The most messages between two matches that a client with a post-filter is sent. Discarding more
/// would cost it more than a separate delivery.
const GAP_RECORDS_MAX: u32 = 64;

/// The same limit for the bytes of their bodies.
const GAP_BYTES_MAX: u64 = 64 * 1024;

/// The state of a stream at a reader's position.
enum ReadOutcome {
    /// A message is available.
    Message,
    /// The next message is being loaded from disk.
    Loading,
    /// The reader is at the end.
    End,
}

/// Serves the consumers of a stream.
pub(in crate::queue) struct Readers<'a> {
    consumers: &'a mut Consumers,
    source: Source<'a>,
}

/// The log from which they read.
struct Source<'a> {
    /// `None` until the first publish.
    level: Option<&'a mut Level>,
    is_delivery_enabled: bool,
    /// The number of blocks after a reader's own that are loaded with it.
    n_read_ahead: usize,
    stats: &'a mut QueueStats,
    groups: &'a mut ConsumerGroups,
}

impl<'a> Readers<'a> {
    pub(in crate::queue) fn new(
        consumers: &'a mut Consumers,
        groups: &'a mut ConsumerGroups,
        log: &'a mut Log,
    ) -> Self {
        let source = Source {
            level: log.messages.level_mut(LEVEL),
            is_delivery_enabled: log.replica.may_deliver(),
            n_read_ahead: if log.disk.is_short_of_memory() { 0 } else { READ_AHEAD },
            stats: &mut log.stats,
            groups,
        };
        Self { consumers, source }
    }

    /// Wakes every reader that has room and a message to read, and requests paged-out blocks.
    pub(in crate::queue) fn wake_all(&mut self, fx: &mut Effects) {
        self.consumers.all_mut().for_each(|consumer| self.source.wake(consumer, fx));
    }

    /// Like [`Self::wake_all`], for one consumer.
    pub(in crate::queue) fn wake(&mut self, id: ConsumerId, fx: &mut Effects) {
        if let Some(consumer) = self.consumers.find_mut(id) {
            self.source.wake(consumer, fx);
        }
    }

    /// Reads messages for a consumer, within its prefetch and the budget. Returns `true` if there
    /// may be more, in which case the caller must call again.
    pub(in crate::queue) fn read(
        &mut self,
        id: ConsumerId,
        mut left: Budget,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> bool {
        let Some(consumer) = self.consumers.find_mut(id) else { return false };
        consumer.note_asked();
        let mut more = true;
        let mut scanned = 0;
        let has_post_filter = consumer.spec.read.filter.is_some()
            && consumer.spec.arguments.contains_key(StreamFilter::POST_FILTER_ARGUMENT);
        while more && !left.is_spent() && scanned < STREAM_SCAN_RECORDS {
            match self.source.read_piece(consumer, has_post_filter, &mut left, out, fx) {
                Some(skipped) => scanned += skipped,
                None => more = false,
            }
        }
        consumer.set_awake(more);
        more
    }

    /// Settles stream deliveries, which only frees prefetch. A nack or reject acts like an ack,
    /// because the message stays in the stream.
    // rabbitmq: streams, basic.ack and basic.nack
    pub(in crate::queue) fn settle(&mut self, settles: &[Settle], fx: &mut Effects) {
        let mut shares_credit = false;
        for settle in settles {
            if settle.how == Settlement::Ack {
                self.source.stats.acked += u64::from(settle.range.n);
            }
            let Some(key) = settle.consumer.and_then(|id| self.consumers.key(id)) else { continue };
            let n = self.consumers.get(key).map_or(0, |it| it.reader.n_counted(settle.range));
            self.consumers.note_settled(key, n);
            if let Some(consumer) = self.consumers.get_mut(key) {
                shares_credit |= consumer.spec.channel_credit.is_some();
                self.source.wake(consumer, fx);
            }
        }

        if shares_credit {
            self.wake_all(fx);
        }
    }
}

impl Source<'_> {
    fn wake(&mut self, consumer: &mut Consumer, fx: &mut Effects) {
        let could = self.is_delivery_enabled && consumer.is_idle_reader();
        if could && matches!(self.advance_reader(consumer, fx), ReadOutcome::Message) {
            consumer.wake(fx);
        }
    }

    /// Advances a reader past removed messages, and returns the state at its new position.
    fn advance_reader(&mut self, consumer: &mut Consumer, fx: &mut Effects) -> ReadOutcome {
        let reader = &mut consumer.reader;
        let found = self.level.as_deref_mut().and_then(|level| {
            let next = level.live_from(reader.next)?;
            (next < level.visible()).then_some((level, next))
        });
        let Some((level, next)) = found else { return ReadOutcome::End };

        self.groups.note_jump(consumer.spec.id, reader.next, next);
        reader.next = next;
        if level.has_paged_out() {
            level.request_chunks(next, 1 + self.n_read_ahead, &mut fx.loads);
            if level.needs_load(next) {
                return ReadOutcome::Loading;
            }
        }
        ReadOutcome::Message
    }

    /// Reads one run from a block. Returns the number of records skipped before it, or `None` if
    /// there is no message or no room.
    fn read_piece(
        &mut self,
        consumer: &mut Consumer,
        has_post_filter: bool,
        left: &mut Budget,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> Option<u32> {
        let room = consumer.room();
        let may = self.is_delivery_enabled && room > 0 && consumer.may_read();
        if !may || !matches!(self.advance_reader(consumer, fx), ReadOutcome::Message) {
            return None;
        }
        let level = self.level.as_deref()?;
        let (end, state) = match self.groups.progress_of(consumer.spec.id) {
            Some(progress) => progress.leading_run(consumer.reader.next..level.visible()),
            None => (level.visible(), MessageState::New),
        };
        if state == MessageState::Settled {
            consumer.reader.next = end;
            return Some(1);
        }
        let piece = level.piece(consumer.reader.next..end)?;
        let wanted = piece.n.min(room).min(left.records);
        let filter = consumer.spec.read.filter.as_deref();
        let (skipped, n) = consumer.reader.select(&piece, wanted, filter);
        let first = piece.first + skipped;
        let n = match filter {
            Some(filter) if has_post_filter && n > 0 => {
                let n_max = wanted.min(piece.n - skipped);
                n + bridge_gaps(piece.block, first + n..first + n_max, filter)
            }
            _ => n,
        };
        let n = piece.block.fill(first..first + n, u64::from(left.bytes));
        let n = consumer.take_credit(n);
        let start = piece.start + u64::from(skipped);
        consumer.reader.next = start + u64::from(n);
        if n == 0 {
            consumer.reader.n_skipped += u64::from(skipped);
            return (skipped > 0).then_some(skipped);
        }
        consumer.reader.n_skipped = 0;
        left.spend(n, piece.block.body_bytes(first..first + n));
        let mut delivery = delivery(piece.block, first, n, start, consumer.spec.id);
        if let MessageState::Repeat(returns) = state {
            delivery.redelivered = true;
            delivery.returns = returns;
        }
        out.push(delivery);
        consumer.note_read(n);
        self.stats.delivered += u64::from(n);
        Some(skipped)
    }
}

/// Returns how many of the records that follow a run of matches join it, up to the last match that
/// only short gaps separate from it.
fn bridge_gaps(block: &Block, records: Range<u32>, filter: &StreamFilter) -> u32 {
    let start = records.start;
    let mut end = start;
    for at in records {
        if block.is_hole(at) || at - end > GAP_RECORDS_MAX {
            break;
        }
        if filter.wants(&block.record(at)) {
            if end < at && block.body_bytes(end..at) > GAP_BYTES_MAX {
                break;
            }
            end = at + 1;
        }
    }
    end - start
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
