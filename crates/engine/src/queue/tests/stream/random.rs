//! A group under random joins, cancels, settlements, link resets and failovers. Notices and
//! deliveries travel over links that lose what they hold.

use super::Bench;
use super::groups::{ACKS, member, resuming};
use crate::ids::{ConsumerId, Seq, SeqRange};
use crate::queue::Settlement;
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::membership::{MemberNotice, Mode, Standing};
use crate::queue::tracking::{Start, StreamCall};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const N_MESSAGES: u64 = 40;

#[derive(Clone, Copy, Debug)]
enum Step {
    Join,
    /// Closes a member's channel.
    Close(usize),
    /// Passes everything on a member's link to its client.
    Receive(usize),
    /// Settles one of a member's messages, or answers its notice.
    Work(usize, usize, Settlement),
    ResetLink(usize),
    FailOver,
    Sync,
}

fn step() -> impl Strategy<Value = Step> {
    let how = prop_oneof![6 => Just(Settlement::Ack), 1 => Just(Settlement::Requeue)];
    prop_oneof![
        2 => Just(Step::Join),
        1 => any::<usize>().prop_map(Step::Close),
        8 => any::<usize>().prop_map(Step::Receive),
        10 => (any::<usize>(), any::<usize>(), how).prop_map(|(id, at, how)| Step::Work(id, at, how)),
        1 => any::<usize>().prop_map(Step::ResetLink),
        1 => Just(Step::FailOver),
        1 => Just(Step::Sync),
    ]
}

enum Frame {
    Notice(MemberNotice),
    Message(u64),
}

/// A member as its own node knows it.
#[derive(Default)]
struct Client {
    link: VecDeque<Frame>,
    standing: Standing,
    next: u64,
    unsettled: BTreeSet<u64>,
}

struct World {
    bench: Bench,
    mode: Mode,
    partition: Option<u32>,
    clients: BTreeMap<u64, Client>,
    n_joined: u64,
    processed: BTreeSet<u64>,
}

impl World {
    fn spec(&self, id: u64) -> ConsumerSpec {
        let no_ack = self.mode == Mode::Client;
        ConsumerSpec { prefetch: 3, no_ack, ..member(id, self.mode, self.partition) }
    }

    fn pick(&self, index: usize) -> Option<u64> {
        self.clients.keys().nth(index % self.clients.len().max(1)).copied()
    }

    fn apply(&mut self, step: Step) -> Option<()> {
        match step {
            Step::Join => {
                self.n_joined += 1;
                self.clients.insert(self.n_joined, Client::default());
                self.bench.join(self.spec(self.n_joined)).unwrap();
            }
            Step::Close(index) => {
                let id = self.pick(index)?;
                self.clients.remove(&id);
                self.bench.cancel(id);
                self.bench.settle(id, 0, N_MESSAGES as u32, Settlement::RequeueFailed);
            }
            Step::Receive(index) => self.receive(self.pick(index)?),
            Step::Work(index, at, how) => self.work(self.pick(index)?, at, how),
            Step::ResetLink(index) => {
                let id = self.pick(index)?;
                self.bench.queue.suspend(ConsumerId(id), self.bench.now, &mut self.bench.fx);
                self.send();
                self.resume(id);
            }
            Step::FailOver => {
                self.bench.fail_over();
                for id in Vec::from_iter(self.clients.keys().copied()) {
                    self.resume(id);
                    self.send();
                }
                self.bench.end_roll_call();
            }
            Step::Sync => self.bench.sync(),
        }
        self.send();
        self.check();
        Some(())
    }

    /// Puts the leader's notices and deliveries on the links.
    fn send(&mut self) {
        for (id, notice) in self.bench.notices() {
            self.clients.get_mut(&id).unwrap().link.push_back(Frame::Notice(notice));
        }
        for id in self.bench.woken() {
            let messages = self.bench.take(id).into_iter().map(|(at, _)| Frame::Message(at));
            if let Some(client) = self.clients.get_mut(&id) {
                client.link.extend(messages);
            }
        }
    }

