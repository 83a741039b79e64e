//! The calls to a stream: stored offsets, publisher sequences, starts, lag and truncation.

use super::{Bench, PLAIN, same, settings};
use crate::block::Block;
use crate::format::QueueFormat;
use crate::limits::{STREAM_OFFSETS_MAX, STREAM_PUBLISHERS_MAX, STREAM_REFERENCE_BYTES_MAX};
use crate::queue::effects::{ConfirmOutcome, ConfirmRun, PublishBatch};
use crate::queue::features::stream::{StreamFilter, StreamOffset};
use crate::queue::lookup::{Found, Lookup, LookupError, OpenLookup, Progress};
use crate::queue::storage::ops::encode::{read_ops, write_op};
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::queue::storage::recovery::Recovery;
use crate::queue::tests::support::{Draft, batch, channel, queue};
use crate::queue::tracking::{Start, StreamAnswer, StreamCall, StreamError, StreamStats};
use crate::record::sections::Sections;
use crate::record::sequence::{PublisherNumber, Sequence, Sequencer, write_filter_value};
use crate::record::{Body, NewRecord};
use crate::settings::{QueueSettings, StreamSettings};
use crate::time::Timestamp;
use ConfirmOutcome::{Accepted, Rejected};
use proptest::prelude::*;

impl Bench {
    pub(super) fn at_level_3(stream: StreamSettings) -> Self {
        let mut bench = Self::new(stream);
        bench.queue.log_mut().raise_format(QueueFormat::V3);
        bench
    }

    fn step(&mut self, call: StreamCall) -> Progress {
        self.queue.look_up(&Lookup::Stream(call), self.now, &mut self.fx)
    }

    /// Drives a call to its answer, as a node does.
    pub(super) fn ask(&mut self, call: StreamCall) -> Result<StreamAnswer, StreamError> {
        let mut open = OpenLookup::new(Lookup::Stream(call));
        for _ in 0..3 {
            let progress = self.queue.look_up(open.step(), self.now, &mut self.fx);
            let is_pending = matches!(progress, Progress::Pending { .. });
            let mut result = open.advance(progress);
            if is_pending {
                self.sync();
                result = open.advance(Progress::Answered(Ok(Found::Done)));
            }
            match result {
                Some(Ok(Found::Stream(answer))) => return Ok(answer),
                Some(Err(LookupError::Stream(error))) => return Err(error),
                Some(other) => panic!("{other:?}"),
                None => self.disk.answer_loads(&mut self.queue, self.now, &mut self.fx),
            }
        }
        panic!("{open:?} is not answered");
    }

    fn store(&mut self, reference: &str, offset: u64) -> Result<StreamAnswer, StreamError> {
        self.ask(StreamCall::StoreOffset { reference: reference.into(), offset })
    }

    pub(super) fn offset(&mut self, reference: &str) -> Option<u64> {
        match self.ask(StreamCall::QueryOffset { reference: reference.into() }) {
            Ok(StreamAnswer::Offset(offset)) => offset,
            other => panic!("{other:?}"),
        }
    }

    fn declare(&mut self, reference: &str) -> (PublisherNumber, Option<u64>) {
        match self.ask(StreamCall::DeclarePublisher { reference: reference.into() }) {
            Ok(StreamAnswer::Publisher { number, sequence }) => (number, sequence),
            other => panic!("{other:?}"),
        }
    }

    fn position(&mut self, call: StreamCall) -> u64 {
        match self.ask(call) {
            Ok(StreamAnswer::Position(offset)) => offset,
            other => panic!("{other:?}"),
        }
    }

    /// Publishes messages with confirms. The number in a body is 10 × id + index.
    fn send(&mut self, messages: &[Sequence]) {
        let mut block = Block::new();
        for message in messages {
            let mut sections = Vec::new();
            message.write_section(&mut sections);
            push(&mut block, 10 * message.id + u64::from(message.index), &sections);
        }
        let run = ConfirmRun { first_record: 0, n: block.len(), channel: channel(9), first_tag: 1 };
        let confirms = [run].into_iter().collect();
        self.queue.publish(PublishBatch { block, confirms }, self.now, &mut self.fx);
    }

    /// Takes the confirms, in the order of their tags.
    fn outcomes(&mut self) -> Vec<ConfirmOutcome> {
        self.fx.settled.sort_by_key(|confirm| confirm.first_tag);
        self.fx.settled.drain(..).flat_map(|it| vec![it.outcome; it.n as usize]).collect()
    }

    fn contents(&mut self) -> Vec<u64> {
        self.consume(99, 0, StreamOffset::First);
        self.take(99).into_iter().map(|(_, number)| number).collect()
    }
}

