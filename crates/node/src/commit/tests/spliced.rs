//! Tests of groups whose large bodies stay out of the record's buffer.

use std::task::Waker;

use bytes::Bytes;
use leveret_engine::{Body, NewRecord, Settlement, Timestamp};
use leveret_frontend::contract::Broker as _;
use leveret_store::MessageStore;

use super::Bench;
use crate::commit::group::SPLIT_SPLICED_BYTES;
use crate::commit::{SPLICED_BODY_BYTES_MIN, SealedGroup};
use crate::testing::Client;

fn seal_spliced(bench: &Bench) -> SealedGroup {
    let group = bench.node.seal_spliced(Waker::noop(), &mut || bench.store.allocate_slot());
    group.unwrap().expect("a message was published")
}

/// Inserts the splices into the record, as the store does, and returns their number.
fn join(group: &mut SealedGroup) -> usize {
    let splices = group.take_splices();
    for (at, body) in splices.iter().rev() {
        group.batch.record.splice(*at..*at, body.iter().copied());
    }
    splices.len()
}

#[test]
fn spliced_record_equals_the_copied_one_and_its_chunks_are_found() {
    let lengths = [SPLICED_BODY_BYTES_MIN, 5000, SPLICED_BODY_BYTES_MIN - 1, 300_000, 40_000];
    let bodies = lengths.map(|len| (0..len).map(|at| (at % 251 + len) as u8).collect::<Bytes>());
    let [copying, splicing] = [Bench::new(), Bench::new()];
    for bench in [&copying, &splicing] {
        bodies.iter().for_each(|body| bench.publish_to_both(body));
    }
    let (copied, mut spliced) = (copying.seal().unwrap(), seal_spliced(&splicing));
    assert_eq!(join(&mut spliced), 2, "both queues share each large body");
    assert!(spliced.batch == copied.batch && spliced.record_bytes == copied.record_bytes);
    splicing.write(spliced);
    // The checkpoints refer to the chunks by their offsets in the record.
    splicing.node.limit_memory(0);
    splicing.commit();
    let recovered = splicing.crash();
    for cell in [&recovered.main, &recovered.dead] {
        for body in &bodies {
            let get = || recovered.get_from(cell, Settlement::Ack);
            let found = get().or_else(|| {
                recovered.read_all();
                get()
            });
            assert!(found.as_deref() == Some(&body[..]), "{} bytes", body.len());
        }
    }
}

#[test]
fn record_with_large_splices_is_split_from_small_checkpoints() {
    for (len, is_split) in [(SPLIT_SPLICED_BYTES - 1, false), (SPLIT_SPLICED_BYTES, true)] {
        let bench = Bench::new();
        bench.node.set_window(1);
        bench.publish_to_both(&vec![1; leveret_engine::BLOCK_TARGET].into());
        bench.commit();
        bench.publish_to_both(&vec![2; len].into());
        let mut group = seal_spliced(&bench);
        let checkpoints = bench.node.split_checkpoints(&mut group);
        assert_eq!((checkpoints.is_some(), group.batch.is_record_only()), (is_split, is_split));
        assert_eq!(join(&mut group), 1);
        for part in [group].into_iter().chain(checkpoints) {
            bench.write(part);
            assert_eq!(bench.crash().ready(), (2, 2));
        }
    }
}

#[test]
fn paging_copies_a_shared_body_for_no_queue() {
    let (bench, body) = (Bench::new(), Bytes::from(vec![7; 300_000]));
    bench.publish_to_both(&body);
    // Before the record is written, so that the chunks cannot refer to it.
    bench.node.limit_memory(0);
    let group = bench.node.seal_detached(Waker::noop(), &mut || bench.store.allocate_slot());
    let mut group = group.unwrap().expect("paging was requested");
    assert!(group.checkpoint_bytes() > body.len());
    assert!(group.batch.bytes() < 4096, "{} bytes were copied", group.batch.bytes());
    let pieces = Vec::from_iter(group.take_chunk_tails().into_iter().flat_map(|tail| tail.pieces));
    assert_eq!(pieces.len(), group.batch.chunks.len());
    assert!(pieces.iter().all(|piece| piece.as_ptr() == body.as_ptr()));
}

#[test]
fn record_with_large_splices_is_split_from_its_new_slots() {
    let bench = Bench::new();
    bench.publish_to_both(&vec![1; SPLIT_SPLICED_BYTES].into());
    let mut group = seal_spliced(&bench);
    assert_eq!(group.split_new_slots().map(|slots| slots.checkpoints.len()), Some(2));
    assert!(group.batch.is_record_only());
}

#[test]
fn large_body_is_written_once_although_its_queues_got_different_messages_before() {
    let bench = Bench::new();
    let [first, second, large] = [5000, 6000, 1 << 20].map(|len| Bytes::from(vec![7; len]));
    let queues = [bench.main.id, bench.dead.id].into_iter().cycle();
    Client::new(&bench.node, Timestamp(0)).turn(|broker| {
        for (queue, body) in queues.zip([&first, &second, &large, &large]) {
            let record = NewRecord {
                address: b"\x00\x01q",
                properties: &[0, 0],
                persistent: true,
                priority: 0,
                expires_at: None,
                body: Body::Shared(body),
            };
            broker.publish(queue, &record, None);
        }
    });
    let mut group = seal_spliced(&bench);
    assert_eq!(join(&mut group), 1);
    bench.write(group);
    assert_eq!(bench.crash().ready(), (2, 2));
}
