//! Streams: independent readers, crash safety, paging, retention and filters.

mod failures;
mod groups;
mod length;
mod random;
mod tracking;
mod work_rules;

use super::disk::Disk;
use super::support::{ALL, Draft, batch, confirmed, drafts, numbers, queue, spec};
use crate::ids::{ConsumerId, Seq, SeqRange};
use crate::queue::delivery::consumers::HandOver;
use crate::queue::effects::{Budget, Effects, PublishBatch};
use crate::queue::features::stream::{StreamFilter, StreamOffset, StreamRead};
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::queue::{Queue, Settle, Settlement};
use crate::record::sections::{Section, SectionKind, SectionsBuf};
use crate::record::{Body, NewRecord};
use crate::settings::{EffectiveSettings, QueueSettings, StreamSettings};
use crate::time::Timestamp;
use leveret_codec::{Change, PropertyChanges, TableWriter, rewrite};
use leveret_model::behaviour::Behaviour;
use std::sync::Arc;

/// A stream with a fake store.
struct Bench {
    queue: Queue,
    disk: Disk,
    now: Timestamp,
    fx: Effects,
}

fn settings(stream: StreamSettings) -> QueueSettings {
    QueueSettings { durable: true, stream: Some(Box::new(stream)), ..QueueSettings::default() }
}

const PLAIN: StreamSettings =
    StreamSettings { max_bytes: None, max_age: None, segment_bytes: 500_000_000 };

impl Bench {
    fn new(stream: StreamSettings) -> Self {
        let mut queue = queue(settings(stream));
        let (now, mut fx) = (Timestamp(1000), Effects::default());
        let log =
            LogMode::Kept { next: OpIndex(1), keep: Persistence::All, shown: Visibility::AtOnce };
        queue.set_log(log, now, &mut fx);
        Self { queue, disk: Disk::default(), now, fx }
    }

    fn publish(&mut self, ids: std::ops::Range<u64>) {
        self.queue.publish(batch(&drafts(ids)), self.now, &mut self.fx);
    }

    /// Writes all emitted ops and marks them durable.
    fn sync(&mut self) {
        self.disk.emitted(self.queue.log_mut().take_ops());
        self.disk.seal_for(&mut self.queue);
        if let Some(last) = self.queue.last_op() {
            self.queue.mark_durable(last, self.now, &mut self.fx);
        }
    }

    fn checkpoint(&mut self) {
        self.disk.emitted(self.queue.log_mut().take_ops());
        let checkpoint = self.queue.checkpoint(OpIndex(u64::MAX));
        self.disk.checkpoint(checkpoint);
        self.sync();
    }

    fn page_out_all(&mut self) {
        self.disk.emitted(self.queue.log_mut().take_ops());
        if let Some(checkpoint) = self.queue.page_out(usize::MAX).checkpoint {
            self.disk.checkpoint(checkpoint);
        }
        self.sync();
    }

    fn restart(&mut self) {
        self.disk.crash();
        self.fx = Effects::default();
        let settings = self.queue.settings().clone();
        self.queue = self.disk.recover(settings, Persistence::All, self.now, &mut self.fx);
    }

    fn restart_at_level_3(&mut self) {
        self.restart();
        self.queue.log_mut().raise_format(crate::format::QueueFormat::V3);
    }

    fn consume(&mut self, id: u64, prefetch: u16, from: StreamOffset) {
        self.consume_filtered(id, prefetch, from, None);
    }

    fn consume_filtered(
        &mut self,
        id: u64,
        prefetch: u16,
        from: StreamOffset,
        filter: Option<StreamFilter>,
    ) {
        let read = StreamRead { from, filter: filter.map(Arc::new) };
        let spec = crate::ConsumerSpec { prefetch, read, ..spec(id) };
        self.queue.consume(spec, self.now, &mut self.fx).unwrap();
    }

    /// Takes all available messages for a consumer, as (offset, number).
    fn take(&mut self, id: u64) -> Vec<(u64, u64)> {
        let (mut got, mut out) = (Vec::new(), Vec::new());
        loop {
            let more = self.queue.take(ConsumerId(id), ALL, self.now, &mut out, &mut self.fx);
            for delivery in out.drain(..) {
                let is_member =
                    self.queue.tracking(self.now).is_some_and(|it| !it.groups.is_empty());
                assert!(delivery.from_stream && (is_member || !delivery.redelivered));
                got.extend((delivery.first_seq.index()..).zip(numbers(&delivery)));
            }
            if self.fx.loads.is_empty() && !more {
                return got;
            }
            self.disk.answer_loads(&mut self.queue, self.now, &mut self.fx);
        }
    }

