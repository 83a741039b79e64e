//! Message groups: one scenario per rule. A message's number is its position plus 1.

mod random;

use super::disk::Disk;
use super::support::{Bench, Draft, GROUP_HEADER, dead_letter, grouped_by, spec};
use crate::annotation::Annotation;
use crate::ids::{ConsumerId, Seq, SeqRange};
use crate::limits::{GROUP_LOOK_AHEAD_BYTES, GROUP_LOOK_AHEAD_MESSAGES, LARGE_BLOCK_BYTES};
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::delivery::failover::{ConsumerWait, Resumed};
use crate::queue::effects::PublishBatch;
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::queue::{Settle, Settlement};
use crate::record::{Body, NewRecord};
use crate::settings::{DelayedRetry, QueueSettings, RetryKind};
use leveret_codec::{PropertiesWriter, TableWriter, ValueView};

const RETRY_MS: u64 = 100;

fn with_retry() -> QueueSettings {
    let (kind, min, max) = (RetryKind::All, RETRY_MS, RETRY_MS);
    let retry = DelayedRetry { kind, min, max, multiplier: 0, jitter: 0 };
    let delayed_retry = Some(Box::new(retry));
    QueueSettings { durable: true, counts_deliveries: true, delayed_retry, ..Default::default() }
}

fn position(number: u64) -> SeqRange {
    SeqRange { first: Seq(number - 1), n: 1 }
}

/// A queue with message groups and a fake store.
struct Grouped {
    bench: Bench,
    disk: Disk,
    n_published: u64,
}

impl Grouped {
    fn new(settings: QueueSettings) -> Self {
        let mut bench = Bench::new(settings);
        if bench.queue.settings().durable {
            let (keep, shown) = (Persistence::All, Visibility::AtOnce);
            let log = LogMode::Kept { next: OpIndex(1), keep, shown };
            bench.queue.set_log(log, bench.now, &mut bench.fx);
        }
        let mut grouped = Self { bench, disk: Disk::default(), n_published: 0 };
        grouped.group_by(Some(GROUP_HEADER));
        grouped
    }

    fn plain() -> Self {
        Self::new(QueueSettings::default())
    }

    fn durable() -> Self {
        Self::new(QueueSettings { durable: true, ..QueueSettings::default() })
    }

    fn group_by(&mut self, header: Option<&str>) {
        let Bench { queue, now, fx } = &mut self.bench;
        queue.set_extensions(&grouped_by(header), *now, fx);
    }

    /// Publishes one message per letter, which is its group; `-` is none.
    fn publish(&mut self, groups: &str) {
        self.publish_like(groups, Draft::default());
    }

    fn publish_like(&mut self, groups: &str, like: Draft) {
        let draft = |(id, group)| Draft { id, group: Some(group).filter(|it| *it != b'-'), ..like };
        let drafts = Vec::from_iter((self.n_published + 1..).zip(groups.bytes()).map(draft));
        self.n_published += drafts.len() as u64;
        self.bench.publish_drafts(&drafts);
    }

    fn consume(&mut self, id: u64, prefetch: u16) {
        self.bench.consume(ConsumerSpec { prefetch, ..spec(id) });
    }

    /// Returns the numbers that a consumer takes once all loads are answered.
    fn take(&mut self, id: u64) -> Vec<i64> {
        self.disk.answer_loads(&mut self.bench.queue, self.bench.now, &mut self.bench.fx);
        self.bench.take_numbers(id)
    }

    fn settle(&mut self, by: u64, number: u64, how: Settlement) {
        self.bench.settle(by, number - 1, 1, how);
    }

    fn sync(&mut self) {
        let Bench { queue, now, fx } = &mut self.bench;
        self.disk.emitted(queue.log_mut().take_ops());
        self.disk.seal_for(queue);
        queue.mark_durable(queue.last_op().unwrap_or_default(), *now, fx);
    }

    fn page_out(&mut self) {
        self.disk.emitted(self.bench.queue.log_mut().take_ops());
        if let Some(checkpoint) = self.bench.queue.page_out(usize::MAX).checkpoint {
            self.disk.checkpoint(checkpoint);
        }
        self.sync();
    }

    fn restart(&mut self) {
        self.sync();
        let Bench { queue, now, fx } = &mut self.bench;
        fx.clear();
        *queue = self.disk.recover(queue.settings().clone(), Persistence::All, *now, fx);
        self.group_by(Some(GROUP_HEADER));
    }

