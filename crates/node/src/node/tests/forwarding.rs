//! Messages that are forwarded, or scheduled on a topic, under random faults.
//!
//! ```text
//!  source ──▶ relay ──▶ topic ──▶ short, long, unread
//!                         ▲
//!                  schedule queue
//! ```
//!
//! The relay is missing at first, and `short` is often full, while leaders move and nodes crash. A
//! peek must find every confirmed message somewhere on its way. Each subscription must get it, not
//! before its due time, and only once. A fault can undo an ack, so `unread` keeps its messages to
//! show that.

use std::collections::BTreeSet;

use leveret_engine::exchange::rules;
use leveret_engine::queue::lookup::{Found, Lookup};
use leveret_engine::{ConfirmOutcome, QueueId, Settlement, Value};
use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::testing::amqp::{bind, exchange, table};
use crate::testing::{Client, World, bodies, get_content, seeds};

const STEPS: usize = 60;

/// The time in which the queues must drain at the end, in milliseconds.
const DRAIN_MS: u64 = 300_000;

struct Message {
    due: u64,
    /// The queue and the id of a scheduled message.
    schedule: Option<(QueueId, u64)>,
    is_cancelled: bool,
    /// Its deliveries from each subscription.
    n_deliveries: [u32; 2],
}

struct Run {
    world: World,
    source: QueueId,
    relay: Option<QueueId>,
    schedule_queue: QueueId,
    subscriptions: [QueueId; 2],
    unread: QueueId,
    /// It is on machine 0, which never crashes. A message's number is its confirm's tag.
    publisher: Client,
    /// From number 1 on.
    messages: Vec<Message>,
    has_faults: bool,
}

#[test]
fn forwarded_and_scheduled_messages_can_be_found_and_reach_every_subscription() {
    let mut n_confirmed = 0;
    for seed in seeds(20) {
        eprintln!("seed {seed}");
        let mut run = Run::new(seed);
        for _ in 0..STEPS {
            run.act();
            let ms = *[0, 1, 5, 50, 400].choose(&mut run.world.random).unwrap();
            run.pass(ms);
        }
        run.drain();
        run.check_single_arrival();
        n_confirmed += run.promised().len();
    }
    assert!(n_confirmed > 0);
}

fn declare(world: &mut World, on: usize, name: &str, more: &[(&str, Value)]) -> QueueId {
    let common = [
        ("x-queue-type", "quorum".into()),
        ("x-service-bus", true.into()),
        ("x-overflow", "reject-publish".into()),
        ("x-dead-letter-exchange", "nowhere".into()),
        ("x-dead-letter-strategy", "at-least-once".into()),
    ];
    world.declare_as(on, name, table(&[&common, more].concat()))
}

/// The phases.
impl Run {
    fn new(seed: u64) -> Self {
        let mut world = World::new(3, seed);
        world.commit_topology(1, exchange("topic", rules::TYPE, &[]));
        let short = declare(&mut world, 2, "short", &[("x-max-length", 2.into())]);
        let long = declare(&mut world, 0, "long", &[]);
        world.commit_topology(0, bind("topic", "short"));
        world.commit_topology(0, bind("topic", "long"));
        let unread = declare(&mut world, 1, "unread", &[]);
        world.commit_topology(0, bind("topic", "unread"));
        let target = [("x-forward-exchange", "".into()), ("x-forward-routing-key", "relay".into())];
        let source = declare(&mut world, 1, "source", &target);
        let schedule_queue = world.node(0).unwrap().find_queue("/", "amq.scheduled.topic");
        let mut publisher = Client::new(world.node(0).unwrap(), world.time());
        publisher.persistent = true;
        Self {
            world,
            source,
            relay: None,
            schedule_queue: schedule_queue.unwrap().id,
            subscriptions: [short, long],
            unread,
            publisher,
            messages: Vec::new(),
            has_faults: !seed.is_multiple_of(4),
        }
    }

    fn act(&mut self) {
        let queues = self.queues();
        let random = &mut self.world.random;
        let (machine, queue) = (random.random_range(0..3), *queues.choose(random).unwrap());
        let (kept, subscription) = (random.random_range(0..2), random.random_range(0..2));
        let action = random.random_range(0..100);
        let are_all_up = self.world.n_up() == 3;
        match action {
            0..20 => self.publish(None),
            20..28 => self.publish(Some(self.source)),
            28..40 => self.publish(Some(self.schedule_queue)),
            40..45 => self.cancel(),
            45..62 => _ = self.take(subscription),
            62..70 => self.check_peeks(),
            70..74 => self.declare_relay(),
            74..78 => self.world.node(machine).into_iter().for_each(|node| node.limit_memory(0)),
            _ if !self.has_faults => {}
            78..85 if are_all_up => self.world.move_leader(queue, machine),
            85..89 if are_all_up => self.world.flap(machine, (machine + 1) % 3),
            89..95 if are_all_up && machine > 0 => self.world.crash(machine, kept),
            _ => (0..3).for_each(|machine| self.world.start(machine)),
        }
    }

    fn pass(&mut self, ms: u64) {
        self.world.pump();
        self.world.run_for(ms);
        self.publisher.now = self.world.time();
        self.publisher.look();
    }

