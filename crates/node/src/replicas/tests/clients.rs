//! Clients on every node that publish with confirms and consume with acks, while nodes crash, are cut off and hand the lead
//! over: all is confirmed once and delivered, and what comes again says so.

use std::collections::BTreeMap;

use leveret_engine::parameter::ParameterValue;
use leveret_engine::{ConsumerSpec, Delivery, QueueId, SettleOutcome, Settlement};
use leveret_protocol::{Answer, Call};
use rand::Rng;

use super::{led_again, mirrored, text, whole};
use crate::testing::{Client, World, bodies};

/// How often something happens in one run.
const STEPS: usize = 200;

/// What a consumer may have unacknowledged.
const PREFETCH: u16 = 3;

/// A client, and what it has.
struct Member {
    client: Client,
    life: u32,
    published: u32,
    unacked: Vec<Delivery>,
    /// Whether it has asked to consume and does not know.
    asked: bool,
    consumes: bool,
}

/// What became of a message, by its body.
#[derive(Default)]
struct Seen {
    /// How often it was said to come for the first time.
    firsts: u32,
    times: u32,
    /// Whether it is one that must be there.
    confirmed: bool,
    /// Whether it was refused, since nobody who leads the queue was reached for a minute.
    refused: bool,
    acked: bool,
}

