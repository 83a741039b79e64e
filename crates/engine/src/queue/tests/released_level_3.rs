//! The extension sections and chunk excerpts of 0.4.0, and queues as it stored them: with send ids,
//! stored offsets and publisher sequences. The released bytes decode to the expected values and
//! recover to queues that behave as they did in that release, and level 3 still writes them.

use super::golden::Golden;
use super::histories::{FORMS, History, START};
use super::released_level_2::describe_block;
use super::support::{Bench, numbers, spec};
use crate::queue::effects::PublishBatch;
use crate::queue::lookup::{Found, Lookup, Progress};
use crate::queue::storage::excerpt::Excerpt;
use crate::queue::tracking::{Start, StreamAnswer, StreamCall};
use crate::record::sections::Sections;
use crate::record::send_id::SendId;
use crate::record::sequence::{PublisherNumber, Sequence, filter_value, write_filter_value};
use crate::{
    Block, Body, ConsumerSpec, NewRecord, QueueFormat, QueueSettings, Seq, SeqRange, StreamOffset,
    StreamRead, StreamSettings,
};
use bytes::Bytes;
use std::sync::Arc;

pub(super) const PUBLISHER: PublisherNumber = PublisherNumber(300);

const SEND_IDS: [SendId; 2] = [
    SendId {
        sender: 1 << 60,
        term: 3,
        serial: 300,
        key: u64::MAX,
        finished_below: 299,
        moved: None,
    },
    SendId { sender: 7, term: 0, serial: 1, key: 70_000, finished_below: 0, moved: None },
];

/// A single message with the id 5, and a batch of three with the id 70,000.
fn sequences(publisher: PublisherNumber) -> [Sequence; 4] {
    let single =
        Sequence { publisher, id: 5, previous: None, index: 0, is_last: true, sent_at: None };
    let of_batch =
        |index| Sequence { id: 70_000, previous: Some(5), index, is_last: index == 2, ..single };
    [single, of_batch(0), of_batch(1), of_batch(2)]
}

/// Returns a record for each of the encoded sections. Its body is its index.
fn block_with(sections: impl IntoIterator<Item = Vec<u8>>) -> Block {
    let mut block = Block::new();
    for (number, sections) in (0_u64..).zip(sections) {
        let record = NewRecord {
            address: b"\x01x\x01k",
            properties: &[0, 0],
            persistent: true,
            priority: 0,
            expires_at: None,
            body: Body::Inline(&number.to_le_bytes()),
        };
        block.push_with(&record, Sections::parse(&sections).unwrap());
    }
    block
}

pub(super) fn sent_block() -> Block {
    block_with(SEND_IDS.map(|id| {
        let mut sections = Vec::new();
        id.write_section(&mut sections);
        sections
    }))
}

/// Returns the single message of [`sequences`], and the first `n_of_batch` of the batch.
pub(super) fn sequenced_block(publisher: PublisherNumber, n_of_batch: usize) -> Block {
    block_with(sequences(publisher)[..=n_of_batch].iter().map(|sequence| {
        let mut sections = Vec::new();
        sequence.write_section(&mut sections);
        write_filter_value("ré".as_bytes(), &mut sections).unwrap();
        sections
    }))
}

#[test]
fn sections_keep_their_released_bytes_and_meanings() {
    let samples = [("send-ids", sent_block()), ("sequences", sequenced_block(PUBLISHER, 3))];
    let encoded = samples.map(|(name, block)| (name.to_owned(), block.pack(0..block.len())));
    let golden = Golden::check("0.4.0-sections.hex", &encoded);
    let sent = Block::unpack(golden.bytes("send-ids")).unwrap();
    assert_eq!([0, 1].map(|at| SendId::of(sent.record(at).sections())), SEND_IDS.map(Some));
    let sequenced = Block::unpack(golden.bytes("sequences")).unwrap();
    for (at, sequence) in (0..).zip(sequences(PUBLISHER)) {
        let sections = sequenced.record(at).sections();
        assert_eq!(Sequence::of(sections), Some(sequence));
        assert_eq!(filter_value(sections), Some("ré".as_bytes()));
    }
}

