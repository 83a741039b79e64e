//! A paged queue whose chunks load late and in any order. The consumer must still get every message
//! once and in order, and the counts must always be right.

use super::disk::Disk;
use super::support::{Draft, assigned_ranges, batch, number_of, queue, spec};
use crate::ids::{ConsumerId, Seq, SeqRange};
use crate::queue::effects::{Budget, Effects};
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::queue::storage::stored::ChunkId;
use crate::queue::{Queue, Settle, Settlement};
use crate::settings::QueueSettings;
use crate::time::Timestamp;
use proptest::prelude::*;
use std::collections::{BTreeSet, VecDeque};

const NOW: Timestamp = Timestamp(5);

#[derive(Clone, Debug)]
enum Step {
    Publish(u64, usize),
    PageOut(usize),
    Seal,
    Take(u32),
    /// Settles unacknowledged messages: start index, count, settlement.
    Settle(usize, usize, Settlement),
    /// Completes one of the requested loads.
    Load(usize),
    Purge,
}

fn step() -> impl Strategy<Value = Step> {
    let len = prop_oneof![2 => 8usize..100, 1 => Just(30_000usize)];
    let how = prop_oneof![3 => Just(Settlement::Ack), 2 => Just(Settlement::Requeue), 1 => Just(Settlement::Reject)];
    prop_oneof![
        6 => (1u64..30, len).prop_map(|(n, len)| Step::Publish(n, len)),
        4 => prop_oneof![Just(usize::MAX), 0usize..200_000].prop_map(Step::PageOut),
        6 => Just(Step::Seal),
        6 => (1u32..40).prop_map(Step::Take),
        6 => (0usize..50, 1usize..20, how).prop_map(|(from, n, how)| Step::Settle(from, n, how)),
        8 => (0usize..9).prop_map(Step::Load),
        1 => Just(Step::Purge),
    ]
}

struct Harness {
    queue: Queue,
    disk: Disk,
    fx: Effects,
    requested: Vec<ChunkId>,
    /// Positions that are ready.
    ready: BTreeSet<u64>,
    /// Positions that were taken.
    taken: BTreeSet<u64>,
    /// Positions that are rejected and wait for their chunk.
    waiting: BTreeSet<u64>,
    /// Positions that are rejected and not yet dead-lettered, in the order of the rejects.
    rejected: VecDeque<u64>,
    next: u64,
}