    fn settle(&mut self, by: u64, first: u64, n: u32, how: Settlement) {
        let range = SeqRange { first: Seq(first), n };
        let settle = Settle { consumer: Some(ConsumerId(by)), range, how };
        self.queue.settle(&[settle], self.now, &mut self.fx);
    }

    fn woken(&mut self) -> Vec<u64> {
        self.fx.wake.drain(..).map(|(_, consumer)| consumer.0).collect()
    }
}

/// Returns the expected (offset, number) pairs, which are equal when ids start at 0.
fn same(ids: std::ops::Range<u64>) -> Vec<(u64, u64)> {
    ids.map(|id| (id, id)).collect()
}

#[test]
fn readers_have_independent_offsets_and_remove_nothing() {
    let mut bench = Bench::new(PLAIN);
    bench.publish(0..3);
    bench.sync();
    bench.consume(1, 2, StreamOffset::First);
    bench.consume(2, 9, StreamOffset::At(1));
    assert_eq!(bench.woken(), [1, 2]);
    assert_eq!(bench.take(1), same(0..2));
    assert_eq!(bench.take(2), same(1..3));
    bench.settle(1, 0, 1, Settlement::Ack);
    assert_eq!(bench.woken(), [1], "an ack makes room for one");
    assert_eq!(bench.take(1), same(2..3));
    bench.settle(1, 1, 2, Settlement::Requeue);
    assert_eq!(bench.take(1), [], "a requeue does not redeliver");
    let counts = bench.queue.counts();
    assert_eq!((counts.ready, counts.unacked, counts.consumers), (3, 0, 2));
    assert_eq!(bench.queue.offsets(), (0, 3));
}

#[test]
fn reader_sees_only_durable_messages() {
    let mut bench = Bench::new(PLAIN);
    bench.consume(1, 100, StreamOffset::Next);
    bench.queue.publish(confirmed(&drafts(0..3)), bench.now, &mut bench.fx);
    assert!(bench.woken().is_empty() && bench.fx.settled.is_empty());
    assert_eq!(bench.take(1), []);
    bench.restart();
    assert_eq!(bench.queue.offsets(), (0, 0), "unseen offsets may be reused");
    bench.consume(1, 100, StreamOffset::Next);
    bench.publish(0..3);
    bench.sync();
    assert_eq!(bench.woken(), [1]);
    assert_eq!(bench.take(1), same(0..3));
}

#[test]
fn every_offset_kind_starts_at_the_right_message() {
    let mut bench = Bench::new(PLAIN);
    for ids in [0..2, 2..5, 5..7] {
        bench.publish(ids);
        bench.sync();
        bench.now = bench.now.plus(1000);
    }
    let from = [
        (StreamOffset::First, 0),
        (StreamOffset::Last, 5),
        (StreamOffset::Next, 7),
        (StreamOffset::At(4), 4),
        (StreamOffset::At(6), 6),
        (StreamOffset::Since(Timestamp(0)), 0),
        (StreamOffset::Since(Timestamp(1000)), 0),
        (StreamOffset::Since(Timestamp(1001)), 2),
        (StreamOffset::Since(Timestamp(2000)), 2),
        (StreamOffset::Since(Timestamp(2001)), 5),
        (StreamOffset::Since(Timestamp(3001)), 7),
        (StreamOffset::Ago(1500), 5),
        (StreamOffset::Ago(u64::MAX), 0),
    ];
    for (id, (from, first)) in (1..).zip(from) {
        bench.consume(id, 100, from);
        assert_eq!(bench.take(id), same(first..7), "{from:?}");
    }
    // All of them get the new messages, except that one reader waits for a later offset.
    bench.consume(50, 100, StreamOffset::At(8));
    bench.woken();
    bench.publish(7..10);
    bench.sync();
    assert_eq!(bench.woken().len(), from.len() + 1);
    assert_eq!(bench.take(7), same(7..10));
    assert_eq!(bench.take(50), same(8..10));
}

