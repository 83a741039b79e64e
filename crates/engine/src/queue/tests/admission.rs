//! Several filters on one batch.

use super::support::{Bench, channel};
use crate::ids::QueueId;
use crate::queue::Queue;
use crate::queue::effects::ConfirmOutcome::{Accepted, Rejected};
use crate::queue::effects::{ConfirmRun, Effects, PublishBatch};
use crate::record::sections::Sections;
use crate::record::send_id::SendId;
use crate::record::{Body, NewRecord};
use crate::settings::{EffectiveSettings, QueueSettings};
use crate::time::Timestamp;

/// Builds a batch from the session id, send id and message id of each message.
fn batch(messages: &[(Option<u8>, u64, u8)]) -> PublishBatch {
    let mut batch = PublishBatch::default();
    for &(session, key, message_id) in messages {
        let properties = match session {
            Some(session) => vec![0, 0x88, 1, message_id, 1, session],
            None => vec![0, 0x80, 1, message_id],
        };
        let mut section = Vec::new();
        let id = SendId { sender: 7, term: 1, serial: key, key, finished_below: 0, moved: None };
        id.write_section(&mut section);
        let record = NewRecord {
            address: b"\x00\x01q",
            properties: &properties,
            persistent: true,
            priority: 0,
            expires_at: None,
            body: Body::Inline(b"body"),
        };
        batch.block.push_with(&record, Sections::parse(&section).unwrap());
    }
    let n = batch.block.len();
    batch.confirms.push(ConfirmRun { first_record: 0, n, channel: channel(9), first_tag: 1 });
    batch
}

#[test]
fn message_that_one_filter_removes_is_unknown_to_the_others() {
    let stored = QueueSettings { deduplication: Some(Box::default()), ..QueueSettings::default() };
    let settings = EffectiveSettings {
        requires_session: true,
        deduplicates_message_id: true,
        ..stored.into()
    };
    let now = Timestamp(1000);
    let queue = Queue::create(QueueId(1), "/".into(), "q".into(), settings, now);
    let mut bench = Bench { queue, now, fx: Effects::default() };
    let session = Some(b's');
    let messages = [
        (None, 1, b'a'),
        (session, 1, b'a'),
        (session, 1, b'b'),
        (session, 2, b'a'),
        (session, 2, b'b'),
        (None, 2, b'b'),
    ];
    bench.queue.publish(batch(&messages), now, &mut bench.fx);
    let outcomes = [Rejected, Accepted, Accepted, Accepted, Accepted, Rejected];
    assert_eq!(bench.confirms(), Vec::from_iter((1..).zip(outcomes)));
    let discarded = bench.queue.discarded();
    assert_eq!((bench.ready(), discarded.duplicates, discarded.refused), (2, 2, 2));
}