impl Harness {
    fn new() -> Self {
        let settings = QueueSettings {
            durable: true,
            dead_letter: super::support::dead_letter(),
            ..QueueSettings::default()
        };
        let mut harness = Self {
            queue: queue(settings),
            disk: Disk::default(),
            fx: Effects::default(),
            requested: Vec::new(),
            ready: BTreeSet::new(),
            taken: BTreeSet::new(),
            waiting: BTreeSet::new(),
            rejected: VecDeque::new(),
            next: 0,
        };
        let log = LogMode::Kept {
            next: OpIndex(1),
            keep: Persistence::Persistent,
            shown: Visibility::AtOnce,
        };
        harness.queue.set_log(log, NOW, &mut harness.fx);
        harness.queue.consume(spec(1), NOW, &mut harness.fx).unwrap();
        harness
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Publish(n, len) => {
                let ids = self.next + 1..self.next + 1 + n;
                let drafts: Vec<_> =
                    ids.map(|id| Draft { id, len: *len, ..Draft::default() }).collect();
                self.queue.publish(batch(&drafts), NOW, &mut self.fx);
                self.ready.extend(self.next..self.next + n);
                self.next += n;
            }
            Step::PageOut(bytes) => {
                self.queue.evict_delivered(*bytes);
                let checkpoint = self.queue.page_out(*bytes).checkpoint;
                checkpoint.into_iter().for_each(|checkpoint| self.disk.checkpoint(checkpoint));
            }
            Step::Seal => self.disk.seal_for(&mut self.queue),
            Step::Take(records) => self.take(*records),
            Step::Settle(from, n, how) => {
                let chosen: Vec<u64> = self.taken.iter().copied().skip(*from).take(*n).collect();
                self.settle(&chosen, *how);
            }
            Step::Load(which) => self.load(*which),
            Step::Purge => {
                // A purge spares assigned messages, which are not ready.
                let assigned = assigned_ranges(&self.queue);
                self.ready.retain(|at| assigned.iter().any(|(_, range)| range.contains(at)));
                self.queue.purge(&mut self.fx);
            }
        }
        self.requested.append(&mut self.fx.loads);
        self.disk.emitted(self.queue.log_mut().take_ops());
        let requested: BTreeSet<_> = self.requested.iter().collect();
        assert_eq!(requested.len(), self.requested.len(), "chunk requested twice");
        for dead in self.fx.dead_letters.drain(..) {
            for record in dead.first..dead.first + dead.n {
                let at = number_of(&dead.block, record) - 1;
                assert_eq!(self.rejected.pop_front(), Some(at), "dead-lettered out of order");
            }
        }
        self.check();
    }

    fn take(&mut self, records: u32) {
        let mut out = Vec::new();
        let budget = Budget { records, bytes: u32::MAX };
        self.queue.take(ConsumerId(1), budget, NOW, &mut out, &mut self.fx);
        for delivery in out {
            for n in 0..delivery.n {
                let at = delivery.first_seq.index() + u64::from(n);
                let body = delivery.block.record(delivery.first + n).body().bytes();
                assert_eq!(body[..8], (at + 1).to_le_bytes(), "wrong message");
                assert!(self.ready.remove(&at), "delivered twice");
                self.taken.insert(at);
            }
        }
    }

    fn settle(&mut self, chosen: &[u64], how: Settlement) {
        let settle = |at: &u64| Settle {
            consumer: Some(ConsumerId(1)),
            range: SeqRange { first: Seq(*at), n: 1 },
            how,
        };
        let settles: Vec<_> = chosen.iter().map(settle).collect();
        self.queue.settle(&settles, NOW, &mut self.fx);
        self.taken.retain(|at| !chosen.contains(at));
        match how {
            Settlement::Requeue => self.ready.extend(chosen),
            Settlement::Reject => {
                self.waiting.extend(chosen);
                self.rejected.extend(chosen);
            }
            _ => {}
        }
    }

    fn load(&mut self, which: usize) {
        if self.requested.is_empty() {
            return;
        }
        let id = self.requested.remove(which % self.requested.len());
        // A chunk without live messages may have been deleted in the meantime.
        let data = self.disk.chunks.get(&id).map(|(_, data)| data.clone());
        assert!(self.queue.chunk_loaded(id, data.as_ref(), NOW, &mut self.fx));
    }

    fn check(&mut self) {
        let live: BTreeSet<u64> = self
            .queue
            .messages()
            .iter()
            .flat_map(|level| level.live_ranges().iter().flatten().collect::<Vec<_>>())
            .collect();
        self.waiting.retain(|at| live.contains(at));
        let expected: BTreeSet<u64> = &(&self.ready | &self.taken) | &self.waiting;
        assert_eq!(live, expected);
        let counts = self.queue.counts();
        let assigned: u64 =
            assigned_ranges(&self.queue).iter().map(|(_, range)| range.end - range.start).sum();
        assert_eq!(counts.ready + assigned, self.ready.len() as u64);
        assert_eq!(counts.unacked - assigned, (self.taken.len() + self.waiting.len()) as u64);
        assert_eq!(self.waiting.len(), self.rejected.len());
        for level in self.queue.messages().iter() {
            assert_eq!(level.has_paged_out(), level.slots().any(|slot| slot.is_paged_out()));
        }
        if live.is_empty() {
            assert_eq!((counts.ready_bytes, counts.unacked_bytes), (0, 0));
        }
    }

    fn drain(&mut self) {
        for _ in 0..1000 {
            self.step(&Step::Seal);
            self.step(&Step::Take(u32::MAX));
            let all: Vec<u64> = self.taken.iter().copied().collect();
            self.settle(&all, Settlement::Ack);
            self.step(&Step::Load(0));
            if self.ready.is_empty() && self.taken.is_empty() && self.waiting.is_empty() {
                return;
            }
        }
        panic!("the queue did not drain");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn late_chunks_lose_nothing_and_repeat_nothing(steps in prop::collection::vec(step(), 1..80)) {
        let mut harness = Harness::new();
        steps.iter().for_each(|step| harness.step(step));
        harness.drain();
    }
}