#[test]
fn acks_below_the_start_of_a_reader_free_no_prefetch() {
    let mut bench = Bench::new(PLAIN);
    bench.publish(0..10);
    bench.sync();
    bench.consume(1, 3, StreamOffset::At(3));
    assert_eq!(bench.take(1), same(3..6));
    bench.settle(1, 0, 2, Settlement::Ack);
    assert!(bench.take(1).is_empty());
    bench.settle(1, 2, 2, Settlement::Ack);
    assert_eq!(bench.take(1), same(6..7));
}

#[test]
fn timestamp_offset_works_on_recovered_chunks() {
    let mut bench = Bench::new(PLAIN);
    for id in 0..300 {
        bench.now = Timestamp(10_000 + id * 10);
        bench.publish(id..id + 1);
    }
    bench.checkpoint();
    bench.restart();
    assert_eq!(bench.queue.paged_out().0, 300);
    bench.consume(1, 1000, StreamOffset::Since(Timestamp(10_000 + 1234)));
    assert_eq!(bench.take(1), same(124..300));
}

#[test]
fn size_retention_removes_whole_segments() {
    // A record is 24 bytes, address and properties, and a body of 8.
    let stream = StreamSettings { max_bytes: Some(400), segment_bytes: 150, ..PLAIN };
    let mut bench = Bench::new(stream);
    let mut first = 0;
    for id in 0..100 {
        bench.publish(id..id + 1);
        let (from, to) = bench.queue.offsets();
        assert_eq!(to, id + 1);
        assert!(from >= first && to - from <= 4 + 4 + 4 + 4);
        first = from;
    }
    assert_eq!(bench.queue.counts().ready, 100 - first);
    assert_eq!(bench.queue.discarded().truncated, first);
    bench.checkpoint();
    bench.restart();
    assert_eq!(bench.queue.offsets().1, 100);
    assert!(bench.queue.offsets().0 >= first);
    bench.consume(1, 100, StreamOffset::First);
    let got = bench.take(1);
    assert_eq!(got.last(), Some(&(99, 99)));
    bench.consume(2, 100, StreamOffset::At(3));
    assert_eq!(bench.take(2), got, "truncated offsets are skipped");
}

#[test]
fn age_retention_empties_a_quiet_stream() {
    let stream = StreamSettings { max_age: Some(5000), segment_bytes: 150, ..PLAIN };
    let mut bench = Bench::at_level_3(stream);
    bench.publish(0..10);
    bench.now = bench.now.plus(1000);
    bench.publish(10..20);
    let due = bench.queue.next_deadline().unwrap();
    assert_eq!(due, Timestamp(1000 + 5000));
    bench.queue.tick(Timestamp(due.0 - 1), &mut bench.fx);
    assert_eq!(bench.queue.offsets(), (0, 20));
    bench.queue.tick(due, &mut bench.fx);
    assert_eq!(bench.queue.offsets(), (10, 20));
    bench.sync();
    bench.restart_at_level_3();
    assert_eq!(bench.queue.offsets(), (10, 20));
    assert_eq!(ageing(&mut bench), [(Timestamp(2000 + 5000), 20)]);
    bench.checkpoint();
    bench.restart_at_level_3();
    assert_eq!((bench.queue.offsets(), bench.disk.chunks.len()), ((20, 20), 0));
    bench.publish(20..21);
    assert_eq!(bench.queue.next_deadline(), Some(bench.now.plus(5000)));
}

#[test]
fn newest_segment_does_not_age_below_level_3() {
    let mut bench = Bench::new(StreamSettings { max_age: Some(5000), ..PLAIN });
    for id in 0..3 {
        bench.publish(id..id + 1);
        bench.sync();
        bench.now = bench.now.plus(60_000);
        bench.restart();
        bench.queue.tick(bench.now, &mut bench.fx);
    }
    assert_eq!((bench.queue.offsets(), bench.queue.next_deadline()), ((0, 3), None));
}

#[test]
fn message_of_a_slow_stream_stays_between_one_and_two_maximum_ages() {
    let mut bench = Bench::at_level_3(StreamSettings { max_age: Some(5000), ..PLAIN });
    for id in 0..50 {
        bench.now = bench.now.plus(1000);
        bench.publish(id..id + 1);
        if id % 7 == 0 {
            bench.checkpoint();
            bench.restart_at_level_3();
        }
        let n_kept = bench.queue.counts().ready;
        assert!(n_kept >= (id + 1).min(5) && n_kept <= 10, "{n_kept} after {id}");
    }
}