    fn drain(&mut self) {
        (0..3).for_each(|machine| self.world.start(machine));
        self.declare_relay();
        let until = self.world.now + DRAIN_MS;
        loop {
            self.pass(500);
            for subscription in 0..2 {
                while self.take(subscription) {}
            }
            let mut missing = self.promised();
            missing.retain(|number| self.messages[number - 1].n_deliveries.contains(&0));
            let is_answered = self.publisher.settled.len() == self.messages.len();
            if missing.is_empty() && is_answered && self.is_empty() {
                return;
            }
            assert!(self.world.now < until, "C1: {missing:?} are lost\n{}", self.world.copies());
        }
    }

    fn check_single_arrival(&mut self) {
        let mut arrived = BTreeSet::new();
        for number in self.peek(self.unread) {
            assert!(arrived.insert(number), "C2: {number} arrives twice");
        }
        assert!(self.promised().is_subset(&arrived), "C1: only {arrived:?} arrive");
    }

    fn is_empty(&mut self) -> bool {
        self.queues().into_iter().all(|queue| self.peek(queue).is_empty())
    }

    /// Returns the queues in the order in which messages pass them.
    fn queues(&self) -> Vec<QueueId> {
        let mut all = vec![self.source, self.schedule_queue];
        all.extend(self.relay.into_iter().chain(self.subscriptions));
        all
    }

    /// Returns the numbers of the messages that are confirmed and not cancelled.
    fn promised(&self) -> BTreeSet<usize> {
        let answers = self.publisher.settled.iter();
        let confirmed = answers.filter(|(_, outcome)| *outcome == ConfirmOutcome::Accepted);
        let numbers = confirmed.map(|(tag, _)| *tag as usize);
        numbers.filter(|number| !self.messages[number - 1].is_cancelled).collect()
    }
}

/// The clients and the operator.
impl Run {
    fn declare_relay(&mut self) {
        if self.relay.is_none() {
            let target = [("x-forward-exchange", "topic".into())];
            self.relay = Some(declare(&mut self.world, 0, "relay", &target));
        }
    }

    /// Schedules a message in a queue, or else sends one to the source.
    fn publish(&mut self, scheduled_in: Option<QueueId>) {
        let body = (self.messages.len() + 1).to_string();
        let mut message =
            Message { due: 0, schedule: None, is_cancelled: false, n_deliveries: [0; 2] };
        if let Some(queue) = scheduled_in {
            let delay_ms = self.world.random.random_range(1..4_000);
            message.due = self.world.now + delay_ms;
            let id = self.publisher.schedule(queue, body.as_bytes(), delay_ms);
            message.schedule = Some((queue, id));
        } else {
            self.publisher.publish(self.source, &[&body]);
        }
        self.messages.push(message);
    }

    /// Cancels the newest confirmed message that has a schedule. It may be due already.
    fn cancel(&mut self) {
        let mut newest_first = self.promised().into_iter().rev();
        let found = newest_first.find_map(|n| Some((n, self.messages[n - 1].schedule?)));
        let Some((number, (queue, id))) = found else { return };
        let asked_at = self.world.now;
        assert_eq!(self.look_up(queue, Lookup::Cancel(vec![id])), Found::Done);
        let message = &mut self.messages[number - 1];
        if self.world.now < message.due {
            message.is_cancelled = true;
            // No delivery is early enough.
            message.due = u64::MAX;
        } else if asked_at < message.due {
            // Either outcome is right.
            message.is_cancelled = true;
        }
    }

    /// Consumes one message of a subscription, and returns whether there was one.
    fn take(&mut self, subscription: usize) -> bool {
        let queue = self.subscriptions[subscription];
        let Some(leader) = self.world.leader(queue) else { return false };
        let content = get_content(&mut self.world, leader, queue, Some(Settlement::Ack));
        let Some((_, body, is_redelivered)) = content else { return false };
        let number: usize = String::from_utf8(body).unwrap().parse().unwrap();
        let message = &mut self.messages[number - 1];
        message.n_deliveries[subscription] += 1;
        assert!(message.due <= self.world.now, "C3: {number} is cancelled, or is not due");
        let may_have_returned = self.has_faults && is_redelivered;
        assert!(
            message.n_deliveries[subscription] == 1 || may_have_returned,
            "C2: {number} repeats"
        );
        true
    }

    /// Checks that each subscription has or had every message that is no longer on its way to it.
    fn check_peeks(&mut self) {
        let mut arrived = self.promised();
        for queue in self.queues() {
            let shown = BTreeSet::from_iter(self.peek(queue));
            let Some(subscription) = self.subscriptions.iter().position(|id| *id == queue) else {
                arrived.retain(|number| !shown.contains(number));
                continue;
            };
            for number in arrived.difference(&shown) {
                let n_deliveries = self.messages[number - 1].n_deliveries[subscription];
                assert!(n_deliveries > 0, "C1: no peek shows {number}");
            }
        }
    }

    fn peek(&mut self, queue: QueueId) -> Vec<usize> {
        let found = self.look_up(queue, Lookup::Peek { from: 1, n: u32::MAX, session: None });
        let Found::Messages(messages) = found else { panic!("{found:?}") };
        let deliveries = Vec::from_iter(messages.iter().map(|message| message.delivery().unwrap()));
        bodies(&deliveries).iter().map(|body| body.parse().unwrap()).collect()
    }

    fn look_up(&mut self, queue: QueueId, lookup: Lookup) -> Found {
        let mut client = Client::new(self.world.node(0).unwrap(), self.world.time());
        client.look_up(queue, lookup);
        loop {
            self.pass(2);
            if let Some(result) = client.found() {
                client.leave();
                return result.unwrap();
            }
        }
    }
}
