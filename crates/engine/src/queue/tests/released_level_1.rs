//! Queues as 0.2.0 stored them: with consumers' reasons, stream segments, message groups and
//! delayed retries. The released bytes recover to queues that behave as they did in that release,
//! and the same histories are still written with those bytes at feature level 1. The same holds for
//! their bytes of 0.3.0, at levels 2 and 3.

use super::golden::Golden;
use super::histories::{FORMS, Form, History, Recovered, START};
use super::support::{
    Bench, Draft, GROUP_HEADER, batch, dead_letter, grouped_by, number_of, numbers, spec,
};
use crate::annotation::{Annotation, DESCRIPTION_HEADER, REASON_HEADER, Reason};
use crate::queue::effects::Delivery;
use crate::settings::RetryKind;
use crate::{
    Body, ConsumerSpec, DeadLetterStrategy, Deduplication, DelayedRetry, NewRecord, QueueFormat,
    QueueSettings, Seq, Settlement, StreamOffset, StreamRead, StreamSettings,
};
use leveret_codec::{Change, Properties, PropertyChanges, TableWriter, rewrite};

const REASONS: History = History {
    file: "0.2.0-reasons.hex",
    format: QueueFormat::Legacy,
    settings: reason_settings,
    halves: [|bench| give_reasons(bench, 0), |bench| give_reasons(bench, 5)],
};

const STREAM: History = History {
    file: "0.2.0-stream.hex",
    format: QueueFormat::Legacy,
    settings: || stream_settings(None, None),
    halves: [|bench| append_batches(bench, 0..5), |bench| append_batches(bench, 5..11)],
};

const GROUPS: History = History {
    file: "0.2.0-groups.hex",
    format: QueueFormat::Legacy,
    settings: group_settings,
    halves: [|bench| retry_in_groups(bench, 0), |bench| retry_in_groups(bench, 4)],
};

const REASONS_2: History =
    History { file: "0.3.0-reasons.hex", format: QueueFormat::V2, ..REASONS };
const STREAM_2: History = History { file: "0.3.0-stream.hex", format: QueueFormat::V2, ..STREAM };
const GROUPS_2: History = History { file: "0.3.0-groups.hex", format: QueueFormat::V2, ..GROUPS };

#[test]
fn level_1_is_written_with_the_released_bytes() {
    for history in [REASONS, STREAM, GROUPS] {
        Golden::check(history.file, &history.encode());
    }
}

#[test]
fn levels_2_and_3_are_written_with_the_released_bytes() {
    for history in [REASONS_2, STREAM_2, GROUPS_2] {
        for format in [QueueFormat::V2, QueueFormat::V3] {
            Golden::check(history.file, &History { format, ..history }.encode());
        }
    }
}

/// Pairs each history with each form in which it can be stored.
fn in_all_forms(histories: &[History]) -> impl Iterator<Item = (&History, Form)> {
    histories.iter().flat_map(|history| FORMS.map(|form| (history, form)))
}

fn reason_settings() -> QueueSettings {
    QueueSettings {
        durable: true,
        dead_letter: dead_letter(),
        dead_letter_strategy: DeadLetterStrategy::AtLeastOnce,
        deduplication: Some(Box::new(Deduplication { ttl: None, size: None })),
        ..QueueSettings::default()
    }
}

/// Publishes a message whose number is also its deduplication key.
fn publish_once(bench: &mut Bench, number: u64) {
    let (mut table, mut properties) = (Vec::new(), Vec::new());
    TableWriter::new(&mut table).string("x-deduplication-header", number.to_string());
    let changes = PropertyChanges { headers: Change::Set(&table[..]), ..Default::default() };
    rewrite(&[0, 0], &changes, &mut properties).unwrap();
    let mut incoming = batch(&[]);
    incoming.block.push(&NewRecord {
        address: b"\x01x\x01k",
        properties: &properties,
        persistent: true,
        priority: 0,
        expires_at: None,
        body: Body::Inline(&number.to_le_bytes()),
    });
    bench.queue.publish(incoming, bench.now, &mut bench.fx);
}