#[test]
fn excerpt_keeps_its_released_bytes() {
    let block = Arc::new(sequenced_block(PUBLISHER, 3));
    let excerpt = Excerpt { first: Seq::new(2, 300), arrived_at: START, block };
    let encoded = excerpt.encode(SeqRange { first: Seq::new(2, 301), n: 2 }).unwrap();
    let golden = Golden::check("0.4.0-excerpt.hex", &[("middle".into(), encoded)]);
    let released = Bytes::copy_from_slice(golden.bytes("middle"));
    let Excerpt { first, block, .. } = Excerpt::decode(&released, START).unwrap();
    assert_eq!(first, excerpt.first);
    let holes = Vec::from_iter((0..block.len()).map(|at| block.is_hole(at)));
    assert_eq!(holes, [true, false, false, true]);
    assert_eq!(describe_block(&block)[1..3], describe_block(&excerpt.block)[1..3]);
}

/// The ids outlast their messages.
const SENT: History = History {
    file: "0.4.0-send-ids.hex",
    format: QueueFormat::V3,
    settings: || QueueSettings { durable: true, ..QueueSettings::default() },
    halves: [
        |bench| publish(bench, sent_block()),
        |bench| assert_eq!(bench.queue.purge(&mut bench.fx), 2),
    ],
};

const TRACKED: History = History {
    file: "0.4.0-references.hex",
    format: QueueFormat::V3,
    settings: || {
        let stream = StreamSettings { max_bytes: None, max_age: None, segment_bytes: 1000 };
        QueueSettings { durable: true, stream: Some(Box::new(stream)), ..QueueSettings::default() }
    },
    halves: [add_references, change_references],
};

#[test]
fn level_3_is_written_with_the_released_bytes() {
    for history in [SENT, TRACKED] {
        Golden::check(history.file, &history.encode());
    }
}

fn publish(bench: &mut Bench, block: Block) {
    let batch = PublishBatch { block, ..PublishBatch::default() };
    bench.queue.publish(batch, bench.now, &mut bench.fx);
}

fn ask(bench: &mut Bench, call: StreamCall) -> StreamAnswer {
    match bench.queue.look_up(&Lookup::Stream(call), bench.now, &mut bench.fx) {
        Progress::Answered(Ok(Found::Stream(answer)))
        | Progress::Pending { found: Found::Stream(answer), .. } => answer,
        other => panic!("{other:?}"),
    }
}

fn declare(bench: &mut Bench, reference: &str) -> (PublisherNumber, Option<u64>) {
    match ask(bench, StreamCall::DeclarePublisher { reference: reference.into() }) {
        StreamAnswer::Publisher { number, sequence } => (number, sequence),
        other => panic!("{other:?}"),
    }
}

/// Stores two offsets and declares two publishers. One of those stops in the middle of its batch.
fn add_references(bench: &mut Bench) {
    for reference in ["kept", "deleted"] {
        declare(bench, reference);
        ask(bench, StreamCall::StoreOffset { reference: reference.into(), offset: 1 });
    }
    publish(bench, sequenced_block(PublisherNumber(0), 2));
}

fn change_references(bench: &mut Bench) {
    ask(bench, StreamCall::DeleteSequence { reference: "deleted".into() });
    ask(bench, StreamCall::DeleteOffset { reference: "deleted".into() });
    ask(bench, StreamCall::ResetOffset { reference: "reset".into(), to: Start::First });
}

#[test]
fn released_send_ids_reveal_repeats() {
    for form in FORMS {
        let mut bench = SENT.recover(form, (SENT.settings)(), START).bench;
        publish(&mut bench, sent_block());
        assert_eq!((bench.ready(), bench.queue.discarded().duplicates), (0, 2), "{form:?}");
    }
}

#[test]
fn released_stream_keeps_its_offsets_and_continues_an_unfinished_batch() {
    for form in FORMS {
        let mut stream = TRACKED.recover(form, (TRACKED.settings)(), START);
        let bench = &mut stream.bench;
        let lags = bench.queue.offset_lags(START);
        let offsets = Vec::from_iter(lags.iter().map(|lag| (&*lag.reference, lag.offset)));
        assert_eq!(offsets, [("kept", Some(1)), ("reset", None)], "{form:?}");
        assert_eq!(declare(bench, "kept"), (PublisherNumber(0), Some(5)), "{form:?}");
        assert_eq!(declare(bench, "deleted"), (PublisherNumber(2), None), "{form:?}");
        // All but the last message are duplicates.
        publish(bench, sequenced_block(PublisherNumber(0), 3));
        let last = bench.queue.last_op().unwrap();
        bench.queue.mark_durable(last, bench.now, &mut bench.fx);
        let read = StreamRead { from: StreamOffset::First, filter: None };
        let deliveries = stream.take_all(ConsumerSpec { prefetch: 100, read, ..spec(1) });
        assert_eq!(Vec::from_iter(deliveries.iter().flat_map(numbers)), [0, 1, 2, 3], "{form:?}");
    }
}