/// Publishes 12 batches of 2 messages, a second apart, to a stream with small segments. Makes a
/// checkpoint after the given number of batches.
fn slow_stream(checkpoint_after: u64) -> Bench {
    let mut bench =
        Bench::new(StreamSettings { max_age: Some(60_000), segment_bytes: 200, ..PLAIN });
    for batch in 1..=12 {
        bench.now = bench.now.plus(1000);
        bench.publish(batch * 2 - 2..batch * 2);
        bench.sync();
        if batch == checkpoint_after {
            bench.checkpoint();
        }
    }
    bench
}

/// Runs retention to its end, and returns each deadline with the first offset after it.
fn ageing(bench: &mut Bench) -> Vec<(Timestamp, u64)> {
    let step = || {
        let due = bench.queue.next_deadline()?;
        bench.queue.tick(due, &mut bench.fx);
        Some((due, bench.queue.offsets().0))
    };
    std::iter::from_fn(step).collect()
}

#[test]
fn last_offset_and_ageing_are_the_same_after_restarts() {
    let expected = ageing(&mut slow_stream(0));
    assert!(expected.len() >= 2, "{expected:?}");
    for checkpoint_after in 0..=12 {
        let mut bench = slow_stream(checkpoint_after);
        for id in [1, 2] {
            bench.restart();
            bench.consume(id, 100, StreamOffset::Last);
            assert_eq!(bench.take(id), same(22..24), "checkpoint after {checkpoint_after}");
            bench.checkpoint();
        }
        assert_eq!(ageing(&mut bench), expected, "checkpoint after {checkpoint_after}");
    }
}

#[test]
fn checkpoint_merges_segments_beyond_the_limit() {
    let mut bench =
        Bench::new(StreamSettings { max_age: Some(1 << 40), segment_bytes: 1, ..PLAIN });
    let n_full = crate::limits::STREAM_SEGMENTS_STORED_MAX as u64 + 2;
    for id in 0..=n_full {
        bench.now = bench.now.plus(1000);
        bench.publish(id..id + 1);
    }
    bench.checkpoint();
    bench.restart_at_level_3();
    let offsets: Vec<_> = ageing(&mut bench).into_iter().map(|(_, first)| first).collect();
    assert_eq!(offsets, (2..=n_full).step_by(2).chain([n_full + 1]).collect::<Vec<_>>());
}

#[test]
fn paged_out_stream_is_read_a_few_chunks_at_a_time() {
    let mut bench = Bench::new(PLAIN);
    for at in 0..100 {
        let ids = at * 100..(at + 1) * 100;
        let drafts: Vec<_> = ids.map(|id| Draft { id, len: 300, ..Draft::default() }).collect();
        bench.queue.publish(batch(&drafts), bench.now, &mut bench.fx);
    }
    bench.page_out_all();
    assert!(bench.queue.memory() < 100_000, "{}", bench.queue.memory());
    bench.consume(1, 100, StreamOffset::First);
    assert!(bench.woken().is_empty() && (1..=4).contains(&bench.fx.loads.len()));
    let mut at = 0;
    while at < 10_000 {
        let got = bench.take(1);
        assert_eq!(got, same(at..at + 100));
        bench.settle(1, at, 100, Settlement::Ack);
        at += 100;
        if at % 2000 == 0 {
            bench.page_out_all();
            assert!(bench.queue.memory() < 900_000, "{}", bench.queue.memory());
        }
    }
    assert_eq!(bench.queue.counts().ready, 10_000);
    assert_eq!(bench.queue.counts().ready_bytes, 3_000_000);
}

#[test]
fn reader_at_the_end_keeps_no_block_in_memory() {
    let mut bench = Bench::new(PLAIN);
    bench.consume(1, 100, StreamOffset::First);
    let large = Draft { id: 0, len: 300_000, ..Draft::default() };
    bench.queue.publish(batch(&[large]), bench.now, &mut bench.fx);
    bench.sync();
    assert_eq!(bench.take(1), same(0..1));
    bench.page_out_all();
    assert_eq!(bench.queue.log().block_memory(), 0);
}

