//! The check for room that precedes a commit, and the messages that it has admitted.

use super::support::{Bench, spec};
use crate::queue::effects::PublishBatch;
use crate::queue::lookup::{Demand, Found, Lookup, LookupError, Progress};
use crate::record::sections::Sections;
use crate::record::{Body, NewRecord};
use crate::settings::{Overflow, QueueSettings};

fn limited(quorum_consumers: bool) -> Bench {
    Bench::new(QueueSettings {
        max_length: Some(3),
        max_length_bytes: Some(1_000),
        overflow: Overflow::RejectPublish,
        quorum_consumers,
        ..QueueSettings::default()
    })
}

fn has_room(bench: &mut Bench, n: u64, bytes: u64) -> bool {
    let lookup = Lookup::CheckRoom(Demand { n, bytes, n_scheduled: 0 });
    match bench.queue.look_up(&lookup, bench.now, &mut bench.fx) {
        Progress::Answered(Ok(Found::Done)) => true,
        Progress::Answered(Err(LookupError::Full)) => false,
        other => panic!("{other:?}"),
    }
}

#[test]
fn classic_queue_needs_room_for_all_that_no_consumer_takes() {
    let mut bench = limited(false);
    assert!(has_room(&mut bench, 3, 1_000));
    assert!(!has_room(&mut bench, 4, 0) && !has_room(&mut bench, 1, 1_001));
    bench.consume(spec(1));
    assert!(has_room(&mut bench, 10, 2_000));
}

#[test]
fn full_queue_accepts_only_admitted_messages() {
    let record = NewRecord {
        address: b"\0\0",
        properties: b"\0\0",
        persistent: true,
        priority: 0,
        expires_at: None,
        body: Body::Inline(b""),
    };
    for quorum_consumers in [false, true] {
        let mut bench = limited(quorum_consumers);
        bench.publish(0..4);
        assert!(!has_room(&mut bench, 1, 0));
        let n_before = bench.ready();
        let mut batch = PublishBatch::default();
        batch.block.push(&record);
        (0..2).for_each(|_| batch.block.push_with(&record, Sections::NONE.admitted().view()));
        batch.block.push(&record);
        bench.queue.publish(batch, bench.now, &mut bench.fx);
        assert_eq!(bench.ready(), n_before + 2);
    }
}
