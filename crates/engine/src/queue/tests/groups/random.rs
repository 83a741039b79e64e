//! Checks message groups under the random steps that the reference model lacks: delayed retry, TTL,
//! parked dead letters, failover and a changing header, all with paging.

use super::{Grouped, with_retry};
use crate::ids::{ConsumerId, Seq, SeqRange};
use crate::queue::storage::level::Level;
use crate::queue::tests::support::assigned_ranges;
use crate::queue::tests::support::{Bench, Draft, GROUP_HEADER, dead_letter};
use crate::queue::{Queue, Settle, Settlement};
use crate::settings::{DeadLetterStrategy, QueueSettings};
use proptest::prelude::*;
use std::collections::BTreeMap;

/// The ids of the consumers, which are also their prefetch counts until a failover.
const CONSUMERS: [u64; 2] = [1, 3];

#[derive(Clone, Debug)]
enum Step {
    Publish {
        groups: String,
        priority: u8,
        ttl: Option<u64>,
    },
    Take(u64),
    Settle(usize, Settlement),
    /// A remote consumer's node hands a delivery back.
    Undeliver(usize),
    Wait(u64),
    Purge,
    Sync,
    PageOut,
    AnswerLoads,
    Restart,
    /// The consumers resume with this many of their messages.
    FailOver(usize),
    Grouped(bool),
}

fn step() -> impl Strategy<Value = Step> {
    use Settlement::{Ack, Reject, Requeue};
    let publish = ("[abc-]{1,6}", 0u8..2, prop::option::weighted(0.2, 1u64..200));
    let how = prop::sample::select(vec![Ack, Ack, Requeue, Reject]);
    prop_oneof![
        8 => publish.prop_map(|(groups, priority, ttl)| Step::Publish { groups, priority, ttl }),
        10 => prop::sample::select(CONSUMERS.to_vec()).prop_map(Step::Take),
        10 => (0usize..8, how).prop_map(|(pick, how)| Step::Settle(pick, how)),
        1 => (0usize..8).prop_map(Step::Undeliver),
        3 => (1u64..80).prop_map(Step::Wait),
        1 => Just(Step::Purge),
        6 => Just(Step::Sync),
        2 => Just(Step::PageOut),
        4 => Just(Step::AnswerLoads),
        1 => Just(Step::Restart),
        1 => (0usize..4).prop_map(Step::FailOver),
        1 => prop::bool::weighted(0.7).prop_map(Step::Grouped),
    ]
}

struct Run {
    queue: Grouped,
    /// The group of each message that has one.
    groups: BTreeMap<Seq, u8>,
    held: Vec<(u64, SeqRange)>,
}

fn level_of(queue: &Queue, position: Seq) -> &Level {
    &queue.messages()[queue.messages().index_of(position.level()).unwrap()]
}

/// Whether a message is live and not a dead letter.
fn is_pending(queue: &Queue, position: Seq) -> bool {
    let level = level_of(queue, position);
    let is_dead = level.marks.as_ref().is_some_and(|it| it.death(position.index()).is_some());
    level.is_live(position.index()) && !is_dead
}

fn is_ready(queue: &Queue, position: Seq) -> bool {
    level_of(queue, position).first_ready(position.index()..position.index() + 1).is_some()
}

impl Run {
    fn connect(&mut self) {
        CONSUMERS.into_iter().for_each(|id| self.queue.consume(id, id as u16));
    }