struct Run {
    world: World,
    queue: QueueId,
    began: u64,
    members: [Option<Member>; 3],
    lives: u32,
    seen: BTreeMap<String, Seen>,
    /// By client and publisher, the last message that came for the first time.
    last: BTreeMap<(u32, String), String>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let (world, queue) = mirrored(seed);
        let (began, members) = (world.now, [None, None, None]);
        let (seen, last) = (BTreeMap::new(), BTreeMap::new());
        Self { world, queue, began, members, lives: 0, seen, last }
    }

    /// Lets the client of a machine do something; there is one as long as the machine is up.
    fn with<R>(&mut self, at: usize, work: impl FnOnce(&mut Member, QueueId) -> R) -> Option<R> {
        let node = self.world.node(at)?;
        let now = self.world.time();
        let member = self.members[at].get_or_insert_with(|| {
            self.lives += 1;
            let mut client = Client::new(node, now);
            client.persistent = true;
            let (life, unacked) = (self.lives, Vec::new());
            Member { client, life, published: 0, unacked, asked: false, consumes: false }
        });
        member.client.now = now;
        let result = work(member, self.queue);
        self.world.pump();
        Some(result)
    }

    fn publish(&mut self, at: usize) {
        let n = self.world.random.random_range(1..4);
        self.with(at, |member, queue| {
            let from = member.published;
            member.published += n;
            let name = |number| format!("{}-{number:05}", member.life);
            let bodies: Vec<_> = (from..from + n).map(name).collect();
            let bodies: Vec<_> = bodies.iter().map(String::as_str).collect();
            member.client.publish(queue, &bodies);
        });
    }

    /// Reads what has come, and consumes if it does not.
    fn look(&mut self, at: usize) {
        let (mut taken, mut answered) = (Vec::new(), Vec::new());
        self.with(at, |member, queue| {
            let client = &mut member.client;
            taken = client.take();
            if client.has_answer() {
                member.asked = false;
                member.consumes = matches!(client.answer(), Answer::Consuming(Ok(())));
            }
            if client.cancelled.pop().is_some() {
                member.consumes = false;
            }
            if !member.asked && !member.consumes {
                member.asked = true;
                let spec = client.spec(PREFETCH);
                client.consume(queue, spec);
            }
            let settled = client.settled.drain(..);
            answered
                .extend(settled.map(|(tag, how)| (format!("{}-{:05}", member.life, tag - 1), how)));
            member.unacked.extend(taken.iter().cloned());
        });
        let to = self.members[at].as_ref().map_or(0, |member| member.life);
        for delivery in taken {
            for body in bodies(std::slice::from_ref(&delivery)) {
                let seen = self.seen.entry(body.clone()).or_default();
                seen.times += 1;
                seen.firsts += u32::from(!delivery.redelivered);
                if !delivery.redelivered {
                    self.comes_in_order(to, body);
                }
            }
        }
        for (body, how) in answered {
            let seen = self.seen.entry(body.clone()).or_default();
            assert!(!seen.confirmed && !seen.refused, "{body} was answered twice");
            seen.confirmed = how == SettleOutcome::Accepted;
            seen.refused = !seen.confirmed;
            let is_early = self.world.now < self.began + 60_000;
            assert!(seen.confirmed || !is_early, "{body} was refused within a minute");
        }
    }

    /// What a client has not seen before comes to it in the order in which its publisher sent it.
    fn comes_in_order(&mut self, to: u32, body: String) {
        let from = body.split('-').next().unwrap_or_default().to_owned();
        if let Some(last) = self.last.insert((to, from), body.clone()) {
            let history = self.world.history.join("\n");
            assert!(last < body, "{body} came late to {to}, after {last}\n{history}");
        }
    }

    fn settle(&mut self, at: usize) {
        let some = self.world.random.random_range(0..100);
        let requeue = self.world.random.random_bool(0.15);
        let how = if requeue { Settlement::Requeue } else { Settlement::Ack };
        let done = self.with(at, |member, queue| {
            if member.unacked.is_empty() {
                return None;
            }
            let delivery = member.unacked.remove(some % member.unacked.len());
            member.client.settle(queue, &delivery, how);
            Some(delivery)
        });
        if let Some(delivery) = done.flatten().filter(|_| !requeue) {
            for body in bodies(&[delivery]) {
                self.seen.entry(body).or_default().acked = true;
            }
        }
    }

    fn step(&mut self) {
        (0..3).for_each(|at| self.look(at));
        let some = self.world.random.random_range(0..3);
        let next = (some + 1) % 3;
        match self.world.random.random_range(0..100) {
            0..40 => self.publish(some),
            40..75 => self.settle(some),
            75..78 => {
                // What only one copy has and is not on its disk may be delivered and lost.
                let whole = self.world.in_sync(self.queue).len() == 3;
                if whole && (0..3).all(|of| self.world.node(of).is_some()) {
                    let kept = self.world.random.random_range(0..3);
                    self.world.crash(some, kept);
                    self.members[some] = None;
                }
            }
            78..85 => self.world.start(some),
            85..87 => self.world.cut(some, next),
            87..89 => self.world.flap(some, next),
            89..91 => self.world.flap(next, some),
            91..94 => self.world.mend(some, next),
            94..96 => self.world.move_leader(self.queue, some),
            96..98 => {
                let modes =
                    [("ha-mode", text("all")), ("max-length", ParameterValue::Integer(1_000_000))];
                self.world.change_policy("main", &modes[some % 2..][..1]);
            }
            _ => {
                let away = self.world.random.random_bool(0.5);
                self.world.set_away(some, away);
            }
        }
        let long = self.world.random.random_ratio(1, 20);
        let pause = self.world.random.random_range(0..60);
        self.world.run_for(if long { 4_000 } else { pause });
    }

    fn end(mut self, seed: u64) -> Vec<String> {
        for machine in 0..3 {
            self.world.mend(machine, (machine + 1) % 3);
            self.world.set_away(machine, false);
            self.world.start(machine);
        }
        self.world.change_policy("main", &[("ha-mode", text("all"))]);
        whole(&mut self.world, self.queue);
        let until = self.world.now + 60_000;
        while !self.is_done() {
            assert!(self.world.now < until, "seed {seed}: {}", self.describe());
            self.world.run_for(20);
            for at in 0..3 {
                self.look(at);
                (0..PREFETCH).for_each(|_| self.settle(at));
            }
        }
        for (body, seen) in &self.seen {
            assert!(!seen.confirmed || seen.acked, "seed {seed}: {body} was not delivered");
            let Seen { times, firsts, .. } = seen;
            assert!(*firsts <= 1, "seed {seed}: {body} came {times} times, {firsts} times new");
        }
        self.world.history
    }

    /// Whether all publishes are confirmed and the queue is empty.
    fn is_done(&self) -> bool {
        let confirmed = self.members.iter().flatten().all(|member| {
            let name = |number| format!("{}-{number:05}", member.life);
            let mut all = (0..member.published).map(name);
            all.all(|body| self.seen.get(&body).is_some_and(|seen| seen.confirmed || seen.refused))
        });
        confirmed
            && self.counts() == Some((0, 0))
            && self.members.iter().flatten().all(|m| m.unacked.is_empty())
    }

    fn counts(&self) -> Option<(u64, u64)> {
        let node = self.world.node(self.world.leader(self.queue)?)?;
        let counts = node.queues.get(self.queue)?.queue.lock().counts();
        Some((counts.ready, counts.unacked))
    }

    fn describe(&self) -> String {
        let waiting = self.members.iter().flatten().map(|member| {
            (member.life, member.published, member.consumes, member.asked, member.unacked.len())
        });
        let waiting: Vec<_> = waiting.collect();
        let open: Vec<_> =
            self.seen.iter().filter(|(_, seen)| !seen.confirmed).map(|(body, _)| body).collect();
        let last = self.world.history.len().saturating_sub(30);
        format!(
            "{:?} left, {waiting:?}, not confirmed {open:?}\n{}",
            self.counts(),
            self.world.history[last..].join("\n")
        )
    }
}

