//! Service Bus queues: sequence numbers, peeks, and scheduled and deferred messages.

mod forwarding;

use super::disk::Disk;
use super::support::{Bench, Draft, dead_letter, number_of, spec};
use crate::amendment::Amendment;
use crate::annotation::{Annotation, DESCRIPTION_HEADER, Reason};
use crate::format::QueueFormat;
use crate::ids::{ConsumerId, QueueId, Seq};
use crate::limits::{
    DELAY_MS_MAX, LOCK_BYTES_MAX, LOOKUP_MESSAGES_MAX, LOOKUP_NUMBERS_MAX, PEEK_BYTES_MAX,
    SCHEDULED_MESSAGES_MAX, WHOLE_REASON_BYTES_MAX,
};
use crate::queue::effects::{ConfirmOutcome, ConfirmRun, Effects, PublishBatch};
use crate::queue::lookup::{
    DEFER_MS, DeferredSettlement, Found, FoundMessage, Lookup, LookupError, OpenLookup, Progress,
    Schedule, State, enqueued_at, sequence_number,
};
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::queue::{Queue, Settlement};
use crate::record::sections::{Sections, SectionsBuf};
use crate::record::{Body, NewRecord};
use crate::settings::{DeadLetterStrategy, EffectiveSettings, QueueSettings};
use crate::time::Timestamp;
use leveret_codec::{Properties, TableWriter};
use leveret_model::behaviour::Behaviour;

const LOCK_MS: u64 = 5000;

/// A Service Bus queue with a fake store.
struct Fixture {
    bench: Bench,
    settings: EffectiveSettings,
    disk: Disk,
}

fn log_from(next: OpIndex) -> LogMode {
    LogMode::Kept { next, keep: Persistence::All, shown: Visibility::AtOnce }
}

fn create(settings: &EffectiveSettings, now: Timestamp) -> Queue {
    let mut queue = Queue::create(QueueId(1), "/".into(), "q".into(), settings.clone(), now);
    queue.log_mut().raise_format(QueueFormat::V2);
    queue
}

impl Fixture {
    fn new(set: impl FnOnce(&mut QueueSettings)) -> Self {
        let mut stored = QueueSettings {
            durable: true,
            quorum_consumers: true,
            counts_deliveries: true,
            dead_letter: dead_letter(),
            dead_letter_strategy: DeadLetterStrategy::AtLeastOnce,
            ..QueueSettings::default()
        };
        set(&mut stored);
        let visibility_timeout_ms = Some(LOCK_MS);
        let settings = EffectiveSettings {
            behaviours: super::support::numbered(),
            visibility_timeout_ms,
            ..stored.into()
        };
        let (now, mut fx) = (Timestamp(1000), Effects::default());
        let mut queue = create(&settings, now);
        queue.set_log(log_from(OpIndex(1)), now, &mut fx);
        Self { bench: Bench { queue, now, fx }, settings, disk: Disk::default() }
    }

    /// Writes all ops, and serves all reads.
    fn sync(&mut self) {
        let Bench { queue, now, fx } = &mut self.bench;
        self.disk.emitted(queue.log_mut().take_ops());
        self.disk.seal_for(queue);
        queue.mark_durable(queue.last_op().unwrap(), *now, fx);
        self.disk.answer_loads(queue, *now, fx);
    }

    fn checkpoint(&mut self) {
        self.sync();
        self.disk.checkpoint(self.bench.queue.checkpoint(OpIndex(u64::MAX)));
        self.sync();
    }

    /// Crashes. Messages in chunks are paged out afterwards.
    fn restart(&mut self) {
        self.disk.crash();
        let (recovery, Bench { queue, now, fx }) = (self.disk.recovery(), &mut self.bench);
        (*queue, *fx) = (create(&self.settings, *now), Effects::default());
        let log = log_from(recovery.next_op());
        queue.recover(recovery, log, *now, fx);
    }

    fn publish(&mut self, ids: std::ops::Range<u64>) {
        self.bench.publish(ids);
        self.sync();
    }

