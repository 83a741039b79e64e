//! An AMQP client that takes messages from one queue: an application, or the source end of a link.

use std::sync::Arc;

use leveret_engine::{Table, Timestamp, Value, link};

use super::ledger::Ledger;
use super::plan::{NAMES, TIMEOUT_MIN_MS};
use crate::Node;
use crate::testing::amqp::{Amqp, short, table};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Role {
    Consumer,
    Getter,
    Link,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Verdict {
    Ack,
    Reject,
    /// `basic.reject` with requeue.
    Fail,
    /// `basic.nack` with requeue.
    Return,
}

/// An unsettled delivery.
pub(super) struct Held {
    tag: u64,
    pub(super) number: usize,
    since: u64,
}

pub(super) struct Worker {
    pub(super) machine: usize,
    pub(super) queue: usize,
    pub(super) role: Role,
    pub(super) held: Vec<Held>,
    client: Amqp,
    polled_at: u64,
}

impl Worker {
    /// Connects, with the capability of a link if `is_marked`.
    pub(super) fn connect(
        (machine, node): (usize, &Arc<Node>),
        queue: usize,
        (role, is_marked): (Role, bool),
        now: Timestamp,
    ) -> Self {
        let capabilities = Value::Table(table(&[(link::CAPABILITY, true.into())]));
        let properties =
            if is_marked { table(&[("capabilities", capabilities)]) } else { Table::new() };
        let client = Amqp::connect_as(node, now, 0, &properties);
        Self { machine, queue, role, held: Vec::new(), client, polled_at: now.0 }
    }

    /// Starts to consume, or fetches one message.
    pub(super) fn ask(&mut self, prefetch: u8) {
        let queue = [&[0, 0][..], &short(NAMES[self.queue])].concat();
        if self.role == Role::Getter {
            return self.client.method(1, (60, 70), &[queue, vec![0]].concat());
        }
        self.client.method(1, (60, 10), &[0, 0, 0, 0, 0, prefetch, 0]);
        self.client.method(1, (60, 20), &[queue, vec![0; 6]].concat());
    }

    /// Sends what is pending and takes the deliveries. Returns their message numbers.
    pub(super) fn poll(&mut self, ledger: &mut Ledger, now: Timestamp) -> Vec<usize> {
        self.client.send(now);
        self.client.read();
        let mut numbers = Vec::new();
        for message in self.client.received.drain(..) {
            let number = ledger.receive(self.queue, (&message.properties, &message.body), now.0);
            ledger.messages[number].n_deliveries[self.queue] += u64::from(self.role != Role::Link);
            self.held.push(Held { tag: message.tag, number, since: self.polled_at });
            numbers.push(number);
        }
        self.polled_at = now.0;
        numbers
    }

    /// Settles the delivery at an index of `held`, and returns its message number.
    pub(super) fn settle(
        &mut self,
        at: usize,
        how: Verdict,
        ledger: &mut Ledger,
        now: u64,
    ) -> usize {
        let Held { tag, number, since } = self.held.remove(at);
        let (id, bits) = match how {
            Verdict::Ack => (80, 0),
            Verdict::Reject => (90, 0),
            Verdict::Fail => (90, 1),
            Verdict::Return => (120, 2),
        };
        self.client.method(1, (60, id), &[&tag.to_be_bytes()[..], &[bits]].concat());
        let may_be_late = now >= since + TIMEOUT_MIN_MS
            && ledger.had(self.queue, (since, now), |it| it.visibility_timeout.is_some());
        match how {
            Verdict::Ack if self.role == Role::Link => ledger.end(number, "forwarded", now),
            Verdict::Ack if may_be_late => ledger.messages[number].has_late_ack = true,
            Verdict::Ack => ledger.end(number, "consumed", now),
            Verdict::Reject => ledger.messages[number].is_rejected[self.queue] = true,
            Verdict::Fail | Verdict::Return => {}
        }
        number
    }

    /// Closes the socket while the queue exists.
    pub(super) fn leave(self, ledger: &mut Ledger, now: Timestamp) {
        if self.role == Role::Consumer {
            ledger.departures.push((self.queue, now.0, now.0));
        }
        self.close(now);
    }

    pub(super) fn close(self, now: Timestamp) {
        self.client.disconnect(now);
    }
}
