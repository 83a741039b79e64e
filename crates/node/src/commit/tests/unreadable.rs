//! Tests that stored data which this build cannot decode fails startup and is never deleted.

use leveret_cluster::ids::Epoch;
use leveret_cluster::replication::stored::{CheckpointHead, LogWrite, encode_writes};
use leveret_cluster::replication::{Entry, OpBytes, Payload};
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::{QueueFormat, QueueId};
use leveret_store::{Batch, MemoryStore, MessageStore, Slot};

use super::{Bench, drained, numbers};
use crate::commit::format::{
    ENTRY_HEAD, REPLICA_ENTRY, end_entry, head, incoming_head, replica_head,
};
use crate::commit::scan::{RecoveryError, scan_store};

/// Returns a node with ten stored messages, and the slot of their queue.
fn stored() -> (Bench, Slot) {
    let bench = Bench::new();
    bench.publish(numbers(0..10), true);
    bench.commit();
    let slot = bench.main.journal.slot().unwrap();
    (bench, slot)
}

fn with_batch(bench: &Bench, batch: Batch) -> MemoryStore {
    let store = bench.store.crash(0);
    store.write(batch).unwrap();
    store.sync().unwrap();
    store
}

fn checkpoint(slot: Slot, bytes: Vec<u8>) -> Batch {
    Batch { checkpoints: vec![(slot, bytes)], ..Batch::default() }
}

fn record(slot: Slot, entry: &[u8]) -> Vec<u8> {
    let mut record = [&[0; ENTRY_HEAD], entry].concat();
    end_entry(&mut record, 0, slot);
    record
}

fn recovery_error(store: MemoryStore) -> String {
    Bench::try_with(store).err().expect("recovery fails").to_string()
}

#[test]
fn unreadable_checkpoint_fails_recovery() {
    let (bench, slot) = stored();
    let plain = head(bench.main.id);
    let replica = replica_head(bench.main.id, &CheckpointHead::default());
    let cases = [
        ("unknown version 99", [&[99], &plain[1..]].concat()),
        ("cut short", plain[..5].to_vec()),
        ("unknown format", replica[..plain.len() + 1].to_vec()),
        ("corrupt at offset", [&plain[..], &[99, 0, 0]].concat()),
        ("corrupt at offset", [&replica[..], &[99, 0, 0]].concat()),
    ];
    for (reason, bytes) in cases {
        let text = recovery_error(with_batch(&bench, checkpoint(slot, bytes)));
        assert!(text.contains(&format!("checkpoint of slot {slot}")), "{text}");
        assert!(text.contains(reason), "{text}");
    }
}

const UNKNOWN_OP: [u8; 3] = [1, 200, 1];

/// Returns a record entry with a replication log whose only op is unknown.
fn log_with_unknown_op() -> Vec<u8> {
    let op = OpBytes { origin: None, bytes: UNKNOWN_OP.into() };
    let entries = vec![Entry { epoch: Epoch(1), payload: Payload::Op(op) }];
    let mut log = vec![REPLICA_ENTRY];
    encode_writes(&[LogWrite::Append { first: OpIndex(1), entries }], &mut log);
    log
}

#[test]
fn unreadable_uncommitted_entry_fails_recovery() {
    let (bench, slot) = stored();
    let head = checkpoint(slot, replica_head(bench.main.id, &CheckpointHead::default()));
    let store = with_batch(&bench, Batch { record: record(slot, &log_with_unknown_op()), ..head });
    let find = |_, id| bench.node.state().queues().get(id);
    let found = scan_store(&store, QueueFormat::V2, bench.node.memory(), &find, &mut |_, _, _| {})
        .unwrap()
        .queues
        .remove(&slot)
        .unwrap();
    assert!(matches!(found.finish(false), Err(RecoveryError::Entry { .. })));
}

#[test]
fn unreadable_op_or_log_write_fails_recovery() {
    let (bench, slot) = stored();
    let replica = replica_head(bench.main.id, &CheckpointHead::default());
    for entry in [&UNKNOWN_OP[..], &[REPLICA_ENTRY, 1, 99], &log_with_unknown_op()] {
        let batch = Batch { record: record(slot, entry), ..checkpoint(slot, replica.clone()) };
        let text = recovery_error(with_batch(&bench, batch));
        assert!(text.contains("cannot be read by this version"), "{text}");
    }
}

#[test]
fn messages_of_undeclared_queue_are_quarantined() {
    let (bench, slot) = stored();
    let after = Bench::with(with_batch(&bench, checkpoint(slot, head(QueueId(77)))));
    let group = after.seal().expect("the slot is dropped");
    let saved = group.quarantined_replicas(&after.store).unwrap().into_iter().flatten();
    let saved: Vec<_> = saved.map(|message| message.unwrap().body).collect();
    assert_eq!(saved, Vec::from_iter(numbers(0..10)));
    assert_eq!(group.batch.dropped_slots, [slot]);
}

#[test]
fn recovery_drops_unfinished_snapshot() {
    let (bench, _) = stored();
    let slot = bench.store.allocate_slot().unwrap();
    let after = Bench::with(with_batch(&bench, checkpoint(slot, incoming_head())));
    assert_eq!(after.seal().expect("the slot is dropped").batch.dropped_slots, [slot]);
    assert_eq!(drained(&after), Vec::from_iter(0..10));
}
