//! The client of each machine, and what it does.

use leveret_engine::{ConsumerId, Delivery, HandOver, QueueId, Seq, Settlement, StreamOffset};
use leveret_frontend::{Answer, Call};
use rand::Rng;

use super::Run;
use super::ledger::{Ledger, Who};
use super::plan::{Extra, Kind};
use crate::testing::{Client, World, bodies};

/// What a consumer may have unacknowledged.
const PREFETCH: u16 = 3;

pub(super) struct User {
    client: Client,
    who: Who,
    /// The queue that it takes from.
    queue: QueueId,
    prefetch: u16,
    /// The numbers of its messages, in the order of their tags.
    published: Vec<usize>,
    unacked: Vec<Delivery>,
    consumer: Option<ConsumerId>,
    /// Whether it waits for an answer, and so asks nothing else.
    has_asked: bool,
    /// Whether that is the answer to a purge.
    is_purging: bool,
}

impl Run {
    /// Lets the client of a machine do something, if its node reads from clients now. One connects if there is none.
    fn with(&mut self, at: usize, work: impl FnOnce(&mut User, &mut Ledger, &mut World)) {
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

    /// It does whatever comes to its mind.
    pub(super) fn act(&mut self, at: usize) {
        self.listen(at);
        let is_diligent = self.world.random.random_bool(self.plan.diligence);
        let is_stream = self.plan.kind == Kind::Stream;
        let how = match self.world.random.random_range(0..100) {
            0..3 if self.plan.purges => return self.with(at, |user, _, _| user.purge()),
            0..45 => return self.with(at, User::publish),
            45..55 => return self.with(at, |user, _, _| user.consume()),
            55..58 if !is_stream => return self.with(at, |user, _, _| user.get()),
            58..60 => return self.with(at, |user, _, _| user.cancel()),
            60..62 => return self.leave(at),
            62..67 if !is_stream => Settlement::Requeue,
            67..75 if !is_stream => Settlement::Reject,
            _ => Settlement::Ack,
        };
        if is_diligent {
            self.with(at, |user, ledger, world| user.settle(how, ledger, world));
        }
    }

    /// It reads what has come.
    pub(super) fn listen(&mut self, at: usize) {
        if let Some(user) = self.users[at].as_mut().filter(|_| self.world.running(at).is_some()) {
            user.client.now = self.world.time();
            user.listen(self.main, &mut self.ledger, &mut self.world);
            self.world.pump();
        }
    }

    /// Whether all that it has published is answered; it publishes if that is nothing.
    pub(super) fn is_answered(&mut self, at: usize) -> bool {
        let mut is = false;
        self.with(at, |user, ledger, world| {
            if user.published.is_empty() {
                user.publish(ledger, world);
            }
            is = user.published.iter().all(|number| ledger.is_answered(*number));
        });
        is
    }

    /// It consumes from a queue and acknowledges all.
    pub(super) fn work_off(&mut self, at: usize, queue: QueueId) {
        self.with(at, |user, ledger, world| {
            while !user.unacked.is_empty() {
                user.settle(Settlement::Ack, ledger, world);
            }
            if user.queue != queue {
                (user.queue, user.consumer) = (queue, None);
            }
            user.consume();
        });
    }

    /// It closes its connection.
    fn leave(&mut self, at: usize) {
        let may = |user: &mut User| !user.has_asked && self.world.running(at).is_some();
        let Some(User { mut client, queue, unacked, consumer, .. }) = self.users[at].take_if(may)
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
        let who = (client.channel, client.now.0);
        let (published, unacked, consumer, has_asked, is_purging) = Default::default();
        Self { client, who, queue, prefetch, published, unacked, consumer, has_asked, is_purging }
    }

    fn publish(&mut self, ledger: &mut Ledger, world: &mut World) {
        let extra = ledger.plan.extra;
        self.client.persistent = extra != Extra::Transient || world.random.random();
        self.client.priority =
            if extra == Extra::Priorities { world.random.random_range(0..4) } else { 0 };
        let numbers = Vec::from_iter(
            (0..world.random.random_range(1..5))
                .map(|_| ledger.publish(self.who, self.client.persistent)),
        );
        world.note(format!("{:x} publishes {numbers:?}", self.who.0.connection.0));
        let bodies = Vec::from_iter(numbers.iter().map(|number| ledger.body(*number)));
        self.client.publish(self.queue, &Vec::from_iter(bodies.iter().map(String::as_str)));
        self.published.extend(numbers);
    }

    fn consume(&mut self) {
        if !self.has_asked && self.consumer.is_none() {
            let mut spec = self.client.spec(self.prefetch);
            spec.read.from = StreamOffset::At(0);
            (self.consumer, self.has_asked) = (Some(self.client.consume(self.queue, spec)), true);
        }
    }

    fn get(&mut self) {
        if !std::mem::replace(&mut self.has_asked, true) {
            self.client.call(Call::Get { queue: self.queue, no_ack: false });
        }
    }

    fn purge(&mut self) {
        if !std::mem::replace(&mut self.has_asked, true) {
            self.is_purging = true;
            self.client.call(Call::Purge { queue: self.queue });
        }
    }

    /// A purge that it has asked for is done by now, or never.
    pub(super) fn end_purge(&mut self, ledger: &mut Ledger) {
        if std::mem::take(&mut self.is_purging) {
            ledger.purged();
        }
    }

    fn cancel(&mut self) {
        if let Some(consumer) = self.consumer.take_if(|_| !self.has_asked) {
            self.has_asked = true;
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
            world.note(format!("{:x} says {how:?} of {body:.6}", self.who.0.connection.0));
            ledger.settled(&body, how);
        }
    }

    fn listen(&mut self, main: QueueId, ledger: &mut Ledger, world: &mut World) {
        let mut came = self.client.take();
        while self.client.has_answer() {
            assert!(std::mem::take(&mut self.has_asked), "O4: an answer to nothing");
            self.end_purge(ledger);
            match self.client.answer() {
                Answer::Consuming(Err(_)) => self.consumer = None,
                Answer::Got(Ok(Some((delivery, _)))) => came.push(delivery),
                Answer::Cancelled(last) => came.extend(last),
                _ => {}
            }
        }
        self.consumer.take_if(|consumer| self.client.cancelled.contains(consumer));
        for (tag, how) in self.client.settled.drain(..) {
            let number = self.published[tag as usize - 1];
            world.note(format!("{number} is {how:?}"));
            ledger.answered(number, how, world.now - World::BEGINS);
        }
        for delivery in came {
            let Delivery { consumer, redelivered, first_seq, .. } = delivery;
            for (position, body) in (first_seq.0..).zip(bodies(std::slice::from_ref(&delivery))) {
                let to = self.who.0.connection.0;
                world.note(format!(
                    "{to:x} is handed {body:.6} of {position} as {:x}, again: {redelivered}",
                    consumer.0
                ));
                // Dead letters may be there twice.
                if self.queue != main {
                    continue;
                }
                ledger.came_from(&body, Seq(position));
                if !redelivered {
                    ledger.came_first(&body, (consumer != ConsumerId::GET).then_some(self.who));
                }
            }
            self.unacked.push(delivery);
        }
    }
}
