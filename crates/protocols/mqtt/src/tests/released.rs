//! The records of the MQTT store in 0.3.0 and 0.4.0: the released bytes decode to the expected
//! values, and the same values still encode to the released bytes.

use std::sync::Arc;

use bytes::Bytes;
use leveret_model::{QueueId, Timestamp};

use super::golden::Golden;
use super::samples::{samples, variants};
use crate::codec::Options;
use crate::message::digest;
use crate::store::entry::{
    Completed, Entry, Kind, LogRecord, Owner, Qos2State, Released, SessionRecord, SessionState,
    Share, Stamp, StoredMessage, Value, Will,
};
use crate::store::labels::Labels;
use crate::store::replay::{Replay, RetainedDelivery, ScanPosition};

const AT: Timestamp = Timestamp(1_700_000_000_123);
const STAMP: Stamp = Stamp { version: AT.0 << 16, writer: 300 };
const OWNER: Owner = Owner { token: 1 << 60, member: Some((2, 3)) };

#[test]
fn every_record_keeps_its_released_bytes() {
    let mut of_level_2 = records();
    of_level_2.retain(|record| !needs_level_3(record));
    check("0.3.0-store.hex", of_level_2);
    check("0.4.0-store.hex", records());
}

fn needs_level_3(record: &LogRecord) -> bool {
    let LogRecord::Entry { entry, .. } = record else { return false };
    match entry.value.as_deref() {
        Some(Value::Qos2(state)) => state.labels.is_some() || !state.completed.is_empty(),
        _ => entry.kind == Kind::Replay,
    }
}

fn check(file: &str, records: Vec<LogRecord>) {
    let encode = |(number, record): (usize, &LogRecord)| {
        let text = format!("{record:?}");
        let variant: String = text.chars().take_while(char::is_ascii_alphabetic).collect();
        (format!("{number}.{variant}"), postcard::to_vec(record).unwrap())
    };
    let encoded: Vec<_> = records.iter().enumerate().map(encode).collect();
    let golden = Golden::check(file, &encoded);
    for ((name, _), record) in encoded.iter().zip(records) {
        assert_eq!(postcard::take_from_bytes(golden.bytes(name)), Ok((record, &[][..])), "{name}");
    }
}

fn records() -> Vec<LogRecord> {
    use LogRecord as R;
    samples![
        R::Entry { .. } => entries().map(|entry| R::Entry { entry, base: 70_000 }),
        R::Fence => [R::Fence],
        R::BatchEnd { .. } => [R::BatchEnd { writer: 300, number: 4 }],
        R::Compacted { .. } => [R::Compacted { offset: 1 << 33 }],
    ]
}

/// Every value, and a deletion of every kind.
fn entries() -> impl Iterator<Item = Entry> {
    let entry = |kind, value: Option<Value>| {
        let key = if kind == Kind::Will { Will::key_aside("id", STAMP) } else { "a/é".into() };
        Entry { kind, key, stamp: STAMP, value: value.map(Arc::new) }
    };
    let kind_of = |value: &Value| match value {
        Value::Retained(_) => Kind::Retained,
        Value::Session(_) => Kind::Session,
        Value::Will(_) => Kind::Will,
        Value::Qos2(_) => Kind::Qos2,
        Value::Replay(_) => Kind::Replay,
    };
    let kinds = variants![Kind::Retained, Kind::Session, Kind::Will, Kind::Qos2, Kind::Replay];
    let stored = values().into_iter().map(move |value| entry(kind_of(&value), Some(value)));
    stored.chain(kinds.into_iter().map(move |kind| entry(kind, None)))
}

fn values() -> Vec<Value> {
    let message = || StoredMessage {
        qos: 2,
        retain: true,
        properties: (*b"\x03\0\x01t").into(),
        expires_at: Some(AT),
        payload: Bytes::from_static(&[0, 255]).into(),
    };
    let will = Will {
        topic: "will".into(),
        message: message(),
        delay_s: 300,
        owner: Owner { member: None, ..OWNER },
        due_at: Some(AT.plus(1)),
    };
    let digest = digest(b"topic", b"payload");
    let qos2 = Qos2State {
        owner: Some(OWNER),
        received: vec![(300, digest)],
        released: vec![Released { id: 1, position: 1 << 40, digest }],
        reserved: vec![Released { id: 2, position: 3, digest: 4 }],
        ..Qos2State::default()
    };
    let mut labels = Labels::new(1 << 60, 70_000);
    labels.set(300, u64::MAX);
    labels.is_settled = true;
    let labelled = Qos2State { labels: Some(labels), ..qos2.clone() };
    let completed = vec![Completed { position: 1 << 40, digest }];
    let completed = Qos2State { completed, ..Qos2State::default() };
    let delivery = RetainedDelivery { id: 300, qos: 1, topic: "a/é".into(), subscription_id: 400 };
    let scans = vec![ScanPosition { filter: "a/#".into(), from: "a/f".into() }];
    let replay = Replay { queue: QueueId(5), unanswered: vec![delivery], scans };
    samples![
        Value::Retained(_) => [Value::Retained(message())],
        Value::Session(_) => sessions().map(Value::Session),
        Value::Will(_) => [Value::Will(will)],
        Value::Qos2(_) => [qos2, labelled, completed].map(Value::Qos2),
        Value::Replay(_) => [Value::Replay(replay)],
    ]
}

fn sessions() -> impl Iterator<Item = SessionRecord> {
    let states = samples![
        SessionState::Connected(_) => [SessionState::Connected(OWNER)],
        SessionState::DisconnectedAt(_) => [SessionState::DisconnectedAt(AT)],
    ];
    states.into_iter().map(|state| {
        let options = Options {
            qos: 1,
            no_local: false,
            retain_as_published: true,
            retain_handling: 2,
            id: 300,
        };
        let shares = vec![Share { filter: "$share/g/#".into(), options }];
        SessionRecord { state, expiry_s: u32::MAX, queue: Some(QueueId(5)), shares }
    })
}