    /// Publishes one batch with a message for each delay, and returns their schedules' ids.
    fn offer(&mut self, first: u64, delays: &[Option<u64>], ttl: Option<u64>) -> Vec<u64> {
        let (now, mut batch, mut ids) = (self.bench.now, PublishBatch::default(), Vec::new());
        for (id, delay) in (first..).zip(delays) {
            let random = u128::from(id).to_le_bytes();
            let schedule = delay.map(|ms| Schedule::new(now.plus(ms), now, random).unwrap());
            let sections = schedule.map(|it| it.added_to(Sections::NONE).unwrap());
            let record = NewRecord {
                address: b"\0\0",
                // Only `app_id`, which is the last digit of the id.
                properties: &[0, 8, 1, b'0' + (id % 10) as u8],
                persistent: true,
                priority: 0,
                expires_at: ttl.map(|ms| now.plus(ms)),
                body: Body::Inline(&id.to_le_bytes()),
            };
            batch
                .block
                .push_with(&record, sections.as_ref().map_or(Sections::NONE, SectionsBuf::view));
            ids.extend(schedule.map(|it| it.id));
        }
        let (n, channel) = (batch.block.len(), spec(9).channel);
        batch.confirms.push(ConfirmRun { first_record: 0, n, channel, first_tag: 1 });
        self.bench.queue.publish(batch, now, &mut self.bench.fx);
        ids
    }

    fn look_up(&mut self, lookup: Lookup) -> Result<Found, LookupError> {
        let mut open = OpenLookup::new(lookup);
        for _ in 0..1000 {
            let progress =
                self.bench.queue.look_up(open.step(), self.bench.now, &mut self.bench.fx);
            if let Some(result) = open.advance(progress) {
                return result;
            }
            self.sync();
        }
        panic!("{open:?} makes no progress")
    }

    fn messages(&mut self, lookup: Lookup) -> Result<Vec<FoundMessage>, LookupError> {
        let Found::Messages(messages) = self.look_up(lookup)? else { panic!("no messages") };
        Ok(messages)
    }

    fn peek(&mut self, from: u64, n: u32) -> Vec<(u64, State, u32)> {
        let found = self.messages(Lookup::Peek { from, n, session: None }).unwrap();
        found.iter().map(|it| (it.number, it.state, it.n_failures)).collect()
    }

    fn lock(&mut self, numbers: &[u64], holder: u64) -> Result<Vec<FoundMessage>, LookupError> {
        self.messages(Lookup::Lock { numbers: numbers.to_vec(), holder, session: None })
    }

    fn settle(
        &mut self,
        number: u64,
        holder: u64,
        how: DeferredSettlement,
    ) -> Result<Found, LookupError> {
        self.look_up(Lookup::Settle { numbers: vec![number], holder, how, headers: Vec::new() })
    }

    /// Fetches the next message and defers it.
    fn defer(&mut self, headers: Vec<u8>) {
        let Bench { queue, now, fx } = &mut self.bench;
        let position = queue.get(*now, fx).unwrap().0.first_seq;
        let annotation = Annotation { reason: None, delay_ms: Some(DEFER_MS) };
        queue.amend(position, &Amendment { annotation, headers, author: None }, *now, fx).unwrap();
        self.bench.settle(0, position.0, 1, Settlement::Requeue);
        self.sync();
    }

    fn with_deferred(n: u64, set: impl FnOnce(&mut QueueSettings)) -> Self {
        let mut fixture = Self::new(set);
        fixture.publish(0..n);
        (0..n).for_each(|_| fixture.defer(Vec::new()));
        fixture
    }
}

#[test]
fn messages_are_numbered_from_1_and_no_number_is_used_twice() {
    let mut it = Fixture::new(|_| {});
    for (round, number) in [(0, 1), (1, 2), (2, 3)] {
        // The crash takes this message, so no consumer may have seen its number.
        it.bench.publish(90..91);
        assert_eq!(it.bench.get(), None);
        it.restart();
        it.publish(0..1);
        let (delivery, _) = it.bench.queue.get_no_ack(it.bench.now, &mut it.bench.fx).unwrap();
        assert_eq!(sequence_number(delivery.first_seq), number);
        if round == 0 { it.sync() } else { it.checkpoint() }
    }
}

#[test]
fn every_message_keeps_its_exact_arrival_time_also_when_it_is_amended() {
    let mut it = Fixture::new(|_| {});
    for id in 0..3 {
        it.publish(id..id + 1);
        it.bench.tick(1);
    }
    let mut headers = Vec::new();
    TableWriter::new(&mut headers).string("step", "two");
    it.defer(headers);
    it.checkpoint();
    it.restart();
    let found = it.messages(Lookup::Peek { from: 0, n: 9, session: None }).unwrap();
    let blocks = Vec::from_iter(found.iter().map(|it| it.delivery().unwrap().block));
    let times = Vec::from_iter(blocks.iter().map(|it| enqueued_at(&it.record(0)).unwrap().0));
    assert_eq!(times, [1000, 1001, 1002]);
    let headers = Properties::new(blocks[0].record(0).properties()).headers().unwrap();
    assert_eq!(headers.get("step").and_then(|it| it.as_str()), Some("two"));
}