    /// Makes the queue a new leader that waits for the consumers of the previous one.
    fn fail_over(&mut self) {
        let Bench { queue, now, fx } = &mut self.bench;
        queue.detach_consumers();
        queue.step_down(fx);
        queue.become_leader(queue.last_op().unwrap_or_default(), *now, fx);
        queue.set_consumer_wait(ConsumerWait::HoldDeliveries, *now, fx);
    }

    fn resume(&mut self, id: u64, held: &[SeqRange]) {
        let Bench { queue, now, fx } = &mut self.bench;
        let adopted = queue.resume(spec(id), Resumed { held, ..Resumed::default() }, *now, fx);
        assert_eq!(adopted.unwrap(), held);
    }

    fn end_failover(&mut self) {
        let Bench { queue, now, fx } = &mut self.bench;
        queue.set_delivery_enabled(true, *now, fx);
        queue.set_consumer_wait(ConsumerWait::None, *now, fx);
    }

    fn is_look_ahead_full(&self) -> bool {
        self.bench.queue.flow().groups.unwrap().is_look_ahead_full
    }
}

#[test]
fn each_group_has_one_message_out_and_other_messages_are_free() {
    let mut queue = Grouped::plain();
    queue.publish("aab--ba");
    queue.consume(1, 0);
    assert_eq!(queue.take(1), [1, 3, 4, 5]);
    let flow = queue.bench.queue.flow().groups.unwrap();
    assert_eq!((flow.n_waiting, flow.n_blocked_groups, queue.bench.ready()), (3, 2, 3));
    queue.settle(1, 3, Settlement::Ack);
    queue.settle(1, 1, Settlement::Reject);
    assert_eq!(queue.take(1), [6, 2]);
}

#[test]
fn requeued_message_comes_before_the_rest_of_its_group() {
    for quorum_consumers in [false, true] {
        let mut queue = Grouped::new(QueueSettings { quorum_consumers, ..Default::default() });
        queue.consume(1, 0);
        queue.publish("aab");
        queue.consume(2, 0);
        // The first consumer leaves before it has taken anything.
        queue.bench.cancel(1);
        let taken = queue.bench.take(2);
        assert_eq!(taken.len(), 2);
        let (consumer, how) = (Some(ConsumerId(2)), Settlement::RequeueFailed);
        let range = SeqRange { first: taken[0].first_seq, n: 1 };
        let Bench { queue: inner, now, fx } = &mut queue.bench;
        inner.settle(&[Settle { consumer, range, how }], *now, fx);
        assert_eq!(queue.take(2), [-1]);
    }
}

