//! The simulated client on each machine, and its random actions.

use leveret_engine::{ConsumerId, Delivery, HandOver, QueueId, Seq, Settlement, StreamOffset};
use leveret_frontend::{Answer, Call};
use rand::Rng;

use super::Run;
use super::ledger::{ClientId, Ledger};
use super::plan::{Extra, Kind};
use crate::testing::{Client, World, bodies};

/// The prefetch count of a consumer.
const PREFETCH: u16 = 3;

pub(super) struct User {
    client: Client,
    id: ClientId,
    /// The queue that the client uses.
    queue: QueueId,
    prefetch: u16,
    /// The numbers of the published messages, in the order of their delivery tags.
    published: Vec<usize>,
    unacked: Vec<Delivery>,
    consumer: Option<ConsumerId>,
    /// Whether a call is pending; the client makes one at a time.
    is_calling: bool,
    /// Whether the pending call is a purge.
    is_purging: bool,
}

impl Run {
    /// Runs `work` on a machine's client, if the node is serving clients. Connects a client if
    /// there is none.
    fn with_user(&mut self, at: usize, work: impl FnOnce(&mut User, &mut Ledger, &mut World)) {
        let (now, world) = (self.world.time(), &mut self.world);
        let Some(node) = world.running(at).filter(|node| node.state().is_current(now)).cloned()
        else {
            return;
        };
        let user = self.users[at].get_or_insert_with(|| {
            let client = Client::new(&node, now);
            match self.plan.is_classic() && world.random.random_ratio(1, 3) {
                true => User::new(client.with_channel_limit(PREFETCH.into()), self.main, 0),
                false => User::new(client, self.main, PREFETCH),
            }
        });
        user.client.now = now;
        work(user, &mut self.ledger, world);
        world.pump();
    }

    /// Performs a random client action.
    pub(super) fn act(&mut self, at: usize) {
        self.poll_client(at);
        let settles = self.world.random.random_bool(self.plan.settle_probability);
        let is_stream = self.plan.kind == Kind::Stream;
        let how = match self.world.random.random_range(0..100) {
            0..3 if self.plan.purges => return self.with_user(at, |user, _, _| user.purge()),
            0..45 => return self.with_user(at, User::publish),
            45..55 => return self.with_user(at, |user, _, _| user.consume()),
            55..58 if !is_stream => return self.with_user(at, |user, _, _| user.get()),
            58..60 => return self.with_user(at, |user, _, _| user.cancel()),
            60..62 => return self.leave(at),
            62..67 if !is_stream => Settlement::Requeue,
            67..75 if !is_stream => Settlement::Reject,
            _ => Settlement::Ack,
        };
        if settles {
            self.with_user(at, |user, ledger, world| user.settle(how, ledger, world));
        }
    }

    /// Processes the client's deliveries, confirms and responses.
    pub(super) fn poll_client(&mut self, at: usize) {
        if let Some(user) = self.users[at].as_mut().filter(|_| self.world.running(at).is_some()) {
            user.client.now = self.world.time();
            user.poll_client(self.main, &mut self.ledger, &mut self.world);
            self.world.pump();
        }
    }

    /// Returns whether all of the client's publishes are confirmed. Publishes first if there are
    /// none.
    pub(super) fn has_confirm(&mut self, at: usize) -> bool {
        let mut is_confirmed = false;
        self.with_user(at, |user, ledger, world| {
            if user.published.is_empty() {
                user.publish(ledger, world);
            }
            is_confirmed = user.published.iter().all(|number| ledger.has_confirm(*number));
        });
        is_confirmed
    }

    /// Consumes from a queue and acks all deliveries.
    pub(super) fn consume_and_ack(&mut self, at: usize, queue: QueueId) {
        self.with_user(at, |user, ledger, world| {
            while !user.unacked.is_empty() {
                user.settle(Settlement::Ack, ledger, world);
            }
            if user.queue != queue {
                (user.queue, user.consumer) = (queue, None);
            }
            user.consume();
        });
    }

    /// Closes the client's connection, unless a call is pending.
    fn leave(&mut self, at: usize) {
        let can_leave = |user: &mut User| !user.is_calling && self.world.running(at).is_some();
        let Some(User { mut client, queue, unacked, consumer, .. }) =
            self.users[at].take_if(can_leave)
        else {
            return;
        };
        if let Some(consumer) = consumer {
            client.call(Call::Cancel { queue, consumer, hand_over: HandOver::WhenSettled });
        }
        unacked.iter().for_each(|it| client.settle(queue, it, Settlement::RequeueFailed));
        client.leave();
        self.world.note(format!("the client of {at} leaves"));
        self.world.pump();
    }
}

