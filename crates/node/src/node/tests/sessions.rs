//! A queue with sessions, under random faults.
//!
//! Receivers come and go on three nodes while leaders move, connections reset and nodes crash. No
//! session may have two owners, no message may overtake an earlier one of its session, and every
//! confirmed message must be consumed.

use std::collections::BTreeSet;

use leveret_engine::session::SessionClaim;
use leveret_engine::{ConfirmOutcome, QueueId};
use rand::RngExt;

use crate::testing::{Client, Receiver, World, declare_with_sessions, seeds, send_to_session};

const SESSIONS: [&str; 3] = ["a", "b", "c"];
const STEPS: usize = 80;

struct Run {
    world: World,
    queue: QueueId,
    /// It is on machine 0, which never crashes. A message's number is its confirm's tag.
    publisher: Client,
    /// The session of each message, from number 1 on.
    sent: Vec<&'static str>,
    receivers: Vec<Receiver>,
    acked: BTreeSet<u64>,
}

#[test]
fn sessions_keep_one_owner_their_order_and_their_messages() {
    let mut n_acked = 0;
    for seed in seeds(20) {
        eprintln!("seed {seed}");
        let mut world = World::new(3, seed);
        let queue = declare_with_sessions(&mut world);
        let publisher = Client::new(world.node(0).unwrap(), world.time());
        let (sent, receivers, acked) = Default::default();
        let mut run = Run { world, queue, publisher, sent, receivers, acked };
        for _ in 0..STEPS {
            run.act();
            let ms = [0, 1, 5, 50, 400][run.world.random.random_range(0..5)];
            run.pass(ms);
        }
        run.drain();
        n_acked += run.acked.len();
    }
    assert!(n_acked > 0);
}

impl Run {
    fn act(&mut self) {
        let random = &mut self.world.random;
        let (machine, session) = (random.random_range(0..3), SESSIONS[random.random_range(0..3)]);
        let (chosen, action) = (random.random_range(0..4), random.random_range(0..100));
        let is_up = self.world.node(machine).is_some();
        match action {
            0..30 => {
                self.sent.push(session);
                self.publisher.now = self.world.time();
                send_to_session(&mut self.publisher, self.queue, session, self.sent.len() as u64);
            }
            30..45 if is_up && self.receivers.len() < 4 => {
                let claim =
                    if action < 38 { SessionClaim::Next } else { SessionClaim::Named(session) };
                self.receivers.push(Receiver::new(&self.world, machine, self.queue, claim));
            }
            45..70 => {
                let holder = self.receivers.get_mut(chosen).filter(|it| !it.held.is_empty());
                self.acked.extend(holder.map(Receiver::ack));
            }
            70..80 if chosen < self.receivers.len() => self.receivers.remove(chosen).leave(),
            80..86 if is_up => self.world.move_leader(self.queue, machine),
            86..92 if self.world.n_up() == 3 => {
                self.world.flap(machine, (machine + 1 + chosen % 2) % 3)
            }
            92..96 if machine > 0 && self.world.n_up() == 3 => {
                self.receivers.retain(|it| it.machine != machine);
                self.world.crash(machine, 0);
            }
            96.. => self.start_all(),
            _ => {}
        }
    }

    fn start_all(&mut self) {
        for machine in 0..3 {
            if self.world.node(machine).is_none() {
                self.world.start(machine);
            }
        }
    }

    /// Lets time pass, and checks what the receivers get.
    fn pass(&mut self, ms: u64) {
        self.world.pump();
        self.world.run_for(ms);
        self.publisher.now = self.world.time();
        self.publisher.look();
        let confirmed = self.confirmed();
        for receiver in &mut self.receivers {
            for number in receiver.poll(&self.world) {
                let (held, session) = (receiver.numbers(), self.sent[number as usize - 1]);
                let before = &held[..held.iter().position(|it| *it == number).unwrap()];
                let overtaken = confirmed.range(..number).find(|it| {
                    self.sent[**it as usize - 1] == session
                        && !self.acked.contains(it)
                        && !before.contains(it)
                });
                assert_eq!(overtaken, None, "overtaken by {number}");
            }
        }
        self.receivers.extract_if(.., |it| it.is_out).for_each(Receiver::leave);
        let owned = Vec::from_iter(self.receivers.iter().filter_map(|it| it.session.clone()));
        assert_eq!(BTreeSet::from_iter(&owned).len(), owned.len(), "two owners: {owned:?}");
    }

    fn confirmed(&self) -> BTreeSet<u64> {
        let all = self.publisher.settled.iter();
        all.filter(|(_, how)| *how == ConfirmOutcome::Accepted).map(|(tag, _)| *tag).collect()
    }

    fn drain(&mut self) {
        self.start_all();
        for _ in 0..300 {
            self.pass(200);
            if self.publisher.settled.len() == self.sent.len()
                && self.confirmed().is_subset(&self.acked)
            {
                return;
            }
            for receiver in self.receivers.iter_mut() {
                while !receiver.held.is_empty() {
                    self.acked.insert(receiver.ack());
                }
            }
            if self.receivers.len() < 8 {
                self.receivers.push(Receiver::new(&self.world, 0, self.queue, SessionClaim::Next));
            }
        }
        panic!("lost: {:?}", Vec::from_iter(self.confirmed().difference(&self.acked)));
    }
}
