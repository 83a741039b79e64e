//! The formats of 0.1.0 for ops, blocks, chunks and checkpoint state: the released bytes decode to
//! the expected values, and the same values still encode to the released bytes.

use super::golden::Golden;
use super::support::{Bench, batch, dead_letter, drafts, number_of, spec};
use crate::block::Block;
use crate::ids::{Seq, SeqRange};
use crate::queue::Settlement;
use crate::queue::storage::checkpoint::{LevelState, read_state};
use crate::queue::storage::chunk::read_chunk;
use crate::queue::storage::ops::encode::{
    CommitRecordReader, WrittenBodies, decode_ops, decode_ops_from, encode_op, encode_ops,
    encode_ops_to,
};
use crate::queue::storage::ops::{
    DiskFootprint, DropReason, LogMode, LoggedOp, Op, OpIndex, Persistence, ReturnCause,
    ReturnCounts, Visibility,
};
use crate::queue::storage::stored::{ChunkBytes, SeenKey};
use crate::record::{Body, NewRecord};
use crate::settings::{DeadLetterStrategy, Deduplication, DelayedRetry, QueueSettings, RetryKind};
use crate::time::Timestamp;
use crate::wire::Reader;
use bytes::Bytes;
use leveret_codec::{Change, PropertyChanges, TableWriter, rewrite};
use std::sync::Arc;

const AT: Timestamp = Timestamp(1_700_000_000_123);