impl User {
    fn new(client: Client, queue: QueueId, prefetch: u16) -> Self {
        let id = (client.channel, client.now.0);
        let (published, unacked, consumer, is_calling, is_purging) = Default::default();
        Self { client, id, queue, prefetch, published, unacked, consumer, is_calling, is_purging }
    }

    fn publish(&mut self, ledger: &mut Ledger, world: &mut World) {
        let extra = ledger.plan.extra;
        self.client.persistent = extra != Extra::Transient || world.random.random();
        self.client.priority =
            if extra == Extra::Priorities { world.random.random_range(0..4) } else { 0 };
        let numbers = Vec::from_iter(
            (0..world.random.random_range(1..5))
                .map(|_| ledger.publish(self.id, self.client.persistent)),
        );
        world.note(format!("{:x} publishes {numbers:?}", self.id.0.connection.0));
        let bodies = Vec::from_iter(numbers.iter().map(|number| ledger.body(*number)));
        self.client.publish(self.queue, &Vec::from_iter(bodies.iter().map(String::as_str)));
        self.published.extend(numbers);
    }

    fn consume(&mut self) {
        if !self.is_calling && self.consumer.is_none() {
            let mut spec = self.client.spec(self.prefetch);
            spec.read.from = StreamOffset::At(0);
            (self.consumer, self.is_calling) = (Some(self.client.consume(self.queue, spec)), true);
        }
    }

    fn get(&mut self) {
        if !std::mem::replace(&mut self.is_calling, true) {
            self.client.call(Call::Get { queue: self.queue, no_ack: false });
        }
    }

    fn purge(&mut self) {
        if !std::mem::replace(&mut self.is_calling, true) {
            self.is_purging = true;
            self.client.call(Call::Purge { queue: self.queue });
        }
    }

    /// Ends a pending purge: it has either taken effect or never will.
    pub(super) fn end_purge(&mut self, ledger: &mut Ledger) {
        if std::mem::take(&mut self.is_purging) {
            ledger.purged();
        }
    }

    fn cancel(&mut self) {
        if let Some(consumer) = self.consumer.take_if(|_| !self.is_calling) {
            self.is_calling = true;
            self.client.cancel(self.queue, consumer);
        }
    }

    fn settle(&mut self, how: Settlement, ledger: &mut Ledger, world: &mut World) {
        if self.unacked.is_empty() {
            return;
        }
        let delivery = self.unacked.remove(world.random.random_range(0..self.unacked.len()));
        self.client.settle(self.queue, &delivery, how);
        for body in bodies(&[delivery]) {
            world.note(format!("{:x} settles {body:.6} with {how:?}", self.id.0.connection.0));
            ledger.settled(&body, how);
        }
    }

    fn poll_client(&mut self, main: QueueId, ledger: &mut Ledger, world: &mut World) {
        let mut deliveries = self.client.take();
        while self.client.has_response() {
            assert!(std::mem::take(&mut self.is_calling), "O4: a response without a call");
            self.end_purge(ledger);
            match self.client.answer() {
                Answer::Consuming(Err(_)) => self.consumer = None,
                Answer::Got(Ok(Some((delivery, _)))) => deliveries.push(delivery),
                Answer::Cancelled(last) => deliveries.extend(last),
                _ => {}
            }
        }
        self.consumer.take_if(|consumer| self.client.cancelled.contains(consumer));
        for (tag, how) in self.client.settled.drain(..) {
            let number = self.published[tag as usize - 1];
            world.note(format!("{number} is {how:?}"));
            ledger.record_confirm(number, how, world.now - World::BEGINS);
        }
        for delivery in deliveries {
            let Delivery { consumer, redelivered, first_seq, .. } = delivery;
            for (position, body) in (first_seq.0..).zip(bodies(std::slice::from_ref(&delivery))) {
                let to = self.id.0.connection.0;
                world.note(format!(
                    "{to:x} receives {body:.6} at {position} as {:x}, redelivered: {redelivered}",
                    consumer.0
                ));
                // Dead letters may be duplicated.
                if self.queue != main {
                    continue;
                }
                ledger.record_position(&body, Seq(position));
                if !redelivered {
                    ledger.first_delivery(&body, (consumer != ConsumerId::GET).then_some(self.id));
                }
            }
            self.unacked.push(delivery);
        }
    }
}