#[test]
fn delivery_limit_counts_only_failures() {
    let mut it = Fixture::new(|settings| settings.delivery_limit = Some(2));
    it.publish(0..1);
    it.bench.consume(spec(1));
    for n_failures in 0..3 {
        for how in [Settlement::Requeue, Settlement::RequeueFailed] {
            assert_eq!(it.bench.take(1)[0].returns.failed, n_failures);
            it.bench.settle(1, 0, 1, how);
        }
    }
    assert_eq!(it.bench.deaths(), [(0, "delivery_limit")]);
}

#[test]
fn expired_lock_does_not_rest_its_consumer() {
    let mut it = Fixture::new(|_| {});
    [1, 2].into_iter().for_each(|id| it.bench.consume(spec(id)));
    it.bench.queue.rest_consumer(ConsumerId(1), LOCK_MS, it.bench.now, &mut it.bench.fx);
    it.publish(0..2);
    assert_eq!(it.bench.take_numbers(1), [0]);
}

#[test]
fn expired_messages_can_be_dropped_while_rejected_ones_are_dead_lettered() {
    let mut it = Fixture::new(|settings| settings.message_ttl = Some(10));
    let behaviours = it.settings.behaviours.with(Behaviour::DropsExpired);
    let settings = EffectiveSettings { behaviours, ..it.settings.clone() };
    it.bench.queue.configure(settings, it.bench.now, &mut it.bench.fx);
    it.publish(0..2);
    it.bench.get();
    it.bench.tick(10);
    it.bench.settle(0, 0, 1, Settlement::Reject);
    assert_eq!((it.bench.deaths(), it.bench.ready()), (vec![(0, "rejected")], 0));
    assert_eq!((it.bench.queue.discarded().expired, it.bench.fx.dropped.len()), (1, 1));
}

#[test]
fn peek_shows_every_state_in_order_also_from_disk() {
    let mut it = Fixture::new(|_| {});
    it.offer(0, &[None, None, None, None, Some(500), None], None);
    it.sync();
    it.defer(Vec::new());
    for (position, how) in [(1, Settlement::Ack), (2, Settlement::Reject)] {
        it.bench.get();
        it.bench.settle(0, position, 1, how);
    }
    it.bench.get();
    it.bench.settle(0, 3, 1, Settlement::RequeueFailed);
    it.bench.get();
    let all = [
        (1, State::Deferred, 0),
        (4, State::Active, 1),
        (5, State::Scheduled, 0),
        (6, State::Active, 0),
    ];
    let (counts, last_op) = (it.bench.queue.counts(), it.bench.queue.last_op());
    assert_eq!(it.peek(1, 10), all);
    assert_eq!((it.bench.queue.counts(), it.bench.queue.last_op()), (counts, last_op));
    it.checkpoint();
    it.restart();
    assert_eq!(it.peek(0, 10), all);
    assert_eq!((it.peek(2, 2), it.peek(u64::MAX, 2)), (all[1..3].to_vec(), vec![]));
    assert_eq!((it.bench.queue.log().n_deferred(), it.bench.queue.log().n_scheduled()), (1, 1));
}

#[test]
fn peek_is_bounded_in_messages_in_bytes_and_per_step() {
    let mut it = Fixture::new(|_| {});
    it.offer(0, &[None; 300], None);
    it.sync();
    assert_eq!(it.peek(1, u32::MAX).len(), LOOKUP_MESSAGES_MAX as usize);
    let session = Lookup::Peek { from: 1, n: 3, session: Some("9".into()) };
    let step = it.bench.queue.look_up(&session, it.bench.now, &mut it.bench.fx);
    assert_eq!(step, Progress::Peeked { messages: Vec::new(), next: 9 });
    assert_eq!(
        Vec::from_iter(it.messages(session).unwrap().iter().map(|it| it.number)),
        [10, 20, 30]
    );
    it.bench.publish_drafts(&[Draft { len: PEEK_BYTES_MAX / 2, ..Draft::default() }; 3]);
    it.sync();
    assert_eq!(it.peek(301, 3).len(), 2);
}