    fn resume(&mut self, id: u64) {
        let spec = self.spec(id);
        let client = self.clients.get_mut(&id).unwrap();
        client.link.clear();
        let held = client.unsettled.iter().map(|at| SeqRange { first: Seq(*at), n: 1 });
        self.bench.resume(resuming(spec, client.standing, client.next), &Vec::from_iter(held));
    }

    fn receive(&mut self, id: u64) {
        let client = self.clients.get_mut(&id).unwrap();
        for frame in client.link.drain(..) {
            match frame {
                Frame::Notice(notice) => {
                    client.standing = notice.standing();
                    if let MemberNotice::Started { offset } = notice {
                        client.next = offset;
                    }
                }
                Frame::Message(offset) => {
                    assert!(offset >= client.next, "a member reads in order");
                    assert!((client.next..offset).all(|skipped| self.processed.contains(&skipped)));
                    client.next = offset + 1;
                    client.unsettled.insert(offset);
                }
            }
        }
    }

    fn work(&mut self, id: u64, at: usize, how: Settlement) {
        let client = self.clients.get_mut(&id).unwrap();
        if self.mode == Mode::Client {
            return self.work_as_client(id);
        }
        let Some(&offset) = client.unsettled.iter().nth(at % client.unsettled.len().max(1)) else {
            return;
        };
        client.unsettled.remove(&offset);
        if how == Settlement::Ack {
            self.processed.insert(offset);
        } else {
            client.standing = Standing::Yielding;
        }
        self.bench.settle(id, offset, 1, how);
    }

    /// Processes a member's messages and stores its offset, then answers its notice.
    fn work_as_client(&mut self, id: u64) {
        let client = self.clients.get_mut(&id).unwrap();
        let (standing, last) = (client.standing, client.unsettled.last().copied());
        self.processed.append(&mut client.unsettled);
        if let Some(offset) = last {
            self.bench.ask(StreamCall::StoreOffset { reference: "g".into(), offset }).unwrap();
        }
        // A node answers each notice once per connection to the leader.
        match standing {
            _ if !self.clients[&id].link.is_empty() => {}
            Standing::Offered => {
                let next = self.bench.offset("g").map_or(0, |last| last + 1);
                self.bench.start(id, Start::Offset(next));
            }
            Standing::Yielding => self.bench.release(id),
            Standing::Waiting | Standing::Reading => {}
        }
    }

    fn check(&self) {
        let n_busy = self.clients.values().filter(|it| !it.unsettled.is_empty()).count();
        assert!(n_busy <= 1, "two members have messages");
        if self.mode == Mode::Client {
            let n_active = self.clients.values().filter(|it| it.standing == Standing::Reading);
            assert!(n_active.count() <= 1, "two members are active");
        }
        let stored = self.bench.queue.offset_lags(self.bench.now).pop().and_then(|it| it.offset);
        let mut covered = stored.into_iter().flat_map(|last| 0..=last);
        assert!(covered.all(|at| self.processed.contains(&at)), "{stored:?} skips a message");
    }
}

proptest! {
    #[test]
    fn group_never_has_two_readers_skips_nothing_and_regains_one(
        mode in prop_oneof![Just(ACKS), Just(Mode::Client)],
        partition in prop::option::of(0..5u32),
        steps in prop::collection::vec(step(), 0..120),
    ) {
        let bench = Bench::with_messages(N_MESSAGES);
        let (clients, processed) = Default::default();
        let mut world = World { bench, mode, partition, clients, n_joined: 0, processed };
        for step in steps.into_iter().chain([Step::Join]) {
            world.apply(step);
        }
        for _ in 0..2 * N_MESSAGES {
            world.bench.sync();
            for index in 0..world.clients.len() {
                world.apply(Step::Receive(index));
                world.apply(Step::Work(index, 0, Settlement::Ack));
            }
        }
        prop_assert_eq!(world.bench.offset("g"), Some(N_MESSAGES - 1));
        let readers = world.clients.values().map(|it| it.standing == Standing::Reading);
        let readers = Vec::from_iter(readers.enumerate().filter(|it| it.1).map(|it| it.0));
        prop_assert_eq!(readers.len(), 1);
        if let Some(order) = partition {
            prop_assert_eq!(readers[0], order as usize % world.clients.len());
        }
    }
}