fn record(body: Body<'_>) -> NewRecord<'_> {
    NewRecord {
        address: b"\x01x\x01k",
        properties: &[0x10, 0, 2],
        persistent: true,
        priority: 0,
        expires_at: None,
        body,
    }
}

/// Records that together use every field and flag.
fn small_block() -> Block {
    let mut block = Block::new();
    block.push(&record(Body::Inline(b"plain")));
    block.push(&NewRecord { priority: 7, expires_at: Some(AT), ..record(Body::Inline(b"")) });
    block.push(&NewRecord { address: b"\x01x\x01k\x03bcc", ..record(Body::Inline(b"marked")) });
    block.mark_redelivered(2, 3);
    block.mark_cc_spent(2);
    block.push(&NewRecord { persistent: false, ..record(Body::Inline(b"transient")) });
    block.push(&record(Body::Shared(&Bytes::from_static(b"by reference"))));
    block
}

/// In test builds this is large enough to be written as a chunk, with a body that queues share.
fn large_block() -> Block {
    let mut block = Block::new();
    block.push(&record(Body::Shared(&Bytes::from(vec![b'b'; 300]))));
    block
}

fn publish(block: Block) -> Op {
    Op::Publish { first: Seq::new(2, 1000), at: AT, block: Arc::new(block) }
}

fn ops() -> Vec<(String, Op)> {
    use DropReason::{DeliveryLimit, Expired, Lost, MaxLength, Passed, Rejected, Truncated};
    let range = SeqRange { first: Seq::new(2, 300), n: 4 };
    let other = SeqRange { first: Seq::new(0, 1 << 33), n: 200 };
    let seen = SeenKey { at: range.first, key: *b"0123456789abcdef", until: AT };
    let mut ops = vec![
        ("Publish".into(), publish(small_block())),
        ("Publish.chunk".into(), publish(large_block())),
        ("Ack".into(), Op::Ack([range, other].into_iter().collect())),
        ("Purge".into(), Op::Purge(Box::new([range, other]))),
        ("Delay".into(), Op::Delay { range, until: AT }),
        ("Remember".into(), Op::Remember(Box::new([seen]))),
    ];
    for reason in [DeliveryLimit, Expired, Lost, MaxLength, Passed, Rejected, Truncated] {
        ops.push((format!("Drop.{reason:?}"), Op::Drop { range, reason }));
    }
    for reason in [DeliveryLimit, Expired, MaxLength, Rejected] {
        ops.push((format!("Die.{reason:?}"), Op::Die { range, reason }));
    }
    for from in [ReturnCause::Consumer, ReturnCause::Failure, ReturnCause::OtherQueue] {
        ops.push((format!("Return.{from:?}"), Op::Return { range, from }));
    }
    ops
}

fn logged(index: u64, op: &Op) -> LoggedOp {
    LoggedOp { index: OpIndex(index), op: op.clone(), trace: DiskFootprint::Chunk }
}

/// Every field of every record, independent of the block's layout in memory.
fn describe_block(block: &Block) -> Vec<String> {
    let describe = |at| {
        let record = block.record(at);
        let content = (record.whole_address(), record.properties(), record.body().bytes());
        let flags = (record.persistent(), record.redelivered(), record.cc_spent());
        let numbers = (at, record.priority(), record.failures(), record.expires_at());
        format!("{content:?} {flags:?} {numbers:?}")
    };
    (0..block.len()).filter(|at| !block.is_hole(*at)).map(describe).collect()
}

fn describe(index: OpIndex, op: &Op) -> String {
    if let Op::Publish { first, at, block } = op {
        return format!("{index:?} Publish {first:?} {at:?} {:?}", describe_block(block));
    }
    format!("{index:?} {op:?}")
}

fn decode(bytes: &[u8]) -> Vec<String> {
    decode_ops(bytes).map(Result::unwrap).map(|(index, op)| describe(index, &op)).collect()
}

#[test]
fn every_op_keeps_its_released_bytes() {
    let encode = |(name, op): (String, Op)| {
        let mut bytes = Vec::new();
        encode_op(&logged(70_000, &op), &mut bytes);
        (name, bytes)
    };
    let encoded: Vec<_> = ops().into_iter().map(encode).collect();
    let golden = Golden::check("0.1.0-ops.hex", &encoded);
    for (name, op) in ops() {
        assert_eq!(decode(golden.bytes(&name)), [describe(OpIndex(70_000), &op)], "{name}");
    }
}

#[test]
fn group_commits_and_packed_blocks_keep_their_released_bytes() {
    let range = SeqRange { first: Seq::new(0, 5), n: 1 };
    let group = [logged(7, &publish(small_block())), logged(9, &Op::Delay { range, until: AT })];
    let mut group_bytes = Vec::new();
    encode_ops(&group, &mut group_bytes);
    // Two queues receive one body, which the commit record holds once.
    let fanout = [logged(3, &publish(large_block()))];
    let (mut commit, mut bodies) = (Vec::new(), WrittenBodies::default());
    encode_ops_to(&mut commit, &mut bodies, &fanout);
    let second_queue = commit.len();
    assert!(encode_ops_to(&mut commit, &mut bodies, &fanout)[0].bodies.is_some());
    let packed = small_block().pack(0..5);
    let encoded = [("group", group_bytes), ("shared-body", commit), ("packed-block", packed)];
    let golden = Golden::check("0.1.0-groups.hex", &encoded.map(|(name, b)| (name.into(), b)));

    // A group commit leaves a hole in place of the transient record.
    let mut persistent = describe_block(&small_block());
    persistent.remove(3);
    let published =
        format!("{:?} Publish {:?} {AT:?} {persistent:?}", OpIndex(7), Seq::new(2, 1000));
    assert_eq!(decode(golden.bytes("group")), [published, describe(OpIndex(9), &group[1].op)]);
    let commit = golden.bytes("shared-body");
    let mut reader = CommitRecordReader::new(commit);
    for place in [0..second_queue, second_queue..commit.len()] {
        let ops = decode_ops_from(&mut reader, place).map(Result::unwrap);
        let ops: Vec<_> = ops.map(|(index, op)| describe(index, &op)).collect();
        assert_eq!(ops, [describe(OpIndex(3), &fanout[0].op)]);
    }
    let unpacked = Block::unpack(golden.bytes("packed-block")).unwrap();
    assert_eq!(describe_block(&unpacked), describe_block(&small_block()));
}

/// Returns a queue whose checkpoint uses every section. Of messages 0 to 7, 0 and 2 are acked, 3 is
/// a parked dead letter, 4 waits for a retry and 5 was requeued. Message 8 has priority 1 and a
/// deduplication header.
fn queue_with_every_state() -> Bench {
    let retry =
        DelayedRetry { kind: RetryKind::Failed, min: 100, max: 100, multiplier: 0, jitter: 0 };
    let mut bench = Bench::released(QueueSettings {
        durable: true,
        max_priority: Some(1),
        counts_deliveries: true,
        dead_letter: dead_letter(),
        dead_letter_strategy: DeadLetterStrategy::AtLeastOnce,
        delayed_retry: Some(Box::new(retry)),
        deduplication: Some(Box::new(Deduplication { ttl: Some(5000), size: None })),
        ..QueueSettings::default()
    });
    let log = LogMode::Kept { next: OpIndex(1), keep: Persistence::All, shown: Visibility::AtOnce };
    bench.queue.set_log(log, bench.now, &mut bench.fx);
    bench.publish_drafts(&drafts(0..8));
    bench.consume(spec(1));
    assert_eq!(bench.take_numbers(1).len(), 8);
    bench.settle(1, 0, 1, Settlement::Ack);
    bench.settle(1, 2, 1, Settlement::Ack);
    bench.settle(1, 3, 1, Settlement::Reject);
    bench.settle(1, 4, 1, Settlement::RequeueFailed);
    bench.settle(1, 5, 1, Settlement::Requeue);
    let (mut table, mut properties) = (Vec::new(), Vec::new());
    TableWriter::new(&mut table).string("x-deduplication-header", "key");
    let changes = PropertyChanges { headers: Change::Set(&table[..]), ..Default::default() };
    rewrite(&[0, 0], &changes, &mut properties).unwrap();
    let (mut incoming, body) = (batch(&[]), 8_u64.to_le_bytes());
    let plain = record(Body::Inline(&body));
    incoming.block.push(&NewRecord { properties: &properties, priority: 1, ..plain });
    bench.queue.publish(incoming, bench.now, &mut bench.fx);
    bench
}

/// The sections that a queue's own checkpoint and the state sent to a replica have in common.
fn assert_common_sections(bytes: &[u8]) -> LevelState {
    let state = read_state(bytes).unwrap();
    let [high, low] = &state.levels[..] else { panic!("{state:?}") };
    assert_eq!((high.priority, high.covered, high.next), (1, 1, 1));
    assert_eq!((low.priority, low.covered, low.next), (0, 8, 8));
    assert_eq!(
        low.counts,
        [(4, ReturnCounts { all: 1, failed: 1 }), (5, ReturnCounts { all: 1, failed: 0 })]
    );
    assert_eq!(low.dead, [(DropReason::Rejected, 3..4)]);
    assert_eq!(low.delayed, [(4, Timestamp(1100))]);
    let seen: Vec<_> = state.seen.iter().map(|seen| (seen.at, seen.until)).collect();
    assert_eq!(seen, [(Seq::new(1, 0), Timestamp(6000))]);
    low.clone()
}

#[test]
fn checkpoints_and_chunks_keep_their_released_bytes() {
    let mut bench = queue_with_every_state();
    let mut encoded = Vec::new();
    for chunk in bench.queue.checkpoint(OpIndex(u64::MAX)).chunks {
        let ChunkBytes::New(bytes) = chunk.data else { panic!("{chunk:?}") };
        encoded.push((format!("chunk.priority-{}", chunk.first.level()), bytes));
    }
    // An ack after the chunk was written gives the chunk an entry in the next checkpoint.
    bench.settle(1, 6, 1, Settlement::Ack);
    encoded.push(("state".into(), bench.queue.checkpoint(OpIndex(u64::MAX)).state));
    encoded.push(("state.for-replica".into(), bench.queue.snapshot_state()));
    let golden = Golden::check("0.1.0-checkpoints.hex", &encoded);

    let own = assert_common_sections(golden.bytes("state"));
    let entries: Vec<_> = own.entries.iter().map(|entry| entry.live.clone()).collect();
    assert_eq!((entries, own.gone), (vec![vec![1..2, 3..6, 7..8]], vec![]));
    let sent = assert_common_sections(golden.bytes("state.for-replica"));
    assert_eq!((sent.entries, sent.gone), (vec![], vec![0..1, 2..3, 6..7]));
    for (priority, expected) in [(0, vec![1, 3, 4, 5, 6, 7]), (1, vec![8])] {
        let bytes = golden.bytes(&format!("chunk.priority-{priority}"));
        let (first, block) = read_chunk(&mut Reader::new(bytes), None).unwrap();
        let live = (0..block.len()).filter(|at| !block.is_hole(*at));
        let numbers: Vec<_> = live.map(|at| number_of(&block, at)).collect();
        assert_eq!((first.level(), numbers), (priority, expected));
    }
}