#[test]
fn ordinary_queue_allows_only_a_peek_of_one_priority() {
    let mut bench = Bench::new(QueueSettings { max_priority: Some(5), ..QueueSettings::default() });
    let peek = Lookup::Peek { from: 1, n: 9, session: None };
    let error =
        |bench: &mut Bench, lookup| match bench.queue.look_up(lookup, bench.now, &mut bench.fx) {
            Progress::Answered(result) => result.err(),
            other => panic!("{other:?}"),
        };
    let cancel = Lookup::Cancel(vec![1]);
    bench.publish_drafts(&[Draft { priority: 3, ..Draft::default() }]);
    assert_eq!(error(&mut bench, &peek), None);
    assert_eq!(error(&mut bench, &cancel), Some(LookupError::NotNumbered));
    bench.publish(1..2);
    assert_eq!(error(&mut bench, &peek), Some(LookupError::SeveralPriorities));
}

#[test]
fn scheduled_message_is_delivered_when_due_and_its_ttls_start_then() {
    for (queue_ttl, own_ttl) in [(Some(100), None), (None, Some(100))] {
        let mut it = Fixture::new(|settings| settings.message_ttl = queue_ttl);
        it.offer(1, &[Some(500), Some(500)], own_ttl);
        it.sync();
        it.bench.tick(499);
        assert_eq!((it.bench.get(), it.bench.queue.next_deadline()), (None, Some(Timestamp(1500))));
        it.bench.tick(100);
        let (delivery, _) = it.bench.queue.get(it.bench.now, &mut it.bench.fx).unwrap();
        let enqueued = enqueued_at(&delivery.block.record(delivery.first));
        assert_eq!((delivery.redelivered, enqueued), (false, Some(Timestamp(1500))));
        it.bench.tick(1);
        assert_eq!(it.bench.deaths(), [(2, "expired")]);
    }
}

#[test]
fn scheduled_message_does_not_reveal_earlier_ones_before_they_are_durable() {
    let mut it = Fixture::new(|_| {});
    it.offer(1, &[None, Some(500)], None);
    assert_eq!(it.bench.get(), None);
    it.sync();
    assert_eq!(it.bench.get(), Some(1));
}

#[test]
fn scheduled_messages_are_cancelled_by_number_or_id_after_a_restart() {
    let mut it = Fixture::new(|_| {});
    let ids = it.offer(1, &[Some(500); 20], None);
    it.publish(21..22);
    it.checkpoint();
    it.restart();
    let (last, unknown) = (ids[19], ids[19] + 1);
    assert_eq!(
        it.look_up(Lookup::Locate(vec![last, unknown])),
        Ok(Found::Numbers(vec![20, unknown]))
    );
    let cancelled = [&ids[2..], &[1, 3, 21, 0, unknown, u64::MAX]].concat();
    assert_eq!(it.look_up(Lookup::Cancel(cancelled)), Ok(Found::Done));
    it.restart();
    assert_eq!(it.peek(1, 9), [(2, State::Scheduled, 0), (21, State::Active, 0)]);
}

#[test]
fn new_leader_parks_a_scheduled_message_whose_delay_it_has_not_received() {
    let (mut leader, mut it) = (Fixture::new(|_| {}), Fixture::new(|_| {}));
    leader.offer(1, &[Some(500), None], None);
    let (publish, Bench { queue, now, fx }) =
        (leader.bench.queue.log_mut().take_ops().remove(0), &mut it.bench);
    queue.step_down(fx);
    queue.apply_op(publish.index, publish.op);
    queue.become_leader(publish.index, *now, fx);
    queue.set_delivery_enabled(true, *now, fx);
    it.sync();
    assert_eq!(it.peek(1, 9), [(1, State::Scheduled, 0), (2, State::Active, 0)]);
}

#[test]
fn schedules_are_bounded_in_number_and_time() {
    let mut it = Fixture::new(|_| {});
    it.offer(0, &[Some(500); SCHEDULED_MESSAGES_MAX as usize], None);
    it.offer(0, &[Some(500)], None);
    assert_eq!(it.bench.confirms(), [(1, ConfirmOutcome::Rejected)]);
    let too_late = Schedule::new(Timestamp(DELAY_MS_MAX + 1), Timestamp(0), [0; 16]);
    assert_eq!(too_late, Err(LookupError::TooFarAhead));
}

