//! Runs random steps on a forwarding queue. It must keep and show each message until its target
//! has taken it, and hand none out before its due time.

use super::Fixture;
use crate::ids::Seq;
use crate::queue::effects::Budget;
use crate::queue::lookup::{Found, Lookup};
use crate::queue::tests::browse::scan;
use crate::queue::tests::support::{Bench, number_of};
use crate::time::Timestamp;
use leveret_model::behaviour::Behaviour;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug)]
enum Step {
    /// Publishes a message for each delay.
    Publish(Vec<Option<u64>>),
    Cancel(usize),
    Answer {
        pick: usize,
        is_taken: bool,
    },
    Wait(u64),
    Browse,
    Checkpoint,
    PageOut,
    /// Restarts without the ops since the last sync.
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    let delays = prop::collection::vec(prop::option::of(1u64..3000), 1..6);
    prop_oneof![
        4 => delays.prop_map(Step::Publish),
        1 => any::<usize>().prop_map(Step::Cancel),
        8 => (any::<usize>(), any::<bool>())
            .prop_map(|(pick, is_taken)| Step::Answer { pick, is_taken }),
        3 => (1u64..2000).prop_map(Step::Wait),
        2 => Just(Step::Browse),
        1 => Just(Step::Checkpoint),
        1 => Just(Step::PageOut),
        1 => Just(Step::Crash),
    ]
}

#[derive(Clone, Copy)]
struct Message {
    due: Timestamp,
    schedule_id: Option<u64>,
}

struct Harness {
    fixture: Fixture,
    /// The messages that the queue must have, by number.
    owed: BTreeMap<u64, Message>,
    /// The same at the last sync.
    durable: BTreeMap<u64, Message>,
    /// The position and the number of each message that is on its way to the target.
    in_flight: Vec<(Seq, u64)>,
    next_number: u64,
}

impl Harness {
    fn new() -> Self {
        let mut fixture = Fixture::new(|_| {});
        fixture.settings.behaviours = fixture.settings.behaviours.with(Behaviour::Forwards);
        let Bench { queue, now, fx } = &mut fixture.bench;
        queue.configure(fixture.settings.clone(), *now, fx);
        let mut harness = Self {
            fixture,
            owed: BTreeMap::new(),
            durable: BTreeMap::new(),
            in_flight: Vec::new(),
            next_number: 1,
        };
        harness.step(&Step::Publish(vec![None]));
        harness.sync();
        harness
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Publish(delays) => self.publish(delays),
            Step::Cancel(pick) => self.cancel(*pick),
            Step::Answer { pick, is_taken } => self.answer(*pick, *is_taken),
            Step::Wait(ms) => {
                self.fixture.bench.tick(*ms);
                self.sync();
            }
            Step::Browse => self.browse(),
            Step::Checkpoint => {
                self.sync();
                self.fixture.checkpoint();
            }
            Step::PageOut => {
                self.sync();
                if let Some(checkpoint) = self.fixture.bench.queue.page_out(usize::MAX).checkpoint {
                    self.fixture.disk.checkpoint(checkpoint);
                }
                self.sync();
            }
            Step::Crash => {
                self.fixture.restart();
                self.owed = self.durable.clone();
                self.in_flight.clear();
            }
        }
        self.route_letters();
        assert_eq!(self.fixture.bench.queue.n_messages(), self.owed.len() as u64);
    }

    fn sync(&mut self) {
        self.fixture.sync();
        self.durable = self.owed.clone();
    }

    fn publish(&mut self, delays: &[Option<u64>]) {
        let mut ids = self.fixture.offer(self.next_number, delays, None).into_iter();
        for delay in delays {
            let due = self.fixture.bench.now.plus(delay.unwrap_or(0));
            let schedule_id = delay.and_then(|_| ids.next());
            self.owed.insert(self.next_number, Message { due, schedule_id });
            self.next_number += 1;
        }
    }

    fn cancel(&mut self, pick: usize) {
        let chosen = self.owed.iter().nth(pick % self.owed.len().max(1));
        let Some((&number, &Message { due, schedule_id: Some(id) })) = chosen else { return };
        assert_eq!(self.fixture.look_up(Lookup::Cancel(vec![id])), Ok(Found::Done));
        if due > self.fixture.bench.now {
            self.owed.remove(&number);
        }
        self.sync();
    }

    /// Takes the letters that the queue has handed out.
    fn route_letters(&mut self) {
        let Bench { queue, now, fx } = &mut self.fixture.bench;
        while let Some(dead) = fx.dead_letters.pop() {
            for n in 0..dead.n {
                let number = number_of(&dead.block, dead.first + n);
                let position = dead.held_at.unwrap().plus(n.into());
                assert!(self.durable.contains_key(&number), "{number} is not durable");
                assert!(self.owed[&number].due <= *now, "{number} is forwarded early");
                assert!(!self.in_flight.contains(&(position, number)), "{number} is sent twice");
                self.in_flight.push((position, number));
                queue.end_letter_routing(position, *now, fx);
            }
        }
    }

    fn answer(&mut self, pick: usize, is_taken: bool) {
        if self.in_flight.is_empty() {
            return;
        }
        let (position, number) = self.in_flight.remove(pick % self.in_flight.len());
        let Bench { queue, now, fx } = &mut self.fixture.bench;
        queue.confirm_dead_letter(position, is_taken, *now, fx);
        if is_taken {
            self.owed.remove(&number);
        }
    }

    fn browse(&mut self) {
        self.sync();
        let owed = Vec::from_iter(self.owed.keys().copied());
        let scanned = scan(&self.fixture.bench.queue, &self.fixture.disk);
        assert_eq!(Vec::from_iter(scanned.iter().map(|(_, n)| n.unsigned_abs())), owed);

        let found = self.fixture.messages(Lookup::Peek { from: 1, n: u32::MAX, session: None });
        let found = found.unwrap().into_iter().map(|message| message.delivery().unwrap());
        assert_eq!(Vec::from_iter(found.map(|one| number_of(&one.block, one.first))), owed);

        let (mut from, mut peeked) = (None, Vec::new());
        loop {
            let Bench { queue, fx, .. } = &mut self.fixture.bench;
            from = queue.peek(from, Budget { records: 3, bytes: u32::MAX }, &mut peeked, fx);
            if from.is_none() {
                break;
            }
            self.sync();
        }
        let Bench { queue, now, .. } = &self.fixture.bench;
        let peeked = BTreeSet::from_iter(peeked.iter().map(|one| number_of(&one.block, one.first)));
        assert!(self.in_flight.iter().all(|(_, number)| peeked.contains(number)));
        assert!(peeked.iter().all(|number| self.owed[number].due <= *now));
        assert_eq!(peeked.len() as u64, queue.counts().ready + queue.log().n_in_transfer());
    }

    fn drain(&mut self) {
        for _ in 0..1000 {
            self.step(&Step::Wait(60_000));
            while !self.in_flight.is_empty() {
                self.step(&Step::Answer { pick: 0, is_taken: true });
            }
            if self.owed.is_empty() {
                return;
            }
        }
        panic!("{:?} are never forwarded", self.owed.keys());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn forwarding_queue_keeps_and_shows_each_message_until_it_is_taken(
        steps in prop::collection::vec(step(), 1..60),
    ) {
        let mut harness = Harness::new();
        steps.iter().for_each(|step| harness.step(step));
        harness.drain();
    }
}