fn push(block: &mut Block, number: u64, sections: &[u8]) {
    let record = NewRecord {
        address: b"\0\x01s",
        properties: &[0, 0],
        persistent: true,
        priority: 0,
        expires_at: None,
        body: Body::Inline(&number.to_le_bytes()),
    };
    block.push_with(&record, Sections::parse(sections).unwrap());
}

/// Returns the messages of a batch with one id.
fn sub_batch(entry: Sequence, n: u32) -> Vec<Sequence> {
    (0..n).map(|index| Sequence { index, is_last: index + 1 == n, ..entry }).collect()
}

#[test]
fn stored_offset_takes_no_offset_and_survives_restarts_and_truncation() {
    let mut bench = Bench::at_level_3(PLAIN);
    bench.publish(0..5);
    assert_eq!(bench.offset("a"), None);
    for (offset, checkpoints) in [(3, false), (u64::MAX, true), (0, false), (1, true)] {
        bench.store("a", offset).unwrap();
        bench.position(StreamCall::Truncate { before: Start::Offset(offset) });
        if checkpoints {
            bench.checkpoint();
        }
        bench.restart();
        assert_eq!((bench.offset("a"), bench.queue.offsets().1), (Some(offset), 5));
    }
    let delete = || StreamCall::DeleteOffset { reference: "a".into() };
    assert_eq!(bench.ask(delete()), Ok(StreamAnswer::Done));
    assert_eq!(bench.ask(delete()), Err(StreamError::NoSuchReference));
    bench.restart();
    assert_eq!(bench.offset("a"), None);
}

#[test]
fn query_is_answered_once_the_earlier_store_is_durable_despite_later_ones() {
    let mut bench = Bench::at_level_3(PLAIN);
    bench.step(StreamCall::StoreOffset { reference: "a".into(), offset: 7 });
    let found = Found::Stream(StreamAnswer::Offset(Some(7)));
    let op = bench.queue.last_op().unwrap();
    let query = StreamCall::QueryOffset { reference: "a".into() };
    assert_eq!(bench.step(query), Progress::Pending { op, found });
    assert!(matches!(bench.step(StreamCall::Stats), Progress::Answered(Ok(_))));
}

#[test]
fn changes_need_level_3_and_a_stream() {
    let mut bench = Bench::new(PLAIN);
    assert_eq!(bench.store("a", 1), Err(StreamError::NeedsLevel3));
    let declare = StreamCall::DeclarePublisher { reference: "p".into() };
    assert_eq!(bench.ask(declare), Err(StreamError::NeedsLevel3));
    assert!(bench.queue.log_mut().take_ops().is_empty());
    bench.queue = queue(QueueSettings::default());
    assert_eq!(bench.ask(StreamCall::Stats), Err(StreamError::NotAStream));
}

#[test]
fn references_beyond_the_limits_are_refused_and_none_is_forgotten() {
    let mut bench = Bench::at_level_3(PLAIN);
    for invalid in [String::new(), "r".repeat(STREAM_REFERENCE_BYTES_MAX + 1)] {
        assert_eq!(bench.store(&invalid, 0), Err(StreamError::InvalidReference));
    }
    (0..STREAM_OFFSETS_MAX).for_each(|n| _ = bench.store(&n.to_string(), 1).unwrap());
    (0..STREAM_PUBLISHERS_MAX).for_each(|n| _ = bench.declare(&n.to_string()));
    bench.checkpoint();
    bench.restart();
    let declare_new = || StreamCall::DeclarePublisher { reference: "new".into() };
    assert_eq!(bench.store("new", 1), Err(StreamError::TooManyOffsets));
    assert_eq!(bench.ask(declare_new()), Err(StreamError::TooManyPublishers));
    assert_eq!((bench.offset("0"), bench.declare("0").0), (Some(1), PublisherNumber(0)));
    assert!(bench.store("0", 2).is_ok() && bench.queue.checkpoint_cost() > 0);

    bench.ask(StreamCall::DeleteOffset { reference: "0".into() }).unwrap();
    bench.ask(StreamCall::DeleteSequence { reference: "0".into() }).unwrap();
    assert!(bench.store("new", 1).is_ok() && bench.ask(declare_new()).is_ok());
}

#[test]
fn duplicate_is_confirmed_only_when_its_original_is_durable() {
    let mut bench = Bench::at_level_3(PLAIN);
    let (number, sequence) = bench.declare("p");
    assert_eq!(sequence, None);
    let mut sequencer = Sequencer::new(number);
    bench.send(&[0, 0, 5, 3, 6].map(|id| sequencer.entry(id)));
    assert_eq!(bench.outcomes(), []);
    bench.sync();
    assert_eq!(bench.outcomes(), [Accepted; 5]);
    assert_eq!(bench.contents(), [0, 50, 60]);
    assert_eq!(bench.declare("p"), (number, Some(6)));
    assert_eq!(bench.declare("q").1, None);
}