fn run(seed: u64) -> Vec<String> {
    let mut run = Run::new(seed);
    (0..STEPS).for_each(|_| run.step());
    run.end(seed)
}

#[test]
fn all_is_confirmed_once_and_delivered_and_what_comes_again_says_so() {
    let seeds = std::env::var("LEVERET_SEEDS").ok().and_then(|n| n.parse().ok()).unwrap_or(10);
    let first = std::env::var("LEVERET_SEED").ok().and_then(|n| n.parse().ok()).unwrap_or(0);
    for seed in first..first + seeds {
        run(seed);
    }
}

/// What comes next to a client.
fn next(world: &mut World, client: &mut Client) -> Vec<Delivery> {
    world.run_until("the next message", |_| {
        client.look();
        client.has_ready()
    });
    client.now = world.time();
    client.take()
}

/// What a client gets.
fn got(world: &mut World, client: &mut Client, queue: QueueId) -> Delivery {
    client.now = world.time();
    client.call(Call::Get { queue, no_ack: false });
    world.pump();
    world.run_until("an answer", |_| client.has_answer());
    let Answer::Got(Ok(Some((delivery, _)))) = client.answer() else { panic!("nothing was got") };
    delivery
}

/// A client of the leader's node that consumes with a prefetch of one and has the first of two messages; the lead then goes
/// to another node.
fn moved(with: impl FnOnce(&mut ConsumerSpec)) -> (World, QueueId, Client, Vec<Delivery>) {
    let (mut world, queue) = mirrored(50);
    let old = world.leader(queue).unwrap();
    let mut client = Client::new(world.node(old).unwrap(), world.time());
    client.persistent = true;
    let mut spec = client.spec(1);
    with(&mut spec);
    client.consume(queue, spec);
    client.publish(queue, &["a", "b"]);
    world.pump();
    let first = next(&mut world, &mut client);
    assert_eq!(bodies(&first), ["a"]);
    world.move_leader(queue, (old + 1) % 3);
    world.run_for(200);
    assert_ne!(world.leader(queue), Some(old));
    client.now = world.time();
    (world, queue, client, first)
}

#[test]
fn a_consumer_goes_on_with_the_next_leader_and_what_it_acks_of_the_last_one_is_done() {
    let (mut world, queue, mut client, first) = moved(|_| {});
    client.publish(queue, &["c"]);
    client.settle(queue, &first[0], Settlement::Ack);
    world.pump();
    // Nobody has anything of the last leader any more: there is nothing to wait for.
    let at_once = world.now + 100;
    for body in ["b", "c"] {
        let next = next(&mut world, &mut client);
        assert_eq!(bodies(&next), [body]);
        // Nobody knows whether `b` was delivered.
        assert_eq!(next[0].redelivered, body == "b");
        client.settle(queue, &next[0], Settlement::Ack);
        world.pump();
    }
    assert!(world.now < at_once);
    world.run_for(5_000);
    assert!(client.take().is_empty() && client.cancelled.is_empty());
    assert_eq!(client.accepted(), [1, 2, 3]);
}

