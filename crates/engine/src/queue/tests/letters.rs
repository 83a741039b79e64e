//! Due messages on their way to targets: order and isolation per target, limits, and reading ahead.

use super::disk::Disk;
use super::support::{Bench, number_of};
use crate::block::UNCOUNTED_BYTES_MAX;
use crate::ids::{QueueId, Seq};
use crate::limits::{
    DEAD_LETTER_RETRY_MS, DEAD_LETTER_STEP_MESSAGES, DEAD_LETTERS_SENT_MAX, LETTER_OVERDUE_MS,
    LETTER_RETRY_MIN_MS, LETTERS_HELD_MAX,
};
use crate::queue::effects::PublishBatch;
use crate::queue::features::parked::{LetterAnswer, LetterTarget};
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, QueueOp, Visibility};
use crate::record::{Body, NewRecord};
use crate::settings::QueueSettings;
use leveret_codec::{Change, PropertyChanges, TableWriter, rewrite};
use std::ops::Range;

const HEALTHY: LetterTarget = LetterTarget { queue: QueueId(10), is_proxied: false };
const LOCAL: LetterTarget = LetterTarget { queue: QueueId(11), is_proxied: false };
const REMOTE: LetterTarget = LetterTarget { queue: QueueId(12), is_proxied: true };

/// The backing queue of a delayed message exchange. `HEALTHY` accepts everything, `LOCAL` accepts
/// while it has room, and `REMOTE` answers only when the test does.
struct Exchange {
    bench: Bench,
    disk: Disk,
    route: fn(u64) -> Vec<LetterTarget>,
    healthy: Vec<u64>,
    local: Vec<u64>,
    local_room: usize,
    remote: Vec<(Seq, u64)>,
}

impl Exchange {
    fn new(route: fn(u64) -> Vec<LetterTarget>) -> Self {
        let delays_for = Some("later".into());
        let mut bench =
            Bench::new(QueueSettings { durable: true, delays_for, ..QueueSettings::default() });
        let log =
            LogMode::Kept { next: OpIndex(1), keep: Persistence::All, shown: Visibility::AtOnce };
        bench.queue.set_log(log, bench.now, &mut bench.fx);
        let (disk, healthy, local, remote) = Default::default();
        Self { bench, disk, route, healthy, local, local_room: 0, remote }
    }

    fn publish(&mut self, numbers: Range<u64>, len: usize, delay: impl Fn(u64) -> u64) {
        let mut batch = PublishBatch::default();
        for number in numbers {
            let (mut table, mut properties) = (Vec::new(), Vec::new());
            TableWriter::new(&mut table).long("x-delay", delay(number) as i64);
            let changes =
                PropertyChanges { headers: Change::Set(&table[..]), ..Default::default() };
            rewrite(&[0, 0], &changes, &mut properties).unwrap();
            let mut body = number.to_le_bytes().to_vec();
            body.resize(len, 0);
            batch.block.push(&NewRecord {
                address: b"\x01x\x01k",
                properties: &properties,
                persistent: true,
                priority: 0,
                expires_at: None,
                body: Body::Inline(&body),
            });
        }
        self.bench.queue.publish(batch, self.bench.now, &mut self.bench.fx);
    }

    fn page_out_all(&mut self) {
        self.disk.emitted(self.bench.queue.log_mut().take_ops());
        self.disk.checkpoint(self.bench.queue.checkpoint(OpIndex(u64::MAX)));
        self.disk.seal_for(&mut self.bench.queue);
        self.bench.queue.page_out(usize::MAX);
        assert_eq!(self.bench.queue.block_memory(), 0);
    }

    /// Routes hand-outs and serves loads until there are none.
    fn route_all(&mut self) {
        let Bench { queue, now, fx } = &mut self.bench;
        loop {
            self.disk.answer_loads(queue, *now, fx);
            if fx.due.is_empty() {
                return;
            }
            for due in std::mem::take(&mut fx.due) {
                let (position, number) = (due.position, number_of(&due.block, due.record));
                for target in queue.admit_letter(position, &(self.route)(number)) {
                    let mut answer = LetterAnswer::Accepted;
                    if target == REMOTE.queue {
                        self.remote.push((position, number));
                        continue;
                    } else if target == HEALTHY.queue {
                        self.healthy.push(number);
                    } else if self.local.len() < self.local_room {
                        self.local.push(number);
                    } else {
                        answer = LetterAnswer::Refused;
                        // The next letter would be accepted if it were sent.
                        self.local_room += usize::from(self.local_room > 0);
                    }
                    queue.answer_letter(position, target, answer, *now, fx);
                }
                queue.end_letter_routing(position, *now, fx);
            }
        }
    }