#[test]
fn deferred_message_is_received_only_by_its_number_and_by_one_holder() {
    let mut it = Fixture::with_deferred(2, |settings| settings.delivery_limit = Some(1));
    it.checkpoint();
    it.restart();
    assert_eq!((it.bench.get(), it.bench.queue.next_deadline()), (None, None));
    for unknown in [0, 3, u64::MAX] {
        assert_eq!(it.lock(&[1, unknown], 6), Err(LookupError::NotFound(unknown)));
    }
    let locked = it.lock(&[2, 1, 2], 7).unwrap();
    let bodies = locked.iter().map(|it| number_of(&it.delivery().unwrap().block, 0));
    assert_eq!(Vec::from_iter(bodies), [1, 0]);
    assert_eq!(locked[0].locked_until, Some(it.bench.now.plus(LOCK_MS)));
    assert_eq!(it.lock(&[1], 8), Err(LookupError::Locked(1)));
    assert_eq!(it.settle(1, 8, DeferredSettlement::Complete), Err(LookupError::LockLost(1)));
    for _ in 0..2 {
        assert_eq!(it.settle(1, 7, DeferredSettlement::Abandon), Ok(Found::Done));
        assert_eq!(it.settle(2, 7, DeferredSettlement::Complete), Ok(Found::Done));
    }
    it.restart();
    assert_eq!(it.peek(1, 9), [(1, State::Deferred, 1)]);
    assert_eq!((it.bench.queue.purge(&mut it.bench.fx), it.bench.queue.log().n_deferred()), (1, 0));
}

#[test]
fn lock_of_a_deferred_message_is_renewed_or_expires_as_a_failure() {
    let mut it = Fixture::with_deferred(1, |_| {});
    it.lock(&[1], 7).unwrap();
    it.bench.tick(LOCK_MS - 1);
    let renew = |number| Lookup::Renew { numbers: vec![number], holder: 7 };
    assert_eq!(it.look_up(renew(1)), Ok(Found::LockedUntil(it.bench.now.plus(LOCK_MS))));
    assert_eq!(it.look_up(renew(2)), Err(LookupError::LockLost(2)));
    it.bench.tick(LOCK_MS - 1);
    assert_eq!(it.lock(&[1], 8), Err(LookupError::Locked(1)));
    it.bench.tick(1);
    assert_eq!(it.lock(&[1], 8).unwrap()[0].n_failures, 1);
    assert_eq!(it.look_up(renew(1)), Err(LookupError::LockLost(1)));
    it.settle(1, 8, DeferredSettlement::Release).unwrap();
    assert_eq!(it.lock(&[1], 9).unwrap()[0].n_failures, 1);
}

#[test]
fn ended_lock_of_a_deferred_message_is_not_renewed() {
    let mut fixture = Fixture::with_deferred(3, |_| {});
    fixture.lock(&[1, 2, 3], 7).unwrap();
    let renew = |number| Lookup::Renew { numbers: vec![number], holder: 7 };
    for (number, how) in [(1, DeferredSettlement::Abandon), (2, DeferredSettlement::Complete)] {
        fixture.settle(number, 7, how).unwrap();
        assert_eq!(fixture.look_up(renew(number)), Err(LookupError::LockLost(number)));
    }
    fixture.bench.tick(LOCK_MS);
    assert_eq!(fixture.look_up(renew(3)), Err(LookupError::LockLost(3)));
}

#[test]
fn deferred_message_is_dead_lettered_at_the_delivery_limit() {
    let mut fixture = Fixture::with_deferred(3, |settings| settings.delivery_limit = Some(1));
    fixture.lock(&[1, 2], 6).unwrap();
    fixture.bench.tick(LOCK_MS);
    fixture.lock(&[1, 2, 3], 7).unwrap();
    fixture.settle(1, 7, DeferredSettlement::Abandon).unwrap();
    fixture.bench.tick(LOCK_MS);
    assert_eq!(fixture.lock(&[3, 2], 8), Err(LookupError::NotFound(2)));
    assert_eq!(fixture.bench.deaths(), [(0, "delivery_limit"), (1, "delivery_limit")]);
    assert_eq!(fixture.lock(&[3], 9).unwrap()[0].n_failures, 1, "an expiry counts once");
}

#[test]
fn lock_is_lost_if_its_message_is_active_again() {
    let mut it = Fixture::new(|_| {});
    it.publish(0..1);
    assert_eq!(it.settle(1, 7, DeferredSettlement::Complete), Err(LookupError::LockLost(1)));
}