#[test]
fn values_of_any_type_form_groups() {
    use ValueView::{Bool, ByteArray, Double, Float, Int, Long, LongString, Void};
    let decimal = ValueView::Decimal { scale: 1, value: 15 };
    let groups: [&[ValueView<'_>]; 9] = [
        &[Int(-42), Long(-42), Double(-42.0), LongString(b"-42"), ByteArray(b"-42")],
        &[ValueView::Byte(0), Float(-0.0), LongString(b"0")],
        &[ValueView::Timestamp(u64::MAX), LongString(b"18446744073709551615")],
        &[Float(1.5), Double(1.5)],
        &[decimal, decimal],
        &[Bool(true), LongString(b"true")],
        &[LongString(b""), LongString(b"")],
        &[Void],
        &[Void],
    ];
    let (mut queue, mut batch, mut firsts) =
        (Grouped::plain(), PublishBatch::default(), Vec::new());
    for values in groups {
        firsts.push(i64::from(batch.block.len()));
        for value in values {
            let mut headers = Vec::new();
            TableWriter::new(&mut headers).value(GROUP_HEADER, *value);
            let properties = PropertiesWriter { headers: Some(&headers), ..Default::default() };
            let body = u64::from(batch.block.len()).to_le_bytes();
            batch.block.push(&NewRecord {
                address: b"\x01x\x01k",
                properties: &properties.to_bytes().unwrap(),
                persistent: false,
                priority: 0,
                expires_at: None,
                body: Body::Inline(&body),
            });
        }
    }
    queue.bench.queue.publish(batch, queue.bench.now, &mut queue.bench.fx);
    queue.consume(1, 0);
    assert_eq!(queue.take(1), firsts);
}

#[test]
fn get_skips_busy_groups_and_waits_for_a_settlement_to_be_durable() {
    let mut queue = Grouped::durable();
    queue.publish("aab");
    assert_eq!([(); 3].map(|()| queue.bench.get()), [Some(1), Some(3), None]);
    let asked_at = queue.bench.queue.last_op().unwrap();
    assert!(!queue.bench.queue.should_retry_get() && !queue.bench.queue.may_free_group(asked_at));
    queue.settle(0, 1, Settlement::Ack);
    assert_eq!(queue.bench.get(), None);
    assert!(!queue.bench.queue.may_free_group(asked_at));
    assert!(queue.bench.queue.may_free_group(queue.bench.queue.last_op().unwrap()));
    queue.sync();
    assert_eq!(queue.bench.get(), Some(2));
}

#[test]
fn no_ack_consumer_gets_a_whole_group_in_order() {
    let mut queue = Grouped::plain();
    queue.publish("aaab");
    queue.bench.consume(ConsumerSpec { no_ack: true, ..spec(1) });
    assert_eq!(queue.take(1), [1, 4, 2, 3]);
}

#[test]
fn higher_priority_goes_first_in_its_group_but_waits_for_an_unsettled_message() {
    let mut queue = Grouped::new(QueueSettings { max_priority: Some(5), ..Default::default() });
    queue.publish("aab");
    assert_eq!(queue.bench.get(), Some(1));
    queue.publish_like("ab", Draft { priority: 5, ..Draft::default() });
    queue.consume(1, 0);
    assert_eq!(queue.take(1), [5]);
    queue.settle(0, 1, Settlement::Ack);
    assert_eq!(queue.take(1), [4]);
}

#[test]
fn expired_message_is_skipped_behind_a_blocked_head() {
    let mut queue =
        Grouped::new(QueueSettings { dead_letter: dead_letter(), ..Default::default() });
    queue.publish("aa");
    queue.publish_like("bb", Draft { expires_at: Some(1010), ..Draft::default() });
    queue.publish("b");
    queue.bench.tick(10);
    queue.consume(1, 0);
    assert_eq!(queue.take(1), [1, 5]);
    assert_eq!(queue.bench.deaths(), [(3, "expired"), (4, "expired")]);
}

#[test]
fn look_ahead_ends_at_its_message_limit_and_resumes_when_messages_expire() {
    let mut queue = Grouped::plain();
    queue.consume(1, 0);
    queue.publish("a");
    queue.publish_like("a", Draft { expires_at: Some(1010), ..Draft::default() });
    let limit = GROUP_LOOK_AHEAD_MESSAGES as i64;
    queue.publish(&"a".repeat(limit as usize - 2));
    queue.publish("bac");
    assert_eq!(queue.take(1), [1, limit + 1]);
    assert!(queue.is_look_ahead_full());
    assert!(!queue.bench.queue.needs_backpressure(queue.bench.now));
    queue.bench.tick(10);
    assert_eq!(queue.take(1), [limit + 3]);
    assert_eq!(queue.bench.queue.next_deadline(), None);
}

#[test]
fn look_ahead_ends_at_its_byte_limit_and_a_length_limit_makes_room() {
    let mut queue = Grouped::plain();
    queue.consume(1, 0);
    queue.publish("a");
    queue
        .publish_like("aa", Draft { len: GROUP_LOOK_AHEAD_BYTES as usize / 2, ..Draft::default() });
    queue.publish("b");
    assert_eq!((queue.take(1), queue.is_look_ahead_full()), (vec![1], true));
    let Bench { queue: inner, now, fx } = &mut queue.bench;
    inner.set_settings(QueueSettings { max_length: Some(2), ..Default::default() }, *now, fx);
    assert!(inner.next_deadline().is_some_and(|at| at <= *now));
    queue.bench.tick(0);
    assert_eq!(queue.take(1), [4]);
}

#[test]
fn backlog_beyond_the_deliveries_stays_paged_out() {
    let mut queue = Grouped::durable();
    let groups = "abcdefghijklmnopqrstuvwxyz".repeat(4);
    (0..100).for_each(|_| queue.publish_like(&groups, Draft { len: 1000, ..Draft::default() }));
    queue.page_out();
    queue.consume(1, 10);
    let mut taken = Vec::new();
    while taken.len() < 500 {
        let numbers = queue.take(1);
        numbers.iter().for_each(|number| queue.settle(1, *number as u64, Settlement::Ack));
        taken.extend(numbers);
        queue.sync();
    }
    assert!(taken.is_sorted());
    assert!(
        queue.bench.queue.paged_out().0 > 9_000 && queue.bench.queue.groups().memory() < 100_000
    );
}

#[test]
fn large_block_at_the_end_of_the_look_ahead_is_evicted_while_another_is_awaited() {
    for is_short in [false, true] {
        let mut queue = Grouped::durable();
        let large = Draft { len: LARGE_BLOCK_BYTES, ..Draft::default() };
        queue.publish_like("a", large);
        queue.consume(1, 1);
        assert_eq!(queue.take(1), [1]);
        queue.page_out();
        queue.bench.queue.log_mut().set_short_of_memory(is_short);
        queue.settle(1, 1, Settlement::Requeue);
        queue.publish_like("b", large);
        assert!(queue.bench.queue.is_loading());
        queue.page_out();
        assert_eq!(queue.bench.queue.paged_out().0, 2);
        assert_eq!(queue.take(1), [-1]);
        queue.settle(1, 1, Settlement::Ack);
        assert_eq!(queue.take(1), [2]);
    }
}

#[test]
fn delayed_retry_blocks_its_group_after_a_restart_with_everything_paged_out() {
    let mut queue = Grouped::new(QueueSettings { max_priority: Some(5), ..with_retry() });
    let large = Draft { len: 300_000, ..Draft::default() };
    ["a", "b", "c", "d"].into_iter().for_each(|group| queue.publish_like(group, large));
    queue.consume(1, 0);
    assert_eq!(queue.take(1), [1, 2, 3, 4]);
    (1..=4).for_each(|number| queue.settle(1, number, Settlement::Requeue));
    queue.publish_like("ade", Draft { priority: 5, ..Draft::default() });
    assert_eq!(queue.take(1), [7]);
    queue.bench.cancel(1);
    queue.page_out();
    queue.restart();
    assert_eq!(queue.bench.queue.paged_out().0, 4);
    assert!(queue.bench.get().is_none() && queue.bench.queue.should_retry_get());
    queue.consume(1, 0);
    assert_eq!(queue.take(1), [-7]);
    assert!(queue.bench.queue.paged_out().0 >= 3, "chunks are read one after another");
    queue.bench.tick(RETRY_MS);
    assert_eq!(queue.take(1), [-5, -6, -2, -3]);
}

#[test]
fn resumed_consumer_keeps_its_groups_blocked() {
    let mut queue = Grouped::new(with_retry());
    queue.publish("abcabc");
    queue.consume(1, 0);
    assert_eq!(queue.take(1), [1, 2, 3]);
    // The next leader has this delay, and does not know that it has ended.
    queue.settle(1, 2, Settlement::Requeue);
    queue.fail_over();
    queue.page_out();
    queue.bench.queue.set_delivery_enabled(true, queue.bench.now, &mut queue.bench.fx);
    assert!(queue.bench.get().is_none() && queue.bench.queue.may_free_group(OpIndex(0)));
    queue.resume(1, &[position(1), position(2)]);
    queue.end_failover();
    queue.bench.tick(RETRY_MS);
    assert_eq!(queue.take(1), [-3]);
    queue.settle(1, 2, Settlement::Ack);
    queue.sync();
    assert_eq!(queue.take(1), [-5]);
}

#[test]
fn held_message_neither_expires_nor_overflows_before_its_consumer_resumes() {
    let (message_ttl, max_length) = (Some(50), Some(2));
    let mut queue = Grouped::new(QueueSettings { message_ttl, max_length, ..Default::default() });
    queue.consume(1, 0);
    queue.publish("a");
    queue.bench.tick(40);
    queue.publish("aa");
    assert_eq!(queue.take(1), [1]);
    queue.fail_over();
    queue.bench.queue.set_delivery_enabled(true, queue.bench.now, &mut queue.bench.fx);
    queue.publish("a");
    queue.bench.tick(20);
    assert_eq!(queue.bench.queue.next_deadline(), None);
    queue.resume(1, &[position(1)]);
    queue.end_failover();
    assert_eq!((queue.take(1), queue.bench.ready()), (vec![], 2));
}

#[test]
fn ack_for_an_earlier_leader_is_durable_before_its_group_goes_on() {
    let mut queue = Grouped::durable();
    queue.publish("baa");
    queue.fail_over();
    queue.end_failover();
    assert_eq!(queue.bench.get(), Some(-1));
    let ack = Settle { consumer: None, range: position(2), how: Settlement::Ack };
    queue.bench.queue.settle_from_earlier_leader(&ack, &mut queue.bench.fx);
    queue.consume(1, 0);
    assert!(queue.take(1).is_empty());
    queue.sync();
    assert_eq!(queue.take(1), [-3]);
}

#[test]
fn header_is_set_changed_and_removed_with_unsettled_deliveries() {
    let mut queue = Grouped::plain();
    queue.group_by(None);
    queue.publish("aaabb");
    queue.consume(1, 2);
    assert_eq!(queue.take(1), [1, 2]);
    queue.consume(2, 0);
    queue.group_by(Some(GROUP_HEADER));
    assert_eq!(queue.take(2), [4]);
    queue.settle(1, 1, Settlement::Requeue);
    assert!(queue.take(1).is_empty() && queue.take(2).is_empty());
    queue.bench.cancel(1);
    queue.settle(1, 2, Settlement::Requeue);
    assert_eq!(queue.take(2), [-1]);
    queue.group_by(Some("other"));
    assert_eq!(queue.take(2).iter().map(|it| it.abs()).collect::<Vec<_>>(), [2, 3, 5]);
    queue.group_by(Some(GROUP_HEADER));
    queue.publish("ab");
    assert!(queue.take(2).is_empty());
    queue.group_by(None);
    assert_eq!(queue.take(2), [6, 7]);
}

#[test]
fn order_holds_through_a_visibility_timeout_and_an_annotated_delay() {
    let mut queue = Grouped::plain();
    queue.publish("aab");
    queue.consume(1, 1);
    assert_eq!(queue.take(1), [1]);
    queue.consume(2, 0);
    assert_eq!(queue.take(2), [3]);
    let bench = &mut queue.bench;
    bench.queue.rest_consumer(ConsumerId(1), 1_000, bench.now, &mut bench.fx);
    queue.settle(1, 1, Settlement::RequeueFailed);
    assert_eq!((queue.take(1), queue.take(2)), (vec![], vec![-1]));
    let (bench, annotation) = (&mut queue.bench, Annotation { reason: None, delay_ms: Some(50) });
    bench.queue.annotate(position(1).first, &annotation, bench.now, &mut bench.fx);
    queue.settle(2, 1, Settlement::Requeue);
    queue.bench.tick(49);
    assert!(queue.take(2).is_empty());
    queue.bench.tick(1);
    assert_eq!(queue.take(2), [-1]);
    queue.settle(2, 1, Settlement::Ack);
    assert_eq!(queue.take(2), [2]);
}

#[test]
fn held_message_blocks_its_group_until_it_is_released_or_removed() {
    let mut queue = Grouped::plain();
    queue.publish("aabbcc");
    let Bench { queue: inner, now, fx } = &mut queue.bench;
    inner.hold(&[Seq(0), Seq(2)], *now, fx);
    assert_eq!(inner.delete_chosen(&[Seq(4)], *now, fx), 1);
    queue.consume(1, 0);
    assert_eq!(queue.take(1), [6]);
    let Bench { queue: inner, now, fx } = &mut queue.bench;
    inner.release_held(&[Seq(0)], *now, fx);
    assert_eq!(inner.remove_held(&[Seq(2)], *now, fx), 1);
    assert_eq!(queue.take(1), [1, 4]);
}

#[test]
fn removing_a_delayed_retry_frees_its_group_once_that_is_durable() {
    for is_purged in [true, false] {
        let mut queue = Grouped::new(with_retry());
        queue.publish("a");
        queue.consume(1, 0);
        assert_eq!(queue.take(1), [1]);
        queue.settle(1, 1, Settlement::Requeue);
        let Bench { queue: inner, now, fx } = &mut queue.bench;
        let n = if is_purged { inner.purge(fx) } else { inner.delete_chosen(&[Seq(0)], *now, fx) };
        assert_eq!((n, inner.n_messages(), inner.next_deadline()), (1, 0, None));
        queue.publish("a");
        assert_eq!(queue.take(1), [0; 0]);
        queue.sync();
        assert_eq!(queue.take(1), [2]);
        queue.restart();
        assert_eq!(queue.bench.queue.n_messages(), 1);
    }
}

#[test]
fn delayed_retry_expires_on_time_and_frees_its_group() {
    for is_paged_out in [false, true] {
        let mut queue = Grouped::new(QueueSettings { dead_letter: dead_letter(), ..with_retry() });
        let large = Draft { len: 300_000, ..Draft::default() };
        let expires_at = Some(queue.bench.now.0 + RETRY_MS / 2);
        queue.publish_like("a", Draft { expires_at, ..large });
        queue.publish_like("a", large);
        queue.consume(1, 0);
        assert_eq!(queue.take(1), [1]);
        if is_paged_out {
            queue.page_out();
            assert!(queue.bench.queue.messages()[0].needs_load(0));
        }
        queue.settle(1, 1, Settlement::Requeue);
        assert_eq!(queue.take(1), [0; 0]);
        queue.bench.tick(RETRY_MS / 2 - 1);
        assert_eq!(queue.bench.queue.counts().delayed, 1);
        queue.bench.tick(1);
        assert_eq!(queue.bench.deaths(), [(1, "expired")]);
        queue.sync();
        assert_eq!(queue.take(1), [2]);
    }
}
