//! Queue-level deduplication, with and without a window, and across a crash.

mod replicated;

use super::disk::Disk;
use super::support::{Bench, spec};
use crate::ids::Seq;
use crate::queue::effects::{ConfirmOutcome, ConfirmRun, Effects, PublishBatch};
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::queue::{Settlement, tests::support};
use crate::record::{Body, NewRecord};
use crate::settings::{DeadLetterStrategy, Deduplication, Overflow, QueueSettings};
use leveret_codec::{Change, PropertyChanges, TableWriter, rewrite};

/// Builds a batch with these deduplication headers. Every message wants a confirm; tags start at 1.
fn batch(keys: &[&str]) -> PublishBatch {
    let mut incoming = PublishBatch::default();
    for (id, key) in (1_u64..).zip(keys) {
        let mut table = Vec::new();
        TableWriter::new(&mut table).string("x-deduplication-header", key);
        let headers = if key.is_empty() { Change::Keep } else { Change::Set(&table[..]) };
        let changes = PropertyChanges { headers, ..PropertyChanges::default() };
        let mut properties = Vec::new();
        rewrite(&[0, 0], &changes, &mut properties).unwrap();
        incoming.block.push(&NewRecord {
            address: b"\x00\x01q",
            properties: &properties,
            persistent: true,
            priority: 0,
            expires_at: None,
            body: Body::Inline(&id.to_le_bytes()),
        });
    }
    let n = incoming.block.len();
    let run = ConfirmRun { first_record: 0, n, channel: support::channel(9), first_tag: 1 };
    incoming.confirms.push(run);
    incoming
}

struct Deduplicating {
    bench: Bench,
    disk: Disk,
}

impl Deduplicating {
    fn new(window: Deduplication, set: impl FnOnce(&mut QueueSettings)) -> Self {
        let mut settings = QueueSettings {
            durable: true,
            deduplication: Some(Box::new(window)),
            ..QueueSettings::default()
        };
        set(&mut settings);
        let mut bench = Bench::new(settings);
        let log =
            LogMode::Kept { next: OpIndex(1), keep: Persistence::All, shown: Visibility::AtOnce };
        bench.queue.set_log(log, bench.now, &mut bench.fx);
        Self { bench, disk: Disk::default() }
    }

    /// Publishes, and returns each message's confirm and the ready count.
    fn publish(&mut self, keys: &[&str]) -> (Vec<ConfirmOutcome>, u64) {
        let (now, fx) = (self.bench.now, &mut self.bench.fx);
        self.bench.queue.publish(batch(keys), now, fx);
        let last = self.bench.queue.last_op().unwrap();
        self.bench.queue.mark_durable(last, now, &mut self.bench.fx);
        let mut answers = self.bench.confirms();
        answers.sort_by_key(|(tag, _)| *tag);
        assert!(answers.iter().map(|(tag, _)| *tag).eq(1..=keys.len() as u64));
        (answers.into_iter().map(|(_, outcome)| outcome).collect(), self.bench.ready())
    }

    fn finish(&mut self, n: u32) {
        self.bench.consume(spec(1));
        let taken = self.bench.take(1);
        let first = taken[0].first_seq.0;
        let all = taken.iter().map(|delivery| delivery.n).sum::<u32>();
        self.bench.settle(1, first, n, Settlement::Ack);
        self.bench.settle(1, first + u64::from(n), all - n, Settlement::Requeue);
        self.bench.cancel(1);
    }

    fn restart(&mut self, checkpoint: bool) {
        self.disk.emitted(self.bench.queue.log_mut().take_ops());
        if checkpoint {
            let checkpoint = self.bench.queue.checkpoint(OpIndex(u64::MAX));
            self.disk.checkpoint(checkpoint);
        }
        let (numbers, gcn) = self.disk.seal();
        numbers.into_iter().for_each(|number| self.bench.queue.checkpoint_stored(number, gcn));
        let settings = self.bench.queue.settings().clone();
        self.bench.fx = Effects::default();
        let (now, fx) = (self.bench.now, &mut self.bench.fx);
        self.bench.queue = self.disk.recover(settings, Persistence::All, now, fx);
    }
}

const NO_WINDOW: Deduplication = Deduplication { ttl: None, size: None };

#[test]
fn key_is_remembered_while_its_message_is_queued() {
    let mut queue = Deduplicating::new(NO_WINDOW, |_| {});
    let all = |n| vec![ConfirmOutcome::Accepted; n];
    assert_eq!(queue.publish(&["a", "b", "a", "", "", "b"]), (all(6), 4));
    assert_eq!(queue.publish(&["a", "c"]), (all(2), 5));
    queue.finish(1);
    assert_eq!(queue.publish(&["a", "b"]), (all(2), 5), "a is gone, b is not");
    assert_eq!(queue.bench.queue.discarded().duplicates, 4);
    assert_eq!(queue.bench.queue.purge(&mut queue.bench.fx), 5);
    assert_eq!(queue.publish(&["a", "b", "c"]), (all(3), 3));
}