#[test]
fn replayed_blocks_leave_memory_unless_the_stream_has_another_reader() {
    for n_readers in [1, 2] {
        let mut bench = Bench::new(PLAIN);
        for at in 0..30 {
            let ids = at * 100..(at + 1) * 100;
            let drafts: Vec<_> =
                ids.map(|id| Draft { id, len: 1000, ..Draft::default() }).collect();
            bench.queue.publish(batch(&drafts), bench.now, &mut bench.fx);
        }
        bench.page_out_all();
        for id in 1..=n_readers {
            let read = StreamRead { from: StreamOffset::First, filter: None };
            let spec = crate::ConsumerSpec { no_ack: true, read, ..spec(id) };
            bench.queue.consume(spec, bench.now, &mut bench.fx).unwrap();
        }
        assert_eq!(bench.take(1), same(0..3000));
        assert_eq!(bench.queue.memory() < 1_000_000, n_readers == 1);
        assert_eq!(bench.queue.counts().ready_bytes, 3_000_000);
    }
}

#[test]
fn reader_skips_a_corrupt_chunk() {
    let mut bench = Bench::new(PLAIN);
    for at in 0..4 {
        let ids = at * 100..(at + 1) * 100;
        let drafts: Vec<_> = ids.map(|id| Draft { id, len: 3000, ..Draft::default() }).collect();
        bench.queue.publish(batch(&drafts), bench.now, &mut bench.fx);
    }
    bench.checkpoint();
    bench.restart();
    bench.consume(1, 1000, StreamOffset::First);
    let corrupt = bench.fx.loads.remove(0);
    assert!(!bench.queue.chunk_loaded(corrupt, None, bench.now, &mut bench.fx));
    let got = bench.take(1);
    assert_eq!(got.last(), Some(&(399, 399)));
    assert!(got[0].0 > 0 && got.len() as u64 == 400 - got[0].0);
    assert_eq!(bench.queue.discarded().lost, got[0].0);
}

fn filtered(values: &[Option<&str>]) -> PublishBatch {
    let mut incoming = PublishBatch::default();
    for (id, value) in (0_u64..).zip(values) {
        let mut table = Vec::new();
        if let Some(value) = value {
            TableWriter::new(&mut table).string("x-stream-filter-value", value);
        }
        let changes =
            PropertyChanges { headers: Change::Set(&table), ..PropertyChanges::default() };
        let mut properties = Vec::new();
        rewrite(&[0, 0], &changes, &mut properties).unwrap();
        incoming.block.push(&NewRecord {
            address: b"\x00\x01s",
            properties: &properties,
            persistent: false,
            priority: 0,
            expires_at: Some(Timestamp(1)),
            body: Body::Inline(&id.to_le_bytes()),
        });
    }
    incoming
}

#[test]
fn filter_delivers_only_matching_messages() {
    let mut bench = Bench::new(PLAIN);
    let values = [Some("a"), Some("b"), None, Some("a"), Some("c"), None];
    bench.queue.publish(filtered(&values), bench.now, &mut bench.fx);
    bench.sync();
    let filter = |values: &[&str], unfiltered| {
        let values = values.iter().map(|value| value.as_bytes().to_vec()).collect();
        Some(StreamFilter { values, unfiltered })
    };
    bench.consume_filtered(1, 100, StreamOffset::First, filter(&["a"], false));
    assert_eq!(bench.take(1), [(0, 0), (3, 3)]);
    bench.consume_filtered(2, 2, StreamOffset::First, filter(&["b", "c"], true));
    assert_eq!(bench.take(2), [(1, 1), (2, 2)]);
    bench.settle(2, 1, 2, Settlement::Ack);
    assert_eq!(bench.take(2), [(4, 4), (5, 5)]);
}

/// Returns a stream with these filter values, whose consumer 1 wants `a` and has one argument.
fn filtering(values: &[Option<&str>], argument: &str, value: leveret_codec::Value) -> Bench {
    let mut bench = Bench::at_level_3(PLAIN);
    bench.queue.publish(filtered(values), bench.now, &mut bench.fx);
    bench.sync();
    let filter = StreamFilter { values: vec![b"a".to_vec()], unfiltered: false };
    let read = StreamRead { from: StreamOffset::First, filter: Some(Arc::new(filter)) };
    let mut spec = crate::ConsumerSpec { prefetch: 1000, read, ..spec(1) };
    spec.arguments.insert(argument, value);
    bench.queue.consume(spec, bench.now, &mut bench.fx).unwrap();
    bench
}