const DESCRIPTION: &str = "a déscription that fills several keys";

/// Publishes five messages from `first` on. The first becomes a parked dead letter, the second is
/// delayed by 5 s, and the third is requeued twice, all with reasons. The fourth is acknowledged
/// with one, and the fifth has none.
fn give_reasons(bench: &mut Bench, first: u64) {
    (first..first + 5).for_each(|number| publish_once(bench, number));
    let consumer = first + 1;
    bench.consume(spec(consumer));
    for (at, summary, description, delay_ms, how) in [
        (0, "dead", DESCRIPTION, None, Settlement::Reject),
        (1, "", DESCRIPTION, Some(5000), Settlement::Requeue),
        (2, "replaced", "replaced", None, Settlement::Requeue),
        (2, "requeued", "", None, Settlement::Requeue),
        (3, "acknowledged", "", None, Settlement::Ack),
    ] {
        bench.take(consumer);
        let reason = Some(Reason::new(summary.as_bytes(), description.as_bytes()));
        let annotation = Annotation { reason, delay_ms };
        bench.queue.annotate(Seq(first + at), &annotation, bench.now, &mut bench.fx);
        bench.settle(consumer, first + at, 1, how);
    }
    bench.cancel(consumer);
}

/// Takes the emitted dead letters as `number/summary/description`.
fn dead_letters(bench: &mut Bench) -> Vec<String> {
    let mut all = Vec::new();
    for dead in bench.fx.dead_letters.drain(..) {
        for record in dead.first..dead.first + dead.n {
            let headers =
                Properties::new(dead.block.record(record).properties()).headers().unwrap();
            let text = |name| headers.get(name).and_then(|it| it.as_str()).unwrap_or_default();
            let number = number_of(&dead.block, record);
            all.push(format!("{number}/{}/{}", text(REASON_HEADER), text(DESCRIPTION_HEADER)));
        }
    }
    all
}

/// Rejects all ready messages, and returns their dead letters.
fn reject_all(queue: &mut Recovered) -> Vec<String> {
    for number in queue.take_all(spec(1)).iter().flat_map(numbers) {
        queue.bench.settle(1, number, 1, Settlement::Reject);
    }
    queue.bench.cancel(1);
    queue.load();
    dead_letters(&mut queue.bench)
}

#[test]
fn released_reasons_reach_their_dead_letters() {
    for (history, form) in in_all_forms(&[REASONS, REASONS_2]) {
        let case = (history.file, form);
        let mut queue = history.recover(form, reason_settings(), START.plus(4999));
        let parked = [0, 5].map(|number| format!("{number}/dead/{DESCRIPTION}"));
        assert_eq!(dead_letters(&mut queue.bench), parked, "{case:?}");
        assert_eq!(queue.bench.queue.reasons().count(), 6, "{case:?}");
        [2, 9].into_iter().for_each(|duplicate| publish_once(&mut queue.bench, duplicate));
        let ready = ["2/requeued/", "4//", "7/requeued/", "9//"];
        assert_eq!(reject_all(&mut queue), ready, "{case:?}");
        queue.bench.tick(1);
        let delayed = [1, 6].map(|number| format!("{number}//{DESCRIPTION}"));
        assert_eq!(reject_all(&mut queue), delayed, "{case:?}");
    }
}

/// The stored size of a batch of [`append_batches`]. Two of them fill a segment.
const BATCH_BYTES: u64 = 76;

fn stream_settings(max_bytes: Option<u64>, max_age: Option<u64>) -> QueueSettings {
    let stream = StreamSettings { max_bytes, max_age, segment_bytes: 2 * BATCH_BYTES };
    QueueSettings { durable: true, stream: Some(Box::new(stream)), ..QueueSettings::default() }
}