#[test]
fn deferred_message_is_dead_lettered_with_its_whole_reason() {
    let text = "é".repeat(WHOLE_REASON_BYTES_MAX / 2);
    assert_eq!(Reason::whole("", &format!("{text}a")), None);
    let how = DeferredSettlement::DeadLetter(Reason::whole(&text, &text));
    let mut it = Fixture::with_deferred(1, |_| {});
    it.settle(1, 7, how.clone()).unwrap();
    it.restart();
    it.sync();
    let letter = &it.bench.fx.dead_letters[0];
    let headers =
        Properties::new(letter.block.record(letter.first).properties()).headers().unwrap();
    assert_eq!(headers.get(DESCRIPTION_HEADER).and_then(|it| it.as_str()), Some(&*text));
    assert_eq!((letter.held_at, it.bench.queue.log().n_deferred()), (Some(Seq(0)), 0));

    let mut it = Fixture::with_deferred(1, |settings| settings.dead_letter = None);
    assert_eq!(it.settle(1, 7, how.clone()), Err(LookupError::NoDeadLetterExchange));
    let mut it = Fixture::with_deferred(9, |_| {});
    let refused = (1..=9).find_map(|number| it.settle(number, 7, how.clone()).err());
    assert_eq!(
        (refused, it.bench.queue.log().n_deferred()),
        (Some(LookupError::AnnotationRefused), 2)
    );
}

#[test]
fn deferred_message_expires_only_when_it_is_asked_for() {
    let mut it = Fixture::with_deferred(1, |settings| settings.message_ttl = Some(10));
    it.bench.tick(100);
    assert_eq!(it.peek(1, 9), [(1, State::Deferred, 0)]);
    assert_eq!(it.lock(&[1], 7), Err(LookupError::NotFound(1)));
    assert_eq!(it.bench.deaths(), [(0, "expired")]);
}

#[test]
fn lookups_are_bounded_in_numbers_and_bytes() {
    let mut it = Fixture::new(|_| {});
    it.bench.publish_drafts(&[Draft { len: LOCK_BYTES_MAX as usize, ..Draft::default() }; 2]);
    it.sync();
    (0..2).for_each(|_| it.defer(Vec::new()));
    assert_eq!(it.lock(&[1, 2], 7).err(), Some(LookupError::TooLarge));
    assert!(it.lock(&[1], 7).is_ok());
    let too_many = Some(LookupError::TooManyNumbers);
    assert_eq!(it.lock(&[2; LOOKUP_MESSAGES_MAX as usize + 1], 7).err(), too_many);
    assert_eq!(it.look_up(Lookup::Cancel(vec![1; LOOKUP_NUMBERS_MAX + 1])).err(), too_many);
}

#[test]
fn peek_is_a_use_and_a_consumer_or_a_scheduled_message_is_a_lasting_one() {
    let mut fixture = Fixture::new(|_| {});
    let created = fixture.bench.now;
    fixture.bench.tick(10);
    fixture.publish(0..1);
    assert_eq!(fixture.bench.queue.unused_since(), Some(created));
    fixture.peek(1, 1);
    assert_eq!(fixture.bench.queue.unused_since(), Some(fixture.bench.now));
    fixture.offer(1, &[Some(1000)], None);
    fixture.sync();
    assert_eq!(fixture.bench.queue.unused_since(), None);

    let mut fixture = Fixture::new(|_| {});
    fixture.bench.consume(spec(1));
    assert_eq!(fixture.bench.queue.unused_since(), None);
    fixture.bench.tick(10);
    fixture.bench.cancel(1);
    assert_eq!(fixture.bench.queue.unused_since(), Some(fixture.bench.now));
}

#[test]
fn removal_is_confirmed_once_it_is_durable() {
    let mut fixture = Fixture::new(|_| {});
    fixture.offer(0, &[Some(9000)], None);
    fixture.sync();
    let question = Lookup::ConfirmRemoval(vec![0, 7]);
    let step = |fixture: &mut Fixture, lookup: &Lookup| {
        let Bench { queue, now, fx } = &mut fixture.bench;
        queue.look_up(lookup, *now, fx)
    };
    assert_eq!(step(&mut fixture, &question), Progress::Answered(Ok(Found::Numbers(vec![0]))));
    step(&mut fixture, &Lookup::Cancel(vec![1]));
    assert!(matches!(step(&mut fixture, &question), Progress::Changed(_)));
    assert!(fixture.bench.queue.awaits_durability());
    fixture.sync();
    assert_eq!(step(&mut fixture, &question), Progress::Answered(Ok(Found::Done)));
}