    /// Advances time, and ticks at each deadline.
    fn pass(&mut self, ms: u64) {
        let end = self.bench.now.plus(ms);
        self.route_all();
        while let Some(at) = self.bench.queue.next_deadline().filter(|at| *at <= end) {
            self.bench.tick(at.since(self.bench.now));
            self.route_all();
        }
        self.bench.now = end;
    }

    /// Answers the letters that `REMOTE` has, and returns their numbers.
    fn answer_remote(&mut self, answer: LetterAnswer) -> Vec<u64> {
        let (Bench { queue, now, fx }, sent) = (&mut self.bench, std::mem::take(&mut self.remote));
        sent.iter().for_each(|(at, _)| queue.answer_letter(*at, REMOTE.queue, answer, *now, fx));
        self.pass(0);
        sent.into_iter().map(|(_, number)| number).collect()
    }

    fn n_delayed(&self) -> u64 {
        self.bench.queue.counts().delayed
    }
}

#[test]
fn refusing_target_delays_no_other_and_gets_its_messages_in_order() {
    for is_paged_out in [false, true] {
        let mut exchange = Exchange::new(|_| vec![LOCAL, HEALTHY]);
        (0..30).for_each(|n| exchange.publish(n * 100..n * 100 + 100, 8, |number| 1 + 2 * number));
        exchange.local_room = 10;
        exchange.pass(0);
        if is_paged_out {
            exchange.page_out_all();
        }
        exchange.pass(6000);
        assert_eq!(exchange.healthy, Vec::from_iter(0..3000));
        assert!(exchange.local.len() < 200);
        exchange.local_room = usize::MAX;
        exchange.pass(DEAD_LETTER_RETRY_MS);
        assert_eq!(exchange.local, Vec::from_iter(0..3000));
        assert_eq!((exchange.healthy.len(), exchange.n_delayed()), (3000, 0));
        assert_eq!(exchange.bench.queue.next_deadline(), None);
    }
}

#[test]
fn silent_target_delays_others_once_and_has_a_bounded_window() {
    let mut exchange = Exchange::new(|number| vec![if number < 5000 { REMOTE } else { HEALTHY }]);
    exchange.publish(0..5010, 8, |_| 1);
    exchange.pass(1 + LETTER_OVERDUE_MS);
    assert_eq!(exchange.healthy, Vec::from_iter(5000..5010));
    assert_eq!(exchange.remote.len() as u64, DEAD_LETTERS_SENT_MAX);
    let accepted = (0..5).flat_map(|_| exchange.answer_remote(LetterAnswer::Accepted));
    assert_eq!(accepted.collect::<Vec<_>>(), Vec::from_iter(0..5000));
    assert_eq!(exchange.n_delayed(), 0);
}

#[test]
fn remote_target_that_has_refused_gets_one_message_at_a_time() {
    let mut exchange = Exchange::new(|_| vec![REMOTE]);
    exchange.publish(0..5, 8, |_| 1);
    exchange.pass(1);
    assert_eq!(exchange.answer_remote(LetterAnswer::Refused), [0, 1, 2, 3, 4]);
    exchange.pass(LETTER_RETRY_MIN_MS);
    assert_eq!(exchange.answer_remote(LetterAnswer::Refused), [0]);
    exchange.pass(LETTER_RETRY_MIN_MS);
    assert_eq!(exchange.remote, [], "the pause has doubled");
    exchange.pass(LETTER_RETRY_MIN_MS);
    (0..5).for_each(|number| assert_eq!(exchange.answer_remote(LetterAnswer::Accepted), [number]));
}

#[test]
fn pause_repeats_no_message_to_any_target() {
    let mut exchange = Exchange::new(|_| vec![HEALTHY, LOCAL, REMOTE]);
    exchange.publish(0..3, 8, |number| if number < 2 { 1 } else { 50 });
    exchange.pass(1);
    exchange.bench.queue.pause();
    exchange.local_room = 3;
    exchange.pass(100);
    assert_eq!(exchange.healthy, [0, 1]);
    assert!(exchange.local.is_empty());

    let Bench { queue, now, fx } = &mut exchange.bench;
    queue.set_delivery_enabled(true, *now, fx);
    exchange.pass(DEAD_LETTER_RETRY_MS);
    assert_eq!(exchange.answer_remote(LetterAnswer::Accepted), [0, 1, 2]);
    assert_eq!(exchange.healthy, [0, 1, 2]);
    assert_eq!(exchange.local, [0, 1, 2]);
    assert_eq!(exchange.n_delayed(), 0);
}