/// Appends batches of two messages, a second apart.
fn append_batches(bench: &mut Bench, batches: std::ops::Range<u64>) {
    for number in batches {
        bench.now = bench.now.plus(1000);
        bench.publish(2 * number..2 * number + 2);
    }
}

#[test]
fn released_stream_keeps_its_last_batch_and_the_sizes_and_ages_of_its_segments() {
    let now = START.plus(20_000);
    for (history, form) in in_all_forms(&[STREAM, STREAM_2]) {
        let case = (history.file, form);
        for (from, first) in [(StreamOffset::First, 0), (StreamOffset::Last, 20)] {
            let mut stream = history.recover(form, stream_settings(None, None), now);
            let read = StreamRead { from, filter: None };
            let deliveries = stream.take_all(ConsumerSpec { prefetch: 100, read, ..spec(1) });
            let found: Vec<_> = deliveries.iter().flat_map(numbers).collect();
            assert_eq!(found, Vec::from_iter(first..22), "{case:?}");
        }
        for n_kept in 1..=5 {
            for (less, first) in [(0, 20 - 4 * n_kept), (1, 24 - 4 * n_kept)] {
                let settings = stream_settings(Some(n_kept * 2 * BATCH_BYTES - less), None);
                let stream = history.recover(form, settings, now);
                assert_eq!(stream.bench.queue.offsets(), (first, 22), "{case:?}");
            }
        }
        let mut bench = history.recover(form, stream_settings(None, Some(60_000)), now).bench;
        for n_gone in 1..=5 {
            let due = START.plus(60_000 + 2000 * n_gone);
            assert_eq!(bench.queue.next_deadline(), Some(due), "{case:?}");
            bench.queue.tick(due, &mut bench.fx);
            assert_eq!(bench.queue.offsets(), (4 * n_gone, 22), "{case:?}");
        }
    }
}

fn group_settings() -> QueueSettings {
    let (kind, multiplier, jitter) = (RetryKind::Failed, 0, 0);
    let retry = DelayedRetry { kind, min: 5000, max: 60_000, multiplier, jitter };
    let delayed_retry = Some(Box::new(retry));
    QueueSettings { durable: true, counts_deliveries: true, delayed_retry, ..Default::default() }
}

/// Publishes two groups of two messages from `first` on. The head of the first group fails and
/// waits for its retry.
fn retry_in_groups(bench: &mut Bench, first: u64) {
    bench.queue.set_extensions(&grouped_by(Some(GROUP_HEADER)), bench.now, &mut bench.fx);
    let draft = |id| Draft { id, group: Some((id / 2) as u8), ..Draft::default() };
    bench.publish_drafts(&Vec::from_iter((first..first + 4).map(draft)));
    let consumer = first + 1;
    bench.consume(spec(consumer));
    assert!(bench.take(consumer).iter().flat_map(numbers).any(|number| number == first));
    bench.settle(consumer, first, 1, Settlement::RequeueFailed);
    bench.cancel(consumer);
}

#[test]
fn released_retries_hold_back_their_groups_until_they_are_due() {
    let sorted = |deliveries: Vec<Delivery>| {
        let mut all: Vec<_> = deliveries.iter().flat_map(numbers).collect();
        all.sort_unstable();
        all
    };
    for (history, form) in in_all_forms(&[GROUPS, GROUPS_2]) {
        let case = (history.file, form);
        let mut queue = history.recover(form, group_settings(), START.plus(4999));
        let Bench { queue: inner, now, fx } = &mut queue.bench;
        inner.set_extensions(&grouped_by(Some(GROUP_HEADER)), *now, fx);
        assert_eq!(sorted(queue.take_all(spec(1))), [2, 6], "{case:?}");
        queue.bench.tick(1);
        assert_eq!(sorted(queue.take_more(1)), [0, 4], "{case:?}");
        // The failure was counted, so the second one waits twice as long.
        queue.bench.settle(1, 0, 1, Settlement::RequeueFailed);
        assert_eq!(queue.bench.queue.next_deadline(), Some(START.plus(15_000)), "{case:?}");
    }
}