#[test]
fn late_entry_from_before_a_further_declare_is_refused_also_after_a_restart() {
    let mut bench = Bench::at_level_3(PLAIN);
    let mut sequencer = Sequencer::new(bench.declare("p").0);
    let before = bench.now;
    let at = before.plus(99);
    let mut entry = |id, sent_at| [Sequence { sent_at: Some(sent_at), ..sequencer.entry(id) }];
    bench.now = at;
    bench.ask(StreamCall::DeclarePublisherAt { reference: "p".into(), at }).unwrap();
    bench.send(&entry(1, before));
    bench.sync();
    assert_eq!(bench.outcomes(), [Accepted], "it is not late");
    for has_checkpoint in [false, true] {
        if has_checkpoint {
            bench.checkpoint();
        }
        bench.restart();
        bench.now = at.plus(1);
        bench.send(&entry(2, before));
        assert_eq!(bench.outcomes(), [Rejected]);
    }
    bench.now = at.plus(60_000);
    bench.send(&entry(2, at));
    bench.sync();
    assert_eq!(bench.contents(), [10, 20]);
}

#[test]
fn declare_fails_while_a_late_entry_has_outdated_the_last_query() {
    for (delay_ms, fails) in [(99, false), (100, true)] {
        let mut bench = Bench::at_level_3(PLAIN);
        let entry = Sequencer::new(bench.declare("p").0).entry(1);
        let entry = Sequence { sent_at: Some(bench.now), ..entry };
        bench.now = bench.now.plus(delay_ms);
        bench.ask(StreamCall::QuerySequence { reference: "p".into() }).unwrap();
        bench.send(&[entry]);
        let have_failed = [0, 1, 2].map(|ms| {
            if ms == 2 {
                bench.step(StreamCall::QuerySequence { reference: "p".into() });
            }
            let at = bench.now.plus(ms);
            let progress = bench.step(StreamCall::DeclarePublisherAt { reference: "p".into(), at });
            progress == Progress::Answered(Err(LookupError::Unavailable))
        });
        assert_eq!(have_failed, [fails, fails, false]);
    }
}

#[test]
fn entries_after_a_lost_one_are_refused_so_that_its_retry_is_stored() {
    let mut bench = Bench::at_level_3(PLAIN);
    let mut sequencer = Sequencer::new(bench.declare("p").0);
    let [first, _lost, third, fourth] = [1, 2, 3, 4].map(|id| sequencer.entry(id));
    bench.send(&[first, third, fourth]);
    bench.sync();
    assert_eq!(bench.outcomes(), [Accepted, Rejected, Rejected]);
    bench.send(&[2, 3, 4].map(|id| sequencer.entry(id)));
    bench.sync();
    assert_eq!(bench.contents(), [10, 20, 30, 40]);
}

#[test]
fn batch_counts_only_with_its_last_message_and_its_retry_adds_the_rest() {
    for checkpoints in [false, true] {
        let mut bench = Bench::at_level_3(PLAIN);
        let messages = sub_batch(Sequencer::new(bench.declare("p").0).entry(7), 4);
        bench.send(&[messages[0], messages[1], messages[3]]);
        if checkpoints {
            bench.checkpoint()
        } else {
            bench.sync()
        }
        assert_eq!(bench.outcomes(), [Accepted, Accepted, Rejected]);
        bench.restart();
        assert_eq!(bench.declare("p").1, None);
        bench.send(&messages);
        assert_eq!(bench.declare("p").1, Some(7));
        assert_eq!(bench.contents(), [70, 71, 72, 73]);
    }
}

#[test]
fn sequence_outlives_messages_that_retention_removes_before_they_are_written() {
    let mut bench = Bench::at_level_3(StreamSettings { max_age: Some(10), ..PLAIN });
    let mut sequencer = Sequencer::new(bench.declare("p").0);
    bench.send(&[sequencer.entry(4)]);
    bench.queue.tick(bench.now.plus(10), &mut bench.fx);
    bench.sync();
    bench.restart();
    assert_eq!((bench.declare("p").1, bench.queue.offsets()), (Some(4), (1, 1)));
}