#[test]
fn lag_omits_the_messages_that_a_filter_has_skipped_after_the_stored_offset() {
    use crate::queue::tracking::{StreamAnswer, StreamCall};

    let mut bench = filtering(&["a", "b", "a", "b", "b"].map(Some), "name", "billing".into());
    assert_eq!(bench.take(1), [(0, 0), (2, 2)]);
    let position = bench.ask(StreamCall::QueryPosition { consumer: ConsumerId(1) });
    assert_eq!(position, Ok(StreamAnswer::Position(5)));
    for (reference, offset, lag) in [("billing", 0, 4), ("billing", 2, 0), ("other", 2, 2)] {
        bench.ask(StreamCall::StoreOffset { reference: reference.into(), offset }).unwrap();
        let stored = bench.queue.offset_lags(bench.now).pop().unwrap();
        assert_eq!((stored.offset, stored.lag), (Some(offset), lag));
    }
}

#[test]
fn post_filter_gets_short_gaps_between_matches_but_no_long_one() {
    let values = Vec::from_iter((0..140).map(|at| [1, 66, 132].contains(&at).then_some("a")));
    let mut bench = filtering(&values, StreamFilter::POST_FILTER_ARGUMENT, true.into());
    assert_eq!(bench.take(1), [same(1..67), same(132..133)].concat());
}

#[test]
fn empty_filter_value_counts_as_missing() {
    let mut bench = Bench::new(PLAIN);
    bench.queue.publish(filtered(&[Some(""), Some("a"), None]), bench.now, &mut bench.fx);
    bench.sync();
    let empty = StreamFilter { values: vec![Vec::new()], unfiltered: false };
    bench.consume_filtered(1, 100, StreamOffset::First, Some(empty));
    let unfiltered = StreamFilter { values: vec![b"b".to_vec()], unfiltered: true };
    bench.consume_filtered(2, 100, StreamOffset::First, Some(unfiltered));
    assert_eq!((bench.take(1), bench.take(2)), (vec![(0, 0), (2, 2)], vec![(0, 0), (2, 2)]));
}

#[test]
fn slow_reader_causes_no_backpressure() {
    let mut bench = Bench::new(PLAIN);
    bench.now = bench.now.plus(100);
    bench.consume(1, 10, StreamOffset::Next);
    for n in 0..70 {
        bench.publish(n * 1000..n * 1000 + 1000);
    }
    bench.sync();
    assert_eq!(bench.take(1), same(0..10));
    assert!(!bench.queue.needs_backpressure(bench.now));
}

#[test]
fn read_respects_the_budget() {
    let mut bench = Bench::new(PLAIN);
    bench.publish(0..50);
    bench.sync();
    bench.consume(1, 40, StreamOffset::First);
    let mut out = Vec::new();
    let budget = Budget { records: 7, bytes: u32::MAX };
    assert!(bench.queue.take(ConsumerId(1), budget, bench.now, &mut out, &mut bench.fx));
    assert_eq!(out.iter().map(|delivery| delivery.n).sum::<u32>(), 7);
    assert_eq!(bench.take(1), same(7..40));
    bench.queue.cancel(ConsumerId(1), HandOver::AtOnce, bench.now, &mut bench.fx);
    bench.settle(1, 0, 40, Settlement::Requeue);
    assert_eq!(bench.queue.counts().consumers, 0);
    assert_eq!(bench.take(1), []);
}

#[test]
fn only_a_stream_that_compacts_drops_what_a_record_declares_obsolete() {
    for (compacts, first) in [(false, 0), (true, 2)] {
        let mut bench = Bench::new(PLAIN);
        if compacts {
            let behaviours = Behaviour::Compacts.into();
            let settings = EffectiveSettings { behaviours, ..settings(PLAIN).into() };
            bench.queue.configure(settings, bench.now, &mut bench.fx);
        }
        bench.publish(0..3);
        let content = &2_u64.to_le_bytes();
        let section = Section { kind: SectionKind::COMPACTION, version: 1, content };
        let sections = SectionsBuf::new(&[section]).unwrap();
        let record = NewRecord {
            address: b"\0\0",
            properties: &[0, 0],
            persistent: true,
            priority: 0,
            expires_at: None,
            body: Body::Inline(b""),
        };
        let mut block = crate::Block::new();
        block.push_with(&record, sections.view());
        bench.queue.publish(PublishBatch { block, ..batch(&[]) }, bench.now, &mut bench.fx);
        bench.sync();
        assert_eq!(bench.queue.offsets().0, first);
    }
}