#[test]
fn held_messages_follow_a_changed_route() {
    let mut exchange = Exchange::new(|_| vec![LOCAL]);
    exchange.publish(0..5, 8, |_| 1);
    exchange.pass(1);
    exchange.route = |_| vec![HEALTHY];
    exchange.pass(2 * DEAD_LETTER_RETRY_MS);
    assert_eq!((exchange.n_delayed(), exchange.healthy), (0, vec![0, 1, 2, 3, 4]));
}

#[test]
fn other_targets_wait_at_the_limit_of_held_messages() {
    let mut exchange =
        Exchange::new(|number| vec![if number < LETTERS_HELD_MAX { LOCAL } else { HEALTHY }]);
    exchange.publish(0..LETTERS_HELD_MAX + 1, 8, |_| 1);
    exchange.pass(10);
    assert!(exchange.healthy.is_empty());
    exchange.local_room = 1;
    exchange.pass(LETTER_RETRY_MIN_MS);
    assert_eq!(exchange.healthy, [LETTERS_HELD_MAX]);
}

#[test]
fn other_targets_wait_earlier_on_a_node_with_little_memory() {
    for (memory_limit, n_passing) in [(100_000, 0), (1_000_000, 1)] {
        let mut exchange =
            Exchange::new(|number| vec![if number < 10_000 { LOCAL } else { HEALTHY }]);
        exchange.publish(0..10_001, 8, |_| 1);
        exchange.bench.queue.log_mut().set_memory_limits(memory_limit, u64::MAX);
        exchange.pass(10);
        assert_eq!(exchange.healthy.len(), n_passing);
        exchange.local_room = usize::MAX;
        exchange.pass(DEAD_LETTER_RETRY_MS);
        assert_eq!((exchange.local.len(), exchange.healthy), (10_000, vec![10_000]));
    }
}

#[test]
fn backlog_is_released_in_steps() {
    let mut exchange = Exchange::new(|_| vec![HEALTHY]);
    exchange.publish(0..DEAD_LETTER_STEP_MESSAGES + 5, 8, |_| 1);
    exchange.bench.tick(1);
    exchange.route_all();
    assert_eq!(exchange.n_delayed(), 5);
    exchange.pass(0);
    assert_eq!(exchange.n_delayed(), 0);
}

#[test]
fn postponed_messages_keep_their_order() {
    let mut exchange = Exchange::new(|_| vec![HEALTHY]);
    exchange.publish(0..4, 8, |number| 1 + number / 2);
    exchange.bench.tick(1);
    for due in std::mem::take(&mut exchange.bench.fx.due) {
        exchange.bench.queue.postpone_letter(due.position, exchange.bench.now);
    }
    exchange.pass(DEAD_LETTER_RETRY_MS - 1);
    assert!(exchange.healthy.is_empty());
    exchange.pass(1);
    assert_eq!(exchange.healthy, [0, 1, 2, 3]);
}

#[test]
fn memory_limit_bounds_the_first_letters_of_a_queue() {
    let mut exchange = Exchange::new(|_| vec![REMOTE]);
    exchange.bench.queue.set_memory_limit(8 << 20);
    exchange.publish(0..100, 64 << 10, |_| 10);
    exchange.pass(10);
    assert_eq!(exchange.remote.len(), 16);
}

#[test]
fn mixed_delays_are_read_ahead_within_the_memory_limit() {
    const N: u64 = 4000;
    let delay = |number: u64| 10 + number * 1237 % N * 10;
    // The messages take 4.6 MB in 67 chunks. Without memory, each costs a read.
    for (limit, reads_max) in [(8 << 20, 67), (1 << 20, N / 8), (0, N)] {
        let mut exchange = Exchange::new(|_| vec![HEALTHY]);
        (0..N).step_by(60).for_each(|n| exchange.publish(n..N.min(n + 60), 1100, delay));
        exchange.page_out_all();
        exchange.bench.queue.set_memory_limit(limit);
        for step in 1..=40 {
            exchange.pass(1000);
            assert_eq!(exchange.healthy.len(), step * 100, "neither early nor late");
            assert!(exchange.bench.queue.block_memory() <= limit.max(200_000));
        }
        assert!(exchange.healthy.iter().map(|number| delay(*number)).is_sorted());
        let reads = exchange.bench.queue.residence().disk_reads;
        assert!(reads <= reads_max, "{reads} reads with {limit} bytes");
        assert_eq!(exchange.bench.queue.block_memory(), 0);
    }
}