#[test]
fn deleted_publisher_is_refused_and_its_number_is_not_used_again() {
    let mut bench = Bench::at_level_3(PLAIN);
    let (old, _) = bench.declare("p");
    bench.ask(StreamCall::DeleteSequence { reference: "p".into() }).unwrap();
    bench.checkpoint();
    bench.restart();
    assert_ne!(bench.declare("p").0, old);
    bench.send(&[Sequencer::new(old).entry(1)]);
    assert_eq!(bench.outcomes(), [Rejected]);
}

#[test]
fn follower_and_snapshot_have_the_offsets_and_sequences_of_the_leader() {
    let mut leader = Bench::at_level_3(PLAIN);
    leader.step(StreamCall::DeclarePublisher { reference: "p".into() });
    leader.step(StreamCall::StoreOffset { reference: "a".into(), offset: 3 });
    leader.send(&[Sequencer::new(PublisherNumber(0)).entry(8)]);

    // Neither replica has learned of the feature level.
    let mut follower = Bench::new(PLAIN);
    follower.queue.step_down(&mut follower.fx);
    for emitted in leader.queue.log().emitted_ops() {
        let mut bytes = Vec::new();
        write_op(emitted, &mut bytes);
        let (index, op) = read_ops(&bytes).next().unwrap().unwrap();
        follower.queue.apply_op(index, op);
    }
    assert_eq!(follower.step(StreamCall::Stats), Progress::Waiting);
    follower.queue.become_leader(leader.queue.last_op().unwrap(), follower.now, &mut follower.fx);
    follower.queue.set_delivery_enabled(true, follower.now, &mut follower.fx);

    leader.checkpoint();
    let mut recovery = Recovery::default();
    recovery.add_checkpoint(&leader.queue.snapshot_state()).unwrap();
    let mut synced = Bench { queue: queue(settings(PLAIN)), ..Bench::new(PLAIN) };
    let log = LogMode::Kept { next: OpIndex(9), keep: Persistence::All, shown: Visibility::AtOnce };
    synced.queue.recover(recovery, log, synced.now, &mut synced.fx);

    for mut replica in [follower, synced] {
        assert_eq!((replica.offset("a"), replica.declare("p").1), (Some(3), Some(8)));
        assert!(replica.store("b", 0).is_ok());
    }
}

/// Returns a stream with the offsets 0 to 29. Ten arrived at each of the times 2000, 3000 and 4000.
fn timed_stream() -> Bench {
    let mut bench = Bench::at_level_3(PLAIN);
    for first in [0, 10, 20] {
        bench.now = bench.now.plus(1000);
        bench.publish(first..first + 10);
        bench.sync();
    }
    bench
}

#[test]
fn start_resolves_to_an_exact_offset_also_when_paged_out() {
    let mut bench = timed_stream();
    bench.position(StreamCall::Truncate { before: Start::Offset(2) });
    let time = |ms| Start::Time(Timestamp(ms));
    for (start, offset) in [
        (Start::First, 2),
        (Start::Last, 20),
        (Start::Next, 30),
        (Start::Offset(0), 2),
        (Start::Offset(17), 17),
        (Start::Offset(u64::MAX), 30),
        (time(0), 2),
        (time(2001), 10),
        (time(3000), 10),
        (time(4000), 20),
        (time(4001), 30),
    ] {
        assert_eq!(bench.position(StreamCall::ResolveStart(start)), offset, "{start:?}");
        bench.page_out_all();
        assert_eq!(bench.position(StreamCall::ResolveStart(start)), offset, "{start:?}");
    }
}

#[test]
fn stats_show_only_durable_messages() {
    assert_eq!(Bench::new(PLAIN).queue.log().stream_stats(), Some(StreamStats::default()));
    let mut bench = timed_stream();
    let (first_at, last_at) = (Some(Timestamp(2000)), Some(Timestamp(4000)));
    let stats = StreamStats { first: 0, last_batch: 20, end: 30, first_at, last_at };
    assert_eq!(bench.ask(StreamCall::Stats), Ok(StreamAnswer::Stats(stats)));
    bench.publish(30..40);
    assert_eq!(bench.queue.log().stream_stats(), Some(StreamStats { last_batch: 29, ..stats }));
}

#[test]
fn lag_counts_the_retained_messages_after_an_offset_and_the_age_of_the_oldest() {
    let mut bench = timed_stream();
    for (reference, to) in [("a", Start::First), ("b", Start::Time(Timestamp(2500)))] {
        bench.position(StreamCall::ResetOffset { reference: reference.into(), to });
    }
    bench.store("c", 29).unwrap();
    bench.store("d", u64::MAX).unwrap();
    let lags = |bench: &Bench| {
        let all = bench.queue.offset_lags(Timestamp(5000)).into_iter();
        Vec::from_iter(all.map(|it| (it.offset, it.lag, it.lag_ms)))
    };
    let caught_up = [(Some(29), 0, 0), (Some(u64::MAX), 0, 0)];
    assert_eq!(lags(&bench), [[(None, 30, 3000), (Some(9), 20, 2000)], caught_up].concat());
    bench.position(StreamCall::Truncate { before: Start::Last });
    assert_eq!(lags(&bench), [[(None, 10, 1000), (Some(9), 10, 1000)], caught_up].concat());
}