#[test]
fn key_survives_a_restart() {
    for checkpoint in [false, true] {
        let mut queue = Deduplicating::new(NO_WINDOW, |_| {});
        queue.publish(&["a", "b", "c"]);
        queue.finish(1);
        queue.restart(checkpoint);
        assert_eq!(queue.publish(&["b", "c"]).1, 2);
        assert_eq!(queue.publish(&["a"]).1, 3);
    }
}

#[test]
fn window_outlives_the_message_and_the_process() {
    for checkpoint in [false, true] {
        let window = Deduplication { ttl: Some(1000), size: None };
        let mut queue = Deduplicating::new(window, |_| {});
        queue.publish(&["a", "b"]);
        queue.finish(2);
        assert_eq!(queue.publish(&["a"]).1, 0);
        queue.restart(checkpoint);
        queue.bench.now = queue.bench.now.plus(999);
        assert_eq!(queue.publish(&["a", "b", "c"]).1, 1);
        assert_eq!(queue.publish(&["a", "b", "c"]).1, 1, "the new key replaces no other");
        queue.bench.now = queue.bench.now.plus(1);
        assert_eq!(queue.publish(&["a", "b", "c"]).1, 3);
    }
}

#[test]
fn window_evicts_the_oldest_key_at_its_size() {
    let window = Deduplication { ttl: None, size: Some(2) };
    let mut queue = Deduplicating::new(window, |_| {});
    queue.publish(&["a", "b", "c"]);
    assert_eq!(queue.publish(&["b", "c"]).1, 3);
    assert_eq!(queue.publish(&["a"]).1, 4);
    assert_eq!(queue.publish(&["b"]).1, 5);
}

#[test]
fn key_of_a_refused_message_is_not_remembered() {
    let mut queue = Deduplicating::new(NO_WINDOW, |settings| {
        settings.max_length = Some(1);
        settings.overflow = Overflow::RejectPublish;
    });
    let (answers, ready) = queue.publish(&["a", "b", "a"]);
    assert_eq!(
        answers,
        [ConfirmOutcome::Accepted, ConfirmOutcome::Rejected, ConfirmOutcome::Accepted]
    );
    assert_eq!(ready, 1);
    queue.finish(1);
    assert_eq!(queue.publish(&["b"]), (vec![ConfirmOutcome::Accepted], 1));
}

#[test]
fn duplicate_is_confirmed_when_its_message_is_durable() {
    let mut queue = Deduplicating::new(NO_WINDOW, |_| {});
    let now = queue.bench.now;
    queue.publish(&["a"]);
    queue.bench.queue.publish(batch(&["a"]), now, &mut queue.bench.fx);
    assert_eq!(queue.bench.confirms().len(), 1, "the original is already durable");
    queue.bench.queue.publish(batch(&["b"]), now, &mut queue.bench.fx);
    queue.bench.queue.publish(batch(&["b"]), now, &mut queue.bench.fx);
    assert_eq!(queue.bench.confirms(), []);
    let last = queue.bench.queue.last_op().unwrap();
    queue.bench.queue.mark_durable(last, now, &mut queue.bench.fx);
    assert_eq!(queue.bench.confirms().len(), 2);
}

#[test]
fn waiting_dead_letter_holds_no_key_after_a_restart_or_a_failover_either() {
    let new = || {
        Deduplicating::new(NO_WINDOW, |settings| {
            settings.dead_letter = support::dead_letter();
            settings.dead_letter_strategy = DeadLetterStrategy::AtLeastOnce;
        })
    };
    for event in ["none", "restart", "checkpoint", "failover"] {
        let mut queue = new();
        queue.publish(&["a", "b"]);
        queue.bench.consume(spec(1));
        queue.bench.take(1);
        queue.bench.settle(1, 0, 1, Settlement::Reject);
        queue.bench.settle(1, 1, 1, Settlement::Requeue);
        queue.bench.cancel(1);
        if event == "failover" {
            let leader = std::mem::replace(&mut queue, new());
            let (ops, bench) = (leader.bench.queue.log().emitted_ops(), &mut queue.bench);
            bench.queue.step_down(&mut bench.fx);
            ops.iter().for_each(|it| bench.queue.apply_op(it.index, it.op.clone()));
            bench.queue.become_leader(ops.last().unwrap().index, bench.now, &mut bench.fx);
        } else if event != "none" {
            queue.restart(event == "checkpoint");
        }
        queue.publish(&["a", "b", "a"]);
        assert_eq!(queue.bench.queue.n_messages(), 3, "{event}");
        let bench = &mut queue.bench;
        bench.queue.confirm_dead_letter(Seq(0), true, bench.now, &mut bench.fx);
        assert_eq!(queue.publish(&["a"]).1, 2, "{event}: the returned message keeps the key");
    }
}

#[test]
fn moved_message_can_return_within_the_window() {
    for restart in [None, Some(false), Some(true)] {
        let mut queue = Deduplicating::new(Deduplication { ttl: None, size: Some(9) }, |_| {});
        queue.publish(&["a", "b"]);
        let bench = &mut queue.bench;
        assert_eq!(bench.queue.remove_held(&[Seq(1)], bench.now, &mut bench.fx), 1);
        restart.into_iter().for_each(|checkpoint| queue.restart(checkpoint));
        assert_eq!(queue.publish(&["a", "b", "b"]).1, 2);
    }
}