#[test]
fn large_delayed_message_is_not_copied_out_of_its_chunk() {
    const LARGE: usize = UNCOUNTED_BYTES_MAX + 1;
    let mut exchange = Exchange::new(|_| vec![HEALTHY]);
    for (number, len) in (0..).zip([8, LARGE, 8]) {
        exchange.publish(number..number + 1, len, |number| 1 + number * 10_000);
    }
    exchange.page_out_all();
    exchange.pass(1);
    assert!((1..LARGE).contains(&exchange.bench.queue.block_memory()));
    exchange.pass(20_000);
    assert_eq!(exchange.healthy, [0, 1, 2]);
    assert_eq!(exchange.bench.queue.residence().disk_reads, 2);
}

#[test]
fn paging_frees_messages_that_were_read_ahead() {
    let mut exchange = Exchange::new(|_| vec![HEALTHY]);
    exchange.publish(0..50, 1000, |number| 1 + number * 1000);
    exchange.page_out_all();
    exchange.pass(1);
    let memory = exchange.bench.queue.block_memory();
    assert!(memory > 49_000);
    assert_eq!(exchange.bench.queue.page_out(usize::MAX).freed, memory);
    exchange.pass(50_000);
    assert_eq!(exchange.healthy, Vec::from_iter(0..50));
}

#[test]
fn costly_checkpoint_waits_until_it_frees_as_much() {
    let mut exchange = Exchange::new(|_| vec![HEALTHY]);
    exchange.publish(0..100, 1000, |_| 1);
    assert_eq!(exchange.bench.queue.checkpoint_cost(), 0);
    exchange.publish(100..20_000, 8, |_| 1000);
    exchange.page_out_all();
    exchange.pass(1);
    let sweeps: Vec<_> = (0..6).map(|_| exchange.bench.queue.joins_sweep()).collect();
    assert_eq!(sweeps, [false, false, false, false, false, true]);
    exchange.publish(0..100, 1000, |_| 1000);
    assert!(exchange.bench.queue.page_out(usize::MAX).checkpoint.is_none());
    exchange.publish(0..300, 1000, |_| 1000);
    assert!(exchange.bench.queue.page_out(1).checkpoint.is_some());
}

#[test]
fn purge_logs_runs_of_delayed_messages_and_spares_those_on_their_way() {
    let mut exchange = Exchange::new(|_| vec![REMOTE]);
    exchange.publish(0..1000, 8, |number| if number == 500 { 1 } else { 10 + number * 37 % 100 });
    exchange.page_out_all();
    exchange.pass(1);
    let Bench { queue, fx, .. } = &mut exchange.bench;
    assert_eq!(queue.purge(fx), 999);
    let QueueOp::Purge(ranges) = &queue.log().emitted_ops().last().unwrap().op else {
        panic!("no purge")
    };
    assert_eq!(ranges.len(), 2);
    assert_eq!((exchange.n_delayed(), exchange.bench.queue.counts().delayed_bytes), (1, 8));
    exchange.pass(1000);
    assert_eq!(exchange.answer_remote(LetterAnswer::Accepted), [500]);
    assert_eq!(exchange.bench.queue.n_messages(), 0);
}

#[test]
fn purge_removes_due_messages_that_wait_for_a_full_target() {
    let mut exchange = Exchange::new(|_| vec![LOCAL]);
    exchange.publish(0..3000, 8, |_| 1);
    exchange.pass(100);
    assert_eq!(exchange.bench.queue.purge(&mut exchange.bench.fx), 3000);
    exchange.local_room = usize::MAX;
    exchange.publish(3000..3010, 8, |_| 1);
    exchange.pass(DEAD_LETTER_RETRY_MS);
    assert_eq!(exchange.local, Vec::from_iter(3000..3010));
    assert_eq!((exchange.n_delayed(), exchange.bench.queue.next_deadline()), (0, None));
}