    fn step(&mut self, step: &Step) {
        let Bench { queue, now, fx } = &mut self.queue.bench;
        match *step {
            Step::Publish { ref groups, priority, ttl } => {
                let first = Seq::new(priority, queue.messages_mut().next_position(priority));
                let all = (0..).map(|n| first.plus(n)).zip(groups.bytes());
                self.groups.extend(all.filter(|(_, group)| *group != b'-'));
                let expires_at = ttl.map(|ttl| now.0 + ttl);
                let like = Draft { priority, expires_at, len: 30_000, ..Draft::default() };
                self.queue.publish_like(groups, like);
            }
            Step::Take(id) => {
                for taken in self.queue.bench.take(id) {
                    let one =
                        |n: u32| (id, SeqRange { first: taken.first_seq.plus(n.into()), n: 1 });
                    self.held.extend((0..taken.n).map(one));
                }
            }
            Step::Settle(..) | Step::Undeliver(_) if self.held.is_empty() => {}
            Step::Settle(pick, how) => {
                let (id, range) = self.held.remove(pick % self.held.len());
                queue.settle(&[Settle { consumer: Some(ConsumerId(id)), range, how }], *now, fx);
            }
            Step::Undeliver(pick) => {
                let (id, range) = self.held.remove(pick % self.held.len());
                queue.return_undelivered(ConsumerId(id), &[range], *now, fx);
                queue.credit_changed(ConsumerId(id), *now, fx);
            }
            Step::Wait(ms) => self.queue.bench.tick(ms),
            Step::Purge => _ = queue.purge(fx),
            Step::Sync => self.queue.sync(),
            Step::PageOut => self.queue.page_out(),
            Step::AnswerLoads => self.answer_loads(),
            Step::Restart => {
                self.queue.restart();
                self.held.clear();
                // A position whose message was never written is used again.
                let queue = &self.queue.bench.queue;
                self.groups.retain(|at, _| {
                    queue.messages().index_of(at.level()).is_some() && is_pending(queue, *at)
                });
                self.connect();
            }
            Step::FailOver(n_kept) => {
                self.queue.fail_over();
                // Without groups, a length limit can drop the requeued messages.
                self.held.truncate(if self.queue.bench.queue.has_groups() { n_kept } else { 0 });
                for id in CONSUMERS {
                    let own = self.held.iter().filter(|(by, _)| *by == id);
                    self.queue.resume(id, &Vec::from_iter(own.map(|(_, range)| *range)));
                }
                self.queue.end_failover();
            }
            Step::Grouped(is_on) => self.queue.group_by(is_on.then_some(GROUP_HEADER)),
        }
    }

    fn answer_loads(&mut self) {
        let Grouped { bench: Bench { queue, now, fx }, disk, .. } = &mut self.queue;
        while let Some(id) = fx.loads.pop() {
            queue.chunk_loaded(id, disk.chunks.get(&id).map(|(_, data)| data), *now, fx);
        }
    }

    /// Returns the other pending messages of a message's group.
    fn siblings(&self, position: Seq) -> impl Iterator<Item = Seq> {
        let (queue, group) = (&self.queue.bench.queue, self.groups.get(&position));
        let same =
            self.groups.iter().filter(move |(at, it)| **at != position && Some(*it) == group);
        same.map(|(at, _)| *at).filter(move |at| is_pending(queue, *at))
    }

    /// Checks that each assigned message is alone in its group, and first in its priority.
    fn check_order(&self) {
        let queue = &self.queue.bench.queue;
        for (priority, range) in assigned_ranges(queue).into_iter().filter(|_| queue.has_groups()) {
            for position in range.map(|index| Seq::new(priority, index)) {
                for other in self.siblings(position) {
                    assert!(is_ready(queue, other), "{position:?} goes out beside {other:?}");
                    let is_earlier = other.level() == priority && other < position;
                    assert!(!is_earlier, "{position:?} overtakes {other:?}");
                }
            }
        }
    }

    /// Checks that no free group waits beside an idle consumer once the disk is done.
    fn check_progress(&mut self) {
        loop {
            self.answer_loads();
            self.queue.sync();
            if self.queue.bench.fx.loads.is_empty()
                && self.queue.bench.queue.log().emitted_ops().is_empty()
            {
                break;
            }
        }
        let queue = &self.queue.bench.queue;
        for level in queue.messages().iter().filter(|_| queue.has_ready_consumer()) {
            for position in level.ready_ranges().flatten().map(|at| Seq::new(level.priority, at)) {
                let is_blocked = self.siblings(position).any(|other| !is_ready(queue, other));
                assert!(queue.has_groups() && is_blocked, "{position:?} is not delivered");
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn groups_stay_in_order_and_make_progress(
        retries_later in any::<bool>(),
        parks_dead_letters in any::<bool>(),
        max_length in prop::option::weighted(0.2, 1u64..10),
        steps in prop::collection::vec((step(), prop::bool::weighted(0.2)), 1..120),
    ) {
        let settings = QueueSettings {
            max_length,
            max_priority: Some(1),
            dead_letter: dead_letter(),
            dead_letter_strategy: match parks_dead_letters {
                true => DeadLetterStrategy::AtLeastOnce,
                false => DeadLetterStrategy::AtMostOnce,
            },
            delayed_retry: with_retry().delayed_retry.filter(|_| retries_later),
            ..with_retry()
        };
        let mut run = Run { queue: Grouped::new(settings), groups: BTreeMap::new(), held: Vec::new() };
        run.connect();
        for (step, comes_to_rest) in &steps {
            run.step(step);
            run.queue.bench.fx.dead_letters.clear();
            run.check_order();
            if *comes_to_rest {
                run.check_progress();
                run.check_order();
            }
        }
    }
}