#[test]
fn what_a_client_acks_and_no_copy_had_is_no_other_message() {
    let mut world = World::new(3, 51);
    let always = ("ha-promote-on-failure", text("always"));
    let two = [("ha-mode", text("exactly")), ("ha-params", ParameterValue::Integer(2)), always];
    world.set_policy("main", &two);
    let queue = world.declare(0, "main");
    world.run_until("two copies in sync", |world| world.in_sync(queue).len() == 2);
    world.cut(0, 1);
    let mut client = Client::new(world.node(2).unwrap(), world.time());
    client.persistent = true;
    let spec = client.spec(1);
    client.consume(queue, spec);
    client.publish(queue, &["a"]);
    world.pump();
    let lost = next(&mut world, &mut client);
    world.crash(0, 0);
    world.run_until("the mirror leads", |world| world.leader(queue) == Some(1));
    world.run_for(200);
    client.now = world.time();
    client.publish(queue, &["b"]);
    client.settle(queue, &lost[0], Settlement::Ack);
    world.pump();
    assert_eq!(bodies(&next(&mut world, &mut client)), ["b"]);
}

#[test]
fn what_a_client_acks_while_the_leader_dies_does_not_come_again() {
    let (mut world, queue) = mirrored(53);
    let old = world.leader(queue).unwrap();
    let mut client = Client::new(world.node((old + 1) % 3).unwrap(), world.time());
    client.persistent = true;
    let spec = client.spec(1);
    client.consume(queue, spec);
    client.publish(queue, &["a"]);
    world.pump();
    let first = next(&mut world, &mut client);
    client.settle(queue, &first[0], Settlement::Ack);
    world.pump();
    world.crash(old, 0);
    led_again(&mut world, queue);
    client.now = world.time();
    assert!(client.take().is_empty());
}

#[test]
fn what_a_client_acks_and_a_restart_has_lost_is_no_other_message() {
    let mut world = World::new(2, 52);
    let queue = world.declare(0, "main");
    let mut client = Client::new(world.node(1).unwrap(), world.time());
    client.publish(queue, &["a"]);
    let lost = got(&mut world, &mut client, queue);
    world.crash(0, 0);
    world.start(0);
    world.run_until("it leads again", |world| world.leader(queue) == Some(0));
    world.run_for(200);
    client.now = world.time();
    client.publish(queue, &["b"]);
    client.settle(queue, &lost, Settlement::Ack);
    world.run_for(200);
    assert_eq!(bodies(&[got(&mut world, &mut client, queue)]), ["b"]);
}

#[test]
fn a_consumer_that_asked_for_it_is_cancelled_when_the_lead_is_handed_over() {
    let cancelled = |spec: &mut ConsumerSpec| {
        spec.arguments.insert("x-cancel-on-ha-failover", true);
    };
    let (_, _, mut client, _) = moved(cancelled);
    client.look();
    assert_eq!(client.cancelled.len(), 1);
}

#[test]
fn a_worker_with_a_limit_for_its_channel_goes_on_when_its_own_node_leads() {
    let (mut world, queue) = mirrored(54);
    let mut client = Client::new(world.node(1).unwrap(), world.time()).with_channel_limit(1);
    let spec = client.spec(0);
    client.consume(queue, spec);
    client.publish(queue, &["a", "b"]);
    world.pump();
    let first = next(&mut world, &mut client);
    world.move_leader(queue, 1);
    world.run_for(200);
    client.settle(queue, &first[0], Settlement::Ack);
    assert_eq!(bodies(&next(&mut world, &mut client)), ["b"]);
}
