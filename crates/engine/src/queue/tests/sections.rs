//! Extension sections stay with their message through the disk and into other queues.

use super::disk::{Disk, load_all};
use super::support::{Bench, dead_letter, spec};
use crate::annotation::{Annotation, Reason};
use crate::block::Block;
use crate::ids::Seq;
use crate::queue::Settlement;
use crate::queue::effects::PublishBatch;
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::record::sections::{Section, SectionKind, SectionsBuf};
use crate::record::{Body, NewRecord, Record};
use crate::settings::QueueSettings;
use bytes::Bytes;

/// The properties of a message with the header `x-delay: 5`.
const DELAYED: &[u8] = b"\x20\0\0\0\0\x0a\x07x-delayB\x05";

fn sections() -> SectionsBuf {
    let kind = SectionKind::FIRST_CARRIED;
    SectionsBuf::new(&[Section { kind, version: 1, content: b"original" }]).unwrap()
}

fn block(body: Body<'_>) -> Block {
    let (address, properties, mut block) = (b"\x01x\x01k", DELAYED, Block::new());
    let new =
        NewRecord { address, properties, persistent: true, priority: 0, expires_at: None, body };
    block.push_with(&new, sections().view());
    block
}

/// Returns a durable queue with an inline and a shared body. The second message also has an arrival
/// section.
fn filled(settings: QueueSettings) -> Bench {
    let mut bench = Bench::new(QueueSettings { durable: true, ..settings });
    let log = LogMode::Kept { next: OpIndex(1), keep: Persistence::All, shown: Visibility::AtOnce };
    bench.queue.set_log(log, bench.now, &mut bench.fx);
    for body in [Body::Inline(b"the body"), Body::Shared(&Bytes::from_static(b"the body"))] {
        bench.now = bench.now.plus(5000);
        let batch = PublishBatch { block: block(body), ..PublishBatch::default() };
        bench.queue.publish(batch, bench.now, &mut bench.fx);
    }
    bench
}

/// Asserts that a record in another queue has the message's sections, and no arrival.
fn assert_carried(record: Record<'_>) {
    assert_eq!((record.sections(), record.body().bytes()), (sections().view(), &b"the body"[..]));
}

#[test]
fn sections_survive_the_commit_log_chunks_and_packing() {
    for has_checkpoint in [false, true] {
        let (mut bench, mut disk) = (filled(QueueSettings::default()), Disk::default());
        disk.emitted(bench.queue.log_mut().take_ops());
        if has_checkpoint {
            disk.checkpoint(bench.queue.checkpoint(OpIndex(u64::MAX)));
        }
        disk.seal();
        let settings = bench.queue.settings().clone();
        bench.queue = disk.recover(settings, Persistence::All, bench.now, &mut bench.fx);
        load_all(&mut bench.queue, &disk, bench.now, &mut bench.fx);
        for _ in 0..2 {
            let (got, _) = bench.queue.get(bench.now, &mut bench.fx).unwrap();
            let sent = Block::unpack(&got.block.pack(got.first..got.first + 1)).unwrap();
            let record = sent.record(0);
            assert_eq!(record.sections().carried(), sections().view());
            assert_eq!((record.properties(), record.body().bytes()), (DELAYED, &b"the body"[..]));
        }
    }
}

#[test]
fn dead_letters_carry_sections_with_and_without_a_reason() {
    let mut bench = filled(QueueSettings { dead_letter: dead_letter(), ..Default::default() });
    bench.consume(spec(1));
    bench.take(1);
    let annotation = Annotation { reason: Some(Reason::new(b"bad", b"")), delay_ms: None };
    bench.queue.annotate(Seq(0), &annotation, bench.now, &mut bench.fx);
    bench.settle(1, 0, 2, Settlement::Reject);
    let mut target = Block::new();
    for dead in &bench.fx.dead_letters {
        dead.republish(bench.now).for_each(|letter| letter.push_to(&mut target));
    }
    assert_eq!(target.len(), 2);
    (0..2).for_each(|at| assert_carried(target.record(at)));
}

#[test]
fn delayed_messages_carry_sections() {
    let mut bench = filled(QueueSettings { delays_for: Some("x".into()), ..Default::default() });
    bench.tick(5);
    assert_eq!(bench.fx.due.len(), 2);
    bench.fx.due.iter().for_each(|due| assert_carried(due.released(bench.now).record(0)));
}

#[test]
fn block_with_malformed_sections_is_corrupt() {
    let mut packed = block(Body::Inline(b"")).pack(0..1);
    let length = packed.len() - b"original".len() - 2;
    packed[length] += 1;
    assert!(Block::unpack(&packed).is_err());
}