#[test]
fn truncation_is_durable_and_spares_unconfirmed_messages() {
    let mut bench = timed_stream();
    bench.consume(1, 0, StreamOffset::First);
    assert_eq!(bench.position(StreamCall::Truncate { before: Start::Time(Timestamp(2500)) }), 10);
    assert_eq!(bench.take(1), same(10..30));
    bench.publish(30..35);
    assert_eq!(bench.position(StreamCall::Truncate { before: Start::Offset(u64::MAX) }), 30);
    bench.restart();
    assert_eq!(bench.queue.offsets(), (30, 35));
}

#[test]
fn truncated_bytes_do_not_count_towards_the_size_limit() {
    // A record has 38 bytes.
    let stream = StreamSettings { max_bytes: Some(1000), segment_bytes: 380, ..PLAIN };
    let mut bench = Bench::at_level_3(stream);
    bench.publish(0..20);
    bench.sync();
    bench.position(StreamCall::Truncate { before: Start::Offset(18) });
    for first in [20, 30, 40] {
        bench.publish(first..first + 10);
    }
    assert_eq!(bench.queue.offsets(), (18, 50));
}

#[test]
fn filter_reads_the_value_of_the_section() {
    let mut bench = Bench::at_level_3(PLAIN);
    let mut incoming = batch(&[Draft::default()]);
    for (number, value) in [(1, "red"), (2, "blue")] {
        let mut sections = Vec::new();
        write_filter_value(value.as_bytes(), &mut sections).unwrap();
        push(&mut incoming.block, number, &sections);
    }
    bench.queue.publish(incoming, bench.now, &mut bench.fx);
    bench.page_out_all();
    let filter = StreamFilter { values: vec![b"blue".to_vec()], unfiltered: true };
    bench.consume_filtered(1, 0, StreamOffset::First, Some(filter));
    assert_eq!(bench.take(1), [(0, 0), (2, 2)]);
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Sends the next messages.
    Send(usize),
    /// Loses the next messages on their way.
    Lose(usize),
    /// Declares again, and continues this many entries before the sequence.
    Reconnect(u64),
    Sync,
    Checkpoint,
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (1..8usize).prop_map(Step::Send),
        1 => (1..3usize).prop_map(Step::Lose),
        2 => (0..3u64).prop_map(Step::Reconnect),
        2 => Just(Step::Sync),
        1 => Just(Step::Checkpoint),
        1 => Just(Step::Crash),
    ]
}

const N_ENTRIES: u64 = 30;

/// Declares the publisher, and returns the messages that it has yet to send, the last one first.
fn reconnect(bench: &mut Bench, n_repeated: u64) -> Vec<Sequence> {
    let (number, sequence) = bench.declare("p");
    let first = sequence.map_or(0, |id| id + 1).saturating_sub(n_repeated);
    let mut sequencer = Sequencer::new(number);
    let entries = (first..N_ENTRIES).map(|id| sub_batch(sequencer.entry(id), 1 + id as u32 % 3));
    Vec::from_iter(entries).into_iter().flatten().rev().collect()
}

proptest! {
    #[test]
    fn named_publisher_stores_each_message_once_and_in_order(
        steps in prop::collection::vec(step(), 0..40),
    ) {
        let mut bench = Bench::at_level_3(PLAIN);
        let mut unsent = reconnect(&mut bench, 0);
        let expected = Vec::from_iter(unsent.iter().rev().map(|it| 10 * it.id + u64::from(it.index)));
        for step in steps {
            match step {
                Step::Send(n) => bench.send(&Vec::from_iter((0..n).map_while(|_| unsent.pop()))),
                Step::Lose(n) => (0..n).for_each(|_| _ = unsent.pop()),
                Step::Reconnect(n) => unsent = reconnect(&mut bench, n),
                Step::Sync => bench.sync(),
                Step::Checkpoint => bench.checkpoint(),
                Step::Crash => bench.restart(),
            }
        }
        let rest = Vec::from_iter(reconnect(&mut bench, 0).into_iter().rev());
        bench.send(&rest);
        bench.sync();
        prop_assert_eq!(bench.contents(), expected);
    }
}
